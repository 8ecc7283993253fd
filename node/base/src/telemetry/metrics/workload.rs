//! Metrics for serving workloads. They are recorded on agents, and on servers that act as the agent for their own host.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    access::intention::{ClientId, DecisionBasis},
    spiffe::Name,
    time::Timestamp,
};
use parking_lot::Mutex;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
};

use super::{register::MetricRegistry, signed};
use crate::leaf_files::LeafFileProblems;
use crate::telemetry::labels::{
    DecisionLabels, DeltaLabels, DeltaOutcome, EvictionLabels, EvictionReason, FlowLabels, LeafRequest,
    LeafRequestLabels, RenewalLabels, RenewalOutcome, ServiceHealthLabels, TopicKind, TopicKindLabels, Verdict,
};

/// The leaf cache and authorization metrics that both agents and servers export.
#[derive(Default)]
pub(super) struct HostMetrics {
    cached: Gauge,
    next_renewal: Gauge,
    requests: Family<LeafRequestLabels, Counter>,
    issued: Counter,
    renewals: Family<RenewalLabels, Counter>,
    evictions: Family<EvictionLabels, Counter>,
    decisions: Family<DecisionLabels, Counter>,
}

impl HostMetrics {
    pub(super) fn register(&self, registry: &mut MetricRegistry) {
        registry.register("leaves_cached", "Leaf certificates cached for local clients", self.cached.clone());
        let help =
            "Time of the next renewal of a cached certificate, as a Unix timestamp in seconds; 0 if the cache is empty";
        registry.register("leaf_next_renewal_timestamp_seconds", help, self.next_renewal.clone());
        let help = "Certificate requests from local clients, by cache hit or miss";
        registry.register("leaf_requests", help, self.requests.clone());
        registry.register("leaves_made", "Leaf certificates issued and added to the cache", self.issued.clone());
        registry.register("leaf_renewals", "Renewals of cached certificates, by outcome", self.renewals.clone());
        registry.register(
            "leaf_evictions",
            "Certificates evicted from the leaf cache, by reason",
            self.evictions.clone(),
        );

        let help = "Authorization decisions for connections, by verdict and basis";
        registry.register("authorize_decisions", help, self.decisions.clone());

        self.init_zero_series();
    }

    fn init_zero_series(&self) {
        for result in LeafRequest::ALL {
            drop(self.requests.get_or_create(&LeafRequestLabels { result: *result }));
        }
        for outcome in RenewalOutcome::ALL {
            drop(self.renewals.get_or_create(&RenewalLabels { outcome: *outcome }));
        }
        for reason in EvictionReason::ALL {
            drop(self.evictions.get_or_create(&EvictionLabels { reason: *reason }));
        }
    }
}

/// Maximum number of client and service pairs that get their own time series.
const FLOWS_MAX: usize = 1000;

/// The label of an agent's failure counters. Callers pass values from a fixed set.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FailureLabels {
    reason: &'static str,
}

/// The metrics that only an agent exports.
#[derive(Default)]
pub(super) struct AgentMetrics {
    server: Gauge,
    last_contact: Gauge,
    streams_opened: Counter,
    failovers: Counter,
    list_deltas: Family<DeltaLabels, Counter>,
    issuance_failures: Family<FailureLabels, Counter>,
    server_connection_failures: Family<FailureLabels, Counter>,
    socket_connections_refused: Counter,
    files_failing: Gauge,
    reload_hooks_failing: Gauge,
    subscriptions: Family<TopicKindLabels, Gauge>,
    flows: Family<FlowLabels, Counter>,
    /// The client and service pairs that have their own time series.
    known_flows: Mutex<BTreeSet<(String, String)>>,
}

