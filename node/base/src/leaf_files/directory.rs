//! Updates all files in a directory atomically, in the same way as Kubernetes updates volumes. Each generation of the
//! files is a subdirectory. The `..data` symlink points to the current generation and is replaced with a rename. The
//! file names that programs open are symlinks through `..data`.

use std::{
    fs::{self, DirBuilder, File, Permissions},
    io::{self, ErrorKind, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, open, openat};

use super::{contents::NamedFile, permissions::FileAccess};

/// Name of the symlink to the current generation. Kubernetes uses the same name.
const CURRENT_LINK: &str = "..data";
/// Prefix of a generation directory's name. The generation number follows it.
const GENERATION_PREFIX: &str = "..";
/// Name of the temporary symlink that is created and then renamed into place.
const TEMP_LINK: &str = "..new";
/// Suffix of a private key's file name.
const KEY_SUFFIX: &str = ".key";

/// An error from writing the certificate files.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    /// A file system operation failed.
    #[error("cannot {action} {path}")]
    Io {
        /// The failed operation, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("the certificate of a service named `crl` is written to crl.pem; rename the service or turn off its CRLs")]
    CrlFileTaken,
    #[error("{0} has no certificate; all files are written together with the next one")]
    NoCertificate(PathBuf),
    /// Another process manages certificate files in the directory.
    #[error(
        "another process manages the certificate files in {0}; use a separate directory for each service and each \
         process"
    )]
    InUse(PathBuf),
    /// The directory contains another service's files.
    #[error(
        "{directory} contains the files of another service ({key}); use a separate directory for each service, or \
         empty this directory"
    )]
    OtherService {
        directory: PathBuf,
        /// The name of the other service's key file.
        key: String,
    },
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FilesError {
    move |source| FilesError::Io { action, path: path.into(), source }
}

/// An output directory that this process has locked and manages exclusively.
#[derive(Debug)]
pub(super) struct ManagedDirectory {
    path: PathBuf,
    access: FileAccess,
    /// The open directory. Its exclusive lock stops other processes from managing files there.
    handle: File,
}

/// A new generation directory. Its files are created through the handle, because the owner of the output directory
/// could replace the path with a symlink.
struct Generation {
    path: PathBuf,
    handle: File,
}

impl Generation {
    fn add_hard_link(&self, source: &Path, name: &str) -> io::Result<()> {
        Ok(linkat(CWD, source, &self.handle, name, AtFlags::empty())?)
    }
}

/// Takes a shared lock on a directory for a one-time write. Fails if another process manages the files there. Returns
/// `None` if the directory does not exist yet or cannot be opened.
pub fn lock_if_unmanaged(path: &Path) -> Result<Option<File>, FilesError> {
    let Ok(handle) = File::open(path) else { return Ok(None) };
    // The lock is shared, so that one-time writers do not exclude each other.
    match handle.try_lock_shared() {
        Err(fs::TryLockError::WouldBlock) => Err(FilesError::InUse(path.into())),
        // If the file system does not support locks, no other process can hold one either.
        Ok(()) | Err(fs::TryLockError::Error(_)) => Ok(Some(handle)),
    }
}

impl ManagedDirectory {
    /// Opens and locks a directory. A missing directory is created and assigned to the owner of the files. An existing
    /// directory keeps its owner and mode.
    pub(super) fn open(path: &Path, access: &FileAccess) -> Result<Self, FilesError> {
        if !path.is_dir() {
            let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
            parent.map_or(Ok(()), fs::create_dir_all).map_err(failed("create the parent directory of", path))?;
            create_directory(path, access)?;
        }

        let handle = File::open(path).map_err(failed("open", path))?;
        match handle.try_lock() {
            Ok(()) => Ok(Self { path: path.into(), access: access.clone(), handle }),
            Err(fs::TryLockError::WouldBlock) => Err(FilesError::InUse(path.into())),
            Err(fs::TryLockError::Error(source)) => Err(failed("lock", path)(source)),
        }
    }

    /// Opens and locks the directory again if it has been deleted or replaced.
    pub(super) fn reopen_if_replaced(&mut self) -> Result<(), FilesError> {
        let inode = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let locked = self.handle.metadata().map(inode).ok();
        let current = fs::metadata(&self.path).map(inode).ok();
        if current.is_some() && current == locked {
            return Ok(());
        }

        // Inode numbers can change on some file systems, where the old lock would conflict with the new one. An error
        // means that the old directory was deleted.
        let _ = self.handle.unlock();
        *self = Self::open(&self.path, &self.access)?;
        Ok(())
    }

    /// Atomically replaces all files. The previous generation remains until [`Self::remove_old_generations`] is called.
    pub(super) fn replace_files(&self, files: &[NamedFile]) -> Result<(), FilesError> {
        self.update_files(files, &[])
    }

    /// Returns the names of the files in the current generation.
    pub(super) fn current_files(&self) -> Result<Vec<String>, FilesError> {
        let mut names = self.names()?;
        names.retain(|name| is_managed_link(&self.path.join(name)) && self.path.join(name).exists());
        Ok(names)
    }

    /// Like [`Self::replace_files`], but the new generation also has the current files named in `unchanged`.
    pub(super) fn update_files(&self, files: &[NamedFile], unchanged: &[String]) -> Result<(), FilesError> {
        // Remove the leftovers of failed attempts first. Otherwise each retry on a full disk would use more space.
        self.remove_old_generations()?;

        let names: Vec<&str> = files.iter().map(|(name, _)| name).chain(unchanged).map(String::as_str).collect();
        self.reject_other_services(&names)?;
        self.adopt_regular_files(&names)?;

        // The symlink for a new file name dangles until the new generation becomes current, so all files appear at the
        // same time.
        for name in &names {
            self.link(name, &Path::new(CURRENT_LINK).join(name))?;
        }

        let generation = self.create_generation()?;
        for (name, contents) in files {
            self.write(&generation, name, contents).map_err(failed("write", &generation.path.join(name)))?;
        }
        for name in unchanged {
            let current = self.path.join(CURRENT_LINK).join(name);
            generation.add_hard_link(&current, name).map_err(failed("create a hard link to", &current))?;
        }

        self.activate_generation(&generation)
    }

