//! Why a server does not start.

use std::path::PathBuf;

use carrack_authority::{id::NodeId, spiffe::Name};
use carrack_base::{data_directory::DataDirectoryError, keys::store::KeyStoreError};
use carrack_daemon::server::{
    enroll::{join::JoinError, join_primary::JoinPrimaryError},
    reconciler::StepError,
};
use carrack_raft::{InitializeError, OpenError};

use super::listeners::ListenError;

/// A server could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory.
    #[error(transparent)]
    Data(#[from] DataDirectoryError),
    /// The key store.
    #[error("the key store of the data directory {path} cannot be opened", path = path.display())]
    Keys {
        /// The data directory.
        path: PathBuf,
        /// Why.
        source: KeyStoreError,
    },
    /// The data directory belongs to a server, and this command would make another one.
    #[error(
        "the data directory {path} holds server {name} of datacenter {datacenter} already: start it without {flag}",
        path = path.display()
    )]
    HasServer {
        /// Where it is.
        path: PathBuf,
        /// Its name.
        name: String,
        /// Its datacenter.
        datacenter: String,
        /// The flag that does not fit.
        flag: &'static str,
    },
    /// The configuration names another server.
    #[error(
        "{key} is set to `{configured}`, but the data directory has the {key} `{found}`, which cannot change: set {key} to `{found}`, or choose another data directory"
    )]
    OtherServer {
        /// What differs.
        key: &'static str,
        /// What is configured.
        configured: String,
        /// What is stored.
        found: String,
    },
    /// No advertised address is configured, and the log has none yet.
    #[error(
        "this server listens on every address of its machine, and its log has no recorded address yet: set --advertise-address"
    )]
    NoRecordedAddress,
    /// No advertised address is configured, and the recorded one does not match the listener.
    #[error("this server is recorded at {recorded}, but now listens on port {port}: set {key} or --advertise-address")]
    OtherPort {
        /// The setting that is missing.
        key: &'static str,
        /// The recorded address.
        recorded: String,
        /// The listener's port.
        port: u16,
    },
    /// The recovery choice is missing.
    #[error(
        "a datacenter is created with `--recovery-recipient age1...`, the public key with which you can open the root key when all servers are lost, or with an explicit `--without-recovery`"
    )]
    NoRecoveryChoice,
    /// The join failed.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The primary could not be joined.
    #[error(transparent)]
    JoinPrimary(#[from] JoinPrimaryError),
    /// The log or the state cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A port cannot be opened.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The log could not begin.
    #[error(transparent)]
    Initialize(#[from] InitializeError),
    /// This server's own keys or certificates.
    #[error("this server's own keys and certificates cannot be used")]
    Own(#[source] StepError),
    /// A datacenter of this name is there, and this server would begin a second one.
    #[error(
        "{address} answers as server {server} of the datacenter `{datacenter}`, and this data directory is empty: it would begin a second CA of that \
         name. If this server has lost its disk, run `carrack members remove` for it there, then `carrack token join`, and start this one with \
         `--join`; for a new datacenter leave out `--server-address`"
    )]
    DatacenterExists {
        /// Who answers.
        address: String,
        /// Its node id.
        server: NodeId,
        /// Its datacenter.
        datacenter: Name,
    },
}
