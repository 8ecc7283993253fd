//! Generates the fault plan of the one-year scenario. It spreads the faults of a few minutes of a normal run over the
//! year, and rotates the root at least once a month. It omits the sleep faults that skip time, so every host runs
//! through the whole year.

use std::time::Duration;

use rand::RngExt;

use super::{
    Fault, PlannedFault, agents,
    draw::{plan_server_faults, sort_and_number},
    rotations,
};
use crate::{
    random::{Seed, Stream},
    scenario::{Scenario, year::YEAR},
};

/// The duration of the ordinary simulation run whose fault plan is stretched over the simulated year.
const DRAWN_FROM: Duration = Duration::from_secs(240);
/// The number of root rotations per year.
const ROTATIONS: u32 = 16;

/// Returns the fault plan for a scenario that covers a year or part of one.
pub fn plan(scenario: &Scenario, seed: Seed) -> Vec<PlannedFault> {
    let stretch = YEAR.as_secs_f64() / DRAWN_FROM.as_secs_f64();
    let short = Scenario { chaos: scenario.chaos.div_f64(stretch), ..scenario.clone() };
    let mut plan = plan_server_faults(&short, &mut seed.stream("faults of a year"));
    plan.extend(agents::plan(&short, &mut seed.stream("faults of agents in a year")));
    plan.retain(|planned| !matches!(planned.fault, Fault::Sleep(_)));

    for planned in &mut plan {
        planned.at = planned.at.mul_f64(stretch);
        planned.lasts *= scenario.slowness();
    }
    plan.retain(|planned| planned.at < scenario.chaos);

    plan.extend(plan_rotations(scenario, &mut seed.stream("rotations of a year")));
    sort_and_number(plan)
}

fn plan_rotations(scenario: &Scenario, random: &mut Stream) -> Vec<PlannedFault> {
    let mut plan = Vec::new();
    let mut at = Duration::ZERO;
    loop {
        at += (YEAR / ROTATIONS).mul_f64(random.random_range(0.8..1.2));
        if at + DRAWN_FROM >= scenario.chaos {
            return plan;
        }
        rotations::add(&mut plan, at, scenario, random);
    }
}
