//! A directory whose files change all at once, as Kubernetes changes its volumes: each generation is a directory of its own, one link leads to
//! the one that counts and is renamed over, and the names that programs know lead through that link.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io::{self, ErrorKind, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use super::{contents::NamedFile, permissions::Access};

/// The link to the generation that counts. Kubernetes has given it this name.
const CURRENT: &str = "..data";
/// How the directories of generations are called, before their number.
const GENERATION: &str = "..";
/// What is made before it takes its place.
const NEW: &str = "..new";
/// The name of a key ends so.
const KEY_END: &str = ".key";

/// Files could not be written.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// The system refused.
    #[error("cannot {action} {path}")]
    Io {
        /// What was tried.
        action: &'static str,
        /// Where.
        path: PathBuf,
        /// The system's reason.
        #[source]
        source: io::Error,
    },
    /// Another process keeps files there.
    #[error("another process keeps files in {0}: give each service and each process a directory of its own")]
    InUse(PathBuf),
    /// The files of another service are there.
    #[error(
        "{directory} holds the files of another service ({key}): give each service a directory of its own, or empty this one"
    )]
    OfAnother {
        /// The directory.
        directory: PathBuf,
        /// The other one's key.
        key: String,
    },
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FilesError {
    move |source| FilesError::Io { action, path: path.into(), source }
}

/// A directory that one process keeps.
#[derive(Debug)]
pub(super) struct KeptDirectory {
    path: PathBuf,
    access: Access,
    /// The directory itself, locked: whoever else would keep files there is refused.
    held: File,
}

/// Takes a directory into which somebody writes once, unless a process keeps files there. `None`: there is none yet, or it cannot be read.
pub fn unkept(path: &Path) -> Result<Option<File>, FilesError> {
    let Ok(held) = File::open(path) else { return Ok(None) };
    // Shared with others who do the same.
    match held.try_lock_shared() {
        Err(fs::TryLockError::WouldBlock) => Err(FilesError::InUse(path.into())),
        // A file system without locks has none that is held.
        Ok(()) | Err(fs::TryLockError::Error(_)) => Ok(Some(held)),
    }
}

impl KeptDirectory {
    /// Takes a directory; one that is missing is made, for the owner of the files. One that is there keeps its owner and mode.
    pub(super) fn open(path: &Path, access: &Access) -> Result<Self, FilesError> {
        if !path.is_dir() {
            let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
            parent.map_or(Ok(()), fs::create_dir_all).map_err(failed("make the directory above", path))?;
            make_directory(path, access)?;
        }
        let held = File::open(path).map_err(failed("open", path))?;
        match held.try_lock() {
            Ok(()) => Ok(Self { path: path.into(), access: access.clone(), held }),
            Err(fs::TryLockError::WouldBlock) => Err(FilesError::InUse(path.into())),
            Err(fs::TryLockError::Error(source)) => Err(failed("lock", path)(source)),
        }
    }

    /// Puts all files in place at once. Those of before are there until [`Self::forget_former`].
    pub(super) fn put(&self, files: &[NamedFile]) -> Result<(), FilesError> {
        // What is left of a try for which there was no room would take more of it each time.
        self.forget_former()?;
        let names: Vec<&str> = files.iter().map(|(name, _)| name.as_str()).collect();
        self.refuse_others(&names)?;
        self.take_over_plain_files(&names)?;
        // A name that is new leads nowhere until the generation counts: all of them appear together.
        for name in &names {
            self.link(name, &Path::new(CURRENT).join(name))?;
        }
        let generation = self.make_generation()?;
        for (name, contents) in files {
            let path = generation.join(name);
            self.write(&path, contents).map_err(failed("write", &path))?;
        }
        self.make_current(&generation)
    }

