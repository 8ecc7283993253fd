//! Signs backups.

use std::sync::Arc;

use carrack_authority::{State, plan::seal::sealed_records, roots::root::Root};
use carrack_integrations::provider::BuiltinProvider;
use carrack_keys::server_keys::MethodSecrets;
use carrack_proto::stored::backup::BackupHead;
use zeroize::Zeroizing;

use crate::{
    backup::{error::BackupError, file},
    service::login::method_secret::MethodSecret,
};

/// Writes backups, which the root of the server CA signs and every secret authenticates.
#[derive(Clone)]
pub struct BackupSigner {
    pub(super) builtin: Arc<BuiltinProvider>,
    pub(super) method_secrets: MethodSecrets,
}

impl BackupSigner {
    /// Returns the bytes of a backup's file. Its secrets stay sealed.
    pub(crate) fn write(&self, head: &BackupHead, state: &State, root: &Root) -> Result<Vec<u8>, BackupError> {
        let signer = self.builtin.signer(root).map_err(|error| BackupError::Save(error.into()))?;
        file::write(head, state, &*signer, &unseal_on_server(state, &self.builtin, &self.method_secrets)?)
    }
}

/// Decrypts every sealed secret in `state` with this server's key.
fn unseal_on_server(
    state: &State,
    builtin: &BuiltinProvider,
    keys: &MethodSecrets,
) -> Result<Vec<Zeroizing<Vec<u8>>>, BackupError> {
    let mut secrets = Vec::new();
    for record in sealed_records(state) {
        let secret = record.key().map(|sealed| builtin.unseal_bytes(sealed)).transpose();
        secrets.extend(secret.map_err(|error| BackupError::Save(error.into()))?);
    }

    for secret in MethodSecret::all(state) {
        // One unusable secret must not prevent backups of the CA. The error is logged, and
        // `snapshot inspect --recovery-key` reports the secret as unrecoverable.
        if let Some(plaintext) = secret.unseal(keys) {
            secrets.push(Zeroizing::new(plaintext.as_bytes().to_vec()));
        }
    }
    Ok(secrets)
}
