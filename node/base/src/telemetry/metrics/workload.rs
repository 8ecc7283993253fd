//! What is counted where workloads are answered: on an agent, and on a server that plays one for its own machine.

use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

use carrack_authority::{
    intention::{ClientId, Ground},
    spiffe::Name,
    time::Timestamp,
};
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
};

use super::{register::Register, signed};
use crate::telemetry::labels::{
    EvictionReason, LeafRequest, OfDecision, OfEviction, OfFlow, OfLeafRequest, OfRenewal, OfTopicKind, RenewalOutcome,
    TopicKind, Verdict,
};

/// What an agent and a server count both.
#[derive(Default)]
pub(super) struct HostMetrics {
    cached: Gauge,
    next_renewal: Gauge,
    requests: Family<OfLeafRequest, Counter>,
    made: Counter,
    renewals: Family<OfRenewal, Counter>,
    evictions: Family<OfEviction, Counter>,
    decisions: Family<OfDecision, Counter>,
}

impl HostMetrics {
    pub(super) fn register(&self, registry: &mut Register) {
        registry.register("leaves_cached", "Leaves that are kept for local clients", self.cached.clone());
        let help = "When the next kept leaf is renewed, in seconds since 1970; 0: none is kept";
        registry.register("leaf_next_renewal_timestamp_seconds", help, self.next_renewal.clone());
        let help = "Requests of local clients for a leaf, by whether one was kept";
        registry.register("leaf_requests", help, self.requests.clone());
        registry.register("leaves_made", "Leaves that were made to be kept", self.made.clone());
        registry.register("leaf_renewals", "Renewals of kept leaves by what became of them", self.renewals.clone());
        registry.register("leaf_evictions", "Leaves that are kept no more, by reason", self.evictions.clone());
        let help = "Decisions on connections, by what they rest on";
        registry.register("authorize_decisions", help, self.decisions.clone());
        self.show_zeros();
    }

    fn show_zeros(&self) {
        for result in LeafRequest::ALL {
            drop(self.requests.get_or_create(&OfLeafRequest { result: *result }));
        }
        for outcome in RenewalOutcome::ALL {
            drop(self.renewals.get_or_create(&OfRenewal { outcome: *outcome }));
        }
        for reason in EvictionReason::ALL {
            drop(self.evictions.get_or_create(&OfEviction { reason: *reason }));
        }
    }
}

/// The most pairs of client and service that have a line of their own in the metrics.
const FLOWS_MAX: usize = 1000;

/// The label of an agent's failure counters. The values are constants of the caller.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FailureLabels {
    reason: &'static str,
}

/// What an agent alone shows.
#[derive(Default)]
pub(super) struct AgentMetrics {
    server: Gauge,
    heard: Gauge,
    streams_opened: Counter,
    failovers: Counter,
    issuance_failures: Family<FailureLabels, Counter>,
    server_connection_failures: Family<FailureLabels, Counter>,
    socket_connections_refused: Counter,
    followed: Family<OfTopicKind, Gauge>,
    flows: Family<OfFlow, Counter>,
    /// Those that have a line of their own.
    known_flows: Mutex<BTreeSet<(String, String)>>,
}

impl AgentMetrics {
    pub(super) fn register(&self, registry: &mut Register) {
        let help = "Which server is followed, counted from 1 in the list of servers; 0: none";
        registry.register("agent_stream_server", help, self.server.clone());
        let help = "When a server was heard last, in seconds since 1970; 0: never";
        registry.register("agent_server_heard_timestamp_seconds", help, self.heard.clone());
        registry.register("agent_streams_opened", "Streams that a server has opened", self.streams_opened.clone());
        let help = "Failovers from a server that could not sign to one that could";
        registry.register("agent_failovers", help, self.failovers.clone());
        let help = "Certificates for workloads that the agent failed to obtain or renew, by reason";
        registry.register("agent_issuance_failures", help, self.issuance_failures.clone());
        let help = "Connections to a server that failed or were refused, by reason";
        registry.register("agent_server_connection_failures", help, self.server_connection_failures.clone());
        // An alert on the rate of a counter misses the first increment unless the series already exists.
        drop(self.issuance_failures.get_or_create(&FailureLabels { reason: "unavailable" }));
        drop(self.server_connection_failures.get_or_create(&FailureLabels { reason: "unreachable" }));
        let help = "Connections that the agent's socket refused because of a connection limit";
        registry.register("agent_socket_connections_refused", help, self.socket_connections_refused.clone());
        registry.register("agent_topics_followed", "What is followed beside the bundle", self.followed.clone());
        let help = "Connections and requests by client and service, as this agent has decided on them";
        registry.register("agent_flows", help, self.flows.clone());
    }
}

