//! The attempts of one connection, and how it divides its time among the addresses.

use std::collections::{BTreeMap, BTreeSet};

use super::state::{Target, Tier};
use crate::REMOTES_MAX;

/// The addresses that one connection has tried.
///
/// A connection's time is divided into turns. A tier that has had its turn waits for all other tiers, so the number of
/// its dead addresses does not affect how soon those are tried.
#[derive(Default)]
pub(super) struct TriedTargets {
    /// Whether the destination had no connections for a while before this one.
    follows_idle_period: bool,
    targets: BTreeSet<Target>,
    count_by_group: BTreeMap<usize, usize>,
    last_group: Option<usize>,
    tiers_in_turn: BTreeSet<Tier>,
    finished_turns: BTreeMap<Tier, usize>,
}

impl TriedTargets {
    pub(super) fn new(follows_idle_period: bool) -> Self {
        Self { follows_idle_period, ..Self::default() }
    }

    pub(super) fn insert(&mut self, target: Target, tier: Tier) {
        self.targets.insert(target);
        *self.count_by_group.entry(target.group).or_default() += 1;
        self.last_group = Some(target.group);
        self.tiers_in_turn.insert(tier);
    }

    pub(super) fn finish_turn(&mut self) {
        for tier in std::mem::take(&mut self.tiers_in_turn) {
            *self.finished_turns.entry(tier).or_default() += 1;
        }
    }

    pub(super) fn finished_turns(&self, tier: Tier) -> usize {
        self.finished_turns.get(&tier).copied().unwrap_or(0)
    }

    pub(super) fn last_group(&self) -> Option<usize> {
        self.last_group
    }

    pub(super) fn count_in(&self, group: usize) -> usize {
        self.count_by_group.get(&group).copied().unwrap_or(0)
    }

    /// Each group has its own limit, so that a long list of dead addresses leaves attempts for the next group.
    pub(super) fn may_try(&self, target: Target) -> bool {
        self.count_in(target.group) < REMOTES_MAX && !self.targets.contains(&target)
    }

    /// Only connections start probes, so an idle destination has not noticed a recovery. Its next connection therefore
    /// spends one attempt on an address that was down.
    pub(super) fn may_retry_down_address(&self) -> bool {
        self.follows_idle_period && self.targets.is_empty()
    }
}
