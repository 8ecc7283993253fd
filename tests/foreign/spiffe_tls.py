# Before a program of docs/guides/proxies.md: it is one of the services that its user is, and tells when that has another leaf.
import sys

import spiffe


class Source(spiffe.X509Source):
    def __init__(self):
        super().__init__(svid_picker=self.pick)
        first = self.leaf()
        super().subscribe_for_updates(lambda: self.leaf() == first or print("another leaf"))

    def pick(self, svids):
        return next(svid for svid in svids if str(svid.spiffe_id).endswith("/svc/" + sys.argv[1]))

    def leaf(self):
        return self.get_x509_context().default_svid.leaf


spiffe.X509Source = Source
