//! Generates a seed's fault plan. Each seed disables about half of the fault classes and picks a random rate for each
//! of the others.

use std::{ops::RangeInclusive, time::Duration};

use rand::{RngExt, seq::IndexedRandom};

use super::{
    AgentFault, BlockedDirection, DiskDamageKind, DiskErrorKind, Fault, FaultTarget, LeaderStep, OperatorAction,
    PlannedFault, agents, clocks, copies, halts, partial, rotations,
};
use crate::{
    random::{Seed, Stream},
    scenario::{PAST_EVERY_CERTIFICATE, Scenario},
    world::PRIMARY,
};

/// A generator for one class of faults. It returns the fault and its duration.
type Draw = fn(&mut Stream, &Scenario) -> (Fault, Duration);

/// The range of outage durations, in seconds, after which every certificate except the roots has expired.
const LONG_SLEEP: RangeInclusive<u64> = PAST_EVERY_CERTIFICATE.as_secs()..=45 * 86_400;

/// The fault classes, each with its base rate per minute. A run disables a class or scales its rate.
const CLASSES: &[(f64, Draw)] = &[
    (2.0, partition),
    (1.5, one_way),
    (1.0, leader_in_minority),
    (0.5, |random, _| (Fault::Flap(target(random), random.random_range(2..=8)), Duration::ZERO)),
    (0.5, |random, _| (Fault::Ring, seconds(random, 1.0, 8.0))),
    (0.7, |random, _| (Fault::Loss(random.random_range(1..=150)), seconds(random, 1.0, 10.0))),
    (0.7, |random, _| (Fault::Delay(random.random_range(2..=30)), seconds(random, 1.0, 10.0))),
    (1.5, |random, _| (Fault::Stall(target(random)), seconds(random, 0.2, 6.0))),
    (3.0, |random, _| (Fault::Kill(target(random)), seconds(random, 0.0, 6.0))),
    (0.4, |random, _| (Fault::Kill(target(random)), seconds(random, 6.0, 40.0))),
    (0.4, |random, _| (Fault::CrashLoop(target(random)), seconds(random, 2.0, 10.0))),
    (2.0, |random, _| {
        (
            Fault::Trap(*LeaderStep::ALL.choose(random).expect("the list of leader steps is empty")),
            seconds(random, 0.0, 4.0),
        )
    }),
    (0.4, |random, _| (Fault::KillAll, seconds(random, 0.0, 4.0))),
    (1.0, |random, _| (Fault::Stop(target(random)), seconds(random, 0.0, 4.0))),
    (1.0, sleep),
    (0.8, disk_error),
    (0.8, disk_damage),
    (0.8, |random, _| (Fault::SlowDisk(target(random)), seconds(random, 1.0, 10.0))),
    (1.0, clock_step),
    (0.5, |random, _| {
        (Fault::ClockDrift(target(random), random.random_range(-20_000..=20_000)), seconds(random, 5.0, 30.0))
    }),
    (0.5, |random, _| (Fault::SignerFails(target(random)), seconds(random, 1.0, 10.0))),
    (0.8, membership),
    (1.0, |random, _| (Fault::Operator(OperatorAction::Transfer(random.random_range(0..5))), Duration::ZERO)),
    (1.0, |_, _| (Fault::Operator(OperatorAction::Snapshot), Duration::ZERO)),
    (0.5, |random, _| (Fault::Operator(OperatorAction::Halt), seconds(random, 0.5, 5.0))),
    (0.3, |random, _| {
        (Fault::Operator(OperatorAction::LeafHours(random.random_range(1..=3))), seconds(random, 3.0, 20.0))
    }),
    (0.5, |random, _| (Fault::Operator(OperatorAction::Herd(random.random_range(10..=150))), Duration::ZERO)),
    (0.5, |random, _| {
        (Fault::Operator(OperatorAction::LimitRate(random.random_range(1..=20))), seconds(random, 1.0, 8.0))
    }),
];

/// The additional fault classes of runs with several datacenters.
const WAN_CLASSES: &[(f64, Draw)] = &[
    (2.0, |random, _| (Fault::Wan(blocked_direction(random)), seconds(random, 0.5, 12.0))),
    (0.5, |random, _| (Fault::Wan(BlockedDirection::Both), seconds(random, 15.0, 60.0))),
];