/// What a server shows of its agents.
#[derive(Default)]
pub(super) struct AgentsMetrics {
    streams: Gauge,
    topics: Gauge,
}

impl AgentsMetrics {
    pub(super) fn register(&self, registry: &mut Register) {
        registry.register("agent_streams", "Streams of agents that are open", self.streams.clone());
        registry.register("agent_topics", "What they follow beside the bundle", self.topics.clone());
    }
}

/// How an agent hears its servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentReading {
    /// Which server it follows, counted from 1; 0: none.
    pub server: usize,
    /// When one was heard last.
    pub heard_at: Option<Timestamp>,
    /// How many tokens, destinations and other things it follows.
    pub followed: [(TopicKind, usize); 3],
}

impl super::Metrics {
    /// Counts a request for a leaf that may be kept.
    pub fn count_leaf_request(&self, result: LeafRequest) {
        self.host.requests.get_or_create(&OfLeafRequest { result }).inc();
    }

    /// Counts a leaf that is kept from now on.
    pub fn count_leaf_made(&self) {
        self.host.made.inc();
    }

    /// Counts the renewal of a kept leaf.
    pub fn count_renewal(&self, outcome: RenewalOutcome) {
        self.host.renewals.get_or_create(&OfRenewal { outcome }).inc();
    }

    /// Counts a leaf that is kept no more.
    pub fn count_eviction(&self, reason: EvictionReason) {
        self.host.evictions.get_or_create(&OfEviction { reason }).inc();
    }

    /// Counts a decision on a connection.
    pub fn count_decision(&self, is_allowed: bool, ground: Ground) {
        let verdict = if is_allowed { Verdict::Allowed } else { Verdict::Denied };
        self.host.decisions.get_or_create(&OfDecision { verdict, ground: ground.as_str() }).inc();
    }

    /// Counts a decision on an agent by client and service. Those beyond the bound share one line.
    pub fn count_flow(&self, client: &ClientId, target: &Name, is_allowed: bool) {
        let pair = (client.to_string(), target.to_string());
        let is_known = {
            let mut known = self.agent.known_flows.lock().unwrap_or_else(PoisonError::into_inner);
            known.contains(&pair) || (known.len() < FLOWS_MAX && known.insert(pair.clone()))
        };
        let (source, destination) = if is_known { pair } else { ("other".into(), "other".into()) };
        let verdict = if is_allowed { Verdict::Allowed } else { Verdict::Denied };
        self.agent.flows.get_or_create(&OfFlow { source, destination, verdict }).inc();
    }

    /// Shows the leaves that are kept.
    pub fn show_leaves(&self, cached: usize, next_renewal: Option<Timestamp>) {
        self.host.cached.set(count(cached));
        self.host.next_renewal.set(next_renewal.map_or(0, |at| signed(at.seconds())));
    }

    /// Counts a stream that a server has opened for this agent.
    pub fn count_stream_opened(&self) {
        self.agent.streams_opened.inc();
    }

    /// Counts a failover from a server that could not sign.
    pub fn count_failover(&self) {
        self.agent.failovers.inc();
    }

    /// Counts a certificate that this agent failed to obtain.
    pub fn count_agent_issuance_failure(&self, reason: &'static str) {
        self.agent.issuance_failures.get_or_create(&FailureLabels { reason }).inc();
    }

    /// Counts a failed or refused connection from this agent to a server.
    pub fn count_server_connection_failure(&self, reason: &'static str) {
        self.agent.server_connection_failures.get_or_create(&FailureLabels { reason }).inc();
    }

    /// Counts a connection that this agent's socket refused.
    pub fn count_refused_socket_connection(&self) {
        self.agent.socket_connections_refused.inc();
    }

    /// Shows how this agent hears its servers.
    pub fn show_agent(&self, reading: &AgentReading) {
        self.agent.server.set(count(reading.server));
        self.agent.heard.set(reading.heard_at.map_or(0, |at| signed(at.seconds())));
        for (kind, followed) in reading.followed {
            self.agent.followed.get_or_create(&OfTopicKind { kind }).set(count(followed));
        }
    }

    /// Shows the agents of this server: their streams, and what they follow.
    pub fn show_agents(&self, streams: usize, topics: usize) {
        self.agents.streams.set(count(streams));
        self.agents.topics.set(count(topics));
    }
}

fn count(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
