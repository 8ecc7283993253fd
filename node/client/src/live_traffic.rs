//! The traffic of the last 15 minutes, which the servers keep in memory.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The merged reports of all servers in a datacenter.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct LiveTraffic {
    /// The period over which the rates and latencies are measured, in seconds.
    pub window_seconds: u64,
    /// The pairs that had traffic in the last 15 minutes, sorted by source and destination.
    pub edges: Vec<LiveEdge>,
    /// The reasons why pairs or figures may be missing, such as an unreachable server.
    pub gaps: Vec<String>,
}

/// The traffic from one client to one service. A figure is null if it is unknown.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct LiveEdge {
    /// The client.
    pub source: TrafficPeer,
    /// The service that is called.
    pub destination: TrafficPeer,
    /// Whether the connections use mTLS.
    #[serde(rename = "MTLS")]
    pub uses_mtls: bool,
    /// The unit of the figures: `requests` on a port that is declared as HTTP, or else `connections`.
    pub unit: String,
    /// The state of the pair during the window.
    pub health: EdgeHealth,
    /// The decision of the current intentions: `allow`, `deny` or `http_rules`. Null unless both ends are services.
    pub verdict: Option<String>,
    /// Requests or connections per second.
    pub rate: Option<f64>,
    /// The share that succeeded, from 0 to 1.
    pub success_rate: Option<f64>,
    /// The median time until the response headers, or for connections, until the end of the handshake.
    #[serde(rename = "LatencyP50Ms")]
    pub latency_p50_ms: Option<f64>,
    /// The 99th percentile of that time.
    #[serde(rename = "LatencyP99Ms")]
    pub latency_p99_ms: Option<f64>,
    /// The number of open connections.
    pub open_connections: Option<u64>,
    /// The failures of the last 15 minutes, by cause.
    pub failures: BTreeMap<String, u64>,
    /// The last 15 minutes, oldest first. The last one is still running.
    pub minutes: Vec<TrafficMinute>,
}

/// One end of a pair.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct TrafficPeer {
    /// A service as `web` or `NAMESPACE/web`, the SPIFFE ID of any other workload, `(plaintext)` or `(unidentified)`.
    pub name: String,
    /// Whether it is a service of this trust domain.
    pub is_service: bool,
    /// The service's datacenter. Omitted if it is this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub datacenter: Option<String>,
}

/// `degraded` means that less than 99 % succeeded, and `failing` that at most half did. An `idle` pair had no new
/// traffic. The health is `unknown` if data is missing, or if no proxy reports the outcomes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum EdgeHealth {
    Healthy,
    Degraded,
    Failing,
    Idle,
    #[default]
    Unknown,
}

impl EdgeHealth {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Failing => "failing",
            Self::Idle => "idle",
            Self::Unknown => "unknown",
        }
    }
}

/// The requests or connections that were reported in one minute.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "PascalCase", default)]
pub struct TrafficMinute {
    /// The number of requests or connections.
    pub total: u64,
    /// The number of those that failed.
    pub failed: u64,
    /// Whether reports of this minute are missing, so that the numbers are only lower bounds.
    pub has_gap: bool,
}
