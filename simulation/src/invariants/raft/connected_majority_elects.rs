//! Invariant: if a majority of servers can all reach each other, there is a leader that a majority can reach,
//! regardless of which other links are cut. It is checked only while cut links are the only active faults, because
//! other faults can legitimately delay an election. Sources: Raft thesis, section 6.2, on leaders without a majority;
//! Jensen, Howard and Mortier, *Examining Raft's behaviour during partial network failures*, 2021.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    coverage::CoveragePoint,
    invariants::{Invariant, InvariantContext, view::ServerView},
};

const NAME: &str = "connected_majority_elects";
/// The interval between checks, in simulation steps.
const CHECK_INTERVAL_STEPS: u64 = 32;
/// The time limit for electing a leader, as a multiple of the maximum election timeout. An old leader detects the loss
/// of its majority after one timeout. It then alternates between four timeouts without heartbeats and four with them,
/// so its second pause in heartbeats ends after 13 timeouts.
const ELECTION_TIMEOUTS_MAX: u32 = 16;

#[derive(Default)]
pub(crate) struct ConnectedMajorityElects {
    steps: u64,
    /// The incarnation of each running server.
    running: BTreeMap<String, u32>,
    /// When a server last started or stopped, in simulated microseconds.
    unchanged_since: u64,
    /// Since when a connected majority has had no leader, in simulated microseconds.
    waits_since: Option<u64>,
    /// Whether the election needs the vote of a server that still receives heartbeats from an old leader.
    needs_held_vote: bool,
}

impl Invariant for ConnectedMajorityElects {
    fn on_step_end(&mut self, context: &InvariantContext<'_>) {
        self.steps += 1;
        if self.steps.is_multiple_of(CHECK_INTERVAL_STEPS) {
            self.check(context);
        }
    }
}

impl ConnectedMajorityElects {
    fn check(&mut self, context: &InvariantContext<'_>) {
        let now = context.shared.clock.micros();
        let running = context.views.iter().map(|(host, view)| (host.clone(), view.start)).collect();
        if self.running != running {
            (self.running, self.unchanged_since) = (running, now);
        }
        let stable_since = self.unchanged_since.max(context.shared.elections_disrupted_at());

        let voters = VoterConnectivity::from_context(context);
        if voters.has_reachable_leader() {
            let has_waited = self.waits_since.take().is_some_and(|since| since >= stable_since);
            if std::mem::take(&mut self.needs_held_vote) && has_waited {
                context.shared.mark(CoveragePoint::HeldVoteWon);
            }
            return;
        }

        let majorities = voters.connected_majorities();
        if majorities.is_empty() {
            (self.waits_since, self.needs_held_vote) = (None, false);
            return;
        }

        let since = self.waits_since.map_or(now, |since| if since < stable_since { now } else { since });
        self.waits_since = Some(since);
        self.needs_held_vote = majorities.iter().all(|majority| voters.receives_from_a_leader(*majority));

        let within = context.shared.scenario.raft.election_timeout_max * ELECTION_TIMEOUTS_MAX;
        if Duration::from_micros(now - since) > within {
            let names = voters.names(majorities[0]);
            let text =
                format!("{names} form a connected majority, but elected no leader within {} s", within.as_secs());
            context.shared.violate(NAME, text);
        }
    }
}

/// A subset of the running voters, as a bit mask with one bit per voter.
type Group = u32;

/// The running voters and the network connectivity between them.
struct VoterConnectivity<'a> {
    all: Vec<(&'a String, &'a ServerView)>,
    /// For each voter, the voters that it can reach in both directions, including itself.
    reached: Vec<Group>,
    /// For each voter, the voters that receive its messages, whether or not they can reply.
    receivers: Vec<Group>,
    majority: u32,
}

impl<'a> VoterConnectivity<'a> {
    fn from_context(context: &InvariantContext<'a>) -> Self {
        let newest = context.views.values().max_by_key(|view| (view.membership, view.applied));
        // Joint consensus is not checked, because a majority of one voter set is not a quorum then.
        let voters = newest.filter(|newest| !newest.is_joint).map(|newest| &newest.voters);
        let is_voter = |view: &ServerView| voters.is_some_and(|voters| voters.contains(&view.node));
        let all: Vec<_> = context.views.iter().filter(|(_, view)| is_voter(view)).collect();

        let group = |reaches: &dyn Fn(&String, &String) -> bool, one: &String| -> Group {
            let reached = all.iter().enumerate().filter(|(_, (other, _))| reaches(one, other));
            reached.map(|(position, _)| 1 << position).sum()
        };
        let can_send = |one: &String, other: &String| context.shared.is_open(one, other);
        let reaches = |one: &String, other: &String| can_send(one, other) && can_send(other, one);
        let reached = all.iter().map(|(host, _)| group(&reaches, host)).collect();
        let receivers = all.iter().map(|(host, _)| group(&can_send, host)).collect();

        let majority = voters.map_or(0, |voters| voters.len() / 2 + 1);
        Self { reached, receivers, majority: u32::try_from(majority).unwrap_or(u32::MAX), all }
    }

