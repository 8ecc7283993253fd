//! Keeps data directories and key files private, also on Kubernetes volumes.
//!
//! At every mount, the kubelet makes a volume with `fsGroup` group-writable, and an `emptyDir` has mode 0777. An operator
//! cannot prevent that, so these modes are corrected. Any other access by the group or by others is refused.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::Path,
};

use crate::log;

const GROUP_AND_OTHERS: u32 = 0o077;
const OTHERS: u32 = 0o007;
const GROUP_WRITE: u32 = 0o020;
const STICKY: u32 = 0o1000;
const SET_GROUP_ID: u32 = 0o2000;

/// Makes a key file or the key directory private. Returns its mode if that mode is refused.
pub(crate) fn restrict_key(path: &Path, permissions: &Permissions) -> io::Result<Option<u32>> {
    let mode = permissions.mode() & 0o7777;
    if mode & GROUP_AND_OTHERS == 0 {
        return Ok(None);
    }
    if mode & GROUP_WRITE == 0 || mode & OTHERS != 0 {
        return Ok(Some(mode));
    }

    remove_access(path, mode).map(|()| None)
}

/// Makes a data directory private. Returns its mode if that mode is refused.
pub(crate) fn restrict_data_directory(path: &Path) -> io::Result<Option<u32>> {
    let mode = fs::metadata(path)?.permissions().mode() & 0o7777;
    if mode & GROUP_AND_OTHERS == 0 {
        return Ok(None);
    }

    let is_shared_temporary = mode & (STICKY | SET_GROUP_ID) == STICKY;
    if mode & GROUP_WRITE == 0 || is_shared_temporary {
        return Ok(Some(mode));
    }

    match remove_access(path, mode) {
        // The top directory of a volume belongs to root.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => log::warn!(
            path = %path.display(),
            mode = format!("{mode:04o}"),
            "the data directory belongs to another user and is writable by others; the keys in it stay private. To \
             protect all files, use a subdirectory as the data directory"
        ),
        result => result?,
    }
    Ok(None)
}

fn remove_access(path: &Path, mode: u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode & 0o700))?;
    log::info!(path = %path.display(), former_mode = format!("{mode:04o}"), "removed access for other users");
    Ok(())
}
