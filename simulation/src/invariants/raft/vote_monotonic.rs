//! Invariant: a server never retracts a vote, even after a crash (Raft thesis, section 3.4). Each durable vote is
//! greater than or equal to the previous one in openraft's leader ID order (by term, then by candidate). A committed
//! vote stays committed.

use std::collections::BTreeMap;

use carrack_proto::stored::v1::Vote;

use crate::invariants::{Invariant, InvariantContext, view::ServerView};
use crate::disk::DiskEvent;

/// The invariant's name.
const NAME: &str = "vote_monotonic";

#[derive(Default)]
pub(crate) struct VoteMonotonic {
    votes: BTreeMap<u64, Vote>,
}

impl Invariant for VoteMonotonic {
    fn disk(&mut self, scene: &InvariantContext<'_>, host: &str, event: &DiskEvent) {
        if !matches!(event, DiskEvent::FileReplaced { name, is_told: true, .. } if name == "high-water") {
            return;
        }
        let Some(node) = scene.stores.for_host(host).and_then(|store| store.node) else { return };
        let vote = scene.stores.promise(node).and_then(|promise| promise.vote);
        let former = self.votes.get(&node).copied();
        if vote.map(order) < former.map(order) {
            let text = format!("{host}, server {node}, had voted {former:?} and votes {vote:?}");
            scene.shared.violate(NAME, text);
        }
        if let Some(vote) = vote {
            self.votes.insert(node, vote);
        }
    }

    fn looked(&mut self, scene: &InvariantContext<'_>, host: &str, view: &ServerView) {
        // An old copy has forgotten its votes, and gives no other.
        if scene.shared.servers.get(host).is_some_and(|server| server.copy_ends_at().is_some()) {
            return;
        }
        let voted = self.votes.get(&view.node).map_or(0, |vote| vote.term);
        if view.term < voted {
            let text = format!("{host} is in term {} after it has voted in term {voted}", view.term);
            scene.shared.violate(NAME, text);
        }
    }
}

fn order(vote: Vote) -> (u64, u64, bool) {
    (vote.term, vote.candidate, vote.is_committed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, follower, identity, vote};

    fn votes(votes: &[(u64, u64, bool)]) -> (InvariantFixture, VoteMonotonic) {
        let (mut trial, mut invariant) = (InvariantFixture::new(), VoteMonotonic::default());
        trial.disk(&mut invariant, "a", &identity(1));
        for (term, candidate, is_committed) in votes {
            trial.disk(&mut invariant, "a", &vote(*term, *candidate, *is_committed));
        }
        (trial, invariant)
    }

    #[test]
    fn later_votes_and_a_vote_that_is_committed_are_good() {
        votes(&[(1, 2, false), (1, 2, true), (2, 1, false), (2, 3, false)]).0.expect_good();
    }

    #[test]
    fn a_vote_that_is_taken_back_is_found() {
        votes(&[(2, 2, false), (1, 3, false)]).0.expect_broken(NAME);
        votes(&[(2, 3, false), (2, 1, false)]).0.expect_broken(NAME);
        votes(&[(2, 3, true), (2, 3, false)]).0.expect_broken(NAME);
    }

    #[test]
    fn a_server_in_a_term_before_its_vote_is_found() {
        let (mut trial, mut invariant) = votes(&[(5, 2, true)]);
        trial.look(&mut invariant, "a", follower(1, 4, 1));
        trial.expect_broken(NAME);
    }
}
