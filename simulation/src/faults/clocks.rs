//! Generates faults in which servers start with a wrong clock that is corrected later. These faults use their own
//! random streams, so they do not change a seed's other faults.

use std::time::Duration;

use rand::RngExt;

use super::{
    Fault, FaultTarget, PlannedFault,
    draw::{gap, seconds},
};
use crate::{random::Stream, scenario::Scenario};

/// The rate of restarts with a wrong clock per minute, in runs that have them.
const RATE_PER_MINUTE: f64 = 1.0;
const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 86_400_000;

/// Plans restarts of single servers with a wrong clock. Applies to 25% of simulation runs.
pub(super) fn plan(scenario: &Scenario, random: &mut Stream) -> Vec<PlannedFault> {
    let mut plan = Vec::new();
    if !random.random_ratio(1, 4) {
        return plan;
    }

    let mut at = gap(random, RATE_PER_MINUTE / 60.0);
    while at < scenario.chaos {
        let fault = Fault::WrongStart(FaultTarget::Any(random.random_range(0..7)), clock_error(random));
        let lasts = Duration::from_secs(2) + seconds(random, 1.0, 15.0);
        let datacenter = random.random_range(0..scenario.datacenters());
        plan.push(PlannedFault { number: 0, at, lasts, datacenter, fault });
        at += gap(random, RATE_PER_MINUTE / 60.0);
    }

    plan
}

/// Plans one restart of a whole datacenter with the same wrong clock, like a site that comes back without its NTP
/// server. Applies to 1/8 of the runs.
pub(super) fn plan_for_whole_datacenter(scenario: &Scenario, random: &mut Stream) -> Vec<PlannedFault> {
    if !random.random_ratio(1, 8) {
        return Vec::new();
    }

    let at = scenario.chaos.mul_f64(random.random_range(0.0..0.8));
    // The fault is short, so the leader sees the corrected clocks before anything expires by the wrong time.
    let lasts = seconds(random, 2.0, 8.0);
    let datacenter = random.random_range(0..scenario.datacenters());
    vec![PlannedFault { number: 0, at, lasts, datacenter, fault: Fault::AllStartWrong(clock_error(random)) }]
}

fn clock_error(random: &mut Stream) -> i64 {
    let size = match random.random_range(0..4) {
        0 => random.random_range(5000..=10 * MINUTE_MS),
        1 | 2 => random.random_range(10 * MINUTE_MS..=DAY_MS),
        _ => random.random_range(DAY_MS..=5 * 365 * DAY_MS),
    };
    if random.random_ratio(1, 2) { size } else { -size }
}
