//! Leaves in files that stay fresh, for programs that take their certificate from a file: written whole, and the program is told each time.
//! The agent and `carrack leaf get --renew` keep them by the same rules; where leaves come from is a port.

mod contents;
mod directory;
mod errors;
mod permissions;
mod pkcs12;
mod reload_hook;
mod renewal;

use std::path::PathBuf;

use carrack_authority::spiffe::Name;

pub use self::{
    contents::{CHAIN, Contents, ROOTS, copy_of, key_file, leaf_file},
    directory::{FilesError, unkept},
    errors::Troubles,
    permissions::{Access, BadAccess, Mode, Owner, group_name, user_name},
    pkcs12::Pkcs12Error,
    reload_hook::{BadTelling, CommandLine, SignalTo, TellError, Telling},
    renewal::{KeepError, KeptFiles, LeafFeed},
};

/// Which leaf is kept where, for whom, and who is told of a new one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilesSettings {
    /// The service. The files are named after it.
    pub service: Name,
    /// Where they are.
    pub directory: PathBuf,
    /// Who may read them.
    pub access: Access,
    /// How the program that reads them hears of new ones.
    pub telling: Option<Telling>,
    /// The file with the password of the PKCS#12 file; `None`: there is no such file.
    pub pkcs12_password_file: Option<PathBuf>,
}
