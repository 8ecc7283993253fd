//! A server that is all that is left of its datacenter: its log gets a membership of this server alone, and it leads by itself.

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
    ports::Answers,
    type_config::{Entry, LeaderId, LogId, Membership, StoredMembership, Vote},
};

/// How long another server may take to show that it is there after all.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// Why a server does not go on without the others. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum SurvivorError {
    /// Two leaders would decide apart from each other.
    #[error(
        "server {node} answers at {address}, so it is not lost: stop it first, for good, or delete the file that makes this server go on alone"
    )]
    Answers {
        /// The other server.
        node: NodeId,
        /// Where it is.
        address: String,
    },
    /// It had no say, or its log names nobody.
    #[error("this server was not one of those that decide: go on from the data directory of one that was")]
    NoVoter,
    /// The log could not be read or written.
    #[error("the log cannot be changed")]
    Log(#[from] io::Error),
}

/// Writes the membership of `me` alone behind the log, unless it is there already. `applied`: that of the snapshot. What the others had
/// committed without this server is lost, and what its own log holds counts as committed from now on.
pub(super) async fn go_on_alone(
    me: NodeId,
    log: &mut LogStore,
    applied: Option<&StoredMembership>,
    answers: Answers,
) -> Result<(), SurvivorError> {
    let entries = log.try_get_log_entries(0..u64::MAX).await?;
    let logged = entries.into_iter().rev().find_map(|entry| match entry.payload {
        EntryPayload::Membership(membership) => Some(membership),
        EntryPayload::Normal(_) | EntryPayload::Blank => None,
    });
    let current = logged.or_else(|| applied.map(|stored| stored.membership().clone())).ok_or(SurvivorError::NoVoter)?;
    let own = current.get_node(&me.0).filter(|_| current.voter_ids().any(|voter| voter == me.0));
    let own = own.ok_or(SurvivorError::NoVoter)?.clone();
    let others: Vec<(NodeId, String)> =
        current.nodes().filter(|(node, _)| **node != me.0).map(|(node, at)| (NodeId(*node), at.addr.clone())).collect();
    if others.is_empty() {
        return Ok(());
    }
    let answers = &answers;
    let answering = others.iter().cloned().map(|(node, address)| async move {
        let is_there = timeout(ANSWERS_WITHIN, answers(&address)).await == Ok(true);
        is_there.then_some(SurvivorError::Answers { node, address })
    });
    if let Some(found) = join_all(answering).await.into_iter().flatten().next() {
        return Err(found);
    }
    tracing::warn!(
        others = others.iter().map(|(node, address)| format!("{node} at {address}")).collect::<Vec<_>>().join(", "),
        "this server goes on without the others: what they had decided without it is lost, and none of them may be started again"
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
