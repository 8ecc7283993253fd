//! Generates partial network partitions. Each direction of each link in a datacenter is cut independently, so the
//! servers have unrelated views of which peers are reachable.

use std::time::Duration;

use rand::RngExt;

use super::{
    Fault, FaultTarget, OperatorAction, PlannedFault,
    draw::{gap, seconds},
};
use crate::{random::Stream, scenario::Scenario, world::PRIMARY};

/// The base rate of partial partitions per minute. Each run scales it by a random factor.
const RATE_PER_MINUTE: f64 = 1.5;
/// The number of servers that `withheld_vote_partition` needs: the leader and one follower must be a minority.
const SERVERS_OF_HELD_VOTE: usize = 5;
/// The duration of `withheld_vote_partition`, in maximum election timeouts. It ranges from barely enough for the
/// majority to elect a leader to more than enough.
const HELD_ELECTIONS: std::ops::Range<f64> = 6.0..20.0;

/// Plans partial partitions in half of the runs.
pub(super) fn plan(scenario: &Scenario, random: &mut Stream) -> Vec<PlannedFault> {
    let mut plan = Vec::new();
    if random.random_ratio(1, 2) {
        return plan;
    }

    let rate = RATE_PER_MINUTE * random.random_range(0.3..3.0) / 60.0;
    let mut at = gap(random, rate);
    while at < scenario.chaos {
        let datacenter = random.random_range(0..scenario.datacenters());
        let fault = random_link_cuts(random, scenario.servers_of(datacenter));
        let lasts = seconds(random, 0.5, 12.0);
        plan.push(PlannedFault { number: 0, at, lasts, datacenter, fault });
        at += gap(random, rate);
    }

    plan
}

/// Cuts each direction of each link independently, with the same probability.
fn random_link_cuts(random: &mut Stream, servers: usize) -> Fault {
    let rate = random.random_range(0.1..0.6);
    let pairs = (0..servers).flat_map(|from| (0..servers).map(move |to| (from, to))).filter(|(from, to)| from != to);
    let cut = pairs.filter(|_| random.random_bool(rate));
    Fault::Links(cut.map(|(from, to)| (FaultTarget::Any(from), FaultTarget::Any(to))).collect())
}

/// Adds a partition in which the leader reaches only one follower, and another follower is isolated. The three
/// connected followers need the vote of the one that still receives heartbeats. Removes other server faults that
/// overlap the partition. Applies to half of the five-server runs that are long enough.
pub(super) fn add_withheld_vote(plan: &mut Vec<PlannedFault>, scenario: &Scenario, random: &mut Stream) {
    if scenario.servers != SERVERS_OF_HELD_VOTE || random.random_ratio(1, 2) {
        return;
    }

    let lasts = scenario.raft.election_timeout_max.mul_f64(random.random_range(HELD_ELECTIONS));
    let Some(latest_start) = scenario.chaos.checked_sub(lasts) else { return };
    let at = latest_start.mul_f64(random.random_range(0.0..1.0));

    plan.retain(|planned| !(affects_servers(planned) && overlaps(planned, at, lasts)));
    let datacenter = PRIMARY;
    let fault = withheld_vote_partition();
    plan.push(PlannedFault { number: 0, at, lasts, datacenter, fault });
}

/// Returns a partition of five servers. The leader reaches only follower 0. Followers 0, 1 and 2 reach each other.
/// Follower 3 is isolated.
fn withheld_vote_partition() -> Fault {
    let leader = FaultTarget::Leader;
    let follower = FaultTarget::Follower;
    let cut = [
        (leader, follower(1)),
        (leader, follower(2)),
        (leader, follower(3)),
        (follower(0), follower(3)),
        (follower(1), follower(3)),
        (follower(2), follower(3)),
    ];
    Fault::Links(cut.into_iter().flat_map(|(one, other)| [(one, other), (other, one)]).collect())
}

fn affects_servers(planned: &PlannedFault) -> bool {
    match planned.fault {
        Fault::Agent(..) | Fault::Wan(_) => false,
        Fault::Operator(action) => {
            matches!(
                action,
                OperatorAction::AddServer
                    | OperatorAction::RemoveServer(_)
                    | OperatorAction::RevokeServer
                    | OperatorAction::Transfer(_)
            )
        }
        // Every other fault affects the servers of one or all datacenters.
        _ => true,
    }
}

fn overlaps(planned: &PlannedFault, at: Duration, lasts: Duration) -> bool {
    planned.at < at + lasts && at < planned.at + planned.lasts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Seed;

    #[test]
    fn directions_are_cut_independently_and_never_from_a_server_to_itself() {
        let mut one_way = 0;
        let mut both_ways = 0;
        for seed in 0..100 {
            let Fault::Links(cut) = random_link_cuts(&mut Seed(seed).stream("links"), 3) else {
                panic!("the generated fault is not Fault::Links")
            };
            assert!(cut.iter().all(|(from, to)| from != to));
            for (from, to) in &cut {
                *if cut.contains(&(*to, *from)) { &mut both_ways } else { &mut one_way } += 1;
            }
        }

        assert!(one_way > 50 && both_ways > 50, "expected over 50 each: {one_way} one-way, {both_ways} two-way cuts");
    }

    #[test]
    fn withheld_votes_need_five_servers_and_overlap_no_other_server_fault() {
        let mut runs = 0;
        for seed in 0..400 {
            let scenario = Scenario::derive(seed);
            let Some(vote) = scenario.plan.iter().find(|planned| planned.fault == withheld_vote_partition()) else {
                continue;
            };
            assert_eq!(scenario.servers, SERVERS_OF_HELD_VOTE);
            assert!(vote.at + vote.lasts <= scenario.chaos);

            let others = scenario.plan.iter().filter(|planned| planned.number != vote.number);
            let mut overlapping = others.filter(|planned| overlaps(planned, vote.at, vote.lasts));
            assert!(overlapping.all(|planned| !affects_servers(planned)));
            runs += 1;
        }

        assert!(runs > 10, "expected more than 10 runs with a withheld vote, found {runs}");
    }
}
