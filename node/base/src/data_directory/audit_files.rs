//! The files of the audit log: a trait, and its implementation as a local directory.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::PathBuf,
};

use super::storage::{DIRECTORY_MODE, FILE_MODE};

/// A directory of append-only files.
pub trait AuditFiles: Send + Sync {
    /// Returns the size of each file, by name.
    fn list(&self) -> io::Result<BTreeMap<String, u64>>;
    /// Reads at most `length` bytes from `offset`.
    fn read(&self, name: &str, offset: u64, length: u64) -> io::Result<Vec<u8>>;
    /// Appends to a file, which is created if needed, and syncs it. After an error, a part may have been written.
    fn append(&self, name: &str, bytes: &[u8]) -> io::Result<()>;
    /// Shortens a file to `length` bytes, and syncs it.
    fn truncate(&self, name: &str, length: u64) -> io::Result<()>;
    fn remove(&self, name: &str) -> io::Result<()>;
}

/// No file stays open, so a deleted or replaced file is noticed at the next write.
pub(super) struct AuditDirectory(pub(super) PathBuf);

impl AuditFiles for AuditDirectory {
    fn list(&self) -> io::Result<BTreeMap<String, u64>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
            entries => entries?,
        };

        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry?;
            Ok((entry.file_name().to_string_lossy().into_owned(), entry.metadata()?.len()))
        };
        entries.map(describe).collect()
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.0.join(name))?;
        file.seek(SeekFrom::Start(offset))?;

        let mut bytes = Vec::new();
        file.take(length).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn append(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(&self.0)?;
        let mut file = OpenOptions::new().append(true).create(true).mode(FILE_MODE).open(self.0.join(name))?;
        if file.metadata()?.len() == 0 {
            File::open(&self.0)?.sync_all()?;
        }

        file.write_all(bytes)?;
        file.sync_data()
    }

    fn truncate(&self, name: &str, length: u64) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(self.0.join(name))?;
        file.set_len(length)?;
        file.sync_data()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(name))
    }
}
