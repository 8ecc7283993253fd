//! The metrics of HTTP requests. No label has a value that a client chooses, such as a path, a host or a method.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use prometheus_client::{
    encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder},
    metrics::{counter::Counter, family::Family, histogram::Histogram},
    registry::Registry,
};

use super::{LabelValues, OVERFLOW_LABEL, PEERS_MAX};

/// Maximum number of label sets that name their peer.
const LABEL_SETS_MAX: usize = 2000;
const RESPONSE_SECONDS_BUCKETS: [f64; 14] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];

/// The proxy's decision for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum RequestOutcome {
    Allowed,
    Denied,
    /// The request is malformed or too large.
    Invalid,
    /// The agent has not confirmed the rules.
    Undecided,
}

impl EncodeLabelValue for RequestOutcome {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        let label = match self {
            Self::Allowed => "allowed",
            Self::Denied => "denied",
            Self::Invalid => "invalid",
            Self::Undecided => "undecided",
        };
        label.encode(encoder)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct RequestLabels {
    pub(crate) peer: Arc<String>,
    pub(crate) port: u16,
    pub(crate) outcome: RequestOutcome,
    /// `None` if the request has ended without a response.
    pub(crate) status: Option<u16>,
    pub(crate) grpc_status: Option<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LatencyLabels {
    peer: String,
    port: u16,
}

pub(crate) struct RequestMetrics {
    requests: Family<RequestLabels, Counter>,
    /// The number of requests whose label set did not exist yet.
    label_sets: AtomicUsize,
    response_seconds: Family<LatencyLabels, Histogram, fn() -> Histogram>,
    latency_peers: LabelValues<PEERS_MAX>,
}

impl Default for RequestMetrics {
    fn default() -> Self {
        Self {
            requests: Family::default(),
            label_sets: AtomicUsize::new(0),
            response_seconds: Family::new_with_constructor(|| Histogram::new(RESPONSE_SECONDS_BUCKETS)),
            latency_peers: LabelValues::default(),
        }
    }
}

impl RequestMetrics {
    pub(crate) fn count(&self, labels: &RequestLabels) {
        if let Some(counter) = self.requests.get(labels) {
            counter.inc();
            return;
        }
        if self.label_sets.fetch_add(1, Relaxed) < LABEL_SETS_MAX {
            self.requests.get_or_create(labels).inc();
            return;
        }

        let shared = RequestLabels { peer: Arc::new(OVERFLOW_LABEL.into()), ..labels.clone() };
        self.requests.get_or_create(&shared).inc();
    }

    /// Records the time from a request's headers to those of the application's response.
    pub(crate) fn observe_response(&self, peer: &str, port: u16, elapsed: Duration) {
        let labels = LatencyLabels { peer: self.latency_peers.label_for(peer), port };
        self.response_seconds.get_or_create(&labels).observe(elapsed.as_secs_f64());
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register("requests", "HTTP requests by peer, port, outcome and status", self.requests.clone());
        let help = "Time until the application's response headers, by peer and port";
        registry.register("response_seconds", help, self.response_seconds.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::ProxyMetrics;

    #[test]
    fn label_sets_beyond_the_limit_share_one_peer_and_known_ones_keep_counting() {
        let metrics = ProxyMetrics::default();
        for number in (0..LABEL_SETS_MAX + 5).chain([0]) {
            let peer = Arc::new(format!("peer-{number}"));
            let outcome = RequestOutcome::Allowed;
            metrics.requests.count(&RequestLabels { peer, port: 80, outcome, status: Some(200), grpc_status: None });
        }

        let text = metrics.text();
        for (peer, count) in [("other", 5), ("peer-0", 2)] {
            let labels = format!(r#"peer="{peer}",port="80",outcome="allowed",status="200",grpc_status="""#);
            assert!(text.contains(&format!("carrack_proxy_requests_total{{{labels}}} {count}\n")), "{peer}");
        }
    }
}
