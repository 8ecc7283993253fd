//! Checks whether a server can be removed without losing quorum. A majority of the remaining voters must be reachable.
//! Otherwise neither the removal nor any later entry could be committed.

use std::collections::BTreeSet;

use carrack_authority::{State, id::NodeId};

/// The reachability of the voters that would remain after one is removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemainingVoters {
    answering: usize,
    silent: Vec<String>,
}

impl RemainingVoters {
    /// Evaluates the voters that would remain without `node`.
    pub fn without(node: NodeId, state: &State, voters: &BTreeSet<NodeId>, answers: impl Fn(&NodeId) -> bool) -> Self {
        let stay: Vec<&NodeId> = voters.iter().filter(|voter| **voter != node && voters.contains(&node)).collect();
        let silent = stay.iter().filter(|voter| !answers(voter));
        let silent: Vec<String> = silent.map(|voter| name(state, **voter)).collect();
        Self { answering: stay.len() - silent.len(), silent }
    }

    /// Returns the reason why the server cannot be removed yet, with advice. Returns `None` if the remaining voters
    /// have a quorum.
    pub fn removal_blocker(&self) -> Option<String> {
        let all = self.answering + self.silent.len();
        let needed = all / 2 + 1;
        if all == 0 || self.answering >= needed {
            return None;
        }
        let silent = self.silent.join(", ");
        Some(format!(
            "{needed} of the {all} remaining voters must be reachable, but only {} responded; restart {silent}, \
             or first remove any server that is permanently lost",
            self.answering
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

    fn hold(voters: &[u64], answering: &[u64], leaves: u64) -> Option<String> {
        let voters = voters.iter().copied().map(NodeId).collect();
        RemainingVoters::without(NodeId(leaves), &State::default(), &voters, |node| answering.contains(&node.0))
            .removal_blocker()
    }

    #[test]
    fn a_sound_server_stays_while_another_one_of_three_is_off() {
        let reason = hold(&[1, 2, 3], &[1, 2], 2).expect("server 1 alone is no majority of two");
        assert!(
            reason.contains("2 of the 2 remaining voters must be reachable, but only 1 responded; restart 3,"),
            "{reason}"
        );
        assert_eq!(hold(&[1, 2, 3], &[1, 2], 3), None, "the one that is off may go");
        assert_eq!(hold(&[1, 2, 3], &[1, 2, 3], 2), None);
    }

    #[test]
    fn who_has_no_vote_and_who_is_alone_are_not_held_here() {
        assert_eq!(hold(&[1, 2, 3], &[1], 4), None, "a learner");
        assert_eq!(hold(&[1], &[1], 1), None, "the state refuses the removal of the last server in its own words");
    }
}
