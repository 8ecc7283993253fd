//! Generates faults that restore an old copy of a server's whole disk. These faults use their own random stream, so
//! they do not change a seed's other faults.

use std::time::Duration;

use rand::RngExt;

use super::{
    Fault, FaultTarget, PlannedFault,
    draw::{gap, seconds},
};
use crate::{random::Stream, scenario::Scenario};

/// How often per minute a server's disk is replaced by a stale copy, in runs that have this fault.
const RATE_PER_MINUTE: f64 = 1.0;

pub(super) fn plan(scenario: &Scenario, random: &mut Stream) -> Vec<PlannedFault> {
    let mut plan = Vec::new();
    if random.random_ratio(2, 3) {
        return plan;
    }

    let mut at = gap(random, RATE_PER_MINUTE / 60.0);
    while at < scenario.chaos {
        let fault = Fault::OldCopy(FaultTarget::Any(random.random_range(0..7)));
        let lasts = Duration::from_secs(1) + seconds(random, 1.0, 12.0);
        let datacenter = random.random_range(0..scenario.datacenters());
        plan.push(PlannedFault { number: 0, at, lasts, datacenter, fault });
        at += gap(random, RATE_PER_MINUTE / 60.0);
    }

    plan
}
