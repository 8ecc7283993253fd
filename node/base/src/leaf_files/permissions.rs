//! The owner and mode of certificate files. The files include the private key, so modes that give access to other users
//! are always rejected.

use std::{
    fmt,
    fs::{File, Permissions},
    io,
    os::unix::fs::{PermissionsExt, fchown},
    path::Path,
    str::FromStr,
};

use carrack_authority::text::redacted::Redacted;
use zeroize::Zeroizing;

use crate::input_file::read_text_blocking;

/// The local user and group databases.
const USERS: &str = "/etc/passwd";
const GROUPS: &str = "/etc/group";
/// Maximum size of `/etc/passwd` or `/etc/group` that is read.
const ACCOUNTS_BYTES_MAX: usize = 64 << 20;
/// Permission bits that a key file must not have: any execute bit, group write, and all bits for others.
const FORBIDDEN_MODE_BITS: u32 = 0o137;
const OWNER_READ_BIT: u32 = 0o400;

/// An invalid file owner or mode.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileAccessError {
    /// The user or group does not exist.
    #[error(
        "`{name}` is not a numeric ID and is not listed in {file}; for a {what} from a directory service such as \
         LDAP, use the numeric ID"
    )]
    Unknown {
        /// `user` or `group`.
        what: &'static str,
        name: String,
        /// The account file that was searched.
        file: &'static str,
    },
    /// The mode is not allowed for a file that contains a private key.
    #[error("the mode must be 0600, 0400, 0640 or 0440, because only the owner and group may read a private key file")]
    Mode,
}

/// A file owner: a user and an optional group, such as `postgres`, `haproxy:tls` or `999:999`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    text: String,
    user: u32,
    group: Option<u32>,
}

impl FromStr for Owner {
    type Err = FileAccessError;

    fn from_str(text: &str) -> Result<Self, FileAccessError> {
        let (user, group) = text.split_once(':').map_or((text, None), |(user, group)| (user, Some(group)));
        let group = group.map(|group| resolve_account_id("group", group, GROUPS)).transpose()?;
        Ok(Self { text: text.into(), user: resolve_account_id("user", user, USERS)?, group })
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Resolves a user or group name to its numeric ID. In both account files, the name is the first field of a line and
/// the ID is the third.
fn resolve_account_id(what: &'static str, name: &str, file: &'static str) -> Result<u32, FileAccessError> {
    if let Ok(id) = name.parse() {
        return Ok(id);
    }

    let accounts = accounts(file).unwrap_or_default();
    let found = accounts.lines().find_map(|line| {
        let mut fields = line.split(':');
        (fields.next() == Some(name) && !name.is_empty()).then(|| fields.nth(1)?.parse().ok()).flatten()
    });
    found.ok_or_else(|| FileAccessError::Unknown { what, name: Redacted::new(name).to_string(), file })
}

/// Looks up the name of a local user by UID.
pub fn user_name(id: u32) -> Option<String> {
    account_name(id, USERS)
}

/// Looks up the name of a local group by GID.
pub fn group_name(id: u32) -> Option<String> {
    account_name(id, GROUPS)
}

fn account_name(id: u32, file: &'static str) -> Option<String> {
    let id = id.to_string();
    accounts(file).ok()?.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        (fields.nth(1) == Some(id.as_str())).then(|| name.to_owned())
    })
}

fn accounts(file: &'static str) -> io::Result<Zeroizing<String>> {
    read_text_blocking(Path::new(file), ACCOUNTS_BYTES_MAX)
}

/// A file mode that is safe for a private key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mode(u32);

impl Default for Mode {
    fn default() -> Self {
        Self(0o600)
    }
}

impl FromStr for Mode {
    type Err = FileAccessError;

    fn from_str(text: &str) -> Result<Self, FileAccessError> {
        let mode = u32::from_str_radix(text.trim_start_matches("0o"), 8).map_err(|_| FileAccessError::Mode)?;
        let is_allowed = mode <= 0o777 && mode & FORBIDDEN_MODE_BITS == 0 && mode & OWNER_READ_BIT != 0;
        if is_allowed { Ok(Self(mode)) } else { Err(FileAccessError::Mode) }
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04o}", self.0)
    }
}

/// The owner and mode of certificate files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileAccess {
    /// The file owner. If `None`, the files belong to the user that writes them.
    pub owner: Option<Owner>,
    pub mode: Mode,
}

impl FileAccess {
    pub(super) fn owner_uid(&self) -> u32 {
        self.owner.as_ref().map_or_else(|| rustix::process::geteuid().as_raw(), |owner| owner.user)
    }

    /// Sets the owner and the mode of an open file. The owner may control its directory, so a path would not be safe.
    pub fn apply_to(&self, file: &File) -> io::Result<()> {
        self.set_owner(file)?;
        file.set_permissions(Permissions::from_mode(self.mode.0))
    }

    /// Returns the mode of the directories that contain the files. Users who can read the files can traverse the
    /// directory, and the owner has full access.
    pub(super) fn directory_mode(&self) -> u32 {
        self.mode.0 | (self.mode.0 & 0o444) >> 2 | 0o700
    }

    /// Changes the owner of a file or directory to the configured owner, if there is one.
    pub(super) fn set_owner(&self, file: &File) -> io::Result<()> {
        self.owner.as_ref().map_or(Ok(()), |owner| fchown(file, Some(owner.user), owner.group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_modes_that_protect_the_key_are_accepted() {
        for (text, directory) in [("0600", 0o700), ("600", 0o700), ("0400", 0o700), ("0640", 0o750), ("0440", 0o750)] {
            let mode: Mode = text.parse().expect("the mode must be accepted");
            assert_eq!(FileAccess { owner: None, mode }.directory_mode(), directory, "{text}");
        }

        for text in ["0644", "0604", "0700", "0660", "0040", "0", "", "rw", "1600", "99"] {
            assert_eq!(text.parse::<Mode>(), Err(FileAccessError::Mode), "{text}");
        }
    }

    #[test]
    fn owner_is_a_local_account_name_or_a_numeric_id() {
        let owner = |text: &str| text.parse::<Owner>().map(|owner| (owner.user, owner.group));
        assert_eq!(owner("root"), Ok((0, None)));
        assert_eq!(owner("999:0"), Ok((999, Some(0))));
        assert_eq!(owner("root:root"), Ok((0, Some(0))));

        for text in ["", "nobody-has-this-name", "root:", ":root", "root:nobody-has-this-name"] {
            assert!(owner(text).is_err(), "{text}");
        }
    }
}
