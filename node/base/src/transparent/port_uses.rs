//! Collects the clients of a transparent pod until they are reported.

use std::collections::BTreeSet;

use carrack_authority::transparent::edge::PORT_EDGES_PER_REPORT_MAX;
use carrack_proto::convert::mesh::{PortClient, PortUse};

/// Maximum number of plaintext clients of one port. A public port must leave room for the clients of other ports.
const PLAINTEXT_CLIENTS_PER_PORT_MAX: usize = 16;
/// Half of a server's limit for a traffic report.
const REPORT_BYTES_MAX: usize = 32 << 10;
/// The size of one client in a report, without its name.
const USE_BYTES: usize = 28;

/// At most one report's worth of clients. An entry marks the omission of further clients.
#[derive(Debug, Default)]
pub struct PortUses {
    uses: BTreeSet<PortUse>,
    bytes: usize,
    is_full: bool,
}

impl PortUses {
    pub fn is_empty(&self) -> bool {
        self.uses.is_empty()
    }

    pub fn add(&mut self, mut new: PortUse) {
        let is_plaintext =
            |client: &PortClient| matches!(client, PortClient::NewPlaintext(_) | PortClient::OpenPlaintext(_));
        let competitors = self.uses.iter().filter(|known| known.port == new.port && is_plaintext(&known.client));
        if is_plaintext(&new.client)
            && !self.uses.contains(&new)
            && competitors.count() >= PLAINTEXT_CLIENTS_PER_PORT_MAX
        {
            new.client = PortClient::OmittedPlaintext;
        }
        if self.uses.contains(&new) || self.is_full {
            return;
        }

        // The last entry is reserved for the mark.
        if self.uses.len() + 1 >= PORT_EDGES_PER_REPORT_MAX || self.bytes >= REPORT_BYTES_MAX {
            new.client = PortClient::Omitted;
            self.is_full = true;
        }

        self.bytes += USE_BYTES;
        if let PortClient::Mtls(service) | PortClient::DeniedRequests(service) = &new.client {
            self.bytes += service.as_str().len();
        }
        self.uses.insert(new);
    }

    pub fn take(&mut self) -> Vec<PortUse> {
        Vec::from_iter(std::mem::take(self).uses)
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::spiffe::Name;

    use super::*;

    fn report(clients: impl Iterator<Item = PortClient>) -> Vec<PortClient> {
        let mut uses = PortUses::default();
        clients.for_each(|client| uses.add(PortUse { port: 80, is_http: false, client }));
        uses.take().into_iter().map(|port_use| port_use.client).collect()
    }

    #[test]
    fn a_report_marks_the_clients_that_it_omits() {
        let services =
            |count| (0..count).map(|number| PortClient::Mtls(Name::parse("service", &format!("s{number}")).unwrap()));
        assert!(!report(services(500)).contains(&PortClient::Omitted));

        let full = report(services(600));
        assert_eq!((full.len(), full.last()), (PORT_EDGES_PER_REPORT_MAX, Some(&PortClient::Omitted)));

        let addresses = |count| (0..count).map(|host| PortClient::NewPlaintext([192, 0, 2, host].into()));
        assert!(!report(addresses(16).chain(addresses(16))).contains(&PortClient::OmittedPlaintext));
        assert!(report(addresses(17)).contains(&PortClient::OmittedPlaintext));
    }
}
