//! Invariant: certificate renewals are jittered. Each agent schedules a renewal at 45 to 55 % of the certificate's
//! lifetime, and the renewals in a run do not all use the same fraction. Without jitter, certificates that were issued
//! together would cause a thundering herd every half lifetime.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use carrack_authority::{Command, id::Serial, time::Timestamp};
use carrack_daemon::agent::leaf_cache::CachedLeafInfo;

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};
use crate::world::agent::AgentHost;

/// The invariant's name.
const NAME: &str = "renewals_jittered";
/// Parts of a life, in thousands.
const WHOLE: u128 = 1000;
/// The first and the last part at which a leaf is renewed, with what whole seconds add.
const WINDOW: std::ops::RangeInclusive<u128> = 449..=551;
/// How long a leaf may be on its way to its agent.
const ON_ITS_WAY_MAX: Duration = Duration::from_secs(30);
/// So many leaves are planned at one part of their lives by chance in no batch of seeds: each part has one chance in a
/// hundred.
const LOCKSTEP_MIN: usize = 5;

#[derive(Default)]
pub(crate) struct RenewalsJittered {
    /// For how long the world had slept at the last step.
    skipped: Duration,
}

impl Invariant for RenewalsJittered {
    fn decided(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        for proposal in &applied.commands.proposals {
            if let Command::RecordIssuance(issuance) | Command::RecordNamedIssuance { issuance, .. } = &proposal.command
            {
                scene.shared.book().recorded_at.entry(issuance.serial).or_insert_with(|| scene.shared.clock.now());
            }
        }
    }

    /// A leaf that is on its way when the world falls asleep comes as late as one that is recorded afterwards.
    fn stepped(&mut self, scene: &InvariantContext<'_>) {
        let clock = &scene.shared.clock;
        let slept = clock.skipped() - std::mem::replace(&mut self.skipped, clock.skipped());
        if slept.is_zero() {
            return;
        }
        let kept = scene.shared.agents.values().filter_map(|agent| agent.knows()).flat_map(|it| it.leaves.list());
        // One that has come in this very step is kept already, and planned by what is left of it.
        let came_before = |it: &CachedLeafInfo| {
            WINDOW.contains(&part(it.leaf.not_before..it.leaf.not_after, it.renew_at, None, Duration::ZERO))
        };
        let kept: BTreeSet<Serial> = kept.filter(came_before).map(|listed| listed.leaf.serial).collect();
        let fell_asleep = clock.now().minus(slept);
        for (serial, at) in &mut scene.shared.book().recorded_at {
            if (fell_asleep.minus(ON_ITS_WAY_MAX)..=fell_asleep).contains(at) && !kept.contains(serial) {
                *at = at.plus(slept);
            }
        }
    }

    fn finished(&mut self, scene: &InvariantContext<'_>) {
        let parts: Vec<u128> = scene.shared.agents.values().flat_map(|agent| planned(scene, agent)).collect();
        if let Some(text) = judge(&parts) {
            scene.shared.violate(NAME, text);
        }
    }
}

/// When an agent renews its leaves, those apart that could not be renewed, and those that its servers tell it to renew,
/// or have told it: a root that was left may be active again since.
fn planned(scene: &InvariantContext<'_>, agent: &AgentHost) -> Vec<u128> {
    let Some(knows) = agent.knows() else { return Vec::new() };
    let bundle = knows.followed.bundle();
    let is_leaving =
        |leaf: &CachedLeafInfo| bundle.as_ref().is_some_and(|it| it.told.leaving.contains_key(&leaf.leaf.issuer));
    let leaves = knows.leaves.list();
    let planned = leaves.iter().filter(|leaf| leaf.failures == 0 && !leaf.is_told && !is_leaving(leaf));
    let part = |listed: &CachedLeafInfo| {
        let life = listed.leaf.not_before..listed.leaf.not_after;
        let recorded_at = scene.shared.book().recorded_at.get(&listed.leaf.serial).copied();
        part(life, listed.renew_at, recorded_at, agent.clock.most_wrong())
    };
    planned.map(part).collect()
}

/// The part of its life at which a leaf is renewed. One that was dated hours back, by clocks that were wrong, had spent
/// half of it when it came: then what was left of it counts, by the agent's clock, which may be so `wrong`.
fn part(life: Range<Timestamp>, renew_at: Timestamp, recorded_at: Option<Timestamp>, wrong: Duration) -> u128 {
    let since = |begin: Timestamp| part_of(life.end.since(begin), renew_at.since(begin));
    let whole = since(life.start);
    let Some(recorded_at) = recorded_at.filter(|_| !WINDOW.contains(&whole)) else { return whole };
    let is_dated_back = recorded_at.since(life.start) > life.end.since(life.start) / 3;
    let wrong = if is_dated_back { wrong } else { Duration::ZERO };
    let nearest = since(recorded_at).clamp(*WINDOW.start(), *WINDOW.end());
    let possible = since(recorded_at.plus(wrong))..=since(recorded_at.minus(wrong));
    if possible.contains(&nearest) { nearest } else { whole }
}

/// An agent counts from when it has the leaf: of a short life, what it was on its way for is a part that shows.
fn part_of(life: Duration, after: Duration) -> u128 {
    let part = |after: Duration| after.as_millis() * WHOLE / life.as_millis().max(1);
    let (last, least) = (*WINDOW.end(), part(after.saturating_sub(ON_ITS_WAY_MAX)));
    if part(after) > last { least.max(last) } else { part(after) }
}

fn judge(parts: &[u128]) -> Option<String> {
    if let Some(wrong) = parts.iter().find(|part| !WINDOW.contains(part)) {
        return Some(format!("a leaf is to be renewed at {wrong} thousandths of its life"));
    }
    let different: BTreeSet<&u128> = parts.iter().collect();
    (parts.len() >= LOCKSTEP_MIN && different.len() == 1)
        .then(|| format!("{} leaves are to be renewed at {} thousandths of their lives", parts.len(), parts[0]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_in_the_window_and_apart_are_good_and_others_are_found() {
        assert_eq!(judge(&[450, 500, 550, 500, 500]), None);
        assert_eq!(judge(&[500; LOCKSTEP_MIN - 1]), None);
        assert!(judge(&[500; LOCKSTEP_MIN]).is_some());
        let (hour, minute) = (Duration::from_secs(3600), Duration::from_secs(60));
        assert_eq!(judge(&[part_of(hour, hour * 551 / 1000 + minute / 2)]), None);
        assert!(judge(&[part_of(hour, hour * 552 / 1000 + minute / 2)]).is_some());
        assert!(judge(&[400]).is_some());
        assert!(judge(&[600]).is_some());
    }

    #[test]
    fn a_wrong_clock_of_the_agent_excuses_a_leaf_that_was_dated_back_and_no_other() {
        let at = |minutes: u64| Timestamp(minutes * 60_000);
        let holds = |begin, renew_at, wrong: u64| {
            let part = part(at(begin)..at(1300), at(renew_at), Some(at(1000)), Duration::from_secs(wrong * 60));
            judge(&[part]).is_none()
        };
        assert!(holds(500, 1150, 0) && holds(500, 1125, 20));
        assert!(!holds(500, 1125, 0) && !holds(500, 1100, 20));
        assert!(holds(999, 1150, 20) && !holds(999, 1125, 20));
    }
}
