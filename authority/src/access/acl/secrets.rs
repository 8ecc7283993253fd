//! Readable token secrets. By default only their digests are stored. While a datacenter has a [`TokenSecretKey`], it
//! also stores the secrets of new tokens, encrypted with that key.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{id::Revision, roots::root::SealedKey};

/// The data key that encrypts token secrets. It is sealed to the same recipients as a root key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenSecretKey {
    /// A random ID, which resealing does not change.
    pub id: Uuid,
    pub sealed: SealedKey,
    pub modified: Revision,
}

/// A token's secret, encrypted with AES-256-GCM. The token's accessor ID is the associated data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedSecret {
    /// The ID of the data key.
    pub key: Uuid,
    pub nonce: [u8; 12],
    /// The 16 encrypted bytes, followed by the authentication tag.
    pub ciphertext: [u8; 32],
}
