//! The health of a destination's addresses, and the choice of the next address to try.

use std::{
    cmp::Reverse,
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
    tried::TriedTargets,
};

/// Initial time for which a failed address is skipped. It doubles with each failed retry.
pub(super) const BACKOFF_MIN: Duration = Duration::from_secs(1);
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(8);
/// A destination is idle after this time without a new connection.
const IDLE_AFTER: Duration = BACKOFF_MAX;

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
    /// The time of the last successful attempt.
    pub(super) connected_at: Option<Instant>,
    /// Set while the address is down: the time of the next retry, and the current backoff.
    pub(super) down: Option<(Instant, Backoff)>,
}

impl Health {
    pub(super) fn start_backoff(&mut self) {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        self.down = Some((Instant::now() + backoff.next_delay(), backoff));
    }

    fn extend_backoff(&mut self) {
        if let Some((retry_at, backoff)) = &mut self.down {
            *retry_at = Instant::now() + backoff.next_delay();
        }
    }

    fn is_due_for_retry(&self, now: Instant) -> bool {
        self.down.is_some_and(|(retry_at, _)| now >= retry_at)
    }
}

/// How likely an address is to work, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Availability {
    Up,
    Unconfirmed,
    Down,
}

/// The addresses of one group that have the same availability. Tiers are ordered by preference, so a working datacenter
/// comes before the unconfirmed instances of an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tier {
    pub(super) availability: Availability,
    group: usize,
}

/// The choice of the next attempt.
pub(super) struct Pick {
    pub(super) target: Target,
    pub(super) tier: Tier,
    /// The delay until a parallel attempt.
    pub(super) delay: Duration,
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
    fn tier(&self, is_down: bool) -> Tier {
        let availability = match (is_down, self.is_unconfirmed) {
            (true, _) => Availability::Down,
            (false, true) => Availability::Unconfirmed,
            (false, false) => Availability::Up,
        };
        Tier { availability, group: self.target.group }
    }

    /// The candidate with the lowest rank is tried first.
    fn rank(&self, selection: Selection, tried: &TriedTargets, now: Instant) -> impl Ord + use<> {
        let health = self.health.copied().unwrap_or_default();
        let is_retried = tried.may_retry_down_address() && health.is_due_for_retry(now);
        let tier = self.tier(health.down.is_some() && !is_retried);

        // If one address is dead, many may be. The second attempt therefore goes to the one that has worked last.
        let is_second_attempt = tried.count_in(self.target.group) == 1;
        let connected_at = if is_second_attempt { health.connected_at } else { None };
        let picked = if selection == Selection::First { 0 } else { health.picked };

        (tried.finished_turns(tier), tier, Reverse(connected_at), picked, self.shuffle_key)
    }
}

pub(super) struct State {
    pub(super) hosts: Vec<Host>,
    /// The health of each address. It only contains addresses that are in `hosts`.
    pub(super) health: BTreeMap<Target, Health>,
    /// The groups without hosts, by index. Each holds the health of its own addresses.
    pub(super) catalog_groups: BTreeMap<usize, CatalogGroup>,
    picks: u64,
    last_connection_at: Instant,
    pub(super) running_probes: usize,
    /// The duration of the last successful attempt in each group.
    pub(super) latencies: Vec<Duration>,
}

impl State {
    pub(super) fn new(hosts: Vec<Host>, group_count: usize) -> Self {
        let latencies = vec![Duration::ZERO; group_count];
        Self {
            hosts,
            health: BTreeMap::new(),
            catalog_groups: BTreeMap::new(),
            picks: 0,
            last_connection_at: Instant::now(),
            running_probes: 0,
            latencies,
        }
    }

    pub(super) fn start_connection(&mut self) -> TriedTargets {
        let previous_at = std::mem::replace(&mut self.last_connection_at, Instant::now());
        TriedTargets::new(previous_at.elapsed() >= IDLE_AFTER)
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

    fn candidates(&self) -> impl Iterator<Item = Candidate<'_>> {
        let configured = self.hosts.iter().flat_map(Host::targets).map(|target| Candidate {
            target,
            health: self.health.get(&target),
            is_unconfirmed: false,
            shuffle_key: 0,
        });
        let registered = self.catalog_groups.iter().flat_map(|(group, instances)| instances.candidates(*group));

        configured.chain(registered)
    }

    /// Chooses an eligible address. Addresses that are down come last but can be chosen, so an upstream is never given
    /// up entirely.
    pub(super) fn pick(
        &mut self,
        selection: Selection,
        tried: &TriedTargets,
        is_group_allowed: impl Fn(usize) -> bool,
    ) -> Option<Pick> {
        let now = Instant::now();
        let is_eligible = |target: Target| tried.may_try(target) && is_group_allowed(target.group);
        let eligible = self.candidates().filter(|candidate| is_eligible(candidate.target));
        let best = eligible.min_by_key(|candidate| candidate.rank(selection, tried, now))?;

        let target = best.target;
        let is_down = best.health.is_some_and(|health| health.down.is_some());
        let tier = best.tier(is_down);

        self.picks += 1;
        let health = match self.catalog_groups.get_mut(&target.group) {
            Some(instances) => instances.health_mut(target.address)?,
            None => self.health.entry(target).or_default(),
        };
        health.picked = self.picks;

        let follows_latency = selection == Selection::Distant && !is_down;
        let latency = if follows_latency { self.latencies[target.group] } else { Duration::ZERO };
        Some(Pick { target, tier, delay: (2 * latency).clamp(ATTEMPT_DELAY, ATTEMPT_DELAY_MAX) })
    }

    /// Returns up to `limit` addresses whose backoff has expired, and extends it. The longest wait comes first.
    pub(super) fn take_due_retries(&mut self, limit: usize) -> Vec<Target> {
        let now = Instant::now();
        let mut due = BTreeSet::new();
        for candidate in self.candidates() {
            if let Some(Health { down: Some((retry_at, _)), .. }) = candidate.health
                && now >= *retry_at
            {
                due.insert((*retry_at, candidate.target));
            }
        }

        let targets: Vec<Target> = due.into_iter().take(limit).map(|(_, target)| target).collect();
        for target in &targets {
            if let Some(health) = self.health_mut(*target) {
                health.extend_backoff();
            }
        }
        targets
    }
}
