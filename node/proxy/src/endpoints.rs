//! Selects among the addresses of an upstream or of the local program. A failed address is skipped with exponential
//! backoff. A slow attempt does not block the next address, as in Happy Eyeballs (RFC 8305). Addresses come in groups,
//! one per datacenter. A later group is used only while the earlier ones are down.

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use carrack_authority::backoff::Backoff;
use carrack_base::{
    address::Address,
    log,
    network::relay::{BoxedRelayStream, RelayNetwork},
    tls::mesh::CertificateRejected,
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout, timeout_at},
};

use crate::REMOTES_MAX;

/// Timeout of one TCP connection attempt, and of one DNS lookup.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Total timeout for all attempts of one connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The next address is tried after this delay, while the previous attempts continue (RFC 8305 section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The upper limit of that delay when it follows the measured latency (RFC 8305 section 5).
const ATTEMPT_DELAY_MAX: Duration = Duration::from_secs(2);
/// The next group is tried after this delay. With a short delay, a near datacenter would replace a healthy distant one.
const FAILOVER_DELAY: Duration = Duration::from_secs(2);
/// Initial time for which a failed address is skipped. It doubles with each failed retry.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(8);
/// How long the result of a DNS lookup is reused. The system's resolver does not report TTLs.
const LOOKUP_TTL: Duration = Duration::from_secs(1);
/// Maximum number of handshakes with one address that presents rejected certificates, if it may be a gateway. A gateway
/// cannot see a certificate, but sends each new ClientHello to the next instance.
pub const GATEWAY_HANDSHAKES_MAX: usize = 8;
/// Maximum number of failures that one error message lists.
const REPORTED_FAILURES_MAX: usize = 4;

/// The order in which healthy addresses are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Selection {
    RoundRobin,
    /// Round-robin, for addresses that can be gateways or across a WAN. A parallel attempt waits for twice the group's
    /// last latency, or else every connection would start a second handshake.
    Distant,
    /// Always the first healthy address, in the resolver's order.
    First,
}

/// A handshake error of an address that works, but has refused this one connection. The address is not marked as down.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Declined(pub(super) &'static str);

/// An address in a group. One gateway can be up for one datacenter, and down for another.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Target {
    group: usize,
    address: SocketAddr,
}

/// A configured `host:port`.
struct Host {
    group: usize,
    name: String,
    /// The result of the last successful lookup.
    addresses: Vec<SocketAddr>,
    lookup: Lookup,
    lookup_error: Option<String>,
}

#[derive(Clone, Copy)]
enum Lookup {
    NotNeeded,
    DueAt(Instant),
    RunningSince(Instant),
}

impl Host {
    fn new(group: usize, name: &str) -> Self {
        let address = Address::split(name);
        let addresses = match address.port() {
            // A hosts file may list only one of the two loopback addresses (RFC 6761 section 6.3).
            Some(port) if address.host().trim_end_matches('.').eq_ignore_ascii_case("localhost") => {
                vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]
            }
            _ => name.parse().into_iter().collect(),
        };
        let lookup = if addresses.is_empty() { Lookup::DueAt(Instant::now()) } else { Lookup::NotNeeded };
        Self { group, name: name.into(), addresses, lookup, lookup_error: None }
    }

    fn targets(&self) -> impl Iterator<Item = Target> {
        self.addresses.iter().map(|address| Target { group: self.group, address: *address })
    }
}

#[derive(Clone, Copy, Default)]
struct Health {
    /// Sequence number of the last connection attempt to this address. Round-robin selection picks the lowest.
    picked: u64,
    /// Set while the address is down: the time of the next retry, and the current backoff.
    down: Option<(Instant, Backoff)>,
}

impl Health {
    fn start_backoff(&mut self) {
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        self.down = Some((Instant::now() + backoff.next_delay(), backoff));
    }
}

struct State {
    hosts: Vec<Host>,
    /// The health of each address. It only contains addresses that are in `hosts`.
    health: BTreeMap<Target, Health>,
    picks: u64,
    /// The duration of the last successful attempt in each group.
    latencies: Vec<Duration>,
}

impl State {
    /// Returns the start time of the most recent DNS lookup that is still running.
    fn lookup_running_since(&self) -> Option<Instant> {
        let since = |host: &Host| if let Lookup::RunningSince(since) = host.lookup { Some(since) } else { None };
        self.hosts.iter().filter_map(since).max()
    }

    /// Returns the first group that has a host whose first DNS lookup is still running.
    fn unresolved_group(&self) -> Option<usize> {
        let unresolved = self.hosts.iter().find(|host| host.addresses.is_empty() && host.lookup_error.is_none());
        unresolved.map(|host| host.group)
    }

