//! Invariant: if a majority of servers can all reach each other, there is a leader that a majority can reach,
//! regardless of which other links are cut. It is checked only while cut links are the only active faults, because
//! other faults can legitimately delay an election. Sources: Raft thesis, section 6.2, on leaders without a majority;
//! Jensen, Howard and Mortier, *Examining Raft's behaviour during partial network failures*, 2021.

use std::{collections::BTreeMap, time::Duration};

use crate::invariants::{Invariant, InvariantContext, view::ServerView};
use crate::coverage::CoveragePoint;

/// The invariant's name.
const NAME: &str = "connected_majority_elects";
/// How often it is asked, in steps of the world.
const ASKED_EVERY: u64 = 32;
/// How many of the longest election timeouts it may take. A leader that no majority answers knows that after one, is
/// silent for four and speaks for as long: the second silence is over after thirteen.
const ELECTIONS: u32 = 16;

#[derive(Default)]
pub(crate) struct ConnectedMajorityElects {
    steps: u64,
    /// The start of each server that runs.
    running: BTreeMap<String, u32>,
    /// Since when the same servers run, in simulated microseconds.
    unchanged_since: u64,
    /// Since when a majority without a leader could have one.
    waits_since: Option<u64>,
    /// Whether it needs the vote of a server that an old leader still speaks to.
    needs_held_vote: bool,
}

impl Invariant for ConnectedMajorityElects {
    fn stepped(&mut self, scene: &InvariantContext<'_>) {
        self.steps += 1;
        if self.steps.is_multiple_of(ASKED_EVERY) {
            self.ask(scene);
        }
    }
}

impl ConnectedMajorityElects {
    fn ask(&mut self, scene: &InvariantContext<'_>) {
        let now = scene.shared.clock.micros();
        let running = scene.views.iter().map(|(host, view)| (host.clone(), view.start)).collect();
        if self.running != running {
            (self.running, self.unchanged_since) = (running, now);
        }
        let calm_since = self.unchanged_since.max(scene.shared.upset_at());
        let voters = VoterConnectivity::from_context(scene);
        if voters.are_led() {
            let has_waited = self.waits_since.take().is_some_and(|since| since >= calm_since);
            if std::mem::take(&mut self.needs_held_vote) && has_waited {
                scene.shared.mark(CoveragePoint::HeldVoteWon);
            }
            return;
        }
        let majorities = voters.connected_majorities();
        if majorities.is_empty() {
            (self.waits_since, self.needs_held_vote) = (None, false);
            return;
        }
        let since = self.waits_since.map_or(now, |since| if since < calm_since { now } else { since });
        self.waits_since = Some(since);
        self.needs_held_vote = majorities.iter().all(|majority| voters.hear_a_leader(*majority));
        let within = scene.shared.scenario.raft.election_timeout_max * ELECTIONS;
        if Duration::from_micros(now - since) > within {
            let names = voters.names(majorities[0]);
            let text = format!("{names} reach each other and have had no leader for {} s", within.as_secs());
            scene.shared.violate(NAME, text);
        }
    }
}

/// A subset of the running voters, as a bit mask with one bit per voter.
type Group = u32;

/// The running voters and the network connectivity between them.
struct VoterConnectivity<'a> {
    all: Vec<(&'a String, &'a ServerView)>,
    /// Whom each reaches and is reached by, itself too.
    reached: Vec<Group>,
    /// Whom each speaks to, whether it hears an answer or not.
    heard_by: Vec<Group>,
    majority: u32,
}

impl<'a> VoterConnectivity<'a> {
    fn from_context(scene: &InvariantContext<'a>) -> Self {
        let newest = scene.views.values().max_by_key(|view| (view.membership, view.applied));
        // While two configurations are in force, a majority of one is not enough.
        let voters = newest.filter(|newest| !newest.is_joint).map(|newest| &newest.voters);
        let is_voter = |view: &ServerView| voters.is_some_and(|voters| voters.contains(&view.node));
        let all: Vec<_> = scene.views.iter().filter(|(_, view)| is_voter(view)).collect();
        let group = |reaches: &dyn Fn(&String, &String) -> bool, one: &String| -> Group {
            let reached = all.iter().enumerate().filter(|(_, (other, _))| reaches(one, other));
            reached.map(|(place, _)| 1 << place).sum()
        };
        let speaks = |one: &String, other: &String| scene.shared.is_open(one, other);
        let reaches = |one: &String, other: &String| speaks(one, other) && speaks(other, one);
        let reached = all.iter().map(|(host, _)| group(&reaches, host)).collect();
        let heard_by = all.iter().map(|(host, _)| group(&speaks, host)).collect();
        let majority = voters.map_or(0, |voters| voters.len() / 2 + 1);
        Self { reached, heard_by, majority: u32::try_from(majority).unwrap_or(u32::MAX), all }
    }

