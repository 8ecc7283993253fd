//! Generates partial network partitions. Each direction of each link in a datacenter is cut independently, so the
//! servers have unrelated views of which peers are reachable.

use std::time::Duration;

use rand::RngExt;

use super::{
    Fault, FaultTarget, OperatorAction, PlannedFault,
    draw::{gap, seconds},
};
use crate::{random::Stream, scenario::Scenario, world::PRIMARY};

/// The number of partial partitions in a minute where there are any and their rate is the middle one.
const EACH_MINUTE: f64 = 1.5;
/// The servers of a datacenter in which a leader and one follower are fewer than what is left without a majority.
const SERVERS_OF_HELD_VOTE: usize = 5;
/// How many of the longest election timeouts a vote is held back for, if nobody mends it: from one that a majority
/// needs to elect without it to more than it may need.
const HELD_ELECTIONS: std::ops::Range<f64> = 6.0..20.0;

/// The partial partitions of a seed: half of the worlds have none.
pub(super) fn plan(scenario: &Scenario, random: &mut Stream) -> Vec<PlannedFault> {
    let mut plan = Vec::new();
    if random.random_ratio(1, 2) {
        return plan;
    }
    let rate = EACH_MINUTE * random.random_range(0.3..3.0) / 60.0;
    let mut at = gap(random, rate);
    while at < scenario.chaos {
        let datacenter = random.random_range(0..scenario.datacenters());
        let (fault, lasts) = (some_links(random, scenario.servers_of(datacenter)), seconds(random, 0.5, 12.0));
        plan.push(PlannedFault { number: 0, at, lasts, datacenter, fault });
        at += gap(random, rate);
    }
    plan
}

/// Each direction of each link is as likely to be cut as any other one.
fn some_links(random: &mut Stream, servers: usize) -> Fault {
    let rate = random.random_range(0.1..0.6);
    let pairs = (0..servers).flat_map(|from| (0..servers).map(move |to| (from, to))).filter(|(from, to)| from != to);
    let cut = pairs.filter(|_| random.random_bool(rate));
    Fault::Links(cut.map(|(from, to)| (FaultTarget::Any(from), FaultTarget::Any(to))).collect())
}

/// In half of the worlds that are large and long enough, the leader reaches one follower alone, another one is cut off,
/// and the three that reach each other need the vote of the one that still hears the leader. Nothing else befalls the
/// servers meanwhile.
pub(super) fn hold_a_vote(plan: &mut Vec<PlannedFault>, scenario: &Scenario, random: &mut Stream) {
    if scenario.servers != SERVERS_OF_HELD_VOTE || random.random_ratio(1, 2) {
        return;
    }
    let lasts = scenario.raft.election_timeout_max.mul_f64(random.random_range(HELD_ELECTIONS));
    let Some(room) = scenario.chaos.checked_sub(lasts) else { return };
    let at = room.mul_f64(random.random_range(0.0..1.0));
    plan.retain(|planned| !(befalls_servers(planned) && overlaps(planned, at, lasts)));
    let (datacenter, fault) = (PRIMARY, held_vote());
    plan.push(PlannedFault { number: 0, at, lasts, datacenter, fault });
}

/// Five servers: the leader and its follower 0 hear each other, so do the followers 0, 1 and 2; nobody hears the
/// follower 3.
fn held_vote() -> Fault {
    let (leader, follower) = (FaultTarget::Leader, FaultTarget::Follower);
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

fn befalls_servers(planned: &PlannedFault) -> bool {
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
        // Of the datacenter, or of all.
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
    fn directions_are_cut_by_themselves_and_no_server_from_itself() {
        let (mut one_way, mut both_ways) = (0, 0);
        for seed in 0..100 {
            let Fault::Links(cut) = some_links(&mut Seed(seed).stream("links"), 3) else { panic!("no links") };
            assert!(cut.iter().all(|(from, to)| from != to));
            for (from, to) in &cut {
                *if cut.contains(&(*to, *from)) { &mut both_ways } else { &mut one_way } += 1;
            }
        }
        assert!(one_way > 50 && both_ways > 50, "{one_way} {both_ways}");
    }

    #[test]
    fn a_vote_is_held_back_in_worlds_of_five_and_nothing_else_befalls_their_servers_then() {
        let mut held = 0;
        for seed in 0..400 {
            let scenario = Scenario::derive(seed);
            let Some(vote) = scenario.plan.iter().find(|planned| planned.fault == held_vote()) else { continue };
            assert_eq!(scenario.servers, SERVERS_OF_HELD_VOTE);
            assert!(vote.at + vote.lasts <= scenario.chaos);
            let others = scenario.plan.iter().filter(|planned| planned.number != vote.number);
            let mut beside = others.filter(|planned| overlaps(planned, vote.at, vote.lasts));
            assert!(beside.all(|planned| !befalls_servers(planned)));
            held += 1;
        }
        assert!(held > 10, "{held}");
    }
}
