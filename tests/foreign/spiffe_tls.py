# Runs before a program of docs/guides/proxies.md, and reports when its service gets another certificate.
import spiffe


class ReportingSource(spiffe.X509Source):
    def __init__(self, svid_picker):
        super().__init__(svid_picker=svid_picker)
        first = self.leaf()
        super().subscribe_for_updates(lambda: self.leaf() == first or print("another leaf"))

    def leaf(self):
        return self.get_x509_context().default_svid.leaf


spiffe.X509Source = ReportingSource
