//! Generates root rotations and the faults that disrupt them: the leader is killed after a rotation step, or the
//! operator rolls the rotation back.

use std::time::Duration;

use rand::{RngExt, seq::IndexedRandom};

use super::{
    Compromised, Fault, FaultTarget, LeaderStep, OperatorAction, PlannedFault, RotationKeyType,
    draw::{gap, seconds},
};
use crate::{random::Stream, scenario::Scenario, world::PRIMARY};

/// The base rate of rotations per minute. Each run scales it by a random factor.
const RATE_PER_MINUTE: f64 = 3.0;

/// The time that [`add_rollback_race`] reserves at the start of a run. A secondary records an unchanged replicated
/// table every 30 seconds, and the simulator compares that table with the primary's only then.
const ROLLBACK_RACE: Duration = Duration::from_secs(40);

/// Plans root rotations in half of the runs.
pub(super) fn plan(scenario: &Scenario, random: &mut Stream) -> Vec<PlannedFault> {
    let mut plan = Vec::new();
    if random.random_ratio(1, 2) {
        return plan;
    }

    let rate = RATE_PER_MINUTE * random.random_range(0.5..3.0) / 60.0;
    let mut at = gap(random, rate);
    while at < scenario.chaos {
        add(&mut plan, at, scenario, random);
        at += gap(random, rate);
    }

    plan
}

/// Plans one or two rotations of the server CA's root in half of the runs.
pub(super) fn plan_server_ca_rotations(scenario: &Scenario, random: &mut Stream) -> Vec<PlannedFault> {
    let times = if random.random_ratio(1, 2) { random.random_range(1..=2) } else { 0 };
    let rotation = |_| {
        let at = scenario.chaos.mul_f64(random.random_range(0.0..0.7));
        let datacenter = random.random_range(0..scenario.datacenters());
        let fault = Fault::Operator(OperatorAction::RotateServerCa);
        PlannedFault { number: 0, at, lasts: Duration::ZERO, datacenter, fault }
    };
    (0..times).map(rotation).collect()
}

/// Plans the operator's revocation of a removed server. Applies to one in eight simulation runs.
pub(super) fn plan_server_revocation(scenario: &Scenario, random: &mut Stream) -> Option<PlannedFault> {
    let at = scenario.chaos.mul_f64(random.random_range(0.1..0.8));
    let fault = Fault::Operator(OperatorAction::RevokeServer);

    random.random_ratio(1, 8).then_some(PlannedFault {
        number: 0,
        at,
        lasts: Duration::ZERO,
        datacenter: PRIMARY,
        fault,
    })
}

/// Plans the operator's response to a compromised root, issuer or server. Applies to 25% of simulation runs.
pub(super) fn plan_compromise(scenario: &Scenario, random: &mut Stream) -> Option<PlannedFault> {
    let all = [Compromised::Root, Compromised::RolledBackRoot, Compromised::Issuer, Compromised::SecondaryServer];
    let possible = if scenario.datacenters() > 1 { &all[..] } else { &all[..3] };
    let fault = Fault::Operator(OperatorAction::RespondTo(*possible.choose(random)?));
    let at = scenario.chaos.mul_f64(random.random_range(0.05..0.6));

    random.random_ratio(1, 4).then_some(PlannedFault {
        number: 0,
        at,
        lasts: Duration::ZERO,
        datacenter: PRIMARY,
        fault,
    })
}

/// Plans the withdrawal of an issuer. Applies to half of the simulation runs with CRL subscribers.
pub(super) fn plan_issuer_withdrawal(scenario: &Scenario, random: &mut Stream) -> Option<PlannedFault> {
    (scenario.has_crl_subscribers && random.random_ratio(1, 2)).then(|| PlannedFault {
        number: 0,
        at: scenario.chaos.mul_f64(random.random_range(0.3..0.9)),
        lasts: Duration::ZERO,
        datacenter: random.random_range(0..scenario.datacenters()),
        fault: Fault::Operator(OperatorAction::WithdrawIssuer),
    })
}

