//! Prepares the restore of a backup into the running datacenter: checks that this datacenter signed the backup, and
//! turns the difference into Raft commands.

use std::sync::Arc;

use carrack_authority::{
    Command, State,
    access::login::AuthMethod,
    plan::restore::{self, RestorePlan},
    recovery::restore::{RestoreChange, RestoreChunk},
};
use carrack_keys::server_keys::{MethodSecrets, ServerKeysError};
use carrack_ports::error_chain::format_chain;
use carrack_proto::stored::{backup::BackupHead, encoded_length};
use uuid::Uuid;

use super::{error::BackupError, file::Backup};
use crate::service::login::method_secret::MethodSecret;

/// The size up to which a chunk is filled with changes. It is half of the limit for a Raft command.
const CHUNK_BYTES: usize = 256 << 10;

/// Verifies that `archive` is a backup of the datacenter whose state is `current`, and decodes it.
pub fn load(archive: &[u8], current: &State) -> Result<(BackupHead, State), BackupError> {
    let backup = Backup::verify(archive)?;
    let head = &backup.head;
    let expected = current.cluster().identity().map(|cluster| cluster.id).unwrap_or_default();
    if head.cluster != expected {
        return Err(BackupError::OtherCluster { datacenter: head.datacenter.clone(), found: head.cluster, expected });
    }

    // A stored state may not have recorded its pruned roots, but the last two are in the active root's chain.
    let is_in_chain = current.roots().server().active().is_some_and(|root| root.material.chain.contains(&head.signer));
    if !current.roots().is_backup_signer(&backup.signer) && !is_in_chain {
        return Err(BackupError::UnknownSigner);
    }

    let state = backup.state()?;
    Ok((backup.head, state))
}

/// Plans the restore of `backup` into `current`.
pub fn plan(current: &State, backup: &State, keys: &MethodSecrets) -> RestorePlan {
    restore::plan(current, backup, &|saved| Ok(with_usable_secret(saved, current, keys)?))
}

/// The reason why an auth method's secret cannot be restored.
#[derive(Debug, thiserror::Error)]
enum MethodSecretError {
    #[error(
        "this server joined after the backup and cannot decrypt the {noun}; restore through an older server, or write \
         the auth method with its {setting} and restore again"
    )]
    Undecryptable { noun: &'static str, setting: &'static str },
    #[error("{}", format_chain(.0))]
    Seal(ServerKeysError),
    #[error(transparent)]
    Encode(serde_json::Error),
}

/// Returns an auth method from a backup, with a secret that the current servers can decrypt.
fn with_usable_secret(
    saved: &AuthMethod,
    current: &State,
    keys: &MethodSecrets,
) -> Result<AuthMethod, MethodSecretError> {
    let Some(secret) = MethodSecret::from_method(saved) else { return Ok(saved.clone()) };
    let existing = current.access().logins().method(&saved.name).and_then(|method| MethodSecret::from_method(method));

    let sealed = match (secret.unseal(keys), existing) {
        // Encryption is randomized, so an unchanged secret keeps its ciphertext and does not count as a difference.
        (Some(plaintext), Some(existing)) if existing.unseal(keys).as_ref() == Some(&plaintext) => existing.sealed,
        (Some(plaintext), _) => {
            let recipients = current.cluster().reviewer_token_recipients();
            keys.seal_text(&plaintext, recipients).map_err(MethodSecretError::Seal)?
        }
        // This server joined after the backup. The current secret may be sent only to the party that it is for.
        (None, Some(existing)) if existing.has_same_destination(&secret) => existing.sealed,
        (None, _) => return Err(MethodSecretError::Undecryptable { noun: secret.noun(), setting: secret.setting() }),
    };

    secret.method_with(sealed).map_err(MethodSecretError::Encode)
}

/// Returns the commands that stage and then commit `changes`, which were planned from `current`. `restore` must be
/// random. There are no commands if there are no changes.
pub fn commands(current: &State, restore: Uuid, changes: Vec<RestoreChange>) -> Result<Vec<Command>, BackupError> {
    let mut chunks = Vec::<RestoreChunk>::new();
    let mut bytes = 0;
    for change in changes {
        let length = encoded_length(&change)?;
        match chunks.last_mut() {
            Some(last) if bytes + length <= CHUNK_BYTES => {
                bytes += length;
                last.changes.push(change);
            }
            _ => {
                bytes = length;
                chunks.push(RestoreChunk { restore, number: chunks.len() as u64, changes: vec![change] });
            }
        }
    }

    let count = chunks.len() as u64;
    let expected = current.restorable_revision();
    let commit = (count > 0).then_some(Command::CommitRestore { restore, chunks: count, expected });
    Ok(chunks.into_iter().map(|chunk| Command::StageRestore(Arc::new(chunk))).chain(commit).collect())
}