/// Returns the fault plan for a seed.
pub fn plan(scenario: &Scenario, seed: Seed) -> Vec<PlannedFault> {
    let mut plan = plan_server_faults(scenario, &mut seed.stream("faults"));
    plan.extend(agents::plan(scenario, &mut seed.stream("faults of agents")));
    plan.extend(halts::plan(scenario, &mut seed.stream("halts of the primary")));
    plan.extend(rotations::plan(scenario, &mut seed.stream("rotations")));
    plan.extend(copies::plan(scenario, &mut seed.stream("old copies")));
    plan.extend(partial::plan(scenario, &mut seed.stream("partial partitions")));
    plan.extend(clocks::plan(scenario, &mut seed.stream("wrong clocks")));
    plan.extend(clocks::plan_for_whole_datacenter(scenario, &mut seed.stream("every clock wrong")));
    plan.extend(rotations::plan_server_ca_rotations(scenario, &mut seed.stream("rotations of server CAs")));
    plan.extend(rotations::plan_server_revocation(scenario, &mut seed.stream("stolen servers")));
    plan.extend(rotations::plan_compromise(scenario, &mut seed.stream("compromise procedures")));
    plan.extend(rotations::plan_issuer_withdrawal(scenario, &mut seed.stream("issuer withdrawals")));

    rotations::repeat_rollbacks(&mut plan, &mut seed.stream("roll backs said twice"));
    partial::add_withheld_vote(&mut plan, scenario, &mut seed.stream("held votes"));
    rotations::add_rollback_race(&mut plan, scenario, &mut seed.stream("rollback races"));

    sort_and_number(plan)
}

/// Returns the network, process and agent faults for a scripted run, which injects no clock or disk faults.
pub fn plan_for_script(scenario: &Scenario, seed: Seed) -> Vec<PlannedFault> {
    // Plan as if there were three servers, because a partition needs a minority. In a smaller datacenter, the server
    // indexes wrap around.
    let mut plan = plan_server_faults(&Scenario { servers: 3, ..scenario.clone() }, &mut seed.stream("faults"));
    plan.extend(agents::plan(scenario, &mut seed.stream("faults of agents")));

    plan.retain(|planned| match planned.fault {
        Fault::Agent(_, fault) => matches!(fault, AgentFault::Kill | AgentFault::Cut | AgentFault::Stall),
        Fault::Sleep(_)
        | Fault::DiskError(..)
        | Fault::DiskDamage(..)
        | Fault::ClockStep(..)
        | Fault::ClockDrift(..)
        | Fault::Operator(_) => false,
        _ => true,
    });

    sort_and_number(plan)
}

/// Sorts the faults by start time and numbers them.
pub(super) fn sort_and_number(mut plan: Vec<PlannedFault>) -> Vec<PlannedFault> {
    plan.sort_by_key(|planned| planned.at);
    for (number, planned) in plan.iter_mut().enumerate() {
        planned.number = number;
    }
    plan
}

pub(super) fn plan_server_faults(scenario: &Scenario, random: &mut Stream) -> Vec<PlannedFault> {
    let mut plan: Vec<PlannedFault> = Vec::new();
    let wan = if scenario.datacenters() > 1 { WAN_CLASSES } else { &[] };
    for (per_minute, draw) in CLASSES.iter().chain(wan) {
        if random.random_ratio(1, 2) {
            continue;
        }

        let rate = per_minute * random.random_range(0.3..3.0) / 60.0;
        let mut at = gap(random, rate);
        while at < scenario.chaos {
            let (fault, lasts) = draw(random, scenario);
            plan.push(PlannedFault { number: 0, at, lasts, datacenter: datacenter(random, scenario), fault });
            at += gap(random, rate);
        }
    }

    plan.sort_by_key(|planned| planned.at);
    drop_outages_past_root_expiry(&mut plan, scenario);
    fail_signing_after_outages(&mut plan, scenario, random);
    cut_wan_after_outages(&mut plan, scenario, random);
    kill_leader_after_remote_issuer(&mut plan, scenario, random);
    kill_leader_while_a_clock_is_behind(&mut plan, scenario, random);
    plan
}

/// Draws the time until a class's next fault. The distribution is exponential, so the faults form a Poisson process.
pub(super) fn gap(random: &mut Stream, per_second: f64) -> Duration {
    let uniform: f64 = random.random_range(1e-9..1.0);
    Duration::from_secs_f64((-uniform.ln() / per_second).min(1e6))
}

