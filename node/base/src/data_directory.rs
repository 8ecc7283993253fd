//! The directory that holds everything one server keeps: who it is, its keys, its log, its snapshots. It is locked while a
//! process uses it, and it knows whether it is empty, complete, or left half made by a crash.

mod identity;
mod storage;

use std::{
    fmt, io,
    net::{IpAddr, UdpSocket},
    path::{Path, PathBuf},
    sync::Arc,
};

use carrack_authority::id::StoreId;
use carrack_raft::{OpenEngine, ports::Files};
use uuid::Uuid;

pub use self::{
    identity::{IdentityError, NodeIdentity},
    storage::{LocalDirectory, OpenPlace, Place, Space},
};
use crate::{
    input_file::{decode, read_bytes_from, read_text_blocking},
    keys::store::{KeyStore, KeyStoreError},
};

const IDENTITY: &str = "identity.toml";
const STORE: &str = "store-id";
const SERVER_CA: &str = "server-ca.pem";
/// By which address of this machine the others reach the server, where it was found and not configured.
const ADDRESS: &str = "advertised-address";
const KEYS: &str = "keys";
const LOG: &str = "log";
const SNAPSHOTS: &str = "snapshots";
const AUDIT: &str = "audit";
/// What entitles somebody on another machine to make the first management token.
pub const BOOTSTRAP_SECRET: &str = "acl-bootstrap-secret";
/// The index with which an operator allows it to be made once more: Consul's name for the file.
pub const BOOTSTRAP_RESET: &str = "acl-bootstrap-reset";
/// With this file an operator says that every other server of the datacenter is lost for good, and this one goes on alone.
pub const GO_ON_ALONE: &str = "go-on-alone";

/// The longest file of this directory that is read: ten roots of the server CA have less.
const IDENTITY_BYTES_MAX: usize = 64 * 1024;

/// Whether a directory holds a server that has begun or joined.
pub fn holds_server(root: &Path) -> bool {
    root.join(IDENTITY).exists()
}

/// The server to which a directory belongs, for whoever only wants its name. What is wrong with the directory its start says.
pub(crate) fn server_of(root: &Path) -> Option<NodeIdentity> {
    let text = read_text_blocking(&root.join(IDENTITY), IDENTITY_BYTES_MAX).ok()?;
    NodeIdentity::from_text(&text).ok()
}

/// The address of this machine that a server found when it joined and was told none, if the machine still has it.
pub(crate) fn remembered_address(root: &Path) -> Option<IpAddr> {
    let text = read_text_blocking(&root.join(ADDRESS), IDENTITY_BYTES_MAX).ok()?;
    let address = text.trim().parse().ok()?;
    UdpSocket::bind((address, 0)).is_ok().then_some(address)
}

/// Whether the server detected its advertised address, as opposed to being configured with it.
pub(crate) fn has_detected_address(root: &Path) -> bool {
    root.join(ADDRESS).exists()
}

/// An opened data directory.
pub struct DataDirectory {
    root: PathBuf,
    place: Arc<dyn Place>,
    files: Arc<dyn Files>,
}

impl fmt::Debug for DataDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataDirectory({})", self.root.display())
    }
}

/// What a data directory holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    /// Nothing: a server may begin or join here.
    Empty,
    /// A bootstrap or a join began here and did not end. Repeating the same command goes on with it.
    HalfMade {
        /// What is there already, relative to the directory.
        found: Vec<String>,
    },
    /// A server.
    Initialised(Box<NodeIdentity>),
}

