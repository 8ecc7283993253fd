//! Makes the kernel write the database files synchronously.
//!
//! sled 0.34 reuses a region of its file once the data that supersedes it has been written, but not necessarily synced.
//! After a power failure, the drive may have overwritten the old data and lost its replacement. With `FS_SYNC_FL`, each
//! write is durable before a write that depends on it begins.

use std::{fs, fs::File, io, path::Path};

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

/// Sets `FS_SYNC_FL` on the directory, so that new files inherit it, and on everything in the directory. Also syncs
/// data that was written before the flag was set.
pub(super) fn write_synchronously(directory: &Path) -> io::Result<()> {
    set_sync_flag(directory)?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        // sled's only subdirectory holds values that are larger than any that carrack stores.
        if entry.file_type()?.is_dir() { write_synchronously(&entry.path())? } else { set_sync_flag(&entry.path())? }
    }
    Ok(())
}

/// Returns `true` if the file has Linux's synchronous-write flag (`FS_SYNC_FL`) set.
pub(super) fn is_synchronous(path: &Path) -> io::Result<bool> {
    Ok(ioctl_getflags(File::open(path)?)?.contains(IFlags::SYNC))
}

fn set_sync_flag(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    let flags = ioctl_getflags(&file)?;
    if !flags.contains(IFlags::SYNC) {
        ioctl_setflags(&file, flags | IFlags::SYNC)?;
    }

    if !is_synchronous(path)? {
        return Err(io::Error::other("the file system accepts the synchronous-write flag but does not store it"));
    }
    file.sync_all()
}
