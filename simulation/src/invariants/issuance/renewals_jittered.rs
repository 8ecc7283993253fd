//! Invariant: each agent schedules a certificate's renewal at a random point between 45 and 55 % of its lifetime. The
//! renewals in a run must not all use the same fraction. Without this jitter, certificates that were issued together
//! would cause a thundering herd every half lifetime.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use carrack_agent::leaf_cache::CachedLeafInfo;
use carrack_authority::{id::Serial, issuance::BACKDATING, time::Timestamp};

use crate::{
    invariants::{Invariant, InvariantContext, observations::AppliedEntry},
    world::agent::AgentHost,
};

const NAME: &str = "renewals_jittered";
/// Fractions of a certificate's lifetime are measured in thousandths.
const PER_MILLE: u128 = 1000;
/// The allowed renewal window, in thousandths of the lifetime, widened for rounding to whole seconds.
const WINDOW: std::ops::RangeInclusive<u128> = 449..=551;
/// The maximum time between a leaf's entry in the issuance log and the leaf's arrival at the agent.
const DELIVERY_MAX: Duration = Duration::from_secs(30);
/// The minimum number of renewals at the same fraction of the lifetime that proves a lack of jitter. Each fraction has
/// a probability of 1 %, so this many cannot plausibly match by chance.
const LOCKSTEP_MIN: usize = 5;

#[derive(Default)]
pub(crate) struct RenewalsJittered {
    /// The total time for which the simulation had been suspended, as of the previous step.
    skipped: Duration,
}

impl Invariant for RenewalsJittered {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        for proposal in &applied.commands.proposals {
            if let Some(issuance) = proposal.command.issuance() {
                context
                    .shared
                    .workload_record()
                    .recorded_at
                    .entry(issuance.serial)
                    .or_insert_with(|| context.shared.clock.now());
            }
        }
    }

    /// Treats a leaf that was in flight when all hosts were suspended as if it was recorded after the suspend.
    fn on_step_end(&mut self, context: &InvariantContext<'_>) {
        let clock = &context.shared.clock;
        let suspended_for = clock.skipped() - std::mem::replace(&mut self.skipped, clock.skipped());
        if suspended_for.is_zero() {
            return;
        }

        let cached =
            context.shared.agents.values().filter_map(|agent| agent.caches()).flat_map(|caches| caches.leaves.list());
        // A leaf that reached the agent in this simulation step is already cached, but the agent schedules its renewal
        // from its remaining lifetime.
        let arrived_before_suspend = |listed: &CachedLeafInfo| {
            WINDOW.contains(&fraction(
                listed.leaf.not_before..listed.leaf.not_after,
                listed.renew_at,
                None,
                Duration::ZERO,
            ))
        };
        let cached: BTreeSet<Serial> = cached.filter(arrived_before_suspend).map(|listed| listed.leaf.serial).collect();

        let suspended_at = clock.now().minus(suspended_for);
        for (serial, at) in &mut context.shared.workload_record().recorded_at {
            if (suspended_at.minus(DELIVERY_MAX)..=suspended_at).contains(at) && !cached.contains(serial) {
                *at = at.plus(suspended_for);
            }
        }
    }

    fn on_run_end(&mut self, context: &InvariantContext<'_>) {
        let fractions: Vec<u128> = context.shared.agents.values().flat_map(|agent| planned(context, agent)).collect();
        if let Some(text) = check(&fractions) {
            context.shared.violate(NAME, text);
        }
    }
}

/// Returns the lifetime fraction at which the agent will renew each leaf. Skips leaves whose renewal has failed, and
/// leaves for which a server requests an early renewal or did so earlier (a retired root may be active again).
fn planned(context: &InvariantContext<'_>, agent: &AgentHost) -> Vec<u128> {
    let Some(caches) = agent.caches() else { return Vec::new() };
    let bundle = caches.followed.bundle();
    let is_leaving = |leaf: &CachedLeafInfo| {
        bundle.as_ref().is_some_and(|bundle| bundle.update.leaving.contains_key(&leaf.leaf.issuer))
    };
    let leaves = caches.leaves.list();
    let planned = leaves.iter().filter(|leaf| leaf.failures == 0 && !leaf.is_renewal_requested && !is_leaving(leaf));

    let fraction = |listed: &CachedLeafInfo| {
        let lifetime = listed.leaf.not_before..listed.leaf.not_after;
        let recorded_at = context.shared.workload_record().recorded_at.get(&listed.leaf.serial).copied();
        fraction(lifetime, listed.renew_at, recorded_at, agent.clock.max_error())
    };
    planned.map(fraction).collect()
}

