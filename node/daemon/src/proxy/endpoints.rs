//! Selects among the addresses of an upstream or of the local program. A failed address is skipped with exponential
//! backoff. A slow attempt does not block the next address, as in Happy Eyeballs (RFC 8305).

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use carrack_authority::backoff::Backoff;
use carrack_base::{
    log,
    network::relay::{BoxedRelayStream, RelayNetwork},
};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout, timeout_at},
};

use super::REMOTES_MAX;

/// Timeout of one TCP connection attempt, and of one DNS lookup.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Total timeout for all attempts of one connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The next address is tried after this delay, while the previous attempts continue (RFC 8305 section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Initial time for which a failed address is skipped. It doubles with each failed retry.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(8);
/// How long the result of a DNS lookup is reused. The system's resolver does not report TTLs.
const LOOKUP_TTL: Duration = Duration::from_secs(1);
/// Maximum number of failures that one error message lists.
const REPORTED_FAILURES_MAX: usize = 4;

/// The order in which healthy addresses are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Selection {
    RoundRobin,
    /// Always the first healthy address, in the resolver's order.
    First,
}

/// A configured `host:port`.
struct Host {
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
    fn new(name: &str) -> Self {
        let addresses = match name.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>())) {
            // A hosts file may list only one of the two loopback addresses (RFC 6761 section 6.3).
            Some((host, Ok(port))) if host.trim_end_matches('.').eq_ignore_ascii_case("localhost") => {
                vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]
            }
            _ => name.parse().into_iter().collect(),
        };
        let lookup = if addresses.is_empty() { Lookup::DueAt(Instant::now()) } else { Lookup::NotNeeded };
        Self { name: name.into(), addresses, lookup, lookup_error: None }
    }
}

#[derive(Clone, Copy, Default)]
struct Health {
    /// Sequence number of the last connection attempt to this address. Round-robin selection picks the lowest.
    picked: u64,
    /// Set while the address is down: the time of the next retry, and the current backoff.
    down: Option<(Instant, Backoff)>,
}

struct State {
    hosts: Vec<Host>,
    /// The health of each address. It only contains addresses that are in `hosts`.
    health: BTreeMap<SocketAddr, Health>,
    picks: u64,
}

impl State {
    /// Returns the start time of the most recent DNS lookup that is still running.
    fn lookup_running_since(&self) -> Option<Instant> {
        let since = |host: &Host| if let Lookup::RunningSince(since) = host.lookup { Some(since) } else { None };
        self.hosts.iter().filter_map(since).max()
    }

    /// Chooses an address that is not in `tried`. Addresses that are down come last but stay eligible, so an upstream
    /// is never given up entirely.
    fn pick(&mut self, selection: Selection, tried: &[SocketAddr]) -> Option<SocketAddr> {
        let now = Instant::now();
        let untried = self.hosts.iter().flat_map(|host| &host.addresses).filter(|address| !tried.contains(address));
        let address = *untried.min_by_key(|address| {
            let health = self.health.get(address).copied().unwrap_or_default();
            let is_skipped = health.down.is_some_and(|(retry_at, _)| now < retry_at);
            (is_skipped, if selection == Selection::RoundRobin { health.picked } else { 0 })
        })?;
        self.picks += 1;
        let health = self.health.entry(address).or_default();
        health.picked = self.picks;
        // This connection probes the address. Other connections keep skipping it unless the probe succeeds.
        if let Some((_, mut backoff)) = health.down.filter(|(retry_at, _)| now >= *retry_at) {
            health.down = Some((now + backoff.next_delay(), backoff));
        }
        Some(address)
    }
}

/// The addresses of one destination.
pub(super) struct Endpoints {
    network: Arc<dyn RelayNetwork>,
    selection: Selection,
    state: Mutex<State>,
    /// Signals the end of each DNS lookup.
    resolved: watch::Sender<()>,
}