    fn leaders(&self) -> impl Iterator<Item = usize> {
        self.all.iter().enumerate().filter(|(_, (_, view))| view.is_leader()).map(|(position, _)| position)
    }

    /// Returns whether a leader is connected to a majority, or there are no voters to check.
    fn has_reachable_leader(&self) -> bool {
        self.all.is_empty() || self.leaders().any(|leader| self.reached[leader].count_ones() >= self.majority)
    }

    /// Returns every majority whose members can all reach each other.
    fn connected_majorities(&self) -> Vec<Group> {
        let positions = 0..self.all.len();
        let is_connected = |group: &Group| {
            positions
                .clone()
                .filter(|position| group >> position & 1 == 1)
                .all(|position| group & !self.reached[position] == 0)
        };

        let groups = 0..1u32 << self.all.len();
        groups.filter(|group| group.count_ones() >= self.majority).filter(is_connected).collect()
    }

    /// Returns whether a voter in `group` still receives messages from a leader. The caller has established that no
    /// leader has a majority.
    fn receives_from_a_leader(&self, group: Group) -> bool {
        self.leaders().any(|leader| self.receivers[leader] & group != 0)
    }

    fn names(&self, group: Group) -> String {
        let members = self.all.iter().enumerate().filter(|(position, _)| group >> position & 1 == 1);
        members.map(|(_, (host, _))| host.as_str()).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::invariants::testing::{InvariantFixture, follower, leader};

    const HOSTS: [&str; 5] = ["a", "b", "c", "d", "e"];

    /// Returns five servers, in which the leader `a` can reach only `b`, and `e` is isolated.
    fn partial_partition() -> InvariantFixture {
        let mut fixture = InvariantFixture::new();
        for (node, host) in (1..).zip(HOSTS) {
            let view = if node == 1 { leader(node, 4, 9) } else { follower(node, 4, 9) };
            fixture.views.insert(host.into(), ServerView { voters: BTreeSet::from([1, 2, 3, 4, 5]), ..view });
        }

        for (one, other) in [("a", "c"), ("a", "d"), ("a", "e"), ("b", "e"), ("c", "e"), ("d", "e")] {
            fixture.shared.set_open(one, other, false);
            fixture.shared.set_open(other, one, false);
        }
        fixture
    }

    fn advance(fixture: &InvariantFixture, invariant: &mut ConnectedMajorityElects, elections: u32) {
        let timeout = fixture.shared.scenario.raft.election_timeout_max;
        for _ in 0..elections {
            fixture.shared.clock.set(Duration::from_micros(fixture.shared.clock.micros()) + timeout);
            invariant.check(&fixture.context());
        }
    }

    #[test]
    fn detects_a_connected_majority_without_a_leader() {
        let fixture = partial_partition();
        let mut invariant = ConnectedMajorityElects::default();

        advance(&fixture, &mut invariant, ELECTION_TIMEOUTS_MAX);
        fixture.assert_holds();

        advance(&fixture, &mut invariant, 2);
        fixture.assert_violated(NAME);
    }

    #[test]
    fn an_election_that_needs_the_old_leaders_follower_is_a_coverage_point() {
        let mut fixture = partial_partition();
        let mut invariant = ConnectedMajorityElects::default();
        advance(&fixture, &mut invariant, 3);

        fixture.views.get_mut("c").unwrap().role = carrack_raft::Role::Leader;
        advance(&fixture, &mut invariant, ELECTION_TIMEOUTS_MAX * 2);

        fixture.assert_holds();
        assert!(fixture.shared.marks.all().contains(&CoveragePoint::HeldVoteWon));
    }

    #[test]
    fn no_leader_is_required_during_other_faults_or_without_a_majority() {
        let fixture = partial_partition();
        let mut invariant = ConnectedMajorityElects::default();

        for _ in 0..3 {
            advance(&fixture, &mut invariant, ELECTION_TIMEOUTS_MAX - 1);
            fixture.shared.record_election_disruption();
        }
        fixture.assert_holds();

        fixture.shared.set_open("c", "d", false);
        advance(&fixture, &mut invariant, ELECTION_TIMEOUTS_MAX * 2);
        fixture.assert_holds();
        assert!(fixture.shared.marks.all().is_empty());
    }
}
