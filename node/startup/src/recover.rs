//! Writes the data directory of a datacenter that is recovered from a backup, or rehearses that in a drill.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use carrack_authority::{
    State,
    cluster::member::Addresses,
    id::{NodeId, StoreId},
    roots::root::NewRoot,
    spiffe::Name,
};
use carrack_base::{
    config::key_encryption::KeyEncryptionSettings,
    data_directory::{DataDirectory, DataDirectoryError, DirectoryState, NodeIdentity},
    keys::store::{KeyStore, MemoryKeyStore},
    tls::{any_server::probe_unverified_server_id, clock::TlsClock},
};
use carrack_raft::StoreImport;
use carrack_server::{
    ServerPorts,
    backup::{
        drill::{TestCertificate, issue_test_certificate},
        recover::{RecoveredServer, UnlockedBackup, first_node_and_index},
    },
    key_encryption::{KeyEncryptionError, KeyStoreOpener},
    keys::Keyring,
    reconciler::StepError,
};
use futures::future::join_all;

/// The server to recover a backup on.
#[derive(Clone, Debug)]
pub struct RecoverOptions {
    pub data_dir: PathBuf,
    pub name: Name,
    pub addresses: Addresses,
    /// gRPC addresses at which a lost server may be, in addition to those in the backup.
    pub other_addresses: Vec<String>,
    /// Roots that were published after the backup, and that must stay trusted.
    pub later_roots: Vec<NewRoot>,
    pub key_encryption: KeyEncryptionSettings,
}

/// The result of a recovery.
#[derive(Clone, Debug)]
pub struct Recovered {
    pub identity: NodeIdentity,
    /// Whether an earlier run had already written the data directory, so that nothing was changed.
    pub is_repeated: bool,
}

/// The reason why a backup could not be recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error(transparent)]
    Data(#[from] DataDirectoryError),
    #[error(transparent)]
    Keys(#[from] KeyEncryptionError),
    #[error("the data directory {} is not empty; recover into an empty directory", path.display())]
    NotEmpty { path: PathBuf },
    #[error(
        "server {node} of this datacenter still responds at {address}. Stop it permanently first. If its data is \
         intact, `go-on-alone` loses less than a backup (docs/runbooks/lost-quorum.md)"
    )]
    ServerResponds { node: NodeId, address: String },
    #[error("cannot create the recovered server; after you have fixed the cause, repeat the same command")]
    Failed(#[source] StepError),
}

/// Writes a data directory from which the datacenter starts with one server. The identity file is written last, so an
/// interrupted recovery can be repeated.
pub async fn recover(
    backup: &UnlockedBackup,
    options: &RecoverOptions,
    ports: &ServerPorts,
) -> Result<Recovered, RecoverError> {
    let storage = (ports.open_storage)(&options.data_dir)?;
    let data = Arc::new(DataDirectory::new(&options.data_dir, storage.clone()));

    let note_prefix = format!("backup of cluster {} at index {}, as server ", backup.head.cluster, backup.head.index);
    let earlier_node =
        data.recovery_note()?.and_then(|note| note.strip_prefix(&note_prefix)?.trim().parse().ok()).map(NodeId);
    let node = match (data.contents()?, earlier_node) {
        (DirectoryState::Initialised(identity), Some(node)) if identity.node == node => {
            return Ok(Recovered { identity: *identity, is_repeated: true });
        }
        (DirectoryState::Empty, _) => first_node_and_index(&backup.state, ports.wall_clock.now()).0,
        (DirectoryState::PartiallyInitialized { .. }, Some(node)) => node,
        _ => return Err(RecoverError::NotEmpty { path: options.data_dir.clone() }),
    };
    ensure_no_server_responds(&backup.state, options, ports).await?;

    let opener = KeyStoreOpener::new(&options.key_encryption, &ports.entropy, &ports.workers)?;
    let (keys, encryption) = opener.open(&data, &storage.keys().map_err(KeyEncryptionError::from)?).await?;

    data.write_recovery_note(&format!("{note_prefix}{node}\n"))?;
    let (identity, _) =
        write_store(backup, options, ports, (&data, keys), node, false).await.map_err(RecoverError::Failed)?;

    if options.addresses.raft.starts_with('[') {
        data.remember_ipv6()?;
    }
    data.write_identity(&identity)?;
    if let Some(encryption) = encryption {
        encryption.encrypt_if_supported(&backup.state).map_err(KeyEncryptionError::from)?;
    }

    Ok(Recovered { identity, is_repeated: false })
}

