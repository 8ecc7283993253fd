//! Enforces a listener's total and per-address connection limits, so that one client cannot use up all connections.

use std::{
    collections::BTreeMap,
    fmt, io,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::{sync::Notify, time::Instant};

use super::acceptor::ConnectionLimits;
use crate::{limits::client_key, open_files::FdQuota};

/// Minimum interval between warnings that a listener is full.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of evicted connections that may still be open before the listener pauses. Each holds its file
/// descriptor until it has closed.
const EVICTED_OPEN_MAX: usize = 16;

/// Tracks the open connections of one listener.
#[derive(Debug)]
pub(super) struct ConnectionTracker {
    counts: Mutex<ConnectionCounts>,
    limits: ConnectionLimits,
    fd_quota: FdQuota,
    gauge: Gauge,
    /// Notified when an evicted connection has closed.
    closed: Notify,
}

#[derive(Debug, Default)]
struct ConnectionCounts {
    total: usize,
    /// The number of health-check-only connections that were accepted beyond the limit.
    spare: usize,
    /// The number of evicted connections that are still open.
    evicted_open: usize,
    /// The times of the last warning about evictions (index 0) and about rejected connections (index 1).
    warned_at: [Option<Instant>; 2],
    per_address: BTreeMap<IpAddr, usize>,
    /// The connections that have not authenticated yet, in order of arrival.
    unauthenticated: BTreeMap<u64, Arc<SlotState>>,
    /// The number of connections admitted so far, used to number the slots.
    admitted: u64,
}

/// The state of a connection slot, shared between the connection and its requests.
#[derive(Debug)]
struct SlotState {
    number: u64,
    client: IpAddr,
    is_authenticated: AtomicBool,
    /// Notified when the connection is evicted.
    evicted: Notify,
}

/// A handle to a connection's slot on its listener. When all slots are in use, a new connection evicts the oldest
/// unauthenticated one. Unauthenticated connections therefore cannot lock out other clients.
#[derive(Clone, Default)]
pub struct ConnectionSlot(Option<(Arc<ConnectionTracker>, Arc<SlotState>)>);

impl ConnectionSlot {
    /// Protects the connection from eviction. Called when the client has presented a valid token or a known key.
    pub fn mark_authenticated(&self) {
        let Some((connections, state)) = &self.0 else { return };
        // The connection may have just been evicted.
        if !state.is_authenticated.load(Ordering::Relaxed)
            && connections.counts.lock().unauthenticated.remove(&state.number).is_some()
        {
            state.is_authenticated.store(true, Ordering::Relaxed);
        }
    }

    /// Waits until the connection is evicted, and returns the error with which to close it.
    pub(super) async fn wait_for_eviction(self) -> io::Error {
        match &self.0 {
            Some((_, state)) => state.evicted.notified().await,
            None => std::future::pending().await,
        }

        io::Error::new(
            io::ErrorKind::ConnectionAborted,
            "this connection was evicted because the port reached its connection limit and the client had not \
             presented a valid token",
        )
    }
}

/// All slots compare equal, because the slot is not part of a peer's identity.
impl PartialEq for ConnectionSlot {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ConnectionSlot {}

impl fmt::Debug for ConnectionSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ConnectionSlot")
    }
}

/// The limit that a new connection would exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExceededLimit {
    /// The limit per client address.
    PerAddress,
    /// The listener's total limit.
    Total,
    /// The listener's quota of the process's open file limit.
    OpenFiles,
}

impl ExceededLimit {
    /// Returns the stable reason code for metrics.
    pub(super) const fn code(self) -> &'static str {
        match self {
            Self::PerAddress => "too_many_of_address",
            Self::Total => "too_many",
            Self::OpenFiles => "too_many_open_files",
        }
    }
}

impl ConnectionTracker {
    /// Creates an empty tracker that exports the number of open connections through `gauge`.
    pub(super) fn new(limits: ConnectionLimits, fd_quota: FdQuota, gauge: Gauge) -> Arc<Self> {
        Arc::new(Self { counts: Mutex::default(), limits, fd_quota, gauge, closed: Notify::new() })
    }

