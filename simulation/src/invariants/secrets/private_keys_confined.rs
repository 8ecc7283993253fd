//! Invariant: a private key never leaves its owner's key store (NIST SP 800-57 part 1, section 6.2.2;
//! docs/SECURITY.md). Every key that a server generates is registered. The check searches for these keys in all disk
//! writes outside the key store, in log entries and snapshots, in responses to clients, and in the plaintext of all TLS
//! traffic between servers.

use std::{collections::BTreeSet, sync::Arc};

use crate::invariants::{
    Invariant, InvariantContext,
    observations::{ClientEvent, PeerTraffic},
    written::{WrittenBytes, written},
};
use crate::{
    crypto::registry::{KeyRegistry, SecretOccurrence, SecretOwner},
    disk::DiskEvent,
    world::shared::RunContext,
};

/// The invariant's name.
const NAME: &str = "private_keys_confined";

pub(crate) struct PrivateKeysConfined {
    keys: KeyRegistry,
    /// The checksums and lengths of what was searched: servers write the same entries.
    searched: BTreeSet<(u32, usize)>,
}

impl PrivateKeysConfined {
    /// Searches for the keys of a registry.
    pub(crate) fn new(keys: KeyRegistry) -> Self {
        Self { keys, searched: BTreeSet::new() }
    }

    fn search(&mut self, shared: &RunContext, what: &str, bytes: &[u8]) {
        if !self.searched.insert((crc32c::crc32c(bytes), bytes.len())) {
            return;
        }
        for finding in self.keys.search(bytes).into_iter().filter(is_key) {
            shared.violate(NAME, format!("{what} has {finding}"));
        }
    }
}

fn is_key(finding: &SecretOccurrence) -> bool {
    finding.owner != SecretOwner::Client
}

impl Invariant for PrivateKeysConfined {
    fn disk(&mut self, scene: &InvariantContext<'_>, host: &str, event: &DiskEvent) {
        if let Some(WrittenBytes { what, bytes }) = written(host, event) {
            let bytes: Arc<[u8]> = bytes;
            self.search(scene.shared, &what, &bytes);
        }
    }

    fn told(&mut self, scene: &InvariantContext<'_>, told: &ClientEvent) {
        if let ClientEvent::Answered { what, body } = told {
            self.search(scene.shared, what, body);
        }
    }

    fn said(&mut self, scene: &InvariantContext<'_>, said: &PeerTraffic) {
        for finding in self.keys.search(&said.bytes).into_iter().filter(is_key) {
            let text = format!("what {} says on the port {} has {finding}", said.host, said.port);
            scene.shared.violate(NAME, text);
        }
    }

    fn finished(&mut self, scene: &InvariantContext<'_>) {
        // Keys that were made after something was written: everything that still lies on a disk is searched again.
        self.searched.clear();
        let servers = scene.shared.servers.values().map(|server| (&server.host, &server.disk));
        let agents = scene.shared.agents.values().map(|agent| (&agent.host, &agent.disk));
        for (host, disk) in servers.chain(agents) {
            let view = disk.view();
            let files = view.written.files.values().flat_map(|files| files.values());
            let all = view.written.log.values().chain(view.written.torn.values()).chain(view.written.slots.values());
            for bytes in all.chain(files) {
                self.search(scene.shared, &format!("the disk of {host}"), bytes);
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
            is_told: true,
        }
    }

    #[test]
    fn files_and_answers_without_keys_are_good() {
        let (mut trial, mut invariant) = (InvariantFixture::new(), invariant());
        trial.disk(&mut invariant, "a", &file(b"no key is in here, as far as anybody can see"));
        trial.expect_good();
    }

    #[test]
    fn a_key_in_a_file_or_in_an_answer_is_found() {
        let (mut trial, mut one) = (InvariantFixture::new(), invariant());
        trial.disk(&mut one, "a", &file(&[b"before ", KEY, b" behind"].concat()));
        trial.expect_broken(NAME);
        let (trial, mut other) = (InvariantFixture::new(), invariant());
        let told = ClientEvent::Answered { what: "an answer".into(), body: Bytes::from(KEY) };
        other.told(&trial.scene(), &told);
        trial.expect_broken(NAME);
        let (trial, mut third) = (InvariantFixture::new(), invariant());
        let said =
            |bytes: &[u8]| PeerTraffic { host: "a".into(), port: Port::Wan, bytes: Bytes::copy_from_slice(bytes) };
        third.said(&trial.scene(), &said(b"what is no key"));
        trial.expect_good();
        third.said(&trial.scene(), &said(KEY));
        trial.expect_broken(NAME);
    }
}