/// Repeats half of the rollbacks within a second, as if two operators had sent the same command. Uses its own random
/// stream, so it does not change a seed's other faults.
pub(super) fn repeat_rollbacks(plan: &mut Vec<PlannedFault>, random: &mut Stream) {
    let is_rollback = |planned: &&PlannedFault| planned.fault == Fault::Operator(OperatorAction::RollBack);
    let mut repeats = Vec::new();
    for planned in plan.iter().filter(is_rollback) {
        if random.random_ratio(1, 2) {
            repeats.push(PlannedFault { at: planned.at + seconds(random, 0.01, 1.0), ..planned.clone() });
        }
    }

    plan.extend(repeats);
}

/// In 1/16 of the long federated runs, the primary rolls back a rotation that a secondary has replicated but not yet
/// activated.
///
/// One server of the secondary cannot create its issuer, which delays the activation there. A new server of the primary
/// cannot create an issuer under the previous root, so that root stays prepared while the secondary retires it.
pub(super) fn add_rollback_race(plan: &mut Vec<PlannedFault>, scenario: &Scenario, random: &mut Stream) {
    if scenario.datacenters() == 1 || scenario.chaos < ROLLBACK_RACE || !random.random_ratio(1, 16) {
        return;
    }

    let secondary = random.random_range(1..scenario.datacenters());
    let key = *RotationKeyType::WEIGHTED.choose(random).expect("the list of key types is empty");
    let steps = [
        (0, 9, secondary, Fault::SignerFails(FaultTarget::Follower(0))),
        (1, 0, PRIMARY, Fault::Operator(OperatorAction::Rotate(key))),
        (3, 0, PRIMARY, Fault::Operator(OperatorAction::ForceRotation)),
        (4, 0, PRIMARY, Fault::Operator(OperatorAction::AddServer)),
        (7, 33, PRIMARY, Fault::SignerFails(FaultTarget::Any(scenario.servers))),
        (8, 0, PRIMARY, Fault::Operator(OperatorAction::RollBack)),
    ];

    plan.retain(|planned| planned.at >= ROLLBACK_RACE);
    plan.extend(steps.map(|(at, lasts, datacenter, fault)| PlannedFault {
        number: 0,
        at: Duration::from_secs(at),
        lasts: Duration::from_secs(lasts),
        datacenter,
        fault,
    }));
}

/// Adds a rotation to the plan, sometimes with a leader kill or a rollback.
pub(super) fn add(plan: &mut Vec<PlannedFault>, at: Duration, scenario: &Scenario, random: &mut Stream) {
    let key = *RotationKeyType::WEIGHTED.choose(random).expect("the list of key types is empty");
    let mut put = |at: Duration, lasts: Duration, datacenter: usize, fault: Fault| {
        plan.push(PlannedFault { number: 0, at, lasts, datacenter, fault });
    };

    if random.random_ratio(1, 2) {
        let step = *LeaderStep::OF_ROTATIONS.choose(random).expect("the list of leader steps is empty");
        let datacenter = random.random_range(0..scenario.datacenters());
        let lasts = seconds(random, 0.0, 4.0);
        let datacenter = if step == LeaderStep::ActivationFollowed { datacenter } else { PRIMARY };
        put(at, lasts, datacenter, Fault::Trap(step));
    }

    let rotate = match random.random_range(0..6) {
        0 => OperatorAction::RotateWithoutCrossCert,
        1 | 2 => OperatorAction::RotateToOtherProvider,
        _ => OperatorAction::Rotate,
    };
    put(at, Duration::ZERO, PRIMARY, Fault::Operator(rotate(key)));

    if random.random_ratio(1, 3) {
        let rollback_at = at + seconds(random, 0.1, 8.0);
        put(rollback_at, Duration::ZERO, PRIMARY, Fault::Operator(OperatorAction::RollBack));
    }
}