    fn leaders(&self) -> impl Iterator<Item = usize> {
        self.all.iter().enumerate().filter(|(_, (_, view))| view.leads()).map(|(place, _)| place)
    }

    /// Whether there is a leader whom a majority reaches, or nobody who could be one.
    fn are_led(&self) -> bool {
        self.all.is_empty() || self.leaders().any(|leader| self.reached[leader].count_ones() >= self.majority)
    }

    /// Every majority of which each reaches each.
    fn connected_majorities(&self) -> Vec<Group> {
        let places = 0..self.all.len();
        let is_connected = |group: &Group| {
            places.clone().filter(|place| group >> place & 1 == 1).all(|place| group & !self.reached[place] == 0)
        };
        let groups = 0..1u32 << self.all.len();
        groups.filter(|group| group.count_ones() >= self.majority).filter(is_connected).collect()
    }

    /// Whether one of the group hears a leader whom no majority reaches.
    fn hear_a_leader(&self, group: Group) -> bool {
        self.leaders().any(|leader| self.heard_by[leader] & group != 0)
    }

    fn names(&self, group: Group) -> String {
        let members = self.all.iter().enumerate().filter(|(place, _)| group >> place & 1 == 1);
        members.map(|(_, (host, _))| host.as_str()).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::invariants::testing::{InvariantFixture, follower, leader};

    const HOSTS: [&str; 5] = ["a", "b", "c", "d", "e"];

    /// `a` leads five servers and reaches `b` alone; nobody reaches `e`.
    fn partial_partition() -> InvariantFixture {
        let mut trial = InvariantFixture::new();
        for (node, host) in (1..).zip(HOSTS) {
            let view = if node == 1 { leader(node, 4, 9) } else { follower(node, 4, 9) };
            trial.views.insert(host.into(), ServerView { voters: BTreeSet::from([1, 2, 3, 4, 5]), ..view });
        }
        for (one, other) in [("a", "c"), ("a", "d"), ("a", "e"), ("b", "e"), ("c", "e"), ("d", "e")] {
            trial.shared.set_open(one, other, false);
            trial.shared.set_open(other, one, false);
        }
        trial
    }

    fn pass(trial: &InvariantFixture, invariant: &mut ConnectedMajorityElects, elections: u32) {
        let timeout = trial.shared.scenario.raft.election_timeout_max;
        for _ in 0..elections {
            trial.shared.clock.set(Duration::from_micros(trial.shared.clock.micros()) + timeout);
            invariant.ask(&trial.scene());
        }
    }

    #[test]
    fn a_majority_that_elects_no_leader_is_found() {
        let (trial, mut invariant) = (partial_partition(), ConnectedMajorityElects::default());
        pass(&trial, &mut invariant, ELECTIONS);
        trial.expect_good();
        pass(&trial, &mut invariant, 2);
        trial.expect_broken(NAME);
    }

    #[test]
    fn one_that_elects_with_the_held_vote_is_good_and_noted() {
        let (mut trial, mut invariant) = (partial_partition(), ConnectedMajorityElects::default());
        pass(&trial, &mut invariant, 3);
        trial.views.get_mut("c").unwrap().role = carrack_raft::Role::Leader;
        pass(&trial, &mut invariant, ELECTIONS * 2);
        trial.expect_good();
        assert!(trial.shared.marks.all().contains(&CoveragePoint::HeldVoteWon));
    }

    #[test]
    fn nothing_is_asked_of_those_that_something_else_befalls_or_that_are_no_majority() {
        let (trial, mut invariant) = (partial_partition(), ConnectedMajorityElects::default());
        for _ in 0..3 {
            pass(&trial, &mut invariant, ELECTIONS - 1);
            trial.shared.upset();
        }
        trial.expect_good();
        trial.shared.set_open("c", "d", false);
        pass(&trial, &mut invariant, ELECTIONS * 2);
        trial.expect_good();
        assert!(trial.shared.marks.all().is_empty());
    }
}