/// A data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirectoryError {
    /// Another process uses it.
    #[error(
        "the data directory {path} is in use by another process{holder}: stop that one, or choose another directory",
        path = path.display(),
        holder = holder.map(|id| format!(" (process id {id})")).unwrap_or_default()
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process that holds the lock, if it said so.
        holder: Option<u32>,
    },
    /// Others than its owner can enter it.
    #[error(
        "the data directory {path} has mode {mode:04o}: others than its owner can enter it; run `chmod 700 {path}`",
        path = path.display()
    )]
    Exposed {
        /// The directory.
        path: PathBuf,
        /// Its mode.
        mode: u32,
    },
    /// The identity is there, a part that belongs to it is not.
    #[error(
        "the data directory {path} belongs to server {name} (node id {node}) but its {part} is gone: if `carrack status` on another server shows a leader, run `carrack members remove {name}` there, and once that has said that it is removed join again with an empty directory, which gives this server a new node id; if none does, keep this directory and start the servers that are off; only if half of the servers or more are lost for good, this one included, follow docs/operations/recovery.md",
        path = path.display()
    )]
    PartMissing {
        /// The directory.
        path: PathBuf,
        /// The server's name.
        name: String,
        /// The server's node id.
        node: u64,
        /// The missing part.
        part: &'static str,
    },
    /// Nothing is there where a server is expected.
    #[error(
        "the data directory {path} is empty: begin a datacenter with `carrack server --bootstrap`, or join one with `carrack server --join TOKEN`, where `carrack token join` on a server of it makes the token",
        path = path.display()
    )]
    Empty {
        /// The directory.
        path: PathBuf,
    },
    /// A bootstrap or a join was interrupted.
    #[error(
        "the data directory {path} is half made ({found}): a bootstrap or a join was interrupted; repeat the same command with the same token to go on with it, or remove the directory to start over",
        path = path.display(),
        found = found.join(", ")
    )]
    HalfMade {
        /// The directory.
        path: PathBuf,
        /// What is there.
        found: Vec<String>,
    },
    /// The identity file cannot be used.
    #[error("the identity file {path} cannot be used", path = path.display())]
    Identity {
        /// The file.
        path: PathBuf,
        /// Why.
        source: IdentityError,
    },
    /// An identity is there already.
    #[error("the data directory {path} belongs to a server already", path = path.display())]
    AlreadyInitialised {
        /// The directory.
        path: PathBuf,
    },
    /// The operating system failed.
    #[error("cannot {what} {path}", path = path.display())]
    Io {
        /// What was tried, as a verb.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// What the operating system said.
        source: io::Error,
    },
}

impl DataDirectory {
    /// The data directory `root`, whose bytes are in `place`.
    pub fn new(root: &Path, place: Arc<dyn Place>) -> Self {
        let files = place.files();
        Self { root: root.into(), place, files }
    }

    /// The directory itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Opens the keys.
    pub fn keys(&self) -> Result<Arc<dyn KeyStore>, KeyStoreError> {
        self.place.keys()
    }

    /// Opens the log.
    pub fn log(&self) -> OpenEngine {
        self.place.log()
    }

    /// Opens the snapshots, with the high-water file.
    pub fn snapshots(&self) -> Result<Arc<dyn Files>, DataDirectoryError> {
        self.place.snapshots().map_err(|source| io_error("open", &self.root.join(SNAPSHOTS), source))
    }

    /// How much space there is; `None`: nobody limits it.
    pub fn space(&self) -> Result<Option<Space>, DataDirectoryError> {
        self.place.space().map_err(|source| io_error("measure the free space of", &self.root, source))
    }

    /// What is in it. The identity is written last, so its presence means that a bootstrap or a join came to its end.
    pub fn contents(&self) -> Result<Contents, DataDirectoryError> {
        let Some(identity) = self.identity()? else {
            let found = self.found()?;
            return Ok(if found.is_empty() { Contents::Empty } else { Contents::HalfMade { found } });
        };
        for part in [KEYS, LOG] {
            if !self.is_filled(part)? {
                let (path, name) = (self.root.clone(), identity.name.to_string());
                return Err(DataDirectoryError::PartMissing { path, name, node: identity.node.0, part });
            }
        }
        Ok(Contents::Initialised(Box::new(identity)))
    }

    /// The server that it belongs to; an error that says what to do if it belongs to none.
    pub fn server(&self) -> Result<NodeIdentity, DataDirectoryError> {
        let path = self.root.clone();
        match self.contents()? {
            Contents::Initialised(identity) => Ok(*identity),
            Contents::Empty => Err(DataDirectoryError::Empty { path }),
            Contents::HalfMade { found } => Err(DataDirectoryError::HalfMade { path, found }),
        }
    }