/// Returns the fraction of its lifetime at which a leaf is renewed. A leaf that was backdated by hours because of clock
/// skew may reach the agent with half of its lifetime gone. The fraction then refers to the remaining lifetime by the
/// agent's clock. `clock_error` is the maximum error of that clock.
fn fraction(
    lifetime: Range<Timestamp>,
    renew_at: Timestamp,
    recorded_at: Option<Timestamp>,
    clock_error: Duration,
) -> u128 {
    let since = |begin: Timestamp| fraction_of(lifetime.end.since(begin), renew_at.since(begin));
    let whole = since(lifetime.start);
    let Some(recorded_at) = recorded_at.filter(|_| !WINDOW.contains(&whole)) else { return whole };

    let is_backdated = recorded_at.since(lifetime.start) > lifetime.end.since(lifetime.start) / 3;
    // The agent counts the remaining lifetime as if the leaf were backdated by the usual amount.
    let (ahead, behind) =
        if is_backdated { (clock_error, clock_error + BACKDATING) } else { (Duration::ZERO, Duration::ZERO) };

    let nearest = since(recorded_at).clamp(*WINDOW.start(), *WINDOW.end());
    let possible = since(recorded_at.plus(ahead))..=since(recorded_at.minus(behind));
    if possible.contains(&nearest) { nearest } else { whole }
}

/// Converts the renewal delay `after` to thousandths of `lifetime`. An agent starts its renewal timer when the leaf
/// arrives, so up to `DELIVERY_MAX` is subtracted from a delay that would otherwise be too long.
fn fraction_of(lifetime: Duration, after: Duration) -> u128 {
    let fraction = |after: Duration| after.as_millis() * PER_MILLE / lifetime.as_millis().max(1);
    let last = *WINDOW.end();
    let least = fraction(after.saturating_sub(DELIVERY_MAX));
    if fraction(after) > last { least.max(last) } else { fraction(after) }
}

fn check(fractions: &[u128]) -> Option<String> {
    if let Some(wrong) = fractions.iter().find(|fraction| !WINDOW.contains(fraction)) {
        return Some(format!("a renewal is scheduled at {wrong}/1000 of a leaf's lifetime, expected {WINDOW:?}"));
    }

    let different: BTreeSet<&u128> = fractions.iter().collect();
    (fractions.len() >= LOCKSTEP_MIN && different.len() == 1).then(|| {
        format!("all {} renewals are at {}/1000 of the lifetime, expected jitter", fractions.len(), fractions[0])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_must_be_in_the_window_and_not_all_equal() {
        assert_eq!(check(&[450, 500, 550, 500, 500]), None);
        assert_eq!(check(&[500; LOCKSTEP_MIN - 1]), None);
        assert!(check(&[500; LOCKSTEP_MIN]).is_some());

        let hour = Duration::from_secs(3600);
        let minute = Duration::from_secs(60);
        assert_eq!(check(&[fraction_of(hour, hour * 551 / 1000 + minute / 2)]), None);
        assert!(check(&[fraction_of(hour, hour * 552 / 1000 + minute / 2)]).is_some());
        assert!(check(&[400]).is_some());
        assert!(check(&[600]).is_some());
    }

    #[test]
    fn agent_clock_skew_excuses_only_a_backdated_leaf() {
        let at = |minutes: u64| Timestamp(minutes * 60_000);
        let holds = |begin, renew_at, clock_error: u64| {
            let fraction =
                fraction(at(begin)..at(1300), at(renew_at), Some(at(1000)), Duration::from_secs(clock_error * 60));
            check(&[fraction]).is_none()
        };

        assert!(holds(500, 1150, 0) && holds(500, 1125, 20));
        assert!(!holds(500, 1125, 0) && !holds(500, 1100, 20));
        assert!(holds(999, 1150, 20) && !holds(999, 1125, 20));
    }
}
