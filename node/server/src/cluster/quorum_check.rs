//! Checks whether a server can be removed without losing quorum. A majority of the remaining voters must be reachable.
//! Otherwise neither the removal nor any later entry could be committed.

use std::collections::BTreeSet;

use carrack_authority::{State, id::NodeId};

/// The reachability of the voters that would remain after one is removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemainingVoters {
    reachable: usize,
    unreachable: Vec<String>,
}

impl RemainingVoters {
    /// Evaluates the voters that would remain without `node`.
    pub fn without(
        node: NodeId,
        state: &State,
        voters: &BTreeSet<NodeId>,
        is_reachable: impl Fn(&NodeId) -> bool,
    ) -> Self {
        let remaining: Vec<&NodeId> = voters.iter().filter(|voter| **voter != node && voters.contains(&node)).collect();
        let unreachable = remaining.iter().filter(|voter| !is_reachable(voter));
        let unreachable: Vec<String> = unreachable.map(|voter| name(state, **voter)).collect();
        Self { reachable: remaining.len() - unreachable.len(), unreachable }
    }

    /// Returns the reason why the server cannot be removed yet, with advice. Returns `None` if the remaining voters
    /// have a quorum.
    pub fn removal_blocker(&self) -> Option<String> {
        let total = self.reachable + self.unreachable.len();
        let needed = total / 2 + 1;
        if total == 0 || self.reachable >= needed {
            return None;
        }

        let unreachable = self.unreachable.join(", ");
        Some(format!(
            "{needed} of the {total} remaining voters must be reachable, but only {} responded; restart {unreachable}, \
             or first remove any server that is permanently lost",
            self.reachable
        ))
    }
}

/// Returns the name of a server, or its ID if it has no membership record.
pub fn name(state: &State, node: NodeId) -> String {
    state.cluster().member(node).map_or_else(|| node.to_string(), |member| member.name.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocker(voters: &[u64], reachable: &[u64], removed: u64) -> Option<String> {
        let voters = voters.iter().copied().map(NodeId).collect();
        RemainingVoters::without(NodeId(removed), &State::default(), &voters, |node| reachable.contains(&node.0))
            .removal_blocker()
    }

    #[test]
    fn healthy_voter_cannot_be_removed_while_another_of_three_is_down() {
        let reason = blocker(&[1, 2, 3], &[1, 2], 2).expect("server 1 alone is not a majority of two");
        assert!(
            reason.contains("2 of the 2 remaining voters must be reachable, but only 1 responded; restart 3,"),
            "{reason}"
        );

        assert_eq!(blocker(&[1, 2, 3], &[1, 2], 3), None, "the unreachable voter can be removed");
        assert_eq!(blocker(&[1, 2, 3], &[1, 2, 3], 2), None);
    }

    #[test]
    fn removal_of_a_learner_or_of_the_only_voter_is_not_blocked() {
        assert_eq!(blocker(&[1, 2, 3], &[1], 4), None, "a learner");
        assert_eq!(blocker(&[1], &[1], 1), None, "the state machine rejects the removal of the last server");
    }
}
