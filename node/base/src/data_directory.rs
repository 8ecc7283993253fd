//! A server's data directory, which holds its identity, keys, Raft log and snapshots. The directory is locked while a
//! process uses it. It can be empty, initialized, or partially initialized after a crash.

mod audit_files;
mod identity;
mod storage;

use std::{
    fmt, io,
    net::{IpAddr, UdpSocket},
    path::{Path, PathBuf},
    sync::Arc,
};

use carrack_authority::{cluster::formation::Commitment, id::StoreId};
use carrack_ports::Files;
use uuid::Uuid;

pub use self::{
    audit_files::AuditFiles,
    identity::{IdentityError, NodeIdentity},
    storage::{DiskSpace, LocalDirectory, OpenStorageBackend, StorageBackend},
};
use crate::{
    input_file::{decode, read_bytes_from, read_text_blocking},
    keys::store::KeySlot,
};

const IDENTITY: &str = "identity.toml";
const STORE: &str = "store-id";
const SERVER_CA: &str = "server-ca.pem";
/// File that stores the server's advertised IP address, if that address was detected rather than configured.
const ADDRESS: &str = "advertised-address";
/// Marker file of a server that has listened on `::` since its first start.
const IPV6: &str = "listens-on-ipv6";
/// File that `carrack snapshot recover` writes first, so that the command can be repeated after a crash.
const RECOVERED_FROM: &str = "recovered-from";
/// File with the store IDs of a [`Commitment`], one per line: the founder, and then all servers.
const FOUNDER: &str = "founder";
/// Marker file of a server whose operator has declared a rollback, until the datacenter has recorded it.
const ROLLED_BACK: &str = "rolled-back";
const KEYS: &str = "keys";
const LOG: &str = "log";
const SNAPSHOTS: &str = "snapshots";
/// The subdirectory with the audit log.
pub const AUDIT: &str = "audit";
/// File with the secret that authorizes a remote client to bootstrap the ACL system, which creates the first management
/// token.
pub const BOOTSTRAP_SECRET: &str = "acl-bootstrap-secret";
/// File into which an operator writes the reset index to allow another ACL bootstrap. The name is the same as in
/// Consul.
pub const BOOTSTRAP_RESET: &str = "acl-bootstrap-reset";
/// Marker file with which an operator requests single-server recovery, after all other servers of the datacenter are
/// permanently lost.
pub const SINGLE_SERVER_RECOVERY_FILE: &str = "go-on-alone";

/// Maximum size of the small files in this directory. It is enough for ten server CA roots.
const IDENTITY_BYTES_MAX: usize = 64 * 1024;

/// Returns `true` if the directory belongs to a server that has bootstrapped or joined a datacenter.
pub fn is_initialized(root: &Path) -> bool {
    root.join(IDENTITY).exists()
}

/// Returns `true` if a completed recovery from a backup has created the directory's server.
pub fn is_recovered(root: &Path) -> bool {
    is_initialized(root) && root.join(RECOVERED_FROM).exists()
}

/// Returns the identity of the server that owns the directory, without locking it. Errors yield `None`, because server
/// startup reports them later.
pub(crate) fn read_node_identity(root: &Path) -> Option<NodeIdentity> {
    let text = read_text_blocking(&root.join(IDENTITY), IDENTITY_BYTES_MAX).ok()?;
    NodeIdentity::from_text(&text).ok().map(|(identity, _)| identity)
}

/// Returns the path of the file with a server's encrypted keys.
pub fn encrypted_keys_path(root: &Path) -> PathBuf {
    root.join(KEYS).join(KeySlot::Encrypted.to_string())
}

/// Returns the advertised address that the server detected when it joined without a configured one, if this machine
/// still has that address.
pub(crate) fn remembered_address(root: &Path) -> Option<IpAddr> {
    let text = read_text_blocking(&root.join(ADDRESS), IDENTITY_BYTES_MAX).ok()?;
    let address = text.trim().parse().ok()?;
    UdpSocket::bind((address, 0)).is_ok().then_some(address)
}

