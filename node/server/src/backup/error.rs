//! Errors from saving, reading and verifying backups.

use std::{error::Error, io};

use carrack_authority::{id::FeatureLevel, spiffe::Name, state::InvalidSnapshot};
use carrack_proto::stored::{DecodeError, EncodeError};
use uuid::Uuid;

/// An error from saving, reading or verifying a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(
        "the file is not a backup, because it is not gzip-compressed or a tar archive; undo any other compression or \
         encoding, or create a backup with `carrack snapshot save`"
    )]
    NotGzip,
    /// The archive has the right layout, but `state.bin` has another format.
    #[error("the file is not a carrack backup; for a Consul snapshot, use `carrack import consul`")]
    OtherProduct,
    /// The compressed stream or the tar archive ends early or is corrupt.
    #[error("the backup is truncated or corrupt; copy the file again, or use another backup")]
    Unreadable(#[from] io::Error),
    /// The archive's members, checksums or metadata are wrong.
    #[error("the backup is damaged or was edited: {0}; use another backup")]
    Damaged(String),
    #[error("the backup was modified after it was signed; do not restore it")]
    BadSignature,
    #[error(
        "the backup has format version {found}, but this release of carrack reads only up to version {}; use a newer \
         release",
        FeatureLevel::SUPPORTED
    )]
    TooNew { found: u16 },
    #[error("the backup exceeds the limit of {limit} {unit}")]
    TooLarge { limit: u64, unit: &'static str },
    #[error("the records in the backup do not form a valid state")]
    Records(#[from] InvalidSnapshot),
    #[error(
        "the backup belongs to another datacenter: it was taken in `{datacenter}` with cluster ID {found}, but this \
         datacenter has the cluster ID {expected}"
    )]
    OtherCluster { datacenter: Name, found: Uuid, expected: Uuid },
    #[error(
        "the backup is not signed by a current or recorded former root of this datacenter's server CA, so it may be \
         forged; use another backup"
    )]
    UnknownSigner,
    #[error("the backup has no recovery recipient, so no recovery key can decrypt it")]
    NoRecipient,
    #[error(
        "the recovery key cannot decrypt {secret}, which is encrypted to {recipients}; use a key for that recipient"
    )]
    WrongRecoveryKey { secret: String, recipients: String },
    /// A secret was decrypted, but the backup was not written by a server that knew it.
    #[error("the backup is forged: {secret} does not authenticate its content; do not restore it")]
    Forged { secret: String },
    #[error("this server is still saving or restoring another backup; retry later")]
    Busy,
    #[error("cannot save the backup")]
    Save(#[source] Box<dyn Error + Send + Sync>),
}

impl From<EncodeError> for BackupError {
    fn from(error: EncodeError) -> Self {
        Self::Save(error.into())
    }
}

impl From<DecodeError> for BackupError {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::UnknownSchema { found, newest } if found > newest => Self::TooNew { found },
            error => Self::Damaged(error.to_string()),
        }
    }
}
