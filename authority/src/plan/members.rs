//! Reconciles the Raft membership with the recorded servers, one change at a time. New servers are added as learners,
//! and are promoted once they have caught up and can unseal every key. Leaving servers are removed.

use std::collections::{BTreeMap, BTreeSet};

use super::seal::can_unseal_everything;
use crate::{
    State,
    id::{NodeId, Revision},
};

/// Maximum number of log entries by which a learner may lag when it is promoted. A new voter that lags further would
/// slow down commits.
pub const PROMOTION_LAG_MAX: u64 = 256;

/// The leader's view of the Raft membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftMembership {
    pub leader: NodeId,
    /// Whether Raft is in a joint configuration.
    pub is_joint: bool,
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// The Raft address of each server.
    pub addresses: BTreeMap<NodeId, String>,
    /// The number of log entries that each follower is behind, where known.
    pub lag: BTreeMap<NodeId, u64>,
}

/// The number of reachable voters, compared with the number that a commit needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    /// The number of reachable voters.
    pub reachable: usize,
    /// The quorum size.
    pub needed: usize,
}

/// One change to the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberAction {
    /// Finish a joint configuration that a failed leader left behind.
    FinishJoint,
    /// Add a server as a learner.
    AddLearner { node: NodeId, address: String },
    /// Promote a learner to voter.
    Promote { node: NodeId },
    /// Update the Raft address of a server that has announced a new one.
    SetAddress { node: NodeId, address: String },
    /// Transfer leadership, because the leader itself is leaving.
    TransferLeadership { to: NodeId },
    /// Remove a server from the Raft membership.
    RemoveFromRaft { node: NodeId },
    /// Postpone a server's removal, because the remaining reachable voters would not form a quorum.
    Hold {
        node: NodeId,
        /// The quorum among the remaining voters.
        quorum: Quorum,
    },
    /// Delete the record of a server that is no longer in the Raft membership.
    RemoveServer {
        node: NodeId,
        /// The revision of the server's record, for compare-and-set.
        expected: Revision,
    },
}

/// Returns the next membership change, or `None` if none is needed.
pub fn plan(state: &State, raft: &RaftMembership) -> Option<MemberAction> {
    if raft.is_joint {
        return Some(MemberAction::FinishJoint);
    }
    leave(state, raft).or_else(|| join(state, raft)).or_else(|| hold(state, raft))
}

/// Counts the reachable voters and the quorum size that would remain without `node`.
fn quorum_without(raft: &RaftMembership, node: NodeId) -> Quorum {
    let remaining = raft.voters.iter().filter(|voter| **voter != node);
    let reachable = remaining.clone().filter(|voter| **voter == raft.leader || raft.lag.contains_key(voter)).count();
    Quorum { reachable, needed: remaining.count() / 2 + 1 }
}

/// Returns the action that postpones the removal of the first voter that is waiting to leave.
fn hold(state: &State, raft: &RaftMembership) -> Option<MemberAction> {
    let mut leaving =
        state.cluster().members().filter(|member| member.is_leaving && raft.voters.contains(&member.node));
    leaving.next().map(|member| MemberAction::Hold { node: member.node, quorum: quorum_without(raft, member.node) })
}

fn leave(state: &State, raft: &RaftMembership) -> Option<MemberAction> {
    let is_in_raft = |node: NodeId| raft.voters.contains(&node) || raft.learners.contains(&node);
    for member in state.cluster().members().filter(|member| member.is_leaving) {
        let node = member.node;
        if !is_in_raft(node) {
            return Some(MemberAction::RemoveServer { node, expected: member.modified });
        }

        let quorum = quorum_without(raft, node);
        if raft.voters.contains(&node) && quorum.reachable < quorum.needed {
            // Without a quorum, neither this change nor any later entry could be committed.
            continue;
        }
        if node != raft.leader {
            return Some(MemberAction::RemoveFromRaft { node });
        }

        let stays = |node: &&NodeId| state.cluster().member(**node).is_some_and(|member| !member.is_leaving);
        let least_behind =
            raft.voters.iter().filter(stays).min_by_key(|node| raft.lag.get(node).copied().unwrap_or(u64::MAX));
        if let Some(to) = least_behind {
            return Some(MemberAction::TransferLeadership { to: *to });
        }
    }
    None
}

fn join(state: &State, raft: &RaftMembership) -> Option<MemberAction> {
    for member in state.cluster().members().filter(|member| !member.is_leaving && member.certificate.is_some()) {
        let node = member.node;
        let address = member.addresses.raft.clone();
        let is_voter = raft.voters.contains(&node);

        if !is_voter && !raft.learners.contains(&node) {
            return Some(MemberAction::AddLearner { node, address });
        }
        if raft.addresses.get(&node) != Some(&address) {
            return Some(MemberAction::SetAddress { node, address });
        }

        let has_caught_up = raft.lag.get(&node).is_some_and(|lag| *lag <= PROMOTION_LAG_MAX);
        if !is_voter && has_caught_up && can_unseal_everything(state, node) {
            return Some(MemberAction::Promote { node });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_quorum_counts_the_leader_and_the_reachable_voters() {
        let nodes = |ids: &[u64]| ids.iter().map(|id| NodeId(*id)).collect::<BTreeSet<_>>();
        let quorum = |voters: &[u64], responding: &[u64], leaving: u64| {
            let lag = responding.iter().map(|id| (NodeId(*id), 0)).collect();
            let raft = RaftMembership { leader: NodeId(1), voters: nodes(voters), lag, ..RaftMembership::default() };
            let Quorum { reachable, needed } = quorum_without(&raft, NodeId(leaving));
            (reachable, needed)
        };

        assert_eq!(quorum(&[1, 2, 3, 4, 5], &[3, 4], 3), (2, 3), "a healthy server leaves while two are down");
        assert_eq!(quorum(&[1, 2, 3, 4, 5], &[3, 4], 2), (3, 3), "an unreachable server leaves");
        assert_eq!(quorum(&[1, 2, 3], &[2], 3), (2, 2));
        assert_eq!(quorum(&[1, 2], &[2], 1), (1, 1), "the leader leaves");
        assert_eq!(quorum(&[1, 2], &[], 2), (1, 1));
    }
}