    /// Removes the generations that count no more, and the names that lead nowhere.
    pub(super) fn forget_former(&self) -> Result<(), FilesError> {
        // There is none before the first time.
        let current = fs::read_link(self.path.join(CURRENT)).ok();
        for name in self.names()? {
            let path = self.path.join(&name);
            if number_of(&name).is_some() && current.as_deref() != Some(Path::new(&name)) {
                fs::remove_dir_all(&path).map_err(failed("remove", &path))?;
            } else if is_ours(&path) && !path.exists() {
                fs::remove_file(&path).map_err(failed("remove", &path))?;
            }
        }
        Ok(())
    }

    fn names(&self) -> Result<Vec<String>, FilesError> {
        let entries = fs::read_dir(&self.path).map_err(failed("list", &self.path))?;
        Ok(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    /// Two services would take `chain.pem` from each other.
    fn refuse_others(&self, names: &[&str]) -> Result<(), FilesError> {
        let is_other = |name: &String| name.ends_with(KEY_END) && !names.contains(&name.as_str());
        let other = self.names()?.into_iter().filter(is_other).find(|name| is_ours(&self.path.join(name)));
        other.map_or(Ok(()), |key| Err(FilesError::OfAnother { directory: self.path.clone(), key }))
    }

    /// Files that `carrack leaf get` has written become a generation as they are, before a link takes the place of each: no reader meets an old
    /// one beside a new one.
    fn take_over_plain_files(&self, names: &[&str]) -> Result<(), FilesError> {
        let is_plain = |name: &&&str| fs::symlink_metadata(self.path.join(name)).is_ok_and(|found| found.is_file());
        if names.iter().find(is_plain).is_none() {
            return Ok(());
        }
        let generation = self.make_generation()?;
        for name in names {
            let (from, to) = (self.path.join(name), generation.join(name));
            match fs::canonicalize(&from).and_then(|from| fs::hard_link(from, &to)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed("take over", &from)(error)),
                Ok(()) | Err(_) => {}
            }
        }
        self.make_current(&generation)
    }

    /// A new directory beside the others. A number that is taken is of a process that was ended while it wrote.
    fn make_generation(&self) -> Result<PathBuf, FilesError> {
        let last = self.names()?.iter().filter_map(|name| number_of(name)).max().unwrap_or_default();
        let path = self.path.join(format!("{GENERATION}{}", last.saturating_add(1)));
        make_directory(&path, &self.access)?;
        Ok(path)
    }

    fn write(&self, path: &Path, contents: &[u8]) -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(contents)?;
        self.access.hand_over(path)?;
        file.set_permissions(Permissions::from_mode(self.access.of_files()))?;
        file.sync_all()
    }

    fn make_current(&self, generation: &Path) -> Result<(), FilesError> {
        let synced = File::open(generation).and_then(|directory| directory.sync_all());
        synced.map_err(failed("sync", generation))?;
        self.link(CURRENT, Path::new(generation.file_name().unwrap_or_default()))?;
        self.held.sync_all().map_err(failed("sync", &self.path))
    }

    /// Makes a name lead to a target, whatever is there now.
    fn link(&self, name: &str, target: &Path) -> Result<(), FilesError> {
        let (path, new) = (self.path.join(name), self.path.join(NEW));
        if fs::read_link(&path).is_ok_and(|found| found == target) {
            return Ok(());
        }
        match fs::remove_file(&new) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed("remove", &new)(error)),
            Ok(()) | Err(_) => {}
        }
        symlink(target, &new).and_then(|()| fs::rename(&new, &path)).map_err(failed("put in place", &path))
    }
}

fn make_directory(path: &Path, access: &Access) -> Result<(), FilesError> {
    DirBuilder::new().mode(0o700).create(path).map_err(failed("make the directory", path))?;
    let opened = access.hand_over(path).and_then(|()| {
        // The system takes bits away from what is asked for when it is made.
        fs::set_permissions(path, Permissions::from_mode(access.of_directory()))
    });
    opened.map_err(failed("hand over", path))
}

/// The number of a generation by the name of its directory.
fn number_of(name: &str) -> Option<u64> {
    name.strip_prefix(GENERATION)?.parse().ok()
}

/// Whether a name leads through the link to the current generation.
fn is_ours(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target.starts_with(CURRENT))
}

#[cfg(test)]
mod tests;
