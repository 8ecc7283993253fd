//! Counts the live traffic of each peer, for `carrack edges --watch` and `carrack diagnose`. [`report`] sends the counts
//! to the agent, together with the proxy's state.

mod report;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_base::live_traffic::{Cause, Counts, Failure, Pair, Peer, Role, age_ms};
use carrack_proto::traffic::Sample;
use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use self::report::Reporter;
use crate::tls::mesh::MeshPeer;

/// Maximum number of peers with unreported traffic or an open connection. A server accepts fewer, and reports that.
const PEERS_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct TrafficCounter(Mutex<BTreeMap<(Role, Peer), PeerTraffic>>);

/// The counts of one peer. A connection keeps a clone, so that its requests need no lookup.
#[derive(Clone, Default)]
pub(crate) struct PeerTraffic(Arc<Mutex<Unreported>>);

#[derive(Default)]
struct Unreported {
    counts: Counts,
    last_failure: Option<Failure>,
    /// The last success after that failure, and whether there was one before it.
    last_success: Option<Instant>,
    has_earlier_success: bool,
    open: u32,
    /// The number of open connections that the agent has received.
    reported_open: u32,
}

/// Counts a connection as open until it is dropped.
pub(crate) struct OpenGuard(PeerTraffic);

impl TrafficCounter {
    /// `role` is the proxy's own side of the connection.
    pub(crate) fn peer(&self, role: Role, peer: Peer) -> PeerTraffic {
        let mut peers = self.0.lock();
        let key = (role, peer);

        if peers.len() >= PEERS_MAX && !peers.contains_key(&key) {
            return PeerTraffic::default();
        }
        peers.entry(key).or_default().clone()
    }

    pub(crate) fn verified_peer(&self, role: Role, peer: &MeshPeer) -> PeerTraffic {
        self.peer(role, Peer::from_id(peer.id.clone()))
    }

    /// Removes the changes since the last call.
    fn take_samples(&self, service: &Name) -> Vec<Sample> {
        let mut samples = Vec::new();

        self.0.lock().retain(|(role, peer), traffic| {
            // A clone may record something after the sample is taken.
            let is_in_use = Arc::strong_count(&traffic.0) > 1;

            if let Some(sample) = traffic.0.lock().take_sample() {
                let pair = Pair { service: service.clone(), role: *role, peer: peer.clone() };
                samples.push(Sample { pair: Some(pair.to_wire()), ..sample });
            }
            is_in_use
        });
        samples
    }

    /// Prepares a new stream. Counts from an outage of the agent would appear as a burst, so they become a gap.
    fn restart(&self, outage: Option<Duration>) {
        for traffic in self.0.lock().values() {
            let mut unreported = traffic.0.lock();
            unreported.reported_open = 0;

            if let Some(outage) = outage
                && !unreported.counts.is_empty()
            {
                unreported.counts = Counts::for_gap(outage);
            }
        }
    }
}

impl PeerTraffic {
    /// Counts a connection that was established. `latency` is the time that the source has waited for it.
    pub(crate) fn open(&self, latency: Option<Duration>) -> OpenGuard {
        let mut unreported = self.0.lock();
        unreported.counts.connections = unreported.counts.connections.saturating_add(1);
        unreported.open += 1;

        latency.into_iter().for_each(|latency| unreported.counts.add_latency(latency));
        OpenGuard(self.clone())
    }

    /// Counts a connection that was not established.
    pub(crate) fn refuse(&self, cause: Cause, detail: &str, port: Option<u16>) {
        self.refuse_with(Failure::new(cause, detail, port));
    }

    pub(crate) fn refuse_with(&self, failure: Failure) {
        self.0.lock().counts.add(&Counts::for_attempt(false));
        self.fail(failure);
    }

    pub(crate) fn count_request(&self, latency: Option<Duration>) {
        let counts = &mut self.0.lock().counts;
        counts.requests = counts.requests.saturating_add(1);
        latency.into_iter().for_each(|latency| counts.add_latency(latency));
    }

    /// Records the failure of a connection or a request that is already counted.
    pub(crate) fn fail(&self, failure: Failure) {
        let mut unreported = self.0.lock();
        unreported.counts.add_failure(failure.cause);
        unreported.last_failure = Some(failure);
        unreported.has_earlier_success |= unreported.last_success.take().is_some();
    }

    /// Records that the pair works, which ends its last failure.
    pub(crate) fn succeed(&self) {
        self.0.lock().last_success = Some(Instant::now());
    }
}

impl Unreported {
    fn take_sample(&mut self) -> Option<Sample> {
        if self.counts.is_empty() && self.last_success.is_none() && self.open == self.reported_open {
            return None;
        }

        let mut counts = std::mem::take(&mut self.counts);
        counts.open = self.open;
        self.reported_open = self.open;

        Some(Sample {
            pair: None,
            counts: Some(counts.to_wire()),
            last_failure: self.last_failure.take().as_ref().map(Failure::to_wire),
            success_age_ms: self.last_success.take().map(age_ms),
            has_earlier_success: std::mem::take(&mut self.has_earlier_success),
        })
    }
}

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.0.0.lock().open -= 1;
    }
}