/// Recovers the backup into the empty directory `scratch`, reads the result back, and issues a test certificate. No
/// server can start from that directory, and the caller deletes it.
pub async fn drill(
    backup: &UnlockedBackup,
    scratch: &Path,
    later_roots: Vec<NewRoot>,
    ports: &ServerPorts,
) -> Result<TestCertificate, RecoverError> {
    let data = DataDirectory::new(scratch, (ports.open_storage)(scratch)?);
    let options = RecoverOptions {
        data_dir: scratch.into(),
        name: backup.head.server.clone(),
        addresses: Addresses { raft: "127.0.0.1:8300".into(), grpc: "127.0.0.1:8503".into(), wan: None },
        other_addresses: Vec::new(),
        later_roots,
        key_encryption: KeyEncryptionSettings::default(),
    };

    // The keys stay in memory, because one of them decrypts the root key in `scratch`.
    let keys = Arc::new(MemoryKeyStore::default());
    let node = first_node_and_index(&backup.state, ports.wall_clock.now()).0;
    let (_, certificate) =
        write_store(backup, &options, ports, (&data, keys), node, true).await.map_err(RecoverError::Failed)?;
    certificate.ok_or_else(|| RecoverError::Failed("the drill issued no certificate".into()))
}

async fn ensure_no_server_responds(
    state: &State,
    options: &RecoverOptions,
    ports: &ServerPorts,
) -> Result<(), RecoverError> {
    let wall_clock = ports.wall_clock.clone();
    let clock = &TlsClock::new(move || wall_clock.now());
    let cluster = state.cluster().identity().map(|cluster| cluster.id);

    let addresses = state.cluster().members().map(|member| &member.addresses.grpc).chain(&options.other_addresses);
    let probes = addresses.map(|address| async move {
        let server = probe_unverified_server_id(&*ports.network, clock, address).await.ok()?;
        (Some(server.cluster) == cluster)
            .then(|| RecoverError::ServerResponds { node: server.node, address: address.clone() })
    });

    join_all(probes).await.into_iter().flatten().next().map_or(Ok(()), Err)
}

/// Writes the keys and the Raft store. A drill also issues a test certificate from the stored state.
async fn write_store(
    backup: &UnlockedBackup,
    options: &RecoverOptions,
    ports: &ServerPorts,
    (data, keys): (&DataDirectory, Arc<dyn KeyStore>),
    node: NodeId,
    is_drill: bool,
) -> Result<(NodeIdentity, Option<TestCertificate>), StepError> {
    let cluster = backup.state.cluster().identity().ok_or("the backup has no datacenter")?;
    let store = data.load_or_create_store_id(|| {
        let mut bytes = [0; 16];
        ports.entropy.fill(&mut bytes);
        StoreId(bytes)
    })?;
    let datacenter = cluster.datacenter.clone();
    let trust_domain = cluster.trust_domain.clone();
    let identity =
        NodeIdentity { cluster: cluster.id, datacenter, trust_domain, node, name: options.name.clone(), store };

    let keys = Keyring::new(keys, ports);
    let server = RecoveredServer {
        identity: &identity,
        addresses: &options.addresses,
        keys: &keys,
        entropy: &*ports.entropy,
        now: ports.wall_clock.now(),
        is_drill,
    };
    let state = server.recover(backup, options.later_roots.clone())?;

    let import = StoreImport {
        node,
        store,
        address: options.addresses.raft.clone(),
        engine: (ports.log_engine)(data.log_path()),
        files: data.snapshots()?,
        workers: ports.workers.clone(),
        fatal: ports.fatal.clone(),
    };
    let stored = import.write(state).await?;
    let certificate =
        if is_drill { Some(issue_test_certificate(&server, &stored, &*ports.key_factory).await?) } else { None };
    Ok((identity, certificate))
}
