//! What a proxy counts, by who is at the other end.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
};

use axum::{
    Router,
    http::{HeaderMap, header},
    routing::get,
};
use carrack_base::{log, telemetry::prometheus_text::Form};
use prometheus_client::{
    encoding::{EncodeLabelSet, text::encode},
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};
use tokio::net::TcpListener;

/// The most names that are told apart: a service has fewer clients, and anybody with a leaf of the trust domain can come.
const PEERS_MAX: usize = 1000;
/// What stands for the others.
const OTHERS: &str = "other";

/// Who has opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// A client of the service.
    In,
    /// A program of this host.
    Out,
}

/// What became of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Allowed,
    /// By an intention, or for want of one.
    Denied,
    /// Nobody could decide.
    Undecided,
    /// An open connection was reset, because the peer is now denied or no longer trusted.
    Ended,
    /// The handshake has failed.
    Refused,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfPeer {
    direction: &'static str,
    peer: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OfOutcome {
    direction: &'static str,
    peer: String,
    outcome: &'static str,
}

/// The counters.
#[derive(Default)]
pub(super) struct ProxyMetrics {
    connections: Family<OfOutcome, Counter>,
    open: Family<OfPeer, Gauge>,
    bytes: Family<OfPeer, Counter>,
    peers: Mutex<BTreeSet<String>>,
}

/// A connection that counts as open until this is dropped.
pub(super) struct Opened(Gauge);

impl Drop for Opened {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl ProxyMetrics {
    fn of(&self, direction: Direction, peer: &str) -> OfPeer {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        let is_known = peers.contains(peer) || (peers.len() < PEERS_MAX && peers.insert(peer.to_owned()));
        let direction = if direction == Direction::In { "in" } else { "out" };
        OfPeer { direction, peer: if is_known { peer } else { OTHERS }.to_owned() }
    }

    /// Counts a connection by what became of it.
    pub(super) fn count(&self, direction: Direction, peer: &str, outcome: Outcome) {
        let outcome = match outcome {
            Outcome::Allowed => "allowed",
            Outcome::Denied => "denied",
            Outcome::Undecided => "undecided",
            Outcome::Ended => "ended",
            Outcome::Refused => "refused",
        };
        let OfPeer { direction, peer } = self.of(direction, peer);
        self.connections.get_or_create(&OfOutcome { direction, peer, outcome }).inc();
    }

    /// The counter of what is carried from and to somebody.
    pub(super) fn bytes(&self, direction: Direction, peer: &str) -> Counter {
        self.bytes.get_or_create_owned(&self.of(direction, peer))
    }

    pub(super) fn opened(&self, direction: Direction, peer: &str) -> Opened {
        let gauge = self.open.get_or_create_owned(&self.of(direction, peer));
        gauge.inc();
        Opened(gauge)
    }

    fn text(&self) -> String {
        let mut registry = Registry::with_prefix("carrack_proxy");
        let help = "Connections by who is at the other end and what became of them";
        registry.register("connections", help, self.connections.clone());
        registry.register("open_connections", "Open connections by who is at the other end", self.open.clone());
        registry.register("bytes", "Bytes in both directions by who is at the other end", self.bytes.clone());
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = encode(&mut text, &registry);
        text
    }
}

/// Answers `/metrics`.
pub(super) async fn serve(listener: TcpListener, metrics: Arc<ProxyMetrics>) {
    let answer = async move |headers: HeaderMap| {
        let (media_type, text) = Form::asked(&headers).of(metrics.text());
        ([(header::CONTENT_TYPE, media_type)], text)
    };
    let router = Router::new().route("/metrics", get(answer));
    if let Err(error) = axum::serve(listener, router).await {
        log::error!(%error, "metrics are not served any more");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_told_apart_up_to_a_bound() {
        let metrics = ProxyMetrics::default();
        for number in 0..PEERS_MAX + 5 {
            metrics.count(Direction::In, &format!("peer-{number}"), Outcome::Denied);
        }
        let open = metrics.opened(Direction::Out, "peer-1");
        let text = metrics.text();
        assert!(text.contains(r#"connections_total{direction="in",peer="other",outcome="denied"} 5"#), "{text}");
        assert!(text.contains(r#"open_connections{direction="out",peer="peer-1"} 1"#));
        drop(open);
        assert!(metrics.text().contains(r#"open_connections{direction="out",peer="peer-1"} 0"#));
    }
}
