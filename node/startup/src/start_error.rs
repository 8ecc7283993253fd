//! The errors that prevent a server from starting.

use std::path::PathBuf;

use carrack_authority::{id::NodeId, spiffe::Name};
use carrack_base::{
    data_directory::DataDirectoryError, keys::store::KeyStoreError, tls::identity::CertificateFileError,
};
use carrack_http::listen::ListenError;
use carrack_raft::{InitializeError, OpenError};
use carrack_server::{
    enroll::{join::JoinError, join_primary::JoinPrimaryError, join_secret::JoinSecretError},
    key_encryption::KeyEncryptionError,
    reconciler::StepError,
};

use super::injection::InjectionConfigError;

/// The reason why a server could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Data(#[from] DataDirectoryError),
    #[error("cannot start the audit log's threads")]
    Audit(#[source] std::io::Error),
    /// The key store cannot be opened.
    #[error("cannot open the key store in the data directory {path}", path = path.display())]
    Keys {
        /// The data directory.
        path: PathBuf,
        source: KeyStoreError,
    },
    #[error(transparent)]
    KeyEncryption(KeyEncryptionError),
    /// The data directory already belongs to a server, but the command would create a new one.
    #[error(
        "the data directory {path} already belongs to server {name} of datacenter {datacenter}: start the server \
         without {flag}",
        path = path.display()
    )]
    AlreadyInitialized {
        /// The data directory.
        path: PathBuf,
        /// The name of the existing server.
        name: String,
        /// The datacenter of the existing server.
        datacenter: String,
        /// The flag that conflicts with the existing data.
        flag: &'static str,
    },
    /// The configured node name or datacenter differs from the one in the data directory.
    #[error(
        "{key} is set to `{configured}`, but the data directory has the {key} `{found}`, which cannot change: set \
         {key} to `{found}`, or choose another data directory"
    )]
    IdentityMismatch {
        /// The setting that differs.
        key: &'static str,
        /// The configured value.
        configured: String,
        /// The value in the data directory.
        found: String,
    },
    /// No advertised address is configured, and the log has none yet.
    #[error(
        "cannot determine which address to advertise: this server listens on all interfaces, and its Raft log has \
         no address for it yet; set --advertise-address"
    )]
    NoRecordedAddress,
    /// No advertised address is configured, and the recorded one does not match the listener.
    #[error(
        "this server is recorded at {recorded} in the cluster membership, but now listens on port {port}: set {key} \
     or --advertise-address"
    )]
    PortMismatch {
        /// The setting that is missing.
        key: &'static str,
        /// The recorded address.
        recorded: String,
        /// The listener's port.
        port: u16,
    },
    /// The operator chose neither a recovery recipient nor `--without-recovery`.
    #[error(
        "to create a datacenter, pass either `--recovery-recipient age1...` or an explicit `--without-recovery`; \
         the recipient is an age public key whose private key can decrypt the root key if all servers are lost"
    )]
    NoRecoveryChoice,
    /// The marker file or an invalid input file prevents a new datacenter.
    #[error("cannot create the datacenter: {0}")]
    Forbidden(String),
    #[error(transparent)]
    JoinSecret(#[from] JoinSecretError),
    #[error("cannot use https.cert_file and https.key_file")]
    HttpsCertificate(#[from] CertificateFileError),
    #[error(transparent)]
    Injection(#[from] InjectionConfigError),
    /// Joining the datacenter failed.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// Joining the primary datacenter failed.
    #[error(transparent)]
    JoinPrimary(#[from] JoinPrimaryError),
    /// The Raft log or the state cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A listener cannot be opened.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The Raft cluster could not be initialized.
    #[error(transparent)]
    Initialize(#[from] InitializeError),
    /// This server's own keys or certificates cannot be used.
    #[error("this server's own keys and certificates cannot be used")]
    OwnKeys(#[source] StepError),
    /// A datacenter with this name already exists, and this server would bootstrap a second one.
    #[error(
        "server {server} of datacenter `{datacenter}` is running at {address}, and this data directory is empty: \
         bootstrapping would create a second CA with that name. If this server has lost its disk, run `carrack \
         members remove` for it in that datacenter, then `carrack token join`, and start this server with `--join`. \
         To create a new datacenter, omit `--server-address`"
    )]
    DatacenterExists {
        /// The address of the existing server.
        address: String,
        /// The node id of the existing server.
        server: NodeId,
        datacenter: Name,
    },
}

impl From<KeyEncryptionError> for StartError {
    fn from(error: KeyEncryptionError) -> Self {
        match error {
            KeyEncryptionError::Data(error) => Self::Data(error),
            KeyEncryptionError::Store(error) => Self::OwnKeys(error.into()),
            error => Self::KeyEncryption(error),
        }
    }
}
