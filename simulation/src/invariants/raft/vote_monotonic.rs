//! Invariant: a server never retracts a vote, even after a crash (Raft thesis, section 3.4). Each durable vote is
//! greater than or equal to the previous one in openraft's leader ID order (by term, then by candidate). A committed
//! vote stays committed.

use std::collections::BTreeMap;

use carrack_proto::stored::v1::Vote;

use crate::{
    disk::DiskEvent,
    invariants::{Invariant, InvariantContext, view::ServerView},
};

const NAME: &str = "vote_monotonic";

#[derive(Default)]
pub(crate) struct VoteMonotonic {
    votes: BTreeMap<u64, Vote>,
    /// The incarnation and the term that each server last reported.
    reported: BTreeMap<u64, (u32, u64)>,
}

impl Invariant for VoteMonotonic {
    fn on_disk_event(&mut self, context: &InvariantContext<'_>, host: &str, event: &DiskEvent) {
        if !matches!(event, DiskEvent::FileReplaced { name, reported_success: true, .. } if name == "high-water") {
            return;
        }

        let Some(node) = context.stores.for_host(host).and_then(|store| store.node) else { return };
        let vote = context.stores.acknowledged(node).and_then(|acknowledged| acknowledged.vote);
        let former = self.votes.get(&node).copied();
        if vote.map(order) < former.map(order) {
            let text = format!(
                "{host} (server {node}) persisted the vote {vote:?}, expected at least its previous {former:?}"
            );
            context.shared.violate(NAME, text);
        }

        if let Some(vote) = vote {
            self.votes.insert(node, vote);
        }
    }

    fn on_server_view(&mut self, context: &InvariantContext<'_>, host: &str, view: &ServerView) {
        // A server that runs from an old copy of its disk has lost its recent votes, but is fenced and casts no new
        // ones.
        if context.shared.servers.get(host).is_some_and(|server| server.copy_ends_at().is_some()) {
            return;
        }

        // A running server reports a new term only after the writes that follow its vote, which a slow disk delays.
        let (term_min, source) = match self.reported.insert(view.node, (view.start, view.term)) {
            Some((incarnation, term)) if incarnation == view.start => (term, "which it reported before"),
            _ => (self.votes.get(&view.node).map_or(0, |vote| vote.term), "in which it voted"),
        };
        if view.term < term_min {
            let text = format!("{host} is in term {}, expected at least term {term_min}, {source}", view.term);
            context.shared.violate(NAME, text);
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
        let mut fixture = InvariantFixture::new();
        let mut invariant = VoteMonotonic::default();
        fixture.send_disk_event(&mut invariant, "a", &identity(1));
        for (term, candidate, is_committed) in votes {
            fixture.send_disk_event(&mut invariant, "a", &vote(*term, *candidate, *is_committed));
        }
        (fixture, invariant)
    }

    #[test]
    fn allows_higher_votes_and_committing_a_vote() {
        votes(&[(1, 2, false), (1, 2, true), (2, 1, false), (2, 3, false)]).0.assert_holds();
    }

    #[test]
    fn detects_a_retracted_vote() {
        votes(&[(2, 2, false), (1, 3, false)]).0.assert_violated(NAME);
        votes(&[(2, 3, false), (2, 1, false)]).0.assert_violated(NAME);
        votes(&[(2, 3, true), (2, 3, false)]).0.assert_violated(NAME);
    }

    #[test]
    fn detects_a_term_that_is_lower_than_the_servers_vote() {
        let (mut fixture, mut invariant) = votes(&[(5, 2, true)]);
        fixture.send_view(&mut invariant, "a", follower(1, 4, 1));
        fixture.assert_violated(NAME);
    }

    #[test]
    fn the_reported_term_never_decreases_and_may_lag_behind_the_vote_only_until_a_restart() {
        let restarted = ServerView { start: 9, ..follower(1, 4, 1) };
        for wrong in [follower(1, 3, 1), restarted] {
            let (mut fixture, mut invariant) = votes(&[(4, 2, true)]);
            fixture.send_view(&mut invariant, "a", follower(1, 4, 1));
            fixture.send_disk_event(&mut invariant, "a", &vote(5, 2, true));
            fixture.send_view(&mut invariant, "a", follower(1, 4, 1));
            fixture.assert_holds();

            fixture.send_view(&mut invariant, "a", wrong);
            fixture.assert_violated(NAME);
        }
    }
}
