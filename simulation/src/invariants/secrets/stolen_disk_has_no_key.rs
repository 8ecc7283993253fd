//! Invariant: while a server reports that its private keys are encrypted, no file in its key store contains one in any
//! encoding. Source: docs/operations/key-encryption.md. `private_keys_confined` covers the rest of the disk, and
//! `intact_data_is_accepted` covers crashes during a migration.

use crate::{
    crypto::registry::KeyRegistry,
    disk::Disk,
    invariants::{Invariant, InvariantContext, view::ServerView},
    world::shared::RunContext,
};

const NAME: &str = "stolen_disk_has_no_key";

pub(crate) struct StolenDiskHasNoKey(pub(crate) KeyRegistry);

impl StolenDiskHasNoKey {
    fn search(&self, shared: &RunContext, host: &str, disk: &Disk) {
        for (slot, bytes) in disk.key_files() {
            for finding in self.0.search(&bytes) {
                shared.violate(NAME, format!("{host} reports encrypted keys, but {slot} contains {finding}"));
            }
        }
    }
}

impl Invariant for StolenDiskHasNoKey {
    fn on_server_view(&mut self, context: &InvariantContext<'_>, host: &str, _view: &ServerView) {
        let server = &context.shared.servers[host];
        if server.context().and_then(|running| running.key_encryption.as_ref()?.active_backend()).is_some() {
            self.search(context.shared, host, &server.disk);
        }
    }
}

#[cfg(test)]
mod tests {
    use carrack_base::keys::store::KeySlot;

    use super::*;
    use crate::{
        crypto::registry::{Secret, SecretOwner},
        invariants::testing::InvariantFixture,
        random::Seed,
    };

    #[test]
    fn detects_a_plaintext_key_next_to_the_encrypted_file() {
        let key = b"the private key of server number 1";
        let keys = KeyRegistry::default();
        let fixture = InvariantFixture::new();
        keys.note(&SecretOwner::Host("a".into()), "a key", [Secret::new("scalar", key)]);
        let invariant = StolenDiskHasNoKey(keys);
        let disk = Disk::new("a", Seed(1));

        disk.keys().write(KeySlot::Encrypted, b"a ciphertext that is longer than the key itself").unwrap();
        invariant.search(fixture.context().shared, "a", &disk);
        fixture.assert_holds();

        disk.keys().write(KeySlot::Sealing, key).unwrap();
        invariant.search(fixture.context().shared, "a", &disk);
        fixture.assert_violated(NAME);
    }
}