/// Returns `true` if the server's advertised address was detected rather than configured.
pub(crate) fn has_detected_address(root: &Path) -> bool {
    root.join(ADDRESS).exists()
}

/// Returns `true` if the server has listened on `::` since its first start.
pub(crate) fn listens_on_ipv6(root: &Path) -> bool {
    root.join(IPV6).exists()
}

/// An open data directory.
pub struct DataDirectory {
    root: PathBuf,
    backend: Arc<dyn StorageBackend>,
    files: Arc<dyn Files>,
}

impl fmt::Debug for DataDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataDirectory({})", self.root.display())
    }
}

/// The initialization state of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectoryState {
    /// The directory is empty, so a server can bootstrap or join with it.
    Empty,
    /// A bootstrap or join was interrupted. Repeating the same command resumes it.
    PartiallyInitialized {
        /// The non-empty subdirectories, relative to the data directory.
        found: Vec<String>,
    },
    /// The directory belongs to the server with this identity.
    Initialised(Box<NodeIdentity>),
}

/// An error from opening or using a data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirectoryError {
    /// Another process holds the directory's lock.
    #[error(
        "the data directory {path} is in use by another process{holder}: stop that process, or use a different \
         directory",
        path = path.display(),
        holder = holder.map(|id| format!(" (process id {id})")).unwrap_or_default()
    )]
    InUse {
        path: PathBuf,
        /// The ID of the process that holds the lock, if the lock file contains it.
        holder: Option<u32>,
    },
    /// Users other than the owner can access the directory.
    #[error(
        "the data directory {path} has mode {mode:04o}, which lets other users access it; run `chmod 700 {path}`",
        path = path.display()
    )]
    Exposed { path: PathBuf, mode: u32 },
    /// The identity file exists, but a required subdirectory is missing or empty.
    #[error(
        "the data directory {path} belongs to server {name} (node id {node}), but its `{part}` subdirectory is \
         missing or empty. If `carrack status` on another server shows a leader, run `carrack members remove {name}` \
         there, wait until it reports the removal, and join again with an empty directory, which gives this server a \
         new node id. If no server shows a leader, keep this directory and start the servers that are down. Follow \
         docs/runbooks/lost-quorum.md only if at least half of the servers, including this one, are permanently lost",
        path = path.display()
    )]
    PartMissing {
        path: PathBuf,
        /// The server's name.
        name: String,
        /// The server's node ID.
        node: u64,
        /// The name of the missing subdirectory.
        part: &'static str,
    },
    /// The directory is empty, but an initialized server was expected.
    #[error(
        "the data directory {path} is empty: create a new datacenter with `carrack server --bootstrap` or \
         `--bootstrap-expect`, or join an existing one with `carrack server --join TOKEN`; to get a token, run \
         `carrack token join` on one of its servers",
        path = path.display()
    )]
    Empty { path: PathBuf },
    /// A bootstrap or a join was interrupted.
    #[error(
        "the data directory {path} is only partially initialized (it contains {found}), because a bootstrap, join or \
         recovery was interrupted; repeat the same command with the same token to resume, or delete the directory to \
         start over",
        path = path.display(),
        found = found.join(", ")
    )]
    PartiallyInitialized {
        path: PathBuf,
        /// The non-empty subdirectories.
        found: Vec<String>,
    },
    /// The identity file is invalid.
    #[error("the identity file {path} cannot be used", path = path.display())]
    Identity { path: PathBuf, source: IdentityError },
    /// The directory already holds a different identity.
    #[error("the data directory {path} already belongs to a server", path = path.display())]
    AlreadyInitialised { path: PathBuf },
    /// A file system operation failed.
    #[error("cannot {what} {path}", path = path.display())]
    Io {
        /// The operation that failed, as a verb phrase.
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl DataDirectory {
    /// Creates a handle for the data directory at `root`, stored in `backend`.
    pub fn new(root: &Path, backend: Arc<dyn StorageBackend>) -> Self {
        let files = backend.files();
        Self { root: root.into(), backend, files }
    }

    /// Returns the directory's path.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of the Raft log's storage engine.
    pub fn log_path(&self) -> PathBuf {
        self.root.join(LOG)
    }

    /// Opens the snapshot directory, which also holds the high-water file.
    pub fn snapshots(&self) -> Result<Arc<dyn Files>, DataDirectoryError> {
        self.backend.snapshots().map_err(|source| io_error("open", &self.root.join(SNAPSHOTS), source))
    }

    /// Returns the files of the audit log, and the storage for its checkpoint.
    pub fn audit(&self) -> (Arc<dyn AuditFiles>, Arc<dyn Files>) {
        (self.backend.audit(), self.files.clone())
    }

    /// Returns the free and total disk space, or `None` if the storage has no size limit.
    pub fn disk_space(&self) -> Result<Option<DiskSpace>, DataDirectoryError> {
        self.backend.disk_space().map_err(|source| io_error("measure the free space of", &self.root, source))
    }

    /// Returns the directory's initialization state. The identity file is written last, so its presence means that a
    /// bootstrap or join completed.
    pub fn contents(&self) -> Result<DirectoryState, DataDirectoryError> {
        let Some((identity, _)) = self.identity()? else {
            let found = self.non_empty_parts()?;
            return Ok(if found.is_empty() {
                DirectoryState::Empty
            } else {
                DirectoryState::PartiallyInitialized { found }
            });
        };

        for part in [KEYS, LOG] {
            if !self.has_entries(part)? {
                let path = self.root.clone();
                let name = identity.name.to_string();
                return Err(DataDirectoryError::PartMissing { path, name, node: identity.node.0, part });
            }
        }

        Ok(DirectoryState::Initialised(Box::new(identity)))
    }

    /// Returns the identity of the server that owns the directory. Fails with advice if the directory is not
    /// initialized.
    pub fn require_identity(&self) -> Result<NodeIdentity, DataDirectoryError> {
        let path = self.root.clone();
        match self.contents()? {
            DirectoryState::Initialised(identity) => Ok(*identity),
            DirectoryState::Empty => Err(DataDirectoryError::Empty { path }),
            DirectoryState::PartiallyInitialized { found } => {
                Err(DataDirectoryError::PartiallyInitialized { path, found })
            }
        }
    }

    /// Returns the store ID for a bootstrap or join. The first attempt calls `generate` and persists the ID.
    /// A retry reuses the ID, because it must open the log that the interrupted attempt created.
    pub fn load_or_create_store_id(&self, generate: impl FnOnce() -> StoreId) -> Result<StoreId, DataDirectoryError> {
        let path = self.root.join(STORE);
        match self.read(STORE) {
            Ok(text) => match text.trim().parse() {
                Ok(store) => return Ok(store),
                Err(error) => return Err(io_error("read", &path, io::Error::other(error))),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(source) => return Err(io_error("read", &path, source)),
        }

        let store = generate();
        self.write_file(STORE, &format!("{store}\n"))?;
        Ok(store)
    }

    /// Returns this server's commitment to the founder of a new datacenter.
    pub fn commitment(&self) -> Result<Option<Commitment>, DataDirectoryError> {
        let Some(text) = self.read_optional(FOUNDER)? else { return Ok(None) };
        let stores: Result<Vec<StoreId>, _> = text.split_whitespace().map(str::parse).collect();
        match stores.as_deref() {
            Ok([founder, servers @ ..]) if servers.contains(founder) => {
                Ok(Some(Commitment { founder: *founder, servers: servers.iter().copied().collect() }))
            }
            _ => Err(io_error("read", &self.root.join(FOUNDER), io::Error::other("the file is damaged"))),
        }
    }

    /// Durably stores or deletes this server's commitment.
    pub fn write_commitment(&self, commitment: Option<&Commitment>) -> Result<(), DataDirectoryError> {
        let Some(Commitment { founder, servers }) = commitment else {
            return self.files.remove(FOUNDER).map_err(|source| io_error("delete", &self.root.join(FOUNDER), source));
        };

        let lines: String = [founder].into_iter().chain(servers).map(|store| format!("{store}\n")).collect();
        self.write_file(FOUNDER, &lines)
    }

    /// Writes the identity file, which is the last step of a bootstrap or join. Idempotent.
    pub fn write_identity(&self, identity: &NodeIdentity) -> Result<(), DataDirectoryError> {
        match self.identity()? {
            Some((existing, _)) if existing == *identity => return Ok(()),
            Some(_) => return Err(DataDirectoryError::AlreadyInitialised { path: self.root.clone() }),
            None => {}
        }
        self.write_identity_file(identity, false)
    }

    /// Returns whether the identity file marks the keys as encrypted, or `None` if there is no identity file.
    pub fn are_keys_encrypted(&self) -> Result<Option<bool>, DataDirectoryError> {
        Ok(self.identity()?.map(|(_, are_encrypted)| are_encrypted))
    }

    /// Records in the identity file, if one exists, whether the keys are encrypted. Idempotent.
    pub fn set_keys_encrypted(&self, are_encrypted: bool) -> Result<(), DataDirectoryError> {
        match self.identity()? {
            // The plaintext mark is always written. An earlier write may not be durable, and the caller is about to
            // delete the encrypted keys.
            Some((identity, is_marked)) if !(is_marked && are_encrypted) => {
                self.write_identity_file(&identity, are_encrypted)
            }
            _ => Ok(()),
        }
    }

    fn write_identity_file(&self, identity: &NodeIdentity, are_keys_encrypted: bool) -> Result<(), DataDirectoryError> {
        let text = identity.to_text(are_keys_encrypted);
        self.write_file(IDENTITY, &text.map_err(|source| identity_error(&self.root.join(IDENTITY), source))?)
    }

    /// Writes the server CA's root certificates to `server-ca.pem`, which clients can use as `CARRACK_CACERT`.
    pub fn write_server_ca(&self, roots_pem: &str) -> Result<(), DataDirectoryError> {
        if self.read(SERVER_CA).is_ok_and(|stored| stored == roots_pem) {
            return Ok(());
        }
        self.write_file(SERVER_CA, roots_pem)
    }

    /// Stores the detected advertised address for later startups.
    pub fn remember_address(&self, address: &str) -> Result<(), DataDirectoryError> {
        let text = format!("{address}\n");
        if self.read(ADDRESS).is_ok_and(|stored| stored == text) { Ok(()) } else { self.write_file(ADDRESS, &text) }
    }

    /// Makes `::` the default of `listen.address` for later starts of a new server.
    pub fn remember_ipv6(&self) -> Result<(), DataDirectoryError> {
        self.write_file(IPV6, "")
    }

    /// Deletes the stored advertised address. Call it once the operator has configured an address.
    pub fn forget_address(&self) -> Result<(), DataDirectoryError> {
        if self.read_optional(ADDRESS)?.is_none() {
            return Ok(());
        }
        self.files.remove(ADDRESS).map_err(|source| io_error("delete", &self.root.join(ADDRESS), source))
    }

    /// Writes the ACL bootstrap secret, unless one already exists.
    pub fn write_bootstrap_secret(&self, secret: &Uuid) -> Result<(), DataDirectoryError> {
        match self.bootstrap_secret()? {
            Some(_) => Ok(()),
            None => self.write_file(BOOTSTRAP_SECRET, &format!("{secret}\n")),
        }
    }

    /// Returns the ACL bootstrap secret. It exists only on the server that bootstrapped the datacenter, and only until
    /// the first management token is created.
    pub fn bootstrap_secret(&self) -> Result<Option<Uuid>, DataDirectoryError> {
        let text = self.read_optional(BOOTSTRAP_SECRET)?;
        Ok(text.and_then(|text| text.trim().parse().ok()))
    }

    /// Returns the content of the `acl-bootstrap-reset` file, with which an operator allows another ACL bootstrap.
    pub fn bootstrap_reset(&self) -> Result<Option<String>, DataDirectoryError> {
        self.read_optional(BOOTSTRAP_RESET)
    }

    /// Deletes the ACL bootstrap secret and the reset file after a management token was created, so that they cannot be
    /// reused.
    pub fn delete_bootstrap_files(&self) -> Result<(), DataDirectoryError> {
        let remove =
            |name: &str| self.files.remove(name).map_err(|source| io_error("delete", &self.root.join(name), source));
        remove(BOOTSTRAP_SECRET)?;
        remove(BOOTSTRAP_RESET)
    }

    /// Returns the note that [`Self::write_recovery_note`] stored, if this directory was recovered from a backup.
    pub fn recovery_note(&self) -> Result<Option<String>, DataDirectoryError> {
        self.read_optional(RECOVERED_FROM)
    }

    pub fn write_recovery_note(&self, note: &str) -> Result<(), DataDirectoryError> {
        self.write_file(RECOVERED_FROM, note)
    }

    /// Returns `true` if the operator has requested single-server recovery with the `go-on-alone` file.
    pub fn is_recovery_requested(&self) -> Result<bool, DataDirectoryError> {
        Ok(self.read_optional(SINGLE_SERVER_RECOVERY_FILE)?.is_some())
    }

    /// Deletes the `go-on-alone` file after single-server recovery, so that the next startup is a normal one.
    pub fn clear_recovery_request(&self) -> Result<(), DataDirectoryError> {
        self.files
            .remove(SINGLE_SERVER_RECOVERY_FILE)
            .map_err(|source| io_error("delete", &self.root.join(SINGLE_SERVER_RECOVERY_FILE), source))
    }

    /// Returns `true` if this server has returned to an older state, which its datacenter has not recorded yet.
    pub fn is_rolled_back(&self) -> Result<bool, DataDirectoryError> {
        Ok(self.read_optional(ROLLED_BACK)?.is_some())
    }

    pub fn mark_rolled_back(&self) -> Result<(), DataDirectoryError> {
        self.write_file(ROLLED_BACK, "")
    }

    pub fn clear_rollback_marker(&self) -> Result<(), DataDirectoryError> {
        self.files.remove(ROLLED_BACK).map_err(|source| io_error("delete", &self.root.join(ROLLED_BACK), source))
    }

    fn read_optional(&self, name: &str) -> Result<Option<String>, DataDirectoryError> {
        match self.read(name) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(io_error("read", &self.root.join(name), source)),
        }
    }

    fn write_file(&self, name: &str, text: &str) -> Result<(), DataDirectoryError> {
        self.files.replace(name, text.as_bytes()).map_err(|source| io_error("write", &self.root.join(name), source))
    }

    fn read(&self, name: &str) -> io::Result<String> {
        let mut text = decode(&read_bytes_from(self.files.open(name)?, IDENTITY_BYTES_MAX)?)?;
        Ok(std::mem::take(&mut *text))
    }

    fn identity(&self) -> Result<Option<(NodeIdentity, bool)>, DataDirectoryError> {
        let path = self.root.join(IDENTITY);
        let text = match self.read(IDENTITY) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(io_error("read", &path, source)),
        };
        NodeIdentity::from_text(&text).map(Some).map_err(|source| identity_error(&path, source))
    }

    /// Returns the non-empty subdirectories, in a fixed order. Without an identity file, they are left over from an
    /// interrupted bootstrap or join.
    fn non_empty_parts(&self) -> Result<Vec<String>, DataDirectoryError> {
        let mut found = Vec::new();
        for part in [KEYS, LOG, SNAPSHOTS] {
            if self.has_entries(part)? {
                found.push(part.to_owned());
            }
        }
        Ok(found)
    }

    fn has_entries(&self, part: &str) -> Result<bool, DataDirectoryError> {
        self.backend.has_entries(part).map_err(|source| io_error("list", &self.root.join(part), source))
    }
}

fn io_error(what: &'static str, path: &Path, source: io::Error) -> DataDirectoryError {
    DataDirectoryError::Io { what, path: path.into(), source }
}

fn identity_error(path: &Path, source: IdentityError) -> DataDirectoryError {
    DataDirectoryError::Identity { path: path.into(), source }
}

#[cfg(test)]
mod tests;
