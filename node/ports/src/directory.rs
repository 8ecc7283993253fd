//! Implements the `Files` trait on a real directory. Files are replaced atomically: write a temporary file, fsync it,
//! rename it, then fsync the directory.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use crate::{Files, NewFile};

/// Suffix of temporary files. A file with this suffix at startup is left over from an interrupted write.
const UNFINISHED: &str = ".unfinished";
/// A large file is synced in steps of this size. One large sync would delay the syncs of the Raft log on the same disk.
const UNSYNCED_BYTES_MAX: usize = 1 << 20;

/// Counter that keeps the names of temporary files unique.
static NEXT_TEMPORARY_NUMBER: AtomicU64 = AtomicU64::new(0);

/// A directory whose files only their owner may read.
#[derive(Clone, Debug)]
pub struct Directory {
    path: PathBuf,
}

impl Directory {
    /// Opens the directory, creating it with mode 0700 if needed, and deletes leftover temporary files.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<Self> {
        Self::open_shared(path, "")
    }

    /// Like [`Self::open`], for a directory that other processes write to. It deletes only the leftover temporary files
    /// whose names start with `prefix`.
    pub fn open_shared(path: impl Into<PathBuf>, prefix: &str) -> io::Result<Self> {
        let path = path.into();
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let directory = Self { path };

        for name in directory.names()? {
            if name.starts_with(prefix) && name.ends_with(UNFINISHED) {
                directory.remove(&name)?;
            }
        }
        Ok(directory)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort();
        Ok(names)
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }
}

impl Files for Directory {
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match fs::read(self.path.join(name)) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.create(name)?;
        file.write_all(bytes)?;
        file.commit()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        let number = NEXT_TEMPORARY_NUMBER.fetch_add(1, Ordering::Relaxed);
        let unfinished = self.path.join(format!("{name}.{number}{UNFINISHED}"));
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;

        let new = TemporaryFile {
            directory: self.clone(),
            file,
            unfinished,
            name: name.to_owned(),
            unsynced_bytes: 0,
            is_committed: false,
        };
        Ok(Box::new(new))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(File::open(self.path.join(name))?))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.names()?.into_iter().filter(|name| !name.ends_with(UNFINISHED)).collect())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.path.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

struct TemporaryFile {
    directory: Directory,
    file: File,
    unfinished: PathBuf,
    name: String,
    unsynced_bytes: usize,
    is_committed: bool,
}

impl Write for TemporaryFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        self.file.write(bytes).inspect(|written| self.unsynced_bytes += written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl NewFile for TemporaryFile {
    fn commit(mut self: Box<Self>) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.unfinished, self.directory.path.join(&self.name))?;
        self.is_committed = true;
        self.directory.sync()
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if !self.is_committed
            && let Err(error) = fs::remove_file(&self.unfinished)
        {
            tracing::warn!(
                target: crate::LOG_TARGET,
                file = %self.unfinished.display(),
                %error,
                "cannot delete a temporary file; it will be deleted at the next startup"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn file_is_replaced_atomically_and_an_uncommitted_write_is_discarded() {
        let scratch = tempfile::tempdir().unwrap();
        let files = Directory::open(scratch.path().join("raft")).unwrap();
        assert_eq!(files.read("a").unwrap(), None);

        files.replace("a", b"one").unwrap();
        let mut file = files.create("a").unwrap();
        file.write_all(b"two").unwrap();
        assert_eq!(files.read("a").unwrap().unwrap(), b"one");
        drop(file);
        assert_eq!(files.list().unwrap(), ["a"]);

        files.replace("a", b"three").unwrap();
        assert_eq!(files.read("a").unwrap().unwrap(), b"three");

        files.remove("a").unwrap();
        files.remove("a").unwrap();
        assert_eq!(files.list().unwrap(), [""; 0]);
    }

    #[test]
    fn files_are_owner_only_and_open_deletes_temporary_files() {
        let scratch = tempfile::tempdir().unwrap();
        let files = Directory::open(scratch.path().join("raft")).unwrap();
        files.replace("a", b"secret").unwrap();
        std::mem::forget(files.create("b").unwrap());

        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(files.path()), mode(&files.path().join("a"))), (0o700, 0o600));

        Directory::open(files.path()).unwrap();
        assert_eq!(fs::read_dir(files.path()).unwrap().count(), 1);
    }
}
