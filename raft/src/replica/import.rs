//! Creates the store of a one-server cluster from an existing state, for a datacenter that is recovered from a backup.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

use carrack_authority::{
    id::{NodeId, StoreId},
    state::State,
};
use carrack_ports::{Files, Workers};
use openraft::{BasicNode, RaftSnapshotBuilder as _, storage::RaftLogStorage as _};

use crate::{
    log_store::{LogError, LogOwner, LogPorts, LogStore, OpenEngine},
    ports::FatalHook,
    snapshot::{SnapshotError, Snapshots},
    type_config::{LeaderId, LogId, Membership, SnapshotMeta, StoredMembership, Vote},
};

/// The term of the imported state. The lost servers are never peers of the new one, so their terms do not matter.
const FIRST_TERM: u64 = 1;

/// The store to create, and its only voter.
pub struct StoreImport {
    pub node: NodeId,
    pub store: StoreId,
    /// The server's Raft address.
    pub address: String,
    pub engine: OpenEngine,
    pub files: Arc<dyn Files>,
    pub workers: Arc<dyn Workers>,
    pub fatal: FatalHook,
}

/// An error from creating a store.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("cannot write the Raft store")]
    Io(#[from] io::Error),
}

impl StoreImport {
    /// Writes a snapshot of `state` and an empty log, and returns the state that a server will load from them. An
    /// interrupted import can be repeated with a state that has a higher index.
    pub async fn write(self, state: State) -> Result<State, ImportError> {
        let Self { node, store, address, engine, files, workers, fatal } = self;
        let leader_id = LeaderId { term: FIRST_TERM, node_id: node.0 };

        let ports = LogPorts { engine, files: files.clone(), workers: workers.clone(), fatal };
        let mut log = LogStore::open(LogOwner { node, store, may_create: true }, ports).await?;
        let voted = log.save_vote(&Vote { leader_id, committed: false }).await;
        log.stop().await;
        voted?;

        let nodes = BTreeMap::from([(node.0, BasicNode { addr: address })]);
        let membership = Membership::new(vec![BTreeSet::from([node.0])], nodes);
        let membership = membership.map_err(|error| io::Error::other(error.to_string()))?;
        let last_log_id = Some(LogId { leader_id, index: state.index() });
        let meta = SnapshotMeta { last_log_id, last_membership: StoredMembership::new(last_log_id, membership) };

        let (snapshots, _) = Snapshots::open(files.clone(), workers.clone()).await?;
        snapshots.builder(meta, state).build_snapshot().await?;

        let (_, loaded) = Snapshots::open(files, workers).await?;
        Ok(loaded.ok_or(SnapshotError::Empty)?.1)
    }
}
