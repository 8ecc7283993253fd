//! Invariant: every leader was elected by a quorum of durable votes, and no two hosts lead with the same term and node
//! ID. This is election safety (Ongaro, *Consensus: Bridging Theory and Practice*, section 3.4). openraft orders
//! leaders by term and node ID (its "advanced" leader IDs), so a candidate with a higher ID can succeed another leader
//! in the same term. The thesis's guarantees for a term therefore apply here to a (term, leader) pair.

use std::collections::BTreeMap;

use crate::invariants::{
    Invariant, InvariantContext,
    log_model::{LeaderTerm, LogModels, Voters},
    view::ServerView,
};

const NAME: &str = "election_safety";

#[derive(Default)]
pub(crate) struct ElectionSafety {
    /// The host of every observed (term, leader) pair.
    leaders: BTreeMap<LeaderTerm, String>,
}

impl Invariant for ElectionSafety {
    fn on_server_view(&mut self, context: &InvariantContext<'_>, host: &str, view: &ServerView) {
        if !view.is_leader() {
            return;
        }

        let leader_term = LeaderTerm { term: view.term, leader: view.node };
        match self.leaders.get(&leader_term) {
            Some(other) if other != host => {
                let text =
                    format!("{other} and {host} are both leader with node ID {} in term {}", view.node, view.term);
                context.shared.violate(NAME, text);
            }
            Some(_) => {}
            None => {
                self.leaders.insert(leader_term, host.to_owned());
                check_votes(context, host, view, leader_term);
            }
        }
    }
}

fn check_votes(context: &InvariantContext<'_>, host: &str, view: &ServerView, leader_term: LeaderTerm) {
    // The leader may have been elected under the previous Raft membership, and appended the newest membership since.
    let memberships = view.memberships(host, context.stores);
    if !memberships.iter().any(|voters| is_elected(context.stores, voters, leader_term)) {
        let text =
            format!("{host} is leader as {leader_term:?} without durable votes from a quorum of {memberships:?}");
        context.shared.violate(NAME, text);
    }
}

fn is_elected(stores: &LogModels, voters: &Voters, leader_term: LeaderTerm) -> bool {
    let has_voted = |node: &u64| {
        let vote = stores.acknowledged(*node).and_then(|acknowledged| acknowledged.vote);
        vote.is_some_and(|vote| LeaderTerm { term: vote.term, leader: vote.candidate } >= leader_term)
    };
    voters.iter().all(|set| set.iter().filter(|node| has_voted(node)).count() > set.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, identity, leader, leader_term, set_voters, vote};

    fn votes(votes: &[(u64, &str)]) -> (InvariantFixture, ElectionSafety) {
        let mut fixture = InvariantFixture::new();
        let mut invariant = ElectionSafety::default();
        for (node, host) in votes {
            fixture.send_disk_event(&mut invariant, host, &identity(*node));
            fixture.send_disk_event(&mut invariant, host, &vote(4, 1, false));
            fixture.send_disk_event(&mut invariant, host, &set_voters(0, leader_term(1, 1), &[&[1, 2, 3]]));
        }
        (fixture, invariant)
    }

    #[test]
    fn allows_a_leader_with_two_of_three_durable_votes() {
        let (mut fixture, mut invariant) = votes(&[(1, "a"), (2, "b")]);
        fixture.send_view(&mut invariant, "a", leader(1, 4, 0));
        fixture.assert_holds();
    }

    #[test]
    fn detects_a_leader_with_one_of_three_durable_votes() {
        let (mut fixture, mut invariant) = votes(&[(1, "a")]);
        fixture.send_view(&mut invariant, "a", leader(1, 4, 0));
        fixture.assert_violated(NAME);
    }

    #[test]
    fn detects_two_leaders_with_the_same_node_id_and_term() {
        let (mut fixture, mut invariant) = votes(&[(1, "a"), (2, "b")]);
        fixture.send_view(&mut invariant, "a", leader(1, 4, 0));
        fixture.send_view(&mut invariant, "b", leader(1, 4, 0));
        fixture.assert_violated(NAME);
    }
}
