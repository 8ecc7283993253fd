//! The health of a destination's addresses, and the choice of the next address to try.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use carrack_authority::backoff::Backoff;
use tokio::time::Instant;

use super::{
    ATTEMPT_DELAY, ATTEMPT_DELAY_MAX, Selection,
    catalog::CatalogGroup,
    hosts::{Host, Lookup},
};
use crate::REMOTES_MAX;

/// Initial time for which a failed address is skipped. It doubles with each failed retry.
pub(super) const BACKOFF_MIN: Duration = Duration::from_secs(1);
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(8);

/// An address in a group. One gateway can be up for one datacenter, and down for another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) group: usize,
    pub(super) address: SocketAddr,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Health {
    /// Sequence number of the last connection attempt to this address. Round-robin selection picks the lowest.
    picked: u64,
    /// Set while the address is down: the time of the next retry, and the current backoff.
    pub(super) down: Option<(Instant, Backoff)>,
}

impl Health {
    pub(super) fn start_backoff(&mut self) {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        self.down = Some((Instant::now() + backoff.next_delay(), backoff));
    }
}

/// An address that a connection can try.
pub(super) struct Candidate<'a> {
    pub(super) target: Target,
    pub(super) health: Option<&'a Health>,
    pub(super) is_unconfirmed: bool,
    /// Orders the addresses that have never been tried.
    pub(super) shuffle_key: u32,
}

impl Candidate<'_> {
    /// The candidate with the lowest rank is tried first.
    fn rank(&self, selection: Selection, now: Instant) -> impl Ord + use<> {
        let health = self.health.copied().unwrap_or_default();
        let is_skipped = health.down.is_some_and(|(retry_at, _)| now < retry_at);
        let turn = if selection == Selection::First { 0 } else { health.picked };

        (is_skipped, self.target.group, self.is_unconfirmed, turn, self.shuffle_key)
    }
}

/// The addresses that one connection has tried.
#[derive(Default)]
pub(super) struct TriedTargets {
    targets: BTreeSet<Target>,
    count_by_group: BTreeMap<usize, usize>,
    last_group: Option<usize>,
}

impl TriedTargets {
    pub(super) fn insert(&mut self, target: Target) {
        self.targets.insert(target);
        *self.count_by_group.entry(target.group).or_default() += 1;
        self.last_group = Some(target.group);
    }

    pub(super) fn len(&self) -> usize {
        self.targets.len()
    }

    pub(super) fn last_group(&self) -> Option<usize> {
        self.last_group
    }

    fn has_attempts_left(&self, group: usize) -> bool {
        self.count_by_group.get(&group).is_none_or(|count| *count < REMOTES_MAX)
    }
}

pub(super) struct State {
    pub(super) hosts: Vec<Host>,
    /// The health of each address. It only contains addresses that are in `hosts`.
    pub(super) health: BTreeMap<Target, Health>,
    /// The groups without hosts, by index. Each holds the health of its own addresses.
    pub(super) catalog_groups: BTreeMap<usize, CatalogGroup>,
    picks: u64,
    /// The duration of the last successful attempt in each group.
    pub(super) latencies: Vec<Duration>,
}

impl State {
    pub(super) fn new(hosts: Vec<Host>, group_count: usize) -> Self {
        let latencies = vec![Duration::ZERO; group_count];
        Self { hosts, health: BTreeMap::new(), catalog_groups: BTreeMap::new(), picks: 0, latencies }
    }

    /// Returns `None` if the address has been removed since it was picked.
    pub(super) fn health_mut(&mut self, target: Target) -> Option<&mut Health> {
        match self.catalog_groups.get_mut(&target.group) {
            Some(instances) => instances.health_mut(target.address),
            None => self.health.get_mut(&target),
        }
    }

    pub(super) fn awaits_first_list(&self) -> bool {
        self.catalog_groups.values().any(CatalogGroup::awaits_first_list)
    }

    /// Returns the start time of the most recent DNS lookup that is still running.
    pub(super) fn lookup_running_since(&self) -> Option<Instant> {
        let since = |host: &Host| if let Lookup::RunningSince(since) = host.lookup { Some(since) } else { None };
        self.hosts.iter().filter_map(since).max()
    }

    /// Returns the first group that is waiting for a host's first DNS lookup, or for its first list.
    pub(super) fn unresolved_group(&self) -> Option<usize> {
        let unresolved = self.hosts.iter().find(|host| host.addresses.is_empty() && host.lookup_error.is_none());
        let unlisted = self.catalog_groups.iter().filter(|(_, instances)| instances.delays_failover());
        unlisted.map(|(group, _)| *group).chain(unresolved.map(|host| host.group)).min()
    }

    fn untried_candidates(&self, tried: &TriedTargets) -> impl Iterator<Item = Candidate<'_>> {
        let configured = self.hosts.iter().flat_map(Host::targets).map(|target| Candidate {
            target,
            health: self.health.get(&target),
            is_unconfirmed: false,
            shuffle_key: 0,
        });

        // A long list of dead instances must leave attempts for the next group.
        let groups = self.catalog_groups.iter().filter(|(group, _)| tried.has_attempts_left(**group));
        let registered = groups.flat_map(|(group, instances)| instances.candidates(*group));

        configured.chain(registered).filter(|candidate| !tried.targets.contains(&candidate.target))
    }

    /// Chooses an eligible address, and returns it with the delay until the next attempt. Addresses that are down come
    /// last but can be chosen, so an upstream is never given up entirely.
    pub(super) fn pick(
        &mut self,
        selection: Selection,
        tried: &TriedTargets,
        is_group_allowed: impl Fn(usize) -> bool,
    ) -> Option<(Target, Duration)> {
        let now = Instant::now();
        let candidates = self.untried_candidates(tried).filter(|candidate| is_group_allowed(candidate.target.group));
        let target = candidates.min_by_key(|candidate| candidate.rank(selection, now))?.target;

        self.picks += 1;
        let latency = if selection == Selection::Distant { self.latencies[target.group] } else { Duration::ZERO };
        let health = match self.catalog_groups.get_mut(&target.group) {
            Some(instances) => instances.health_mut(target.address)?,
            None => self.health.entry(target).or_default(),
        };
        health.picked = self.picks;

        // This connection probes the address. Other connections keep skipping it unless the probe succeeds.
        if let Some((_, mut backoff)) = health.down.filter(|(retry_at, _)| now >= *retry_at) {
            health.down = Some((now + backoff.next_delay(), backoff));
        }
        Some((target, (2 * latency).clamp(ATTEMPT_DELAY, ATTEMPT_DELAY_MAX)))
    }
}