impl AgentMetrics {
    pub(super) fn register(&self, registry: &mut MetricRegistry) {
        let help =
            "Position (from 1) of the currently connected server in this agent's server list; 0 if there is none";
        registry.register("agent_stream_server", help, self.server.clone());
        let help = "Time of the last message from a server, as a Unix timestamp in seconds; 0 if there has been none";
        registry.register("agent_server_heard_timestamp_seconds", help, self.last_contact.clone());
        registry.register(
            "agent_streams_opened",
            "Update streams that servers have opened for this agent",
            self.streams_opened.clone(),
        );
        let help = "Failovers from a server that could not sign certificates to one that could";
        registry.register("agent_failovers", help, self.failovers.clone());

        let help = "Revocation lists that this agent rebuilt from deltas or failed to rebuild, by outcome";
        registry.register("agent_list_deltas", help, self.list_deltas.clone());
        for outcome in DeltaOutcome::ALL {
            drop(self.list_deltas.get_or_create(&DeltaLabels { outcome: *outcome }));
        }

        let help = "Certificates for workloads that the agent failed to obtain or renew, by reason";
        registry.register("agent_issuance_failures", help, self.issuance_failures.clone());
        let help = "Connections to a server that failed or were refused, by reason";
        registry.register("agent_server_connection_failures", help, self.server_connection_failures.clone());
        // An alert on the rate of a counter misses the first increment unless the series already exists.
        drop(self.issuance_failures.get_or_create(&FailureLabels { reason: "unavailable" }));
        drop(self.server_connection_failures.get_or_create(&FailureLabels { reason: "unreachable" }));

        let help = "Certificate directories whose files the agent cannot renew or write";
        registry.register("agent_files_failing", help, self.files_failing.clone());
        let help = "Certificate directories whose last reload hook has failed";
        registry.register("agent_reload_hooks_failing", help, self.reload_hooks_failing.clone());

        let help = "Connections that the agent's socket refused because of a connection limit";
        registry.register("agent_socket_connections_refused", help, self.socket_connections_refused.clone());
        registry.register(
            "agent_topics_followed",
            "This agent's subscriptions to server state other than the trust bundle, by kind",
            self.subscriptions.clone(),
        );
        let help = "Connections and requests that this agent has allowed or denied, by client and service";
        registry.register("agent_flows", help, self.flows.clone());
    }
}

/// The number of instances, by service and health.
pub type ServiceHealthCounts = BTreeMap<(String, &'static str), usize>;

/// The metrics that a server exports about its connected agents.
#[derive(Default)]
pub(super) struct AgentStreamMetrics {
    streams: Gauge,
    topics: Gauge,
    catalog_instances: Gauge,
    service_instances: Family<ServiceHealthLabels, Gauge>,
    /// The current time series of `service_instances`.
    service_labels: Mutex<BTreeSet<ServiceHealthLabels>>,
    catalog_commands: Counter,
}

impl AgentStreamMetrics {
    pub(super) fn register(&self, registry: &mut MetricRegistry) {
        registry.register("agent_streams", "Open update streams from this server to agents", self.streams.clone());
        registry.register(
            "agent_topics",
            "Topics (such as a token or a service's intentions) that agents subscribe to on this server, \
             excluding the trust bundle",
            self.topics.clone(),
        );

        let help = "Service instances in this datacenter's catalog";
        registry.register("catalog_instances", help, self.catalog_instances.clone());
        let help = "Instances by service and health, where an application and its sidecar count as one; services \
                    beyond 1,000 share the label (other)";
        registry.register("catalog_service_instances", help, self.service_instances.clone());
        let help = "Raft commands with changes to the catalog that this server has proposed and committed";
        registry.register("catalog_commands", help, self.catalog_commands.clone());
    }
}

/// The status of an agent's update stream from the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AgentReading {
    /// The 1-based position in the server list of the server that the agent streams from, or 0 if there is none.
    pub server: usize,
    /// The time of the last message from any server.
    pub last_contact: Option<Timestamp>,
    /// The number of topics of each kind, such as a service's intentions, for which the agent subscribes to updates.
    pub subscriptions: [(TopicKind, usize); 5],
}

impl super::Metrics {
    /// Counts a leaf cache hit or miss.
    pub fn count_leaf_request(&self, result: LeafRequest) {
        self.host.requests.get_or_create(&LeafRequestLabels { result }).inc();
    }

    /// Counts a certificate that was issued and added to the leaf cache.
    pub fn count_leaf_cached(&self) {
        self.host.issued.inc();
    }

    /// Counts a renewal of a cached certificate.
    pub fn count_renewal(&self, outcome: RenewalOutcome) {
        self.host.renewals.get_or_create(&RenewalLabels { outcome }).inc();
    }

