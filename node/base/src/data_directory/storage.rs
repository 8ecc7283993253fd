//! The storage backend of a data directory: a trait, and its implementation as a locked directory on the local file
//! system.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use carrack_ports::{Directory, Files};
use rustix::fs::{StatVfs, statvfs};

use super::{
    AUDIT, DataDirectoryError, KEYS, SNAPSHOTS,
    audit_files::{AuditDirectory, AuditFiles},
    io_error,
};
use crate::{
    keys::store::{FileKeyStore, KeyStore, KeyStoreError},
    log,
    private_files::restrict_data_directory,
};

pub(super) const DIRECTORY_MODE: u32 = 0o700;
pub(super) const FILE_MODE: u32 = 0o600;
const LOCK: &str = "lock";
/// Maximum number of retries to lock the data directory, five seconds in total. A killed process holds the lock until
/// the kernel has cleaned it up.
const LOCK_RETRIES_MAX: u32 = 100;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The storage backend of one server. Real servers use a local directory, and simulated servers use simulated disks.
pub trait StorageBackend: Send + Sync {
    /// Returns the storage for small files, such as the server's identity and the server CA's roots.
    fn files(&self) -> Arc<dyn Files>;

    /// Opens the key store.
    fn keys(&self) -> Result<Arc<dyn KeyStore>, KeyStoreError>;

    /// Opens the snapshot directory, which also holds the high-water file.
    fn snapshots(&self) -> io::Result<Arc<dyn Files>>;

    /// Returns the files of the audit log.
    fn audit(&self) -> Arc<dyn AuditFiles>;

    /// Returns `true` if the subdirectory `part` exists and is not empty.
    fn has_entries(&self, part: &str) -> io::Result<bool>;

    /// Returns the free and total disk space, or `None` if the storage has no size limit.
    fn disk_space(&self) -> io::Result<Option<DiskSpace>> {
        Ok(None)
    }
}

/// The free and total space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes available to this process.
    pub free: u64,
    /// Total size of the file system.
    pub total: u64,
}

/// A function that opens the storage backend for a data directory path.
pub type OpenStorageBackend = Arc<dyn Fn(&Path) -> Result<Arc<dyn StorageBackend>, DataDirectoryError> + Send + Sync>;

/// A directory on the local file system that only its owner can access. It stays locked until this value is dropped.
pub struct LocalDirectory {
    root: PathBuf,
    files: Directory,
    /// The lock file, which is kept open to hold the lock.
    _lock: File,
}

impl LocalDirectory {
    /// Opens the directory, creating it if needed, and locks it against other processes.
    pub fn open(root: &Path) -> Result<Self, DataDirectoryError> {
        let created = DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(root);
        created.map_err(|source| io_error("create", root, source))?;
        require_owner_only(root)?;

        let lock = lock(root)?;
        let files = Directory::open(root).map_err(|source| io_error("open", root, source))?;
        Ok(Self { root: root.into(), files, _lock: lock })
    }
}

impl StorageBackend for LocalDirectory {
    fn files(&self) -> Arc<dyn Files> {
        Arc::new(self.files.clone())
    }

    fn keys(&self) -> Result<Arc<dyn KeyStore>, KeyStoreError> {
        Ok(Arc::new(FileKeyStore::open(&self.root.join(KEYS))?))
    }

    fn snapshots(&self) -> io::Result<Arc<dyn Files>> {
        Ok(Arc::new(Directory::open(self.root.join(SNAPSHOTS))?))
    }

    fn audit(&self) -> Arc<dyn AuditFiles> {
        Arc::new(AuditDirectory(self.root.join(AUDIT)))
    }

    fn has_entries(&self, part: &str) -> io::Result<bool> {
        match fs::read_dir(self.root.join(part)) {
            Ok(mut entries) => Ok(entries.next().is_some()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn disk_space(&self) -> io::Result<Option<DiskSpace>> {
        let StatVfs { f_bavail, f_blocks, f_frsize, .. } = statvfs(&self.root)?;
        let free = f_bavail.saturating_mul(f_frsize);
        let total = f_blocks.saturating_mul(f_frsize);

        // Some file systems report no size, such as a tmpfs without a limit and some network file systems.
        Ok(Some(DiskSpace { free, total }).filter(|space| space.total > 0))
    }
}

fn require_owner_only(path: &Path) -> Result<(), DataDirectoryError> {
    let exposed_mode = restrict_data_directory(path).map_err(|source| io_error("restrict access to", path, source))?;
    exposed_mode.map_or(Ok(()), |mode| Err(DataDirectoryError::Exposed { path: path.into(), mode }))
}

/// Acquires the directory's lock. Writes this process's ID to the lock file, so that another process can name it in its
/// error.
fn lock(root: &Path) -> Result<File, DataDirectoryError> {
    let path = root.join(LOCK);
    let mut options = OpenOptions::new();
    let opened = options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(&path);
    let file = opened.map_err(|source| io_error("open", &path, source))?;

    match lock_with_retries(&file, root) {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let holder = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
            return Err(DataDirectoryError::InUse { path: root.into(), holder });
        }
        Err(TryLockError::Error(source)) => return Err(io_error("lock", &path, source)),
    }

    file.set_len(0).map_err(|source| io_error("empty", &path, source))?;
    // The lock works without the process ID. If the disk is full, a later essential write reports that.
    if let Err(error) = io::Write::write_all(&mut &file, std::process::id().to_string().as_bytes()) {
        log::warn!(path = %path.display(), %error, "cannot write the process ID to the data directory's lock file");
    }

    Ok(file)
}

fn lock_with_retries(file: &File, root: &Path) -> Result<(), TryLockError> {
    for retry in 0..LOCK_RETRIES_MAX {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => {}
            result => return result,
        }

        if retry == 0 {
            log::info!(path = %root.display(), "waiting for another process to release the data directory");
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }

    file.try_lock()
}
