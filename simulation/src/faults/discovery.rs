//! Generates the fault plan of a service discovery run: a long outage of one agent, then a loss of quorum, and then
//! random faults.

use std::time::Duration;

use carrack_authority::catalog::DISCONNECTED_RETENTION;
use rand::RngExt;

use super::{
    AgentFault, Fault, FaultTarget, PlannedFault,
    draw::{plan_for_script, seconds, sort_and_number},
};
use crate::{
    random::{Seed, Stream},
    scenario::Scenario,
    world::PRIMARY,
};

/// The time for the proxies to register and to receive their first lists.
const STARTUP: Duration = Duration::from_secs(10);
/// The time for the first leader to mark an agent as disconnected. No server fails meanwhile, because a new leader
/// marks nothing for 60 s.
const MARKED_WITHIN: Duration = Duration::from_secs(65);
/// The time for restarted servers to elect a leader, and for that leader to delete expired instances.
const EXPIRED_WITHIN: Duration = Duration::from_secs(80);
/// The duration of the phase in which random faults start.
const RANDOM_PHASE: Duration = Duration::from_secs(25);
/// In one seed of this many, the agent stays disconnected until its instances expire.
const EXPIRY_EVERY: u64 = 4;

/// Returns the fault plan of a service discovery run.
pub fn plan(scenario: &Scenario, seed: Seed) -> Vec<PlannedFault> {
    let random = &mut seed.stream("discovery faults");
    let mut plan = agent_outage(scenario, random);

    let quorum_lost_at = end_of(&plan) + seconds(random, 0.0, 10.0);
    plan.extend(quorum_loss(scenario, random, quorum_lost_at));

    let quorum_restored_at = end_of(&plan);
    let random_faults = plan_for_script(&Scenario { chaos: RANDOM_PHASE, ..scenario.clone() }, seed);
    plan.extend(random_faults.into_iter().map(|fault| PlannedFault { at: quorum_restored_at + fault.at, ..fault }));

    sort_and_number(plan)
}

fn agent_outage(scenario: &Scenario, random: &mut Stream) -> Vec<PlannedFault> {
    let agent = random.random_range(0..scenario.mesh.agents.len());
    let outage = Fault::Agent(agent, if random.random_ratio(1, 2) { AgentFault::Kill } else { AgentFault::Cut });
    if scenario.seed % EXPIRY_EVERY != EXPIRY_EVERY - 1 {
        return vec![schedule(outage, STARTUP, MARKED_WITHIN)];
    }

    vec![
        schedule(outage, STARTUP, MARKED_WITHIN + EXPIRED_WITHIN),
        schedule(Fault::Sleep(DISCONNECTED_RETENTION), STARTUP + MARKED_WITHIN, Duration::ZERO),
    ]
}

/// One agent restarts during the outage. Its proxies cannot log in, so they cannot register again either. Half of the
/// outages last longer than the 30 s for which a restarted agent waits for them.
fn quorum_loss(scenario: &Scenario, random: &mut Stream, at: Duration) -> Vec<PlannedFault> {
    let lasts = if random.random_ratio(1, 2) { seconds(random, 38.0, 45.0) } else { seconds(random, 8.0, 15.0) };
    let faults = match random.random_range(0..3) {
        0 => vec![Fault::KillAll],
        1 => vec![Fault::Kill(FaultTarget::Any(0)), Fault::Kill(FaultTarget::Any(1))],
        _ => vec![Fault::Partition(vec![FaultTarget::Any(0)]), Fault::Partition(vec![FaultTarget::Any(1)])],
    };

    let agent = random.random_range(0..scenario.mesh.agents.len());
    let killed_at = at + seconds(random, 0.0, 3.0);
    let restart = schedule(Fault::Agent(agent, AgentFault::Kill), killed_at, seconds(random, 1.0, 4.0));

    faults.into_iter().map(|fault| schedule(fault, at, lasts)).chain([restart]).collect()
}

fn schedule(fault: Fault, at: Duration, lasts: Duration) -> PlannedFault {
    PlannedFault { number: 0, at, lasts, datacenter: PRIMARY, fault }
}

/// Returns the time at which the last fault ends.
pub fn end_of(plan: &[PlannedFault]) -> Duration {
    plan.iter().map(|planned| planned.at + planned.lasts).max().unwrap_or_default()
}
