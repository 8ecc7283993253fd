//! Has the kernel write the database's files synchronously. sled 0.34 reuses a part of its file once the newer data in its place was
//! written, though not synced: a drive may then have kept the new use and lost that data. With `FS_SYNC_FL` no write begins before the
//! ones that it relies on are durable.

use std::{fs, fs::File, io, path::Path};

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

/// Sets the flag on the directory, for the files to come, and on everything in it; then makes durable what was written without it.
pub(super) fn write_synchronously(directory: &Path) -> io::Result<()> {
    set(directory)?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        // sled's one directory is for values that are larger than ours.
        if entry.file_type()?.is_dir() { write_synchronously(&entry.path())? } else { set(&entry.path())? }
    }
    Ok(())
}

/// Whether the kernel writes this file synchronously.
pub(super) fn is_synchronous(path: &Path) -> io::Result<bool> {
    Ok(ioctl_getflags(File::open(path)?)?.contains(IFlags::SYNC))
}

fn set(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    let flags = ioctl_getflags(&file)?;
    if !flags.contains(IFlags::SYNC) {
        ioctl_setflags(&file, flags | IFlags::SYNC)?;
    }
    if !is_synchronous(path)? {
        return Err(io::Error::other("it takes the flag for synchronous writes, and does not keep it"));
    }
    file.sync_all()
}
