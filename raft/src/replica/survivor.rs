//! Single-server recovery, for when all other servers of the datacenter are permanently lost. It appends a membership
//! with this server as the only voter, so that the server can elect itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use carrack_authority::id::NodeId;
use futures::future::join_all;
use openraft::{
    EntryPayload,
    storage::{RaftLogReader as _, RaftLogStorage as _, RaftLogStorageExt as _},
};
use tokio::time::timeout;

use crate::{
    log_store::LogStore,
    ports::ListenerProbe,
    type_config::{Entry, LeaderId, LogId, Membership, StoredMembership, Vote},
};

/// Timeout for checking whether a supposedly lost server is still reachable.
const PEER_PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// An error from single-server recovery. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum SurvivorError {
    /// Another server is still reachable, so recovery could cause a split brain.
    #[error(
        "server {node} is still reachable at {address}, so it is not lost: stop it permanently first, or delete the \
         `go-on-alone` file in this server's data directory"
    )]
    PeerReachable {
        /// The reachable server.
        node: NodeId,
        address: String,
    },
    /// This server was not a voter, or its log and snapshot contain no membership.
    #[error("this server was not a voter: recover from the data directory of a server that was a voter")]
    NotVoter,
    /// The log could not be read or written.
    #[error("cannot write the new membership to the Raft log")]
    Log(#[from] io::Error),
}

/// Appends a membership that contains only `me` to the log, unless that is already the membership. `applied` is the
/// membership in the snapshot.
///
/// Entries that the other servers committed without this server are lost. Every entry in this server's log counts as
/// committed afterwards.
pub(super) async fn recover_as_single_server(
    me: NodeId,
    log: &mut LogStore,
    applied: Option<&StoredMembership>,
    is_listening: ListenerProbe,
) -> Result<(), SurvivorError> {
    let entries = log.try_get_log_entries(0..u64::MAX).await?;
    let logged = entries.into_iter().rev().find_map(|entry| match entry.payload {
        EntryPayload::Membership(membership) => Some(membership),
        EntryPayload::Normal(_) | EntryPayload::Blank => None,
    });
    let current =
        logged.or_else(|| applied.map(|stored| stored.membership().clone())).ok_or(SurvivorError::NotVoter)?;

    let own = current.get_node(&me.0).filter(|_| current.voter_ids().any(|voter| voter == me.0));
    let own = own.ok_or(SurvivorError::NotVoter)?.clone();
    let others: Vec<(NodeId, String)> = current
        .nodes()
        .filter(|(node, _)| **node != me.0)
        .map(|(node, member)| (NodeId(*node), member.addr.clone()))
        .collect();
    if others.is_empty() {
        return Ok(());
    }

    let is_listening = &is_listening;
    let probes = others.iter().cloned().map(|(node, address)| async move {
        let is_reachable = timeout(PEER_PROBE_TIMEOUT, is_listening(&address)).await == Ok(true);
        is_reachable.then_some(SurvivorError::PeerReachable { node, address })
    });
    if let Some(error) = join_all(probes).await.into_iter().flatten().next() {
        return Err(error);
    }

    tracing::warn!(
        others = others.iter().map(|(node, address)| format!("{node} at {address}")).collect::<Vec<_>>().join(", "),
        "recovering the datacenter from this server alone: committed changes that this server did not receive are \
         lost, and the other servers must not be started again"
    );

    let last = log.get_log_state().await?.last_log_id;
    let (term, index) = last.map_or((0, 0), |last| (last.leader_id.term, last.index));
    let term = term.max(log.vote().map_or(0, |vote| vote.leader_id.term)) + 1;
    let leader_id = LeaderId { term, node_id: me.0 };
    log.save_vote(&Vote { leader_id, committed: false }).await?;

    let alone = Membership::new(vec![BTreeSet::from([me.0])], BTreeMap::from([(me.0, own)]));
    let alone = alone.map_err(|error| io::Error::other(error.to_string()))?;
    let entry = Entry { log_id: LogId { leader_id, index: index + 1 }, payload: EntryPayload::Membership(alone) };
    log.blocking_append([entry]).await.map_err(|error| io::Error::other(error.to_string()))?;
    Ok(())
}
