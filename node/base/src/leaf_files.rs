//! Writes a leaf certificate to files and keeps it renewed, for programs that load their certificate from disk. Each
//! update is atomic and is followed by a reload hook. The agent and `carrack leaf get --renew` share this code, and
//! each supplies its certificates through a [`LeafFeed`].

mod contents;
mod crl_file;
mod directory;
mod errors;
mod existing;
mod file_set;
mod permissions;
mod pkcs12;
mod reload_hook;
mod renewal;

use std::path::{Path, PathBuf};

use carrack_authority::spiffe::Name;
use zeroize::Zeroizing;

pub(crate) use self::errors::LeafFileProblemKind;
pub use self::{
    contents::{CHAIN, CRLS, LeafFileContents, ROOTS, clone_key, key_file, leaf_file},
    directory::{FilesError, create_directory, lock_if_unmanaged},
    errors::LeafFileProblems,
    existing::ExistingFiles,
    permissions::{FileAccess, FileAccessError, Mode, Owner, group_name, user_name},
    pkcs12::Pkcs12Error,
    reload_hook::{CommandLine, ParseReloadHookError, ReloadHook, ReloadHookError, ReloadSignal},
    renewal::{LeafFeed, LeafFileUpdateError, LeafFileWriter, RELOAD_DURATION, RELOAD_INTERVAL_MIN, WrittenRoots},
};
use crate::input_file::read_text_blocking;

/// Maximum size of the PKCS#12 password file.
const PASSWORD_BYTES_MAX: usize = 64 << 10;

/// Reads a PKCS#12 password from the first line of a file.
pub fn read_password(path: &Path) -> Result<Zeroizing<String>, FilesError> {
    let failed = |source| FilesError::Io { action: "read the password file", path: path.into(), source };
    let text = read_text_blocking(path, PASSWORD_BYTES_MAX).map_err(failed)?;
    Ok(Zeroizing::new(text.lines().next().unwrap_or_default().to_owned()))
}

/// Settings for one service's certificate files: their location, permissions and reload hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeafFileSettings {
    /// The service that the certificate identifies. The files are named after it.
    pub service: Name,
    /// The output directory.
    pub directory: PathBuf,
    /// The owner and mode of the files.
    pub access: FileAccess,
    /// The reload hook that notifies the consuming program after each update.
    pub reload_hook: Option<ReloadHook>,
    /// The file that contains the PKCS#12 password. If `None`, no PKCS#12 file is written.
    pub pkcs12_password_file: Option<PathBuf>,
    /// Whether the program enforces CRLs, so that `crl.pem` is written too.
    pub writes_crls: bool,
}

impl LeafFileSettings {
    /// Rejects CRLs for a service whose certificate file is itself named `crl.pem`.
    pub fn check_file_names(&self) -> Result<(), FilesError> {
        if self.writes_crls && leaf_file(&self.service) == CRLS { Err(FilesError::CrlFileTaken) } else { Ok(()) }
    }
}
