//! The key storage trait, and an in-memory implementation. A store only maps slot names to bytes; `server_keys`
//! interprets the contents.

mod file;

use std::{collections::BTreeMap, fmt, io, path::PathBuf, str::FromStr};

use carrack_authority::id::KeyId;
pub use file::FileKeyStore;
use parking_lot::Mutex;
use zeroize::Zeroizing;

use crate::data_directory::DataDirectoryError;

/// Maximum size of a file in the key store. An RSA 4096 key takes 3.3 KiB, and a server's certificate chain less than
/// 10 KiB.
pub const KEY_FILE_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of the file with all encrypted keys. It fits more than 1,000 of the largest keys.
const ENCRYPTED_BYTES_MAX: usize = 4 << 20;

/// A named entry in the key store. Each slot is stored in its own file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KeySlot {
    /// `server.key`: the key of the certificate in [`KeySlot::ServerCertificate`].
    Server,
    /// `server.pem`: this server's certificate and the server CA's root, as presented to peers. Not secret.
    ServerCertificate,
    /// `server.pending.key`: the key for a server certificate that has been requested.
    ServerPending,
    /// `issuer-<key id>.key`: the key of an issuer whose certificate is in the replicated state.
    Issuer(KeyId),
    /// `issuer.pending.key`: the key for an issuer certificate that has been requested.
    IssuerPending,
    /// `jwt-<key id>.key`: a published key that this server uses to sign JWT-SVIDs.
    Jwt(KeyId),
    /// `jwt.pending.key`: the JWT-SVID signing key that is waiting to be published.
    JwtPending,
    /// `sealing.key`: the age identity that decrypts values sealed to this server.
    Sealing,
    /// `federation.token`: the token with which this server's new datacenter joins the primary. It is deleted after the
    /// join.
    FederationToken,
    /// `agent.key`: the key with which this host's agent authenticates to the servers.
    Agent,
    /// `agent.pem`: the certificate that the agent presents to the servers. Not secret.
    AgentCertificate,
    /// `keys.enc`: all other slots of a server that encrypts its keys.
    Encrypted,
}

impl KeySlot {
    /// Returns the maximum size of the slot's file.
    pub const fn bytes_max(self) -> usize {
        if matches!(self, Self::Encrypted) { ENCRYPTED_BYTES_MAX } else { KEY_FILE_BYTES_MAX }
    }
}

impl fmt::Display for KeySlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server => f.write_str("server.key"),
            Self::ServerCertificate => f.write_str("server.pem"),
            Self::ServerPending => f.write_str("server.pending.key"),
            Self::Issuer(id) => write!(f, "issuer-{}.key", id.to_string().replace(':', "")),
            Self::IssuerPending => f.write_str("issuer.pending.key"),
            Self::Jwt(id) => write!(f, "jwt-{}.key", id.to_string().replace(':', "")),
            Self::JwtPending => f.write_str("jwt.pending.key"),
            Self::Sealing => f.write_str("sealing.key"),
            Self::FederationToken => f.write_str("federation.token"),
            Self::Agent => f.write_str("agent.key"),
            Self::AgentCertificate => f.write_str("agent.pem"),
            Self::Encrypted => f.write_str("keys.enc"),
        }
    }
}

/// A file name that does not match any key slot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not the name of a key file")]
pub struct UnknownSlot(pub String);

impl FromStr for KeySlot {
    type Err = UnknownSlot;

    fn from_str(name: &str) -> Result<Self, UnknownSlot> {
        let fixed = [
            Self::Server,
            Self::ServerCertificate,
            Self::ServerPending,
            Self::IssuerPending,
            Self::JwtPending,
            Self::Sealing,
            Self::FederationToken,
            Self::Agent,
            Self::AgentCertificate,
            Self::Encrypted,
        ];
        if let Some(slot) = fixed.into_iter().find(|slot| slot.to_string() == name) {
            return Ok(slot);
        }

        let id = |prefix| name.strip_prefix(prefix)?.strip_suffix(".key")?.parse::<KeyId>().ok();
        let slot = id("issuer-").map(Self::Issuer).or_else(|| id("jwt-").map(Self::Jwt));
        slot.filter(|slot| slot.to_string() == name).ok_or_else(|| UnknownSlot(name.into()))
    }
}