    /// Chooses an eligible address, and returns it with the delay until the next attempt. Addresses that are down come
    /// last but can be chosen, so an upstream is never given up entirely.
    fn pick(&mut self, selection: Selection, is_eligible: impl Fn(&Target) -> bool) -> Option<(Target, Duration)> {
        let now = Instant::now();
        let target = self.hosts.iter().flat_map(Host::targets).filter(is_eligible).min_by_key(|target| {
            let health = self.health.get(target).copied().unwrap_or_default();
            let is_skipped = health.down.is_some_and(|(retry_at, _)| now < retry_at);
            (is_skipped, target.group, if selection == Selection::First { 0 } else { health.picked })
        })?;

        self.picks += 1;
        let latency = if selection == Selection::Distant { self.latencies[target.group] } else { Duration::ZERO };
        let health = self.health.entry(target).or_default();
        health.picked = self.picks;

        // This connection probes the address. Other connections keep skipping it unless the probe succeeds.
        if let Some((_, mut backoff)) = health.down.filter(|(retry_at, _)| now >= *retry_at) {
            health.down = Some((now + backoff.next_delay(), backoff));
        }
        Some((target, (2 * latency).clamp(ATTEMPT_DELAY, ATTEMPT_DELAY_MAX)))
    }
}

/// The addresses of one destination.
pub(super) struct Endpoints {
    network: Arc<dyn RelayNetwork>,
    selection: Selection,
    /// The name of each group in messages. It can be empty.
    groups: Vec<String>,
    state: Mutex<State>,
    /// Signals the end of each DNS lookup.
    resolved: watch::Sender<()>,
}

