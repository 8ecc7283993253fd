//! Prepares the restore of a backup into the running datacenter: checks that this datacenter signed the backup, and
//! turns the difference into Raft commands.

use std::sync::Arc;

use carrack_authority::{
    Command, State,
    login::AuthMethod,
    plan::restore::{self, RestorePlan},
    restore::{RestoreChange, RestoreChunk},
};
use carrack_base::keys::server_keys::ServerKeysError;
use carrack_integrations::auth::kubernetes::{Kubernetes, settings::Settings};
use carrack_ports::error_chain::format_chain;
use carrack_proto::stored::{backup::BackupHead, encoded_length};
use uuid::Uuid;

use super::{error::BackupError, file::Backup, secrets::settings_with_token};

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

    // Roots that were pruned before feature level 3 are not recorded, but the last two are in the active root's chain.
    let is_in_chain = current.roots().server().active().is_some_and(|root| root.material.chain.contains(&head.signer));
    if !current.roots().is_backup_signer(&backup.signer) && !is_in_chain {
        return Err(BackupError::UnknownSigner);
    }

    let state = backup.state()?;
    Ok((backup.head, state))
}

/// Plans the restore of `backup` into `current`.
pub fn plan(current: &State, backup: &State, kubernetes: &Kubernetes) -> RestorePlan {
    restore::plan(current, backup, &|saved| Ok(with_usable_reviewer_token(saved, current, kubernetes)?))
}

/// The reason why an auth method's reviewer token cannot be restored.
#[derive(Debug, thiserror::Error)]
enum ReviewerTokenError {
    #[error(
        "this server joined after the backup and cannot decrypt the reviewer token; restore through an older server, \
         or write the auth method with its ServiceAccountJWT and restore again"
    )]
    Undecryptable,
    #[error("{}", format_chain(.0))]
    Seal(ServerKeysError),
    #[error(transparent)]
    Encode(serde_json::Error),
}

/// Returns an auth method from a backup, with a reviewer token that the current servers can decrypt.
fn with_usable_reviewer_token(
    saved: &AuthMethod,
    current: &State,
    kubernetes: &Kubernetes,
) -> Result<AuthMethod, ReviewerTokenError> {
    let Some(settings) = settings_with_token(saved) else { return Ok(saved.clone()) };
    let unseal = |settings: &Settings| kubernetes.unseal_reviewer_token(&saved.name, settings).ok().flatten();
    let existing = current.access().logins().method(&saved.name).and_then(|existing| settings_with_token(existing));

    let token = match (unseal(&settings), existing) {
        // Encryption is randomized, so an unchanged token keeps its ciphertext and does not count as a difference.
        (Some(token), Some(existing)) if unseal(&existing).as_ref() == Some(&token) => existing.token,
        (Some(token), _) => {
            let sealed = kubernetes.seal(&token, current.cluster().reviewer_token_recipients());
            Some(sealed.map_err(ReviewerTokenError::Seal)?)
        }
        // This server joined after the backup. The current token may be sent only to the API server that it is for.
        (None, Some(existing)) if (&existing.host, &existing.ca) == (&settings.host, &settings.ca) => existing.token,
        (None, _) => {
            return Err(ReviewerTokenError::Undecryptable);
        }
    };

    let config = serde_json::to_string(&Settings { token, ..settings }).map_err(ReviewerTokenError::Encode)?;
    Ok(AuthMethod { config, ..saved.clone() })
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