    /// Admits a connection if the limits allow it. The connection is counted until the returned permit is dropped.
    pub(super) fn admit(self: &Arc<Self>, address: IpAddr) -> Result<ConnectionPermit, ExceededLimit> {
        let client = client_key(address);
        let mut counts = self.counts.lock();
        let ConnectionLimits { connections, connections_per_address, .. } = self.limits;
        let is_full = counts.total >= connections;

        // If one client may use all slots, report a full listener instead of an exceeded per-address limit.
        if (!is_full || connections_per_address < connections)
            && counts.per_address.get(&client).is_some_and(|open| *open >= connections_per_address)
        {
            return Err(ExceededLimit::PerAddress);
        }

        let mut caused_eviction = false;
        if is_full {
            caused_eviction = self.evict_oldest_unauthenticated(&mut counts);
            if !caused_eviction {
                return self.admit_health_check(&mut counts, ExceededLimit::Total);
            }
        }

        if !self.fd_quota.try_acquire(counts.total) {
            caused_eviction = self.evict_oldest_unauthenticated(&mut counts);
            if !caused_eviction || !self.fd_quota.try_acquire(counts.total) {
                return self.admit_health_check(&mut counts, ExceededLimit::OpenFiles);
            }
        }

        *counts.per_address.entry(client).or_default() += 1;
        counts.total += 1;
        counts.admitted += 1;
        self.gauge.inc();

        let number = counts.admitted;
        let state =
            Arc::new(SlotState { number, client, is_authenticated: AtomicBool::new(false), evicted: Notify::new() });
        counts.unauthenticated.insert(number, state.clone());
        Ok(ConnectionPermit { connections: self.clone(), slot: Ok(state), caused_eviction })
    }

    /// Evicts the oldest unauthenticated connection. Returns `false` if there is none.
    fn evict_oldest_unauthenticated(&self, counts: &mut ConnectionCounts) -> bool {
        let Some((_, state)) = counts.unauthenticated.pop_first() else { return false };

        self.free(counts, state.client);
        counts.evicted_open += 1;
        state.evicted.notify_one();
        true
    }

    /// Waits until at most [`EVICTED_OPEN_MAX`] evicted connections are still open.
    pub(super) async fn wait_for_evicted_to_close(&self) {
        while self.counts.lock().evicted_open > EVICTED_OPEN_MAX {
            self.closed.notified().await;
        }
    }

    /// Admits a connection to one of the slots reserved for health checks. There are so few that they are not counted
    /// against the file descriptor quota.
    fn admit_health_check(
        self: &Arc<Self>,
        counts: &mut ConnectionCounts,
        exceeded: ExceededLimit,
    ) -> Result<ConnectionPermit, ExceededLimit> {
        if counts.spare >= self.limits.spare {
            return Err(exceeded);
        }

        counts.spare += 1;
        Ok(ConnectionPermit { connections: self.clone(), slot: Err(exceeded), caused_eviction: false })
    }

    /// Returns the number of open connections if a warning about rejected connections is due.
    pub(super) fn limit_warning_due(&self) -> Option<usize> {
        self.warning_due(1)
    }

    /// Returns the number of open connections if a warning about evictions is due.
    pub(super) fn eviction_warning_due(&self) -> Option<usize> {
        self.warning_due(0)
    }

    fn warning_due(&self, kind: usize) -> Option<usize> {
        let mut counts = self.counts.lock();
        if counts.warned_at[kind].is_some_and(|time| time.elapsed() < WARNING_INTERVAL) {
            return None;
        }

        counts.warned_at[kind] = Some(Instant::now());
        Some(counts.total)
    }

    fn release(&self, slot: &Result<Arc<SlotState>, ExceededLimit>) {
        let mut counts = self.counts.lock();
        match slot {
            Err(_) => counts.spare -= 1,
            Ok(state)
                if state.is_authenticated.load(Ordering::Relaxed)
                    || counts.unauthenticated.remove(&state.number).is_some() =>
            {
                self.free(&mut counts, state.client);
            }
            // The connection was evicted, which already freed its slot.
            Ok(_) => {
                counts.evicted_open -= 1;
                self.closed.notify_one();
            }
        }
    }

    fn free(&self, counts: &mut ConnectionCounts, client: IpAddr) {
        self.fd_quota.release(counts.total);
        counts.total -= 1;
        self.gauge.dec();

        if let Some(open) = counts.per_address.get_mut(&client) {
            *open -= 1;
            if *open == 0 {
                counts.per_address.remove(&client);
            }
        }
    }
}

/// A permit for one admitted connection. Dropping it releases the connection's slot.
#[derive(Debug)]
pub(super) struct ConnectionPermit {
    connections: Arc<ConnectionTracker>,
    /// The connection's slot or, for a health-check-only connection, the limit that it exceeds.
    slot: Result<Arc<SlotState>, ExceededLimit>,
    caused_eviction: bool,
}

impl ConnectionPermit {
    /// Returns whether another connection was evicted to admit this one.
    pub(super) const fn caused_eviction(&self) -> bool {
        self.caused_eviction
    }

    /// Returns the limit that this connection exceeds, if it was admitted for health checks only.
    pub(super) fn exceeded_limit(&self) -> Option<ExceededLimit> {
        self.slot.as_ref().err().copied()
    }