    /// Counts an eviction from the leaf cache.
    pub fn count_eviction(&self, reason: EvictionReason) {
        self.host.evictions.get_or_create(&EvictionLabels { reason }).inc();
    }

    /// Counts authorization decisions for connections or requests.
    pub fn count_decisions(&self, is_allowed: bool, basis: DecisionBasis, count: u64) {
        let verdict = if is_allowed { Verdict::Allowed } else { Verdict::Denied };
        self.host.decisions.get_or_create(&DecisionLabels { verdict, ground: basis.as_str() }).inc_by(count);
    }

    /// Counts an agent's authorization decisions by client and service. Pairs beyond `FLOWS_MAX` share the time series
    /// `other`.
    pub fn count_flow(&self, client: &ClientId, target: &Name, is_allowed: bool, count: u64) {
        let pair = (client.to_string(), target.to_string());
        let is_known = {
            let mut known = self.agent.known_flows.lock();
            known.contains(&pair) || (known.len() < FLOWS_MAX && known.insert(pair.clone()))
        };

        let (source, destination) = if is_known { pair } else { ("other".into(), "other".into()) };
        let verdict = if is_allowed { Verdict::Allowed } else { Verdict::Denied };
        self.agent.flows.get_or_create(&FlowLabels { source, destination, verdict }).inc_by(count);
    }

    /// Sets the size of the leaf cache and the time of its next renewal.
    pub fn set_leaf_cache_status(&self, cached: usize, next_renewal: Option<Timestamp>) {
        self.host.cached.set(count(cached));
        self.host.next_renewal.set(next_renewal.map_or(0, |time| signed(time.seconds())));
    }

    /// Counts an update stream that a server has opened for this agent.
    pub fn count_stream_opened(&self) {
        self.agent.streams_opened.inc();
    }

    /// Counts a failover from a server that could not sign.
    pub fn count_failover(&self) {
        self.agent.failovers.inc();
    }

    /// Counts an attempt to rebuild a revocation list from deltas.
    pub fn count_list_delta(&self, outcome: DeltaOutcome) {
        self.agent.list_deltas.get_or_create(&DeltaLabels { outcome }).inc();
    }

    /// Returns the number of attempts to rebuild a revocation list that had this outcome.
    pub fn list_deltas(&self, outcome: DeltaOutcome) -> u64 {
        self.agent.list_deltas.get_or_create(&DeltaLabels { outcome }).get()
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

    /// Updates the gauges for the certificate files that this agent maintains.
    pub fn set_file_problems(&self, problems: &LeafFileProblems) {
        let [files, reload_hooks] = problems.counts();
        self.agent.files_failing.set(count(files));
        self.agent.reload_hooks_failing.set(count(reload_hooks));
    }

    /// Updates the gauges for this agent's update stream.
    pub fn set_agent_status(&self, reading: &AgentReading) {
        self.agent.server.set(count(reading.server));
        self.agent.last_contact.set(reading.last_contact.map_or(0, |time| signed(time.seconds())));
        for (kind, topics) in reading.subscriptions {
            self.agent.subscriptions.get_or_create(&TopicKindLabels { kind }).set(count(topics));
        }
    }

    /// Sets the number of agent streams on this server and the number of topics that they subscribe to.
    pub fn set_agent_streams(&self, streams: usize, topics: usize) {
        self.agents.streams.set(count(streams));
        self.agents.topics.set(count(topics));
    }

    pub fn set_catalog_instances(&self, instances: usize) {
        self.agents.catalog_instances.set(count(instances));
    }

    /// Replaces the time series one by one, so that a concurrent scrape never misses a service.
    pub fn set_service_health(&self, counts: &ServiceHealthCounts) {
        let mut current = BTreeSet::new();
        for ((service, health), instances) in counts {
            let labels = ServiceHealthLabels { service: service.clone(), health };
            self.agents.service_instances.get_or_create(&labels).set(count(*instances));
            current.insert(labels);
        }

        let mut known = self.agents.service_labels.lock();
        for removed in known.difference(&current) {
            self.agents.service_instances.remove(removed);
        }
        *known = current;
    }

    pub fn count_catalog_command(&self) {
        self.agents.catalog_commands.inc();
    }
}

fn count(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
