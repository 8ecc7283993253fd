//! Raft membership changes, which run on the leader. Each change is a compare-and-swap: it names the membership that
//! the caller saw, and fails if the membership has changed since.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::id::NodeId;
use openraft::{
    BasicNode, ChangeMembers, Precondition,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};
use tokio::time::{Instant, timeout_at};

use crate::{
    replica::Raft,
    status::{MembershipId, MembershipView},
    type_config::TypeConfig,
};

/// An error from changing the Raft membership.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// This server is not the leader.
    #[error("this server is not the leader; {}", .leader.map_or_else(|| "no leader is known".into(), |leader| format!("the leader is server {leader}")))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The membership has changed since the caller read it.
    #[error("the membership was changed concurrently")]
    Changed,
    /// Another membership change is in progress or was left unfinished.
    #[error("another membership change is in progress; finish that change first")]
    InProgress,
    /// The change is not valid for the current membership.
    #[error("invalid membership change: {reason}")]
    Refused { reason: String },
    /// The change is not known to be committed, but may still take effect.
    #[error("the membership change is not committed yet, but may still take effect")]
    OutcomeUnknown,
    /// This server is shutting down.
    #[error("this server is stopping")]
    Stopped,
}

type Change = ChangeMembers<u64, BasicNode>;

pub(crate) fn add_learner(
    view: &MembershipView,
    node: NodeId,
    address: String,
) -> Result<Option<Change>, MembershipError> {
    if let Some(known) = view.addresses.get(&node) {
        let reason = format!("server {node} is already a member, with address {known}");
        return if *known == address { Ok(None) } else { Err(MembershipError::Refused { reason }) };
    }

    check_not_joint(view)?;
    Ok(Some(ChangeMembers::AddNodes(BTreeMap::from([(node.0, BasicNode { addr: address })]))))
}

pub(crate) fn promote(view: &MembershipView, node: NodeId) -> Result<Option<Change>, MembershipError> {
    check_not_joint(view)?;
    if view.voters.contains(&node) {
        return Ok(None);
    }
    if !view.learners.contains(&node) {
        return Err(MembershipError::Refused { reason: format!("server {node} is not a member") });
    }
    Ok(Some(ChangeMembers::AddVoterIds(BTreeSet::from([node.0]))))
}

pub(crate) fn remove(view: &MembershipView, node: NodeId) -> Result<Option<Change>, MembershipError> {
    check_not_joint(view)?;

    let node_set = BTreeSet::from([node.0]);
    if view.learners.contains(&node) {
        return Ok(Some(ChangeMembers::RemoveNodes(node_set)));
    }
    if !view.voters.contains(&node) {
        return Ok(None);
    }
    if view.voters.len() == 1 {
        return Err(MembershipError::Refused { reason: format!("server {node} is the only voter") });
    }
    Ok(Some(ChangeMembers::RemoveVoters(node_set)))
}

pub(crate) fn finish_joint(view: &MembershipView) -> Option<Change> {
    view.is_joint.then(|| ChangeMembers::AddVoterIds(BTreeSet::new()))
}

pub(crate) fn set_address(
    view: &MembershipView,
    node: NodeId,
    address: String,
) -> Result<Option<Change>, MembershipError> {
    check_not_joint(view)?;
    match view.addresses.get(&node) {
        Some(known) if *known == address => Ok(None),
        Some(_) => Ok(Some(ChangeMembers::SetNodes(BTreeMap::from([(node.0, BasicNode { addr: address })])))),
        None => Err(MembershipError::Refused { reason: format!("server {node} is not a member") }),
    }
}

fn check_not_joint(view: &MembershipView) -> Result<(), MembershipError> {
    if view.is_joint { Err(MembershipError::InProgress) } else { Ok(()) }
}

/// Commits a membership change if the current membership is still `expected`.
pub(crate) async fn change(
    raft: &Raft,
    change: Change,
    expected: MembershipId,
    deadline: Instant,
) -> Result<(), MembershipError> {
    let precondition = Precondition::LastMembershipLogId { last_membership_log_id: expected.0 };
    // Pass `retain = false`, so that a removed voter leaves the cluster instead of becoming a learner.
    let changed = raft.change_membership_if(change, false, [precondition]);
    let changed = timeout_at(deadline, changed).await.map_err(|_| MembershipError::OutcomeUnknown)?;
    changed.map(drop).map_err(to_membership_error)
}

fn to_membership_error(error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> MembershipError {
    match error {
        RaftError::Fatal(_) => MembershipError::Stopped,
        RaftError::APIError(ClientWriteError::ForwardToLeader(to)) => {
            MembershipError::NotLeader { leader: to.leader_id.map(NodeId) }
        }
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => MembershipError::OutcomeUnknown,
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => MembershipError::Changed,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))) => {
            MembershipError::InProgress
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            MembershipError::Refused { reason: error.to_string() }
        }
    }
}
