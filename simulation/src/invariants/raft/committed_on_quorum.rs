//! Invariant: a committed entry is durable on a quorum of the current membership, and on a quorum of both voter sets
//! during joint consensus (Raft thesis, sections 3.5 and 4.3). An entry counts for a server once the server has synced
//! and thereby acknowledged it, even if the disk is damaged later.

use std::collections::BTreeMap;

use crate::invariants::{
    Invariant, InvariantContext,
    log_model::{LeaderTerm, LogModels, Voters},
    view::ServerView,
};

const NAME: &str = "committed_on_quorum";

#[derive(Default)]
pub(crate) struct CommittedOnQuorum {
    /// The last commit index that was checked for each leader.
    checked: BTreeMap<LeaderTerm, u64>,
}

impl Invariant for CommittedOnQuorum {
    fn on_server_view(&mut self, context: &InvariantContext<'_>, host: &str, view: &ServerView) {
        if !view.is_leader() {
            return;
        }

        let Some(store) = context.stores.for_host(host) else { return };
        let leader_term = LeaderTerm { term: view.term, leader: view.node };
        let Some(committed) = view.committed.min(store.entries.keys().next_back().copied()) else { return };
        let Some(entry_term) = store.leader_term(committed) else { return };
        if self.checked.insert(leader_term, committed) >= Some(committed) {
            return;
        }

        let memberships = view.memberships(host, context.stores);
        if !memberships.iter().any(|voters| is_durable(context.stores, voters, committed, entry_term)) {
            let text = format!(
                "{host} committed entry {committed} from {entry_term:?} before a quorum of {memberships:?} had synced \
                 it"
            );
            context.shared.violate(NAME, text);
        }
    }
}

fn is_durable(stores: &LogModels, voters: &Voters, index: u64, leader_term: LeaderTerm) -> bool {
    let holds =
        |node: &u64| stores.acknowledged(*node).is_some_and(|acknowledged| acknowledged.holds(index, leader_term));
    voters.iter().all(|set| set.iter().filter(|node| holds(node)).count() > set.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        disk::DiskEvent,
        invariants::testing::{InvariantFixture, append, identity, leader, leader_term, set_voters},
    };

    fn logs(voters: &[&[u64]], synced: &[(u64, &str)]) -> (InvariantFixture, CommittedOnQuorum) {
        let mut fixture = InvariantFixture::new();
        let mut invariant = CommittedOnQuorum::default();
        for (node, host) in [(1, "a"), (2, "b"), (3, "c"), (4, "d")] {
            fixture.send_disk_event(&mut invariant, host, &identity(node));
            fixture.send_disk_event(&mut invariant, host, &set_voters(0, leader_term(1, 1), voters));
            fixture.send_disk_event(&mut invariant, host, &append(1, leader_term(1, 1), 1));
            if synced.contains(&(node, host)) {
                fixture.send_disk_event(&mut invariant, host, &DiskEvent::Synced);
            }
        }
        (fixture, invariant)
    }

    #[test]
    fn allows_a_commit_that_is_synced_on_two_of_three_disks() {
        let (mut fixture, mut invariant) = logs(&[&[1, 2, 3]], &[(1, "a"), (3, "c")]);
        fixture.send_view(&mut invariant, "a", leader(1, 1, 1));
        fixture.assert_holds();
    }

    #[test]
    fn detects_a_commit_that_is_written_but_not_synced_on_a_quorum() {
        let (mut fixture, mut invariant) = logs(&[&[1, 2, 3]], &[(1, "a")]);
        fixture.send_view(&mut invariant, "a", leader(1, 1, 1));
        fixture.assert_violated(NAME);
    }

    #[test]
    fn a_joint_membership_needs_both_quorums() {
        let (mut fixture, mut invariant) = logs(&[&[1, 2, 3], &[3, 4]], &[(1, "a"), (2, "b"), (3, "c")]);
        let voters = [1, 2, 3, 4].into();
        fixture.send_view(&mut invariant, "a", ServerView { is_joint: true, voters, ..leader(1, 1, 1) });
        fixture.assert_violated(NAME);
    }

    #[test]
    fn a_membership_counts_before_the_leader_has_written_it() {
        let (mut fixture, mut invariant) = logs(&[&[1, 2]], &[(2, "b"), (3, "c")]);
        fixture.send_view(&mut invariant, "a", ServerView { voters: [1, 2, 3].into(), ..leader(1, 1, 1) });
        fixture.assert_holds();
    }
}