impl Endpoints {
    pub(super) fn new(network: Arc<dyn RelayNetwork>, names: &[String], selection: Selection) -> Arc<Self> {
        let hosts = names.iter().map(|name| Host::new(name)).collect();
        let state = Mutex::new(State { hosts, health: BTreeMap::new(), picks: 0 });
        Arc::new(Self { network, selection, state, resolved: watch::Sender::new(()) })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the first connection for which `handshake` succeeds.
    pub(super) async fn connect<T, F>(self: &Arc<Self>, handshake: impl Fn(BoxedRelayStream) -> F) -> io::Result<T>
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
        let (mut tried, mut failures, mut attempts) = (Vec::new(), Vec::new(), FuturesUnordered::new());
        let mut next_at = Instant::now();
        loop {
            let is_resolving = self.lock().lookup_running_since().is_some();
            let is_due = Instant::now() >= next_at && tried.len() < REMOTES_MAX;
            if let Some(address) = is_due.then(|| self.lock().pick(self.selection, &tried)).flatten() {
                tried.push(address);
                attempts.push(self.attempt(address, &handshake));
                next_at = Instant::now() + ATTEMPT_DELAY;
            }
            if attempts.is_empty() && !is_resolving {
                return Err(self.error(failures));
            }
            let is_waiting = Instant::now() < next_at || (!is_due && tried.len() < REMOTES_MAX);
            tokio::select! {
                biased;
                Some((address, result)) = attempts.next() => match result {
                    Ok(connection) => {
                        for earlier in tried.iter().take_while(|earlier| **earlier != address) {
                            self.mark_down(*earlier, "this address was slow to connect; an address that was tried \
                                later connected first");
                        }
                        self.mark_up(address);
                        return Ok(connection);
                    }
                    Err(error) => {
                        self.mark_down(address, &error.to_string());
                        failures.push(format!("{address}: {error}"));
                        next_at = Instant::now();
                    }
                },
                () = sleep_until(deadline) => {
                    failures.insert(0, format!("the connection timed out after {} s", CONNECT_TIMEOUT.as_secs()));
                    return Err(self.error(failures));
                }
                () = sleep_until(next_at), if is_waiting => {}
                Ok(()) = resolved.changed() => {}
            }
        }
    }

    async fn attempt<T, F>(
        &self,
        address: SocketAddr,
        handshake: &impl Fn(BoxedRelayStream) -> F,
    ) -> (SocketAddr, io::Result<T>)
    where
        F: Future<Output = io::Result<T>>,
    {
        let connected = async { handshake(within_timeout(self.network.connect(address)).await?).await };
        (address, connected.await)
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

    fn mark_down(&self, address: SocketAddr, reason: &str) {
        let mut state = self.lock();
        let Some(health) = state.health.get_mut(&address).filter(|health| health.down.is_none()) else { return };
        let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
        health.down = Some((Instant::now() + backoff.next_delay(), backoff));
        drop(state);
        if self.selection == Selection::RoundRobin {
            log::warn!(%address, reason, "an upstream address is down; the proxy prefers other addresses and retries it later");
        }
    }

    fn mark_up(&self, address: SocketAddr) {
        let was_down = self.lock().health.get_mut(&address).and_then(|health| health.down.take()).is_some();
        if was_down && self.selection == Selection::RoundRobin {
            log::info!(%address, "an upstream address is up again");
        }
    }

    /// Starts the DNS lookups that are due. Each runs in its own task, so that its result outlives the connection that
    /// started it.
    fn start_lookups(self: &Arc<Self>) {
        let now = Instant::now();
        for (index, host) in self.lock().hosts.iter_mut().enumerate() {
            if matches!(host.lookup, Lookup::DueAt(due) if now >= due) {
                host.lookup = Lookup::RunningSince(now);
                let (endpoints, lookup) = (self.clone(), self.network.resolve(&host.name));
                tokio::spawn(async move { endpoints.finish_lookup(index, within_timeout(lookup).await) });
            }
        }
    }

    fn finish_lookup(&self, index: usize, result: io::Result<Vec<SocketAddr>>) {
        let mut state = self.lock();
        let State { hosts, health, .. } = &mut *state;
        let host = &mut hosts[index];
        host.lookup = Lookup::DueAt(Instant::now() + LOOKUP_TTL);
        match result.and_then(|found| if found.is_empty() { Err(io::Error::other("no address")) } else { Ok(found) }) {
            Ok(mut found) => {
                found.truncate(REMOTES_MAX);
                (host.addresses, host.lookup_error) = (found, None);
            }
            Err(error) => {
                if host.lookup_error.replace(error.to_string()).is_none() {
                    log::warn!(host = host.name, %error, "a DNS lookup failed; the proxy keeps any addresses that it found earlier");
                }
            }
        }
        health.retain(|address, _| hosts.iter().any(|host| host.addresses.contains(address)));
        drop(state);
        self.resolved.send_replace(());
    }
}

async fn within_timeout<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(ATTEMPT_TIMEOUT, operation).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

#[cfg(test)]
mod tests;