pub(super) fn seconds(random: &mut Stream, min: f64, max: f64) -> Duration {
    Duration::from_secs_f64(random.random_range(min..max))
}

/// Picks a random datacenter.
fn datacenter(random: &mut Stream, scenario: &Scenario) -> usize {
    match scenario.datacenters() {
        1 => 0,
        count => random.random_range(0..count),
    }
}

fn blocked_direction(random: &mut Stream) -> BlockedDirection {
    match random.random_range(0..4) {
        0 => BlockedDirection::In,
        1 => BlockedDirection::Out,
        _ => BlockedDirection::Both,
    }
}

fn target(random: &mut Stream) -> FaultTarget {
    match random.random_range(0..3) {
        0 => FaultTarget::Leader,
        1 => FaultTarget::Follower(random.random_range(0..4)),
        _ => FaultTarget::Any(random.random_range(0..7)),
    }
}

fn partition(random: &mut Stream, scenario: &Scenario) -> (Fault, Duration) {
    let size = random.random_range(1..=scenario.servers / 2);
    let group = (0..size).map(|_| target(random)).collect();
    (Fault::Partition(group), seconds(random, 0.3, 8.0))
}

fn one_way(random: &mut Stream, _: &Scenario) -> (Fault, Duration) {
    (Fault::OneWay(target(random), target(random)), seconds(random, 0.3, 8.0))
}

fn leader_in_minority(random: &mut Stream, _: &Scenario) -> (Fault, Duration) {
    (Fault::LeaderInMinority(FaultTarget::Follower(random.random_range(0..4))), seconds(random, 0.5, 12.0))
}

/// Draws an outage of a whole datacenter. It lasts a minute, until the issuers are about to expire, or until every
/// certificate except the roots has expired.
fn sleep(random: &mut Stream, scenario: &Scenario) -> (Fault, Duration) {
    let issuers = scenario.ca.intermediate_ttl.as_secs();
    let by = match random.random_range(0..5) {
        0 => random.random_range(60..=issuers),
        1 | 2 => random.random_range(issuers * 2 / 3..=issuers * 19 / 20),
        _ => random.random_range(LONG_SLEEP),
    };
    (Fault::Sleep(Duration::from_secs(by)), seconds(random, 0.1, 1.0))
}

/// After half of the datacenter outages, makes signing fail for a while on the first leader after the restart, so that
/// it cannot renew the issuers.
fn fail_signing_after_outages(plan: &mut Vec<PlannedFault>, scenario: &Scenario, random: &mut Stream) {
    let wakes = plan.iter().filter(|planned| matches!(planned.fault, Fault::Sleep(_)));
    let wakes: Vec<Duration> = wakes.map(|planned| planned.at + planned.lasts).collect();

    for wakes_at in wakes {
        if random.random_ratio(1, 2) {
            let at = wakes_at + scenario.raft.election_timeout_max.mul_f64(random.random_range(0.5..2.0));
            let fault = Fault::SignerFails(FaultTarget::Leader);
            let lasts = seconds(random, 2.0, 8.0);
            plan.push(PlannedFault { number: 0, at, lasts, datacenter: datacenter(random, scenario), fault });
        }
    }
}

/// After half of the outages, cuts one datacenter off from the others, so it must restart with only its local state.
fn cut_wan_after_outages(plan: &mut Vec<PlannedFault>, scenario: &Scenario, random: &mut Stream) {
    if scenario.datacenters() == 1 {
        return;
    }

    let sleeps = plan.iter().filter(|planned| matches!(planned.fault, Fault::Sleep(_)));
    let sleeps: Vec<(Duration, Duration)> = sleeps.map(|planned| (planned.at, planned.lasts)).collect();

    for (at, asleep) in sleeps {
        if random.random_ratio(1, 2) {
            let lasts = asleep + seconds(random, 3.0, 25.0);
            let datacenter = datacenter(random, scenario);
            let fault = Fault::Wan(BlockedDirection::Both);
            plan.push(PlannedFault { number: 0, at, lasts, datacenter, fault });
        }
    }
}

