//! Generates issuance halts in the primary datacenter of a multi-datacenter run. Each secondary receives the halt
//! immediately, or late if it is partitioned from the primary.

use std::time::Duration;

use rand::RngExt;

use super::{BlockedDirection, Fault, OperatorAction, PlannedFault, draw::seconds};
use crate::{random::Stream, scenario::Scenario, world::PRIMARY};

/// The maximum number of halts of the primary per run.
const HALTS_MAX: u32 = 2;

/// Plans issuance halts in half of the multi-datacenter runs. Each halt ends before the run takes the primary down.
pub(super) fn plan(scenario: &Scenario, random: &mut Stream) -> Vec<PlannedFault> {
    let mut plan = Vec::new();
    if scenario.datacenters() == 1 || random.random_ratio(1, 2) {
        return plan;
    }

    for _ in 0..random.random_range(1..=HALTS_MAX) {
        let at = scenario.chaos.mul_f64(random.random_range(0.0..0.6));
        let lasts = seconds(random, 1.0, 8.0).min(scenario.chaos.mul_f64(0.2));
        let mut put = |at: Duration, lasts: Duration, fault: Fault| {
            plan.push(PlannedFault { number: 0, at, lasts, datacenter: PRIMARY, fault });
        };
        put(at, lasts, Fault::Operator(OperatorAction::Halt));

        if random.random_ratio(1, 2) {
            // Cut the WAN, so that the secondaries reconnect only after the halt has ended.
            let before = seconds(random, 0.0, 0.5);
            let after = seconds(random, 0.0, 12.0);
            put(at.saturating_sub(before), lasts + after, Fault::Wan(BlockedDirection::Both));
        }
    }

    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Seed;

    #[test]
    fn only_federated_runs_halt_the_primary_and_each_halt_ends_in_time() {
        let mut halts = 0;
        let mut cuts = 0;
        for seed in 0..300 {
            let scenario = Scenario::derive(seed);
            let plan = plan(&scenario, &mut Seed(seed).stream("halts of the primary"));
            assert!(plan.is_empty() || scenario.datacenters() > 1);

            for PlannedFault { at, lasts, datacenter, fault, .. } in plan {
                assert_eq!(datacenter, PRIMARY);
                match fault {
                    Fault::Operator(OperatorAction::Halt) => {
                        assert!(at + lasts < scenario.chaos);
                        halts += 1;
                    }
                    _ => cuts += 1,
                }
            }
        }

        assert!(
            halts > cuts && cuts > 10,
            "expected more than 10 WAN cuts and more halts than cuts, found {halts} halts and {cuts} cuts"
        );
    }
}