    /// Removes all generations except the current one, and the dangling symlinks into it.
    pub(super) fn remove_old_generations(&self) -> Result<(), FilesError> {
        // The `..data` symlink does not exist before the first write.
        let current = fs::read_link(self.path.join(CURRENT_LINK)).ok();
        for name in self.names()? {
            let path = self.path.join(&name);
            if generation_number(&name).is_some() && current.as_deref() != Some(Path::new(&name)) {
                fs::remove_dir_all(&path).map_err(failed("remove", &path))?;
            } else if is_managed_link(&path) && !path.exists() {
                fs::remove_file(&path).map_err(failed("remove", &path))?;
            }
        }
        Ok(())
    }

    fn names(&self) -> Result<Vec<String>, FilesError> {
        let entries = fs::read_dir(&self.path).map_err(failed("list", &self.path))?;
        Ok(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect())
    }

    /// Fails if the directory contains another service's key. Two services would overwrite each other's `chain.pem`.
    fn reject_other_services(&self, names: &[&str]) -> Result<(), FilesError> {
        let is_other = |name: &String| name.ends_with(KEY_SUFFIX) && !names.contains(&name.as_str());
        let other = self.names()?.into_iter().filter(is_other).find(|name| is_managed_link(&self.path.join(name)));
        other.map_or(Ok(()), |key| Err(FilesError::OtherService { directory: self.path.clone(), key }))
    }

    /// Hard-links the regular files written by `carrack leaf get` into a generation, before each is replaced with a
    /// symlink. This ensures that a reader never sees a mix of old and new files.
    fn adopt_regular_files(&self, names: &[&str]) -> Result<(), FilesError> {
        let is_regular_file =
            |name: &&str| fs::symlink_metadata(self.path.join(name)).is_ok_and(|metadata| metadata.is_file());
        if !names.iter().any(is_regular_file) {
            return Ok(());
        }

        let generation = self.create_generation()?;
        for name in names {
            let from = self.path.join(name);
            match fs::canonicalize(&from).and_then(|from| generation.add_hard_link(&from, name)) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(failed("create a hard link to", &from)(error));
                }
                Ok(()) | Err(_) => {}
            }
        }

        self.activate_generation(&generation)
    }

    /// Creates the next generation directory. It skips existing numbers, which a process that was killed during a write
    /// may have left.
    fn create_generation(&self) -> Result<Generation, FilesError> {
        let last = self.names()?.iter().filter_map(|name| generation_number(name)).max().unwrap_or_default();
        let path = self.path.join(format!("{GENERATION_PREFIX}{}", last.saturating_add(1)));
        let handle = create_directory(&path, &self.access)?;
        Ok(Generation { path, handle })
    }

    fn write(&self, generation: &Generation, name: &str, contents: &[u8]) -> io::Result<()> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = File::from(openat(&generation.handle, name, flags, Mode::RUSR | Mode::WUSR)?);

        file.write_all(contents)?;
        self.access.apply_to(&file)?;
        file.sync_all()
    }

    fn activate_generation(&self, generation: &Generation) -> Result<(), FilesError> {
        generation.handle.sync_all().map_err(failed("sync", &generation.path))?;
        self.link(CURRENT_LINK, Path::new(generation.path.file_name().unwrap_or_default()))?;
        self.handle.sync_all().map_err(failed("sync", &self.path))
    }

    /// Atomically makes `name` a symlink to `target`, replacing any existing file.
    fn link(&self, name: &str, target: &Path) -> Result<(), FilesError> {
        let path = self.path.join(name);
        let temp_link = self.path.join(TEMP_LINK);
        if fs::read_link(&path).is_ok_and(|existing| existing == target) {
            return Ok(());
        }

        match fs::remove_file(&temp_link) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(failed("remove", &temp_link)(error)),
            Ok(()) | Err(_) => {}
        }

        symlink(target, &temp_link)
            .and_then(|()| fs::rename(&temp_link, &path))
            .map_err(failed("create the symlink", &path))
    }
}

/// Creates and opens a directory for files with this owner and mode.
pub fn create_directory(path: &Path, access: &FileAccess) -> Result<File, FilesError> {
    DirBuilder::new().mode(0o700).create(path).map_err(failed("create the directory", path))?;
    assign_directory(path, access).map_err(failed("set the owner and mode of", path))
}

/// Refuses a symlink, with which the owner of the parent directory could take over any file.
fn assign_directory(path: &Path, access: &FileAccess) -> io::Result<File> {
    // The components omit a trailing slash, which would override `NOFOLLOW`.
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = File::from(open(path.components().as_path(), flags, Mode::empty())?);

    // Set the mode explicitly, because the umask restricts the mode that is passed at creation.
    access.set_owner(&directory)?;
    directory.set_permissions(Permissions::from_mode(access.directory_mode()))?;
    Ok(directory)
}

/// Parses the generation number from a directory name.
fn generation_number(name: &str) -> Option<u64> {
    name.strip_prefix(GENERATION_PREFIX)?.parse().ok()
}

/// Returns whether `path` is a symlink through `..data`.
fn is_managed_link(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target.starts_with(CURRENT_LINK))
}

#[cfg(test)]
mod tests;
