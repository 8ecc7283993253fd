//! The proxy's metrics, labelled by peer.

mod requests;

use std::collections::BTreeSet;

use axum::{
    Router,
    http::{HeaderMap, header},
    routing::get,
};
use carrack_authority::spiffe::Name;
use carrack_base::telemetry::prometheus_text::MetricsFormat;
use parking_lot::Mutex;
use prometheus_client::{
    encoding::{EncodeLabelSet, text::encode},
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

pub(crate) use self::requests::{RequestLabels, RequestMetrics, RequestOutcome};
use crate::traffic::TrafficCounter;

/// Maximum number of distinct peer labels. A service has fewer real clients, but any holder of a leaf in the trust
/// domain can connect.
const PEERS_MAX: usize = 1000;
/// Maximum number of distinct datacenter labels. A prepared query can name new datacenters while the proxy runs.
const DATACENTER_LABELS_MAX: usize = 256;
/// The label for all values beyond those limits.
const OVERFLOW_LABEL: &str = "other";

/// The direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// Opened by a client of the service.
    In,
    /// Opened by a program on this host.
    Out,
}

/// The outcome of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Allowed,
    /// Denied by an intention, or because no intention allows it.
    Denied,
    /// The agent returned no authorization decision.
    Undecided,
    /// An open connection was reset, because the peer is now denied or no longer trusted.
    Ended,
    /// The TLS handshake failed, or no connection to the upstream could be established.
    Refused,
    /// Reset before the TLS handshake, because the application is down.
    Unavailable,
    /// A transparent proxy received no result for a pod address in time.
    Unresolved,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PeerLabels {
    direction: &'static str,
    peer: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabels {
    direction: &'static str,
    peer: String,
    outcome: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DatacenterLabels {
    peer: String,
    datacenter: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct BlockerLabels {
    reason: &'static str,
}

#[derive(Default)]
pub(super) struct ProxyMetrics {
    start_blocked: Family<BlockerLabels, Gauge>,
    datacenters: Family<DatacenterLabels, Counter>,
    connections: Family<OutcomeLabels, Counter>,
    open: Family<PeerLabels, Gauge>,
    bytes: Family<PeerLabels, Counter>,
    peers: LabelValues<PEERS_MAX>,
    datacenter_names: LabelValues<DATACENTER_LABELS_MAX>,
    pub(crate) requests: RequestMetrics,
    /// The counts that go to the agent instead of `/metrics`.
    pub(crate) traffic: TrafficCounter,
}

/// The first `MAX` distinct values of a label.
#[derive(Default)]
struct LabelValues<const MAX: usize>(Mutex<BTreeSet<String>>);

impl<const MAX: usize> LabelValues<MAX> {
    fn label_for(&self, value: &str) -> String {
        let mut values = self.0.lock();
        let is_known = values.contains(value) || (values.len() < MAX && values.insert(value.to_owned()));
        if is_known { value } else { OVERFLOW_LABEL }.to_owned()
    }
}

/// A guard that counts a connection as open until it is dropped.
pub(super) struct OpenConnectionGuard(Gauge);

impl OpenConnectionGuard {
    pub(super) fn new(gauge: Gauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for OpenConnectionGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl ProxyMetrics {
    fn peer_labels(&self, direction: Direction, peer: &str) -> PeerLabels {
        let direction = if direction == Direction::In { "in" } else { "out" };
        PeerLabels { direction, peer: self.peers.label_for(peer) }
    }

    /// Counts a connection by its outcome.
    pub(super) fn count(&self, direction: Direction, peer: &str, outcome: Outcome) {
        let outcome = match outcome {
            Outcome::Allowed => "allowed",
            Outcome::Denied => "denied",
            Outcome::Undecided => "undecided",
            Outcome::Ended => "ended",
            Outcome::Refused => "refused",
            Outcome::Unavailable => "unavailable",
            Outcome::Unresolved => "unresolved",
        };

        let PeerLabels { direction, peer } = self.peer_labels(direction, peer);
        self.connections.get_or_create(&OutcomeLabels { direction, peer, outcome }).inc();
    }

    /// Counts a connection to an upstream that names its datacenters.
    pub(super) fn count_datacenter(&self, peer: &str, datacenter: &Name) {
        let datacenter = self.datacenter_names.label_for(datacenter.as_str());
        self.datacenters.get_or_create(&DatacenterLabels { peer: peer.into(), datacenter }).inc();
    }

    /// Returns the counter for the bytes that are sent to and received from a peer.
    pub(super) fn bytes(&self, direction: Direction, peer: &str) -> Counter {
        self.bytes.get_or_create_owned(&self.peer_labels(direction, peer))
    }

    pub(super) fn track_open(&self, direction: Direction, peer: &str) -> OpenConnectionGuard {
        OpenConnectionGuard::new(self.open.get_or_create_owned(&self.peer_labels(direction, peer)))
    }

    /// Shows the reason why a transparent proxy does not start, or that there is none.
    pub(super) fn set_start_blocker(&self, reason: Option<&'static str>) {
        self.start_blocked.clear();
        if let Some(reason) = reason {
            self.start_blocked.get_or_create(&BlockerLabels { reason }).set(1);
        }
    }

    pub(super) fn text(&self) -> String {
        let mut registry = Registry::with_prefix("carrack_proxy");
        let help = "Connections by peer and outcome";
        registry.register("connections", help, self.connections.clone());
        registry.register("open_connections", "Open connections by peer", self.open.clone());
        registry.register("bytes", "Bytes sent and received, by peer", self.bytes.clone());
        let help = "Connections to upstreams that name datacenters, by the datacenter that was reached";
        registry.register("datacenter_connections", help, self.datacenters.clone());
        let help = "1 while a transparent proxy keeps its pod from starting, by reason";
        registry.register("start_blocked", help, self.start_blocked.clone());
        self.requests.register(&mut registry);
        encode_registry(&registry)
    }
}

pub(super) fn encode_registry(registry: &Registry) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = encode(&mut text, registry);
    text
}

/// Returns a router that serves the OpenMetrics text from `text` at `/metrics`.
pub(super) fn router(text: impl Fn() -> String + Clone + Send + Sync + 'static) -> Router {
    let respond = move |headers: HeaderMap| {
        let (media_type, text) = MetricsFormat::negotiate(&headers).render(text());
        std::future::ready(([(header::CONTENT_TYPE, media_type)], text))
    };
    Router::new().route("/metrics", get(respond))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_beyond_the_limit_share_the_overflow_label() {
        let metrics = ProxyMetrics::default();
        for number in 0..PEERS_MAX + 5 {
            metrics.count(Direction::In, &format!("peer-{number}"), Outcome::Denied);
        }
        let open = metrics.track_open(Direction::Out, "peer-1");

        let text = metrics.text();
        assert!(text.contains(r#"connections_total{direction="in",peer="other",outcome="denied"} 5"#), "{text}");
        assert!(text.contains(r#"open_connections{direction="out",peer="peer-1"} 1"#));

        drop(open);
        assert!(metrics.text().contains(r#"open_connections{direction="out",peer="peer-1"} 0"#));
    }
}
