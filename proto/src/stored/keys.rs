//! The file `keys/keys.enc`, which holds all private keys of a server that encrypts them. It exists from feature level
//! 4.

use serde::{Deserialize, Serialize};

/// The contents of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptedKeys {
    pub data_key: WrappedDataKey,
    pub nonce: [u8; 12],
    /// An envelope of the kind `KeySlots`, encrypted with AES-256-GCM under the data key, and followed by the tag.
    pub ciphertext: Vec<u8>,
}

/// A data key that a wrapping key has encrypted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrappedDataKey {
    /// `file`, `vault` or `pkcs11`.
    pub backend: String,
    /// The location and version of the wrapping key, for error messages and to detect a change.
    pub wrapping_key: String,
    /// The backend's output.
    pub ciphertext: Vec<u8>,
}
