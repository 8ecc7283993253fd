//! Stores keys as files with mode 0600 in a directory with mode 0700. Each write is atomic: write a temporary file,
//! fsync it, rename it, and fsync the directory.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
};

use zeroize::Zeroizing;

use super::{KeySlot, KeyStore, KeyStoreError};
use crate::{input_file::read_bytes_from, private_files::restrict_key};

const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;
/// Suffix of the temporary file that is written before the rename.
const TEMP_SUFFIX: &str = ".new";

/// A key store backed by a local directory.
#[derive(Debug)]
pub struct FileKeyStore {
    directory: PathBuf,
}

impl FileKeyStore {
    /// Opens the key directory, creating it if necessary. Removes temporary files left by a crash.
    pub fn open(directory: &Path) -> Result<Self, KeyStoreError> {
        let created = DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(directory);
        created.map_err(|source| io_error("create", directory, source))?;

        let metadata = fs::metadata(directory).map_err(|source| io_error("stat", directory, source))?;
        require_owner_only(directory, &metadata.permissions(), DIRECTORY_MODE)?;

        let store = Self { directory: directory.into() };
        store.remove_temp_files()?;
        Ok(store)
    }

    fn remove_temp_files(&self) -> Result<(), KeyStoreError> {
        for name in self.names()? {
            let is_temp_file = name.strip_suffix(TEMP_SUFFIX).is_some_and(|slot| slot.parse::<KeySlot>().is_ok());
            if is_temp_file {
                let path = self.directory.join(name);
                fs::remove_file(&path).map_err(|source| io_error("remove", &path, source))?;
            }
        }
        Ok(())
    }

    fn names(&self) -> Result<Vec<String>, KeyStoreError> {
        let entries = fs::read_dir(&self.directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(|source| io_error("list", &self.directory, source))?;
        Ok(entries.into_iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    fn path(&self, slot: KeySlot) -> PathBuf {
        self.directory.join(slot.to_string())
    }

    fn sync_directory(&self) -> Result<(), KeyStoreError> {
        let synced = File::open(&self.directory).and_then(|directory| directory.sync_all());
        synced.map_err(|source| io_error("sync", &self.directory, source))
    }
}

impl KeyStore for FileKeyStore {
    fn read(&self, slot: KeySlot) -> Result<Option<Zeroizing<Vec<u8>>>, KeyStoreError> {
        let path = self.path(slot);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(io_error("open", &path, source)),
        };

        let metadata = file.metadata().map_err(|source| io_error("stat", &path, source))?;
        if !matches!(slot, KeySlot::ServerCertificate | KeySlot::AgentCertificate) {
            require_owner_only(&path, &metadata.permissions(), FILE_MODE)?;
        }

        let bytes_max = slot.bytes_max();
        read_bytes_from(file, bytes_max).map(Some).map_err(|source| match source.kind() {
            io::ErrorKind::FileTooLarge => KeyStoreError::TooLarge { path, bytes_max },
            _ => io_error("read", &path, source),
        })
    }

    fn write(&self, slot: KeySlot, bytes: &[u8]) -> Result<(), KeyStoreError> {
        let path = self.path(slot);
        let temp_path = self.directory.join(format!("{slot}{TEMP_SUFFIX}"));
        write_synced(&temp_path, bytes).map_err(|source| io_error("write", &temp_path, source))?;
        fs::rename(&temp_path, &path).map_err(|source| io_error("rename a temporary file to", &path, source))?;
        self.sync_directory()
    }

    fn rename(&self, from: KeySlot, to: KeySlot) -> Result<(), KeyStoreError> {
        let path = self.path(from);
        fs::rename(&path, self.path(to)).map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => KeyStoreError::Missing { slot: from },
            _ => io_error("rename", &path, source),
        })?;
        self.sync_directory()
    }

    fn delete(&self, slot: KeySlot) -> Result<(), KeyStoreError> {
        let path = self.path(slot);
        match fs::remove_file(&path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(io_error("remove", &path, source)),
            _ => self.sync_directory(),
        }
    }

    fn list(&self) -> Result<Vec<KeySlot>, KeyStoreError> {
        let mut slots: Vec<KeySlot> = self.names()?.iter().filter_map(|name| name.parse().ok()).collect();
        slots.sort_unstable();
        Ok(slots)
    }
}

fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(FILE_MODE).open(path)?;
    // A temporary file left by a crash keeps its old mode, so set the mode again before writing the secret.
    file.set_permissions(Permissions::from_mode(FILE_MODE))?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn require_owner_only(path: &Path, permissions: &Permissions, required_mode: u32) -> Result<(), KeyStoreError> {
    let exposed_mode =
        restrict_key(path, permissions).map_err(|source| io_error("restrict access to", path, source))?;
    exposed_mode.map_or(Ok(()), |mode| Err(KeyStoreError::Exposed { path: path.into(), mode, wanted: required_mode }))
}

fn io_error(what: &'static str, path: &Path, source: io::Error) -> KeyStoreError {
    KeyStoreError::Io { what, path: path.into(), source }
}