/// Durable, atomic storage for key bytes. Once a call returns, its effect survives a crash. A crash during a call
/// leaves either the old or the new contents.
pub trait KeyStore: Send + Sync {
    /// Returns the contents of a slot, or `None` if it is empty.
    fn read(&self, slot: KeySlot) -> Result<Option<Zeroizing<Vec<u8>>>, KeyStoreError>;

    /// Writes a slot, replacing any previous contents.
    fn write(&self, slot: KeySlot, bytes: &[u8]) -> Result<(), KeyStoreError>;

    /// Moves the contents of `from` to `to`, replacing any previous contents.
    fn rename(&self, from: KeySlot, to: KeySlot) -> Result<(), KeyStoreError>;

    /// Empties a slot. Idempotent.
    fn delete(&self, slot: KeySlot) -> Result<(), KeyStoreError>;

    /// Returns the non-empty slots in sorted order.
    fn list(&self) -> Result<Vec<KeySlot>, KeyStoreError>;
}

/// An error from a key store operation. It never contains key bytes.
#[derive(Debug, thiserror::Error)]
pub enum KeyStoreError {
    /// A key file or the key directory is accessible to users other than its owner.
    #[error(
        "{path} has mode {mode:04o}, so users other than its owner can access the keys; treat the keys as \
         compromised, or run `chmod {wanted:o} {path}` if no one else uses this machine",
        path = path.display()
    )]
    Exposed {
        path: PathBuf,
        mode: u32,
        /// The required mode.
        wanted: u32,
    },
    /// The file is larger than any file that the key store writes.
    #[error("{path} has more than {bytes_max} bytes, so it is not a key file written by carrack", path = path.display())]
    TooLarge { path: PathBuf, bytes_max: usize },
    /// A file system operation failed.
    #[error("cannot {what} {path}", path = path.display())]
    Io {
        /// The failed operation, as a verb.
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// A required slot is empty.
    #[error("{slot} is missing from the key store")]
    Missing { slot: KeySlot },
    /// The file with the encrypted keys cannot be decoded or authenticated.
    #[error(
        "keys/{} cannot be used: {reason}. Restore that file. If it is lost, see docs/operations/key-encryption.md",
        KeySlot::Encrypted
    )]
    Damaged { reason: String },
    /// A plaintext key file exists next to the encrypted keys, and is not a copy of one of them.
    #[error(
        "keys/{slot} is a plaintext file that is not among this server's encrypted keys; find out how it got into the \
         data directory, and remove it"
    )]
    UnexpectedPlaintext { slot: KeySlot },
    /// The identity file, which records whether the keys are encrypted, cannot be updated.
    #[error(transparent)]
    Identity(Box<DataDirectoryError>),
}

impl From<DataDirectoryError> for KeyStoreError {
    fn from(error: DataDirectoryError) -> Self {
        Self::Identity(Box::new(error))
    }
}

/// An in-memory key store for recovery drills and tests.
#[derive(Default)]
pub struct MemoryKeyStore {
    slots: Mutex<BTreeMap<KeySlot, Zeroizing<Vec<u8>>>>,
}

impl KeyStore for MemoryKeyStore {
    fn read(&self, slot: KeySlot) -> Result<Option<Zeroizing<Vec<u8>>>, KeyStoreError> {
        Ok(self.slots.lock().get(&slot).cloned())
    }

    fn write(&self, slot: KeySlot, bytes: &[u8]) -> Result<(), KeyStoreError> {
        self.slots.lock().insert(slot, Zeroizing::new(bytes.to_vec()));
        Ok(())
    }

    fn rename(&self, from: KeySlot, to: KeySlot) -> Result<(), KeyStoreError> {
        let mut slots = self.slots.lock();
        let bytes = slots.remove(&from).ok_or(KeyStoreError::Missing { slot: from })?;
        slots.insert(to, bytes);
        Ok(())
    }

    fn delete(&self, slot: KeySlot) -> Result<(), KeyStoreError> {
        self.slots.lock().remove(&slot);
        Ok(())
    }

    fn list(&self) -> Result<Vec<KeySlot>, KeyStoreError> {
        Ok(self.slots.lock().keys().copied().collect())
    }
}

impl fmt::Debug for MemoryKeyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.slots.lock().keys()).finish()
    }
}

#[cfg(test)]
mod tests;