impl Endpoints {
    /// Each of `groups` is a name for messages, and a list of `host:port`.
    pub(super) fn new(network: Arc<dyn RelayNetwork>, groups: &[(&str, &[String])], selection: Selection) -> Arc<Self> {
        let hosts = groups.iter().enumerate();
        let hosts =
            hosts.flat_map(|(group, (_, names))| names.iter().map(move |name| Host::new(group, name))).collect();
        let latencies = vec![Duration::ZERO; groups.len()];
        let state = Mutex::new(State { hosts, health: BTreeMap::new(), picks: 0, latencies });

        let groups = groups.iter().map(|(name, _)| (*name).to_owned()).collect();
        Arc::new(Self { network, selection, groups, state, resolved: watch::Sender::new(()) })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the first connection for which `handshake` succeeds. The handshake gets the index of the group.
    pub(super) async fn connect<T, F>(
        self: &Arc<Self>,
        handshake: impl Fn(BoxedRelayStream, usize) -> F,
    ) -> io::Result<T>
    where
        F: Future<Output = io::Result<T>>,
    {
        let deadline = Instant::now() + CONNECT_TIMEOUT;
        let mut resolved = self.resolved.subscribe();
        self.start_lookups();

        // Cached addresses can be arbitrarily old, so they are used only if DNS is slow or fails.
        let running_since = self.lock().lookup_running_since();
        if let Some(since) = running_since {
            let finished = resolved.wait_for(|()| self.lock().lookup_running_since().is_none());
            let _ = timeout_at(since + ATTEMPT_DELAY, finished).await;
        }

        let mut tried = Vec::<Target>::new();
        let mut running = Vec::<Target>::new();
        let mut failures = Vec::new();
        let mut attempts = FuturesUnordered::new();
        let mut next_at = Instant::now();
        let mut failover_at = Instant::now() + FAILOVER_DELAY;
        let attempts_max = REMOTES_MAX * self.groups.len();

        loop {
            let now = Instant::now();
            let is_resolving = self.lock().lookup_running_since().is_some();
            let current_group = tried.last().map(|target| target.group);

            // Until `failover_at`, the other groups wait for a running attempt or lookup.
            let allowed_groups = match current_group {
                Some(group) => running.iter().any(|target| target.group == group).then_some(group..=group),
                None => self.lock().unresolved_group().map(|group| 0..=group),
            };
            let allowed_groups = allowed_groups.filter(|_| now < failover_at);
            let is_eligible = |target: &Target| {
                !tried.contains(target) && allowed_groups.as_ref().is_none_or(|groups| groups.contains(&target.group))
            };

            let is_due = now >= next_at && tried.len() < attempts_max;
            if let Some((target, delay)) = is_due.then(|| self.lock().pick(self.selection, is_eligible)).flatten() {
                tried.push(target);
                running.push(target);
                attempts.push(self.attempt(target, &handshake));
                next_at = now + delay;
                if current_group != Some(target.group) {
                    failover_at = now + FAILOVER_DELAY;
                }
            }

            if attempts.is_empty() && !is_resolving {
                return Err(self.error(failures));
            }

            tokio::select! {
                biased;
                Some((target, result)) = attempts.next() => match result {
                    Ok((connection, latency)) => {
                        for earlier in running.iter().take_while(|earlier| **earlier != target) {
                            self.mark_down(*earlier, "this address was slow to connect; an address that was tried \
                                later connected first");
                        }
                        self.mark_up(target, latency);
                        return Ok(connection);
                    }
                    Err(error) => {
                        if !is_caused_by::<Declined>(&error) {
                            self.mark_down(target, &error.to_string());
                        }
                        if error.kind() == io::ErrorKind::ConnectionRefused {
                            self.reset_backoff(target);
                        }

                        failures.push(format!("{}: {error}", self.describe(target)));
                        running.retain(|other| *other != target);
                        next_at = Instant::now();
                    }
                },
                () = sleep_until(deadline) => {
                    failures.insert(0, format!("the connection timed out after {} s", CONNECT_TIMEOUT.as_secs()));
                    return Err(self.error(failures));
                }
                () = sleep_until(next_at), if now < next_at => {}
                () = sleep_until(failover_at), if now < failover_at && self.groups.len() > 1 => {}
                Ok(()) = resolved.changed() => {}
            }
        }
    }

    async fn attempt<T, F>(
        &self,
        target: Target,
        handshake: &impl Fn(BoxedRelayStream, usize) -> F,
    ) -> (Target, io::Result<(T, Duration)>)
    where
        F: Future<Output = io::Result<T>>,
    {
        let mut retries = if self.selection == Selection::Distant { GATEWAY_HANDSHAKES_MAX - 1 } else { 0 };

        loop {
            let started = Instant::now();
            let connected =
                async { handshake(within_timeout(self.network.connect(target.address)).await?, target.group).await };

            match connected.await {
                Err(error) if retries > 0 && is_caused_by::<CertificateRejected>(&error) => retries -= 1,
                result => return (target, result.map(|connection| (connection, started.elapsed()))),
            }
        }
    }

    fn describe(&self, Target { group, address }: Target) -> String {
        match self.groups[group].as_str() {
            "" => address.to_string(),
            name => format!("{address} for {name}"),
        }
    }

    fn error(&self, mut failures: Vec<String>) -> io::Error {
        let lookup_error = |host: &Host| Some(format!("cannot resolve {}: {}", host.name, host.lookup_error.as_ref()?));
        failures.extend(self.lock().hosts.iter().filter_map(lookup_error));

        if failures.len() > REPORTED_FAILURES_MAX {
            let more = failures.split_off(REPORTED_FAILURES_MAX).len();
            failures.push(format!("and {more} more"));
        }
        io::Error::other(failures.join("; "))
    }

    fn mark_down(&self, target: Target, reason: &str) {
        let mut state = self.lock();
        let Some(health) = state.health.get_mut(&target).filter(|health| health.down.is_none()) else { return };
        health.start_backoff();
        drop(state);

        if self.selection != Selection::First {
            let address = self.describe(target);
            log::warn!(%address, reason, "an upstream address is down; other addresses are preferred until it works again");
        }
    }

    /// A refused connection costs only one round trip, so a restarting instance is retried at the shortest interval.
    /// Behind a gateway, it may be the only instance whose certificate clients accept.
    fn reset_backoff(&self, target: Target) {
        if let Some(health) = self.lock().health.get_mut(&target) {
            health.start_backoff();
        }
    }

    fn mark_up(&self, target: Target, latency: Duration) {
        let mut state = self.lock();
        state.latencies[target.group] = latency;
        let was_down = state.health.get_mut(&target).and_then(|health| health.down.take()).is_some();
        drop(state);

        if was_down && self.selection != Selection::First {
            log::info!(address = %self.describe(target), "an upstream address is up again");
        }
    }

    /// Starts the DNS lookups that are due. Each runs in its own task, so that its result outlives the connection that
    /// started it.
    fn start_lookups(self: &Arc<Self>) {
        let now = Instant::now();
        for (index, host) in self.lock().hosts.iter_mut().enumerate() {
            if matches!(host.lookup, Lookup::DueAt(due) if now >= due) {
                host.lookup = Lookup::RunningSince(now);
                let endpoints = self.clone();
                let lookup = self.network.resolve(&host.name);
                tokio::spawn(async move { endpoints.finish_lookup(index, within_timeout(lookup).await) });
            }
        }
    }

    fn finish_lookup(&self, index: usize, result: io::Result<Vec<SocketAddr>>) {
        let mut state = self.lock();
        let State { hosts, health, .. } = &mut *state;
        let host = &mut hosts[index];
        host.lookup = Lookup::DueAt(Instant::now() + LOOKUP_TTL);

        let result = match result {
            Ok(addresses) if addresses.is_empty() => Err(io::Error::other("no address")),
            result => result,
        };
        match result {
            Ok(mut addresses) => {
                addresses.truncate(REMOTES_MAX);
                host.addresses = addresses;
                host.lookup_error = None;
            }
            Err(error) => {
                if host.lookup_error.replace(error.to_string()).is_none() {
                    log::warn!(host = host.name, %error, "a DNS lookup failed; any addresses from an earlier lookup stay in use");
                }
            }
        }

        health.retain(|target, _| hosts.iter().flat_map(Host::targets).any(|other| other == *target));
        drop(state);
        self.resolved.send_replace(());
    }
}

fn is_caused_by<E: std::error::Error + 'static>(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<E>())
}

pub(super) async fn within_timeout<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(ATTEMPT_TIMEOUT, operation).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

#[cfg(test)]
mod tests;