/// Removes the outages that would advance time past the root's expiry.
fn drop_outages_past_root_expiry(plan: &mut Vec<PlannedFault>, scenario: &Scenario) {
    let left = scenario.ca.root_ttl - scenario.ca.intermediate_ttl * 2;
    let mut left = left - scenario.federation.left_alone.unwrap_or_default();

    plan.retain(|planned| match planned.fault {
        Fault::Sleep(by) if by > left => false,
        Fault::Sleep(by) => {
            left -= by;
            true
        }
        _ => true,
    });
}

/// After half of the outages, when many issuers are renewed, kills the primary's leader as soon as it has recorded a
/// secondary's issuer.
fn kill_leader_after_remote_issuer(plan: &mut Vec<PlannedFault>, scenario: &Scenario, random: &mut Stream) {
    if scenario.datacenters() == 1 {
        return;
    }

    let wakes = plan.iter().filter(|planned| matches!(planned.fault, Fault::Sleep(_)));
    let wakes: Vec<Duration> = wakes.map(|planned| planned.at + planned.lasts).collect();

    for at in wakes {
        if random.random_ratio(1, 2) {
            let lasts = Duration::ZERO;
            let fault = Fault::Trap(LeaderStep::RemoteIssuerRecorded);
            plan.push(PlannedFault { number: 0, at, lasts, datacenter: PRIMARY, fault });
        }
    }
}

/// Kills the leader while another server's clock is behind. With two of three servers left, the slow clock determines
/// cluster time.
fn kill_leader_while_a_clock_is_behind(plan: &mut Vec<PlannedFault>, scenario: &Scenario, random: &mut Stream) {
    let behind = plan.iter().filter(|planned| matches!(planned.fault, Fault::ClockStep(_, step) if step < 0));
    let behind: Vec<(Duration, usize)> = behind.map(|planned| (planned.at, planned.datacenter)).collect();

    for (since, datacenter) in behind {
        let at = since + seconds(random, 0.1, 1.5);
        let lasts = seconds(random, 1.0, 6.0);
        let fault = Fault::Kill(FaultTarget::Leader);
        plan.push(PlannedFault { number: 0, at, lasts, datacenter, fault });

        // Slow disks delay the log entries but not the clock reports, so the new leader learns the time of the last
        // entry late.
        let at = since;
        let lasts = Duration::from_secs(6);
        let slow = (0..scenario.servers_of(datacenter)).map(|number| Fault::SlowDisk(FaultTarget::Any(number)));
        plan.extend(slow.map(|fault| PlannedFault { number: 0, at, lasts, datacenter, fault }));
    }
}

fn disk_error(random: &mut Stream, _: &Scenario) -> (Fault, Duration) {
    let kind = match random.random_range(0..5) {
        0 => DiskErrorKind::Write,
        1 => DiskErrorKind::Full,
        2 => DiskErrorKind::File,
        3 => DiskErrorKind::Read,
        _ => DiskErrorKind::Sync,
    };
    (Fault::DiskError(target(random), kind), seconds(random, 0.5, 5.0))
}

fn disk_damage(random: &mut Stream, _: &Scenario) -> (Fault, Duration) {
    let damage = match random.random_range(0..10) {
        0 => DiskDamageKind::FlippedBit,
        1 => DiskDamageKind::MisdirectedWrite,
        2 => DiskDamageKind::LostWrite,
        3 => DiskDamageKind::CutTail(random.random_range(1..=30)),
        4 => DiskDamageKind::HighWater,
        5 => DiskDamageKind::HighWaterBit,
        6 => DiskDamageKind::SnapshotBit,
        7 => DiskDamageKind::OldSnapshot,
        _ => DiskDamageKind::All,
    };
    (Fault::DiskDamage(target(random), damage), seconds(random, 0.0, 4.0))
}

fn clock_step(random: &mut Stream, _: &Scenario) -> (Fault, Duration) {
    let size = match random.random_range(0..3) {
        0 => random.random_range(100..=2_000),
        1 => random.random_range(2_000..=120_000),
        _ => random.random_range(120_000..=7_200_000),
    };
    let step = if random.random_ratio(1, 2) { size } else { -size };
    (Fault::ClockStep(target(random), step), seconds(random, 1.0, 20.0))
}

fn membership(random: &mut Stream, _: &Scenario) -> (Fault, Duration) {
    let action = if random.random_ratio(3, 5) {
        OperatorAction::AddServer
    } else {
        OperatorAction::RemoveServer(target(random))
    };
    (Fault::Operator(action), Duration::ZERO)
}