    /// Returns a handle to the slot, for the code that authenticates the client.
    pub(super) fn slot(&self) -> ConnectionSlot {
        ConnectionSlot(self.slot.as_ref().ok().map(|state| (self.connections.clone(), state.clone())))
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.connections.release(&self.slot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(connections_per_address: usize, connections: usize) -> ConnectionLimits {
        ConnectionLimits { connections_per_address, connections, ..ConnectionLimits::RPC }
    }

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn one_client_cannot_take_every_connection() {
        let gauge = Gauge::default();
        let connections = ConnectionTracker::new(limits(2, 3), FdQuota::unlimited(), gauge.clone());
        let authenticated = |text: &str| {
            let permit = connections.admit(address(text)).unwrap();
            permit.slot().mark_authenticated();
            permit
        };

        let first = authenticated("192.0.2.1");
        let _second = authenticated("::ffff:192.0.2.1");
        assert_eq!(connections.admit(address("192.0.2.1")).unwrap_err(), ExceededLimit::PerAddress);

        let _other = authenticated("192.0.2.2");
        assert_eq!(connections.admit(address("192.0.2.3")).unwrap_err(), ExceededLimit::Total);
        assert_eq!(gauge.get(), 3);

        drop(first);
        assert_eq!(gauge.get(), 2);
        connections.admit(address("192.0.2.1")).expect("the released slot must be available");
        assert_eq!(connections.counts.lock().per_address.len(), 2, "a client without connections is forgotten");
    }

    #[test]
    fn full_listener_still_admits_health_checks() {
        let connections = ConnectionTracker::new(
            ConnectionLimits { spare: 1, ..limits(2, 2) },
            FdQuota::unlimited(),
            Gauge::default(),
        );
        let permits = [connections.admit(address("::1")).unwrap(), connections.admit(address("::1")).unwrap()];
        permits.iter().for_each(|permit| permit.slot().mark_authenticated());

        let spare = connections.admit(address("::1")).unwrap();
        assert_eq!((spare.exceeded_limit(), permits[0].exceeded_limit()), (Some(ExceededLimit::Total), None));
        assert_eq!(connections.admit(address("::1")).unwrap_err(), ExceededLimit::Total);

        drop(spare);
        assert_eq!(connections.admit(address("::1")).unwrap().exceeded_limit(), Some(ExceededLimit::Total));
        assert_eq!(
            (connections.limit_warning_due(), connections.limit_warning_due()),
            (Some(2), None),
            "the warning is rate-limited"
        );
    }

    #[tokio::test]
    async fn full_listener_evicts_the_oldest_unauthenticated_connection() {
        let connections = ConnectionTracker::new(limits(3, 3), FdQuota::unlimited(), Gauge::default());
        let [authenticated, first, second] = [(); 3].map(|()| connections.admit(address("::1")).unwrap());
        authenticated.slot().mark_authenticated();

        let third = connections.admit(address("::1")).unwrap();
        assert!(third.caused_eviction() && third.exceeded_limit().is_none());
        assert!(first.slot().wait_for_eviction().await.to_string().contains("had not presented a valid token"));

        first.slot().mark_authenticated();
        assert!(futures::poll!(Box::pin(second.slot().wait_for_eviction())).is_pending());
        drop(first);
        assert_eq!(connections.counts.lock().total, 3, "an evicted connection's slot is released only once");

        [&second, &third].into_iter().for_each(|permit| permit.slot().mark_authenticated());
        assert_eq!(
            connections.admit(address("::1")).unwrap_err(),
            ExceededLimit::Total,
            "authenticated connections are not evicted"
        );

        drop(authenticated);
        assert_eq!(connections.counts.lock().total, 2);
    }

    #[tokio::test]
    async fn listener_waits_until_enough_evicted_connections_have_closed() {
        let connections = ConnectionTracker::new(limits(1, 1), FdQuota::unlimited(), Gauge::default());
        let mut open: Vec<_> = (0..EVICTED_OPEN_MAX + 2).map(|_| connections.admit(address("::1")).unwrap()).collect();

        let mut closed = Box::pin(connections.wait_for_evicted_to_close());
        assert!(futures::poll!(&mut closed).is_pending());

        drop(open.remove(0));
        assert!(futures::poll!(&mut closed).is_ready());

        drop(open);
        let counts = connections.counts.lock();
        assert_eq!((counts.evicted_open, counts.total), (0, 0));
    }

    #[test]
    fn ipv6_addresses_in_one_64_prefix_count_as_one_client() {
        let connections = ConnectionTracker::new(limits(1, 10), FdQuota::unlimited(), Gauge::default());
        let _first = connections.admit(address("2001:db8::1")).unwrap();

        assert_eq!(connections.admit(address("2001:db8::ffff:1")).unwrap_err(), ExceededLimit::PerAddress);
        connections.admit(address("2001:db8:0:1::1")).expect("another /64 network has its own limit");
    }
}
