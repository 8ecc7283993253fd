//! Invariant: a private key never leaves its owner's key store (NIST SP 800-57 part 1, section 6.2.2;
//! docs/SECURITY.md). Every key that a server generates is registered. The check searches for these keys in all disk
//! writes outside the key store, in log entries and snapshots, in responses to clients, and in the plaintext of all TLS
//! traffic between servers.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    crypto::registry::{KeyRegistry, SecretOccurrence, SecretOwner},
    disk::DiskEvent,
    invariants::{
        Invariant, InvariantContext,
        observations::{ClientEvent, PeerTraffic},
        written_bytes::{WrittenBytes, written},
    },
    world::shared::RunContext,
};

const NAME: &str = "private_keys_confined";

pub(crate) struct PrivateKeysConfined {
    keys: KeyRegistry,
    /// The checksum and length of all data already searched for private keys. Servers write identical log entries, and
    /// each is searched only once.
    searched: BTreeSet<(u32, usize)>,
}

impl PrivateKeysConfined {
    /// Creates the invariant, which searches for the keys in `keys`.
    pub(crate) fn new(keys: KeyRegistry) -> Self {
        Self { keys, searched: BTreeSet::new() }
    }

    fn search(&mut self, shared: &RunContext, what: &str, bytes: &[u8]) {
        if !self.searched.insert((crc32c::crc32c(bytes), bytes.len())) {
            return;
        }

        for finding in self.keys.search(bytes).into_iter().filter(is_key) {
            shared.violate(NAME, format!("{what} contains a private key: {finding}"));
        }
    }
}

fn is_key(finding: &SecretOccurrence) -> bool {
    finding.owner != SecretOwner::Client
}

impl Invariant for PrivateKeysConfined {
    fn on_disk_event(&mut self, context: &InvariantContext<'_>, host: &str, event: &DiskEvent) {
        if let Some(WrittenBytes { what, bytes }) = written(host, event) {
            let bytes: Arc<[u8]> = bytes;
            self.search(context.shared, &what, &bytes);
        }
    }

    fn on_client_event(&mut self, context: &InvariantContext<'_>, event: &ClientEvent) {
        if let ClientEvent::ResponseReceived { what, body } = event {
            self.search(context.shared, what, body);
        }
    }

    fn on_peer_traffic(&mut self, context: &InvariantContext<'_>, traffic: &PeerTraffic) {
        for finding in self.keys.search(&traffic.bytes).into_iter().filter(is_key) {
            let text = format!("{} sent a private key on the {} port: {finding}", traffic.host, traffic.port);
            context.shared.violate(NAME, text);
        }
    }

    fn on_run_end(&mut self, context: &InvariantContext<'_>) {
        // Search all disks for private keys again, because a key may have been registered after the write that contains
        // it.
        self.searched.clear();

        let servers = context.shared.servers.values().map(|server| (&server.host, &server.disk));
        let agents = context.shared.agents.values().map(|agent| (&agent.host, &agent.disk));
        for (host, disk) in servers.chain(agents) {
            let view = disk.view();
            let files = view.written.files.values().flat_map(|files| files.values());
            let all = view.written.log.values().chain(view.written.torn.values()).chain(view.written.slots.values());
            for bytes in all.chain(files) {
                self.search(context.shared, &format!("the disk of {host}"), bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use carrack_base::telemetry::labels::Port;

    use super::*;
    use crate::{crypto::registry::Secret, invariants::testing::InvariantFixture};

    const KEY: &[u8] = b"the private key of server number 1";

    fn invariant() -> PrivateKeysConfined {
        let keys = KeyRegistry::default();
        keys.note(&SecretOwner::Host("a".into()), "a key", [Secret::new("scalar", KEY)]);
        PrivateKeysConfined::new(keys)
    }

    fn file(bytes: &[u8]) -> DiskEvent {
        DiskEvent::FileReplaced {
            area: "snapshots".into(),
            name: "snapshot-1".into(),
            bytes: bytes.into(),
            reported_success: true,
        }
    }

    #[test]
    fn allows_a_file_without_keys() {
        let mut fixture = InvariantFixture::new();
        let mut invariant = invariant();
        fixture.send_disk_event(&mut invariant, "a", &file(b"no key is in here, as far as anybody can see"));
        fixture.assert_holds();
    }

    #[test]
    fn detects_a_key_in_a_file_a_response_or_peer_traffic() {
        let mut fixture = InvariantFixture::new();
        let mut one = invariant();
        fixture.send_disk_event(&mut one, "a", &file(&[b"before ", KEY, b" behind"].concat()));
        fixture.assert_violated(NAME);

        let fixture = InvariantFixture::new();
        let mut other = invariant();
        let event = ClientEvent::ResponseReceived { what: "an answer".into(), body: Bytes::from(KEY) };
        other.on_client_event(&fixture.context(), &event);
        fixture.assert_violated(NAME);

        let fixture = InvariantFixture::new();
        let mut third = invariant();
        let traffic =
            |bytes: &[u8]| PeerTraffic { host: "a".into(), port: Port::Wan, bytes: Bytes::copy_from_slice(bytes) };
        third.on_peer_traffic(&fixture.context(), &traffic(b"what is no key"));
        fixture.assert_holds();

        third.on_peer_traffic(&fixture.context(), &traffic(KEY));
        fixture.assert_violated(NAME);
    }
}