    /// The id of the store that this directory gets: the one of an interrupted try, or a new one from `draw`. A repeated bootstrap
    /// or join must find the log that the first one made.
    pub fn new_store(&self, draw: impl FnOnce() -> StoreId) -> Result<StoreId, DataDirectoryError> {
        let path = self.root.join(STORE);
        match self.read(STORE) {
            Ok(text) => match text.trim().parse() {
                Ok(store) => return Ok(store),
                Err(error) => return Err(io_error("read", &path, io::Error::other(error))),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(source) => return Err(io_error("read", &path, source)),
        }
        let store = draw();
        self.put(STORE, &format!("{store}\n"))?;
        Ok(store)
    }

    /// Makes the directory that of a server: the last step of a bootstrap or a join. Repeating it is success.
    pub fn write_identity(&self, identity: &NodeIdentity) -> Result<(), DataDirectoryError> {
        match self.identity()? {
            Some(existing) if existing == *identity => return Ok(()),
            Some(_) => return Err(DataDirectoryError::AlreadyInitialised { path: self.root.clone() }),
            None => {}
        }
        let text = identity.to_text().map_err(|source| identity_error(&self.root.join(IDENTITY), source))?;
        self.put(IDENTITY, &text)
    }

    /// Puts the server CA's roots where an operator finds them: clients trust them as `CARRACK_CACERT`.
    pub fn write_server_ca(&self, roots_pem: &str) -> Result<(), DataDirectoryError> {
        if self.read(SERVER_CA).is_ok_and(|found| found == roots_pem) {
            return Ok(());
        }
        self.put(SERVER_CA, roots_pem)
    }

    /// Remembers for later starts by which address of this machine the other servers are reached.
    pub fn remember_address(&self, address: &str) -> Result<(), DataDirectoryError> {
        let text = format!("{address}\n");
        if self.read(ADDRESS).is_ok_and(|found| found == text) { Ok(()) } else { self.put(ADDRESS, &text) }
    }

    /// Deletes the remembered address, after the operator has configured one.
    pub fn forget_address(&self) -> Result<(), DataDirectoryError> {
        if self.read_if_there(ADDRESS)?.is_none() {
            return Ok(());
        }
        self.files.remove(ADDRESS).map_err(|source| io_error("delete", &self.root.join(ADDRESS), source))
    }

    /// Writes the secret for the first management token, if none is there.
    pub fn write_bootstrap_secret(&self, secret: &Uuid) -> Result<(), DataDirectoryError> {
        match self.bootstrap_secret()? {
            Some(_) => Ok(()),
            None => self.put(BOOTSTRAP_SECRET, &format!("{secret}\n")),
        }
    }

    /// The secret for the first management token, where this server has begun its datacenter and there is no such token yet.
    pub fn bootstrap_secret(&self) -> Result<Option<Uuid>, DataDirectoryError> {
        let text = self.read_if_there(BOOTSTRAP_SECRET)?;
        Ok(text.and_then(|text| text.trim().parse().ok()))
    }

    /// What an operator has written into the file that allows another first management token.
    pub fn bootstrap_reset(&self) -> Result<Option<String>, DataDirectoryError> {
        self.read_if_there(BOOTSTRAP_RESET)
    }

    /// There is a management token: what allowed it is good for no other one.
    pub fn forget_bootstrap(&self) -> Result<(), DataDirectoryError> {
        let remove =
            |name: &str| self.files.remove(name).map_err(|source| io_error("delete", &self.root.join(name), source));
        remove(BOOTSTRAP_SECRET)?;
        remove(BOOTSTRAP_RESET)
    }

    /// Whether this server goes on without the others.
    pub fn goes_on_alone(&self) -> Result<bool, DataDirectoryError> {
        Ok(self.read_if_there(GO_ON_ALONE)?.is_some())
    }

    /// It does: the next start is one like all others.
    pub fn has_gone_on_alone(&self) -> Result<(), DataDirectoryError> {
        self.files.remove(GO_ON_ALONE).map_err(|source| io_error("delete", &self.root.join(GO_ON_ALONE), source))
    }

    fn read_if_there(&self, name: &str) -> Result<Option<String>, DataDirectoryError> {
        match self.read(name) {
            Ok(text) => Ok(Some(text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(io_error("read", &self.root.join(name), source)),
        }
    }

    fn put(&self, name: &str, text: &str) -> Result<(), DataDirectoryError> {
        let put = self.files.replace(name, text.as_bytes());
        put.map_err(|source| io_error("write", &self.root.join(name), source))
    }

    fn read(&self, name: &str) -> io::Result<String> {
        let mut text = decode(&read_bytes_from(self.files.open(name)?, IDENTITY_BYTES_MAX)?)?;
        Ok(std::mem::take(&mut *text))
    }

    fn identity(&self) -> Result<Option<NodeIdentity>, DataDirectoryError> {
        let path = self.root.join(IDENTITY);
        let text = match self.read(IDENTITY) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(io_error("read", &path, source)),
        };
        NodeIdentity::from_text(&text).map(Some).map_err(|source| identity_error(&path, source))
    }

    /// The parts that are there although nothing has been finished, in order.
    fn found(&self) -> Result<Vec<String>, DataDirectoryError> {
        let mut found = Vec::new();
        for part in [KEYS, LOG, SNAPSHOTS, AUDIT] {
            if self.is_filled(part)? {
                found.push(part.to_owned());
            }
        }
        Ok(found)
    }

    fn is_filled(&self, part: &str) -> Result<bool, DataDirectoryError> {
        self.place.is_filled(part).map_err(|source| io_error("list", &self.root.join(part), source))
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
