//! The Prometheus metrics of one server or agent. Each has its own registry, so several can run in one process.

mod alerts;
mod register;
mod workload;

use std::{fmt, time::Duration};

use carrack_authority::{id::NodeId, plan::waits::Wait, time::Timestamp};
use parking_lot::Mutex;
use prometheus_client::{
    encoding::text::encode,
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
        info::Info,
    },
};

use self::{
    alerts::AlertMetrics,
    register::MetricRegistry,
    workload::{AgentMetrics, AgentStreamMetrics, HostMetrics},
};
pub use self::{
    alerts::AlertReading,
    workload::{AgentReading, ServiceHealthCounts},
};
use super::{
    expiry::WatchedCertificate,
    labels::{
        CertificateLabels, DatacenterLabels, IssuanceOutcome, NodeLabels, OutcomeLabels, Port, PortAndReasonLabels,
        PortLabels, Queue, QueueLabels, RaftRole, ReasonLabels, RoleLabels, ServiceLabels, TableLabels, WaitLabels,
    },
};

/// The first bucket of the latency histograms. Buckets double from 50 microseconds (one signature) to 13 s (longer than
/// every deadline).
const LATENCY_FIRST: f64 = 50e-6;
const LATENCY_BUCKETS: u16 = 19;

/// The metrics of one server or agent. The individual counters and gauges are cheap to clone.
pub struct Metrics {
    registry: MetricRegistry,
    issuances: Family<OutcomeLabels, Counter>,
    issuance_rejections: Family<ReasonLabels, Counter>,
    jwt_svids: Counter,
    sign_in_failures: Counter,
    sign_seconds: Histogram,
    commit_seconds: Histogram,
    raft_role: Family<RoleLabels, Gauge>,
    raft_term: Gauge,
    raft_last_log_index: Gauge,
    raft_committed_index: Gauge,
    raft_applied_index: Gauge,
    raft_snapshot_index: Gauge,
    raft_replication_lag: Family<NodeLabels, Gauge>,
    log_bytes: Gauge,
    disk_free: Gauge,
    disk_reserve: Gauge,
    unreachable_servers: Gauge,
    halted: Gauge,
    datacenter_report_age: Family<DatacenterLabels, Gauge>,
    overdue_agents: Gauge,
    waiting_parties: Family<WaitLabels, Gauge>,
    wait_seconds: Family<WaitLabels, Gauge>,
    overdue_acme_certificates: Family<ServiceLabels, Gauge>,
    cluster_time_ahead: Gauge,
    replicated_revision: Family<TableLabels, Gauge>,
    replication_lag: Family<TableLabels, Gauge>,
    replication_idle_seconds: Family<TableLabels, Gauge>,
    replication_stream_open: Family<TableLabels, Gauge>,
    unsigned_issuers: Gauge,
    connections: Family<PortLabels, Gauge>,
    connections_refused: Family<PortAndReasonLabels, Counter>,
    handshakes_refused: Family<PortAndReasonLabels, Counter>,
    expired_peers_accepted: Counter,
    queue_depth: Family<QueueLabels, Gauge>,
    expiry: ExpiryGauges,
    alerts: AlertMetrics,
    host: HostMetrics,
    agent: AgentMetrics,
    agents: AgentStreamMetrics,
}

/// A snapshot of one server's Raft status, for metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftReading {
    pub role: RaftRole,
    pub term: u64,
    pub last_log_index: u64,
    /// The highest log index that this server knows to be committed.
    pub committed_index: u64,
    pub applied_index: u64,
    /// The last log index covered by the latest Raft snapshot.
    pub snapshot_index: u64,
    /// The number of log entries by which each other server lags. Only the leader reports it.
    pub lags: Vec<(NodeId, u64)>,
}

/// The status of a secondary datacenter's replication from the primary. Empty in the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FederationReading {
    pub tables: Vec<TableReading>,
    /// The number of servers whose issuer the primary did not sign on the last attempt. Only the leader reports it.
    pub unsigned_issuers: usize,
}

/// The replication status of one table that is copied from the primary datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableReading {
    pub name: &'static str,
    /// The primary's revision up to which the table has been replicated.
    pub revision: u64,
    /// Seconds of cluster time since the last message from the primary.
    pub silent_seconds: u64,
    /// The status of the table's replication stream. Only the leader reports it.
    pub stream: Option<StreamReading>,
}

/// The status of a replication stream from the primary to a secondary's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamReading {
    /// Whether the stream is receiving messages from the primary.
    pub is_open: bool,
    /// The number of revisions by which the table lagged at the last message from the primary.
    pub lag: u64,
}

/// The certificate expiry gauges, which are computed at scrape time. The lock stops concurrent scrapes from mixing
/// their values.
struct ExpiryGauges {
    watched: Mutex<Vec<WatchedCertificate>>,
    timestamp: Family<CertificateLabels, Gauge>,
    remaining: Family<CertificateLabels, Gauge>,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Creates a server's metrics. All start at zero and have the prefix `carrack_`.
    pub fn new() -> Self {
        let mut metrics = Self::unregistered();
        let mut registry = MetricRegistry::default();

        metrics.register_issuing(&mut registry);
        metrics.alerts.register(&mut registry);
        metrics.register_raft(&mut registry);
        metrics.register_federation(&mut registry);
        metrics.register_listeners(&mut registry);
        registry.register("queue_depth", "Number of items waiting in a bounded queue", metrics.queue_depth.clone());
        metrics.host.register(&mut registry);
        metrics.agents.register(&mut registry);

        metrics.finish_registration(registry);
        metrics.init_zero_series();
        metrics
    }

    /// Creates an agent's metrics.
    pub fn for_agent() -> Self {
        let mut metrics = Self::unregistered();
        let mut registry = MetricRegistry::default();

        metrics.register_listeners(&mut registry);
        metrics.host.register(&mut registry);
        metrics.agent.register(&mut registry);
        metrics.register_expiry(&mut registry);

        metrics.finish_registration(registry);
        metrics
    }

    fn finish_registration(&mut self, mut registry: MetricRegistry) {
        let help = "Log lines that were dropped because standard error was not read fast enough, or was closed";
        registry.register("log_lines_dropped", help, super::logs::DROPPED_LINES.clone());
        let version = vec![("version", env!("CARGO_PKG_VERSION"))];
        registry.register("build", "Version of the running carrack binary", Info::new(version));

        self.registry = registry;
    }

    /// Creates metrics that are not exported.
    pub fn unregistered() -> Self {
        let latency = || Histogram::new(exponential_buckets(LATENCY_FIRST, 2.0, LATENCY_BUCKETS));
        Self {
            registry: MetricRegistry::default(),
            issuances: Family::default(),
            issuance_rejections: Family::default(),
            jwt_svids: Counter::default(),
            sign_in_failures: Counter::default(),
            sign_seconds: latency(),
            commit_seconds: latency(),
            raft_role: Family::default(),
            raft_term: Gauge::default(),
            raft_last_log_index: Gauge::default(),
            raft_committed_index: Gauge::default(),
            raft_applied_index: Gauge::default(),
            raft_snapshot_index: Gauge::default(),
            raft_replication_lag: Family::default(),
            log_bytes: Gauge::default(),
            disk_free: Gauge::default(),
            disk_reserve: Gauge::default(),
            unreachable_servers: Gauge::default(),
            halted: Gauge::default(),
            datacenter_report_age: Family::default(),
            overdue_agents: Gauge::default(),
            waiting_parties: Family::default(),
            wait_seconds: Family::default(),
            overdue_acme_certificates: Family::default(),
            cluster_time_ahead: Gauge::default(),
            replicated_revision: Family::default(),
            replication_lag: Family::default(),
            replication_idle_seconds: Family::default(),
            replication_stream_open: Family::default(),
            unsigned_issuers: Gauge::default(),
            connections: Family::default(),
            connections_refused: Family::default(),
            handshakes_refused: Family::default(),
            expired_peers_accepted: Counter::default(),
            queue_depth: Family::default(),
            expiry: ExpiryGauges {
                watched: Mutex::default(),
                timestamp: Family::default(),
                remaining: Family::default(),
            },
            alerts: AlertMetrics::default(),
            host: HostMetrics::default(),
            agent: AgentMetrics::default(),
            agents: AgentStreamMetrics::default(),
        }
    }

    fn register_issuing(&self, registry: &mut MetricRegistry) {
        registry.register("issuances", "Certificate requests, by outcome", self.issuances.clone());
        let help = "Rejected certificate requests, by reason";
        registry.register("issuance_rejections", help, self.issuance_rejections.clone());
        registry.register("jwt_svids", "JWT-SVIDs that this server has signed", self.jwt_svids.clone());
        registry.register("issuing_halted", "1 while an operator has halted certificate issuance", self.halted.clone());

        let help = "OIDC sign-ins that failed because of the auth method or its provider";
        registry.register("sign_in_failures", help, self.sign_in_failures.clone());

        let help =
            "Time to verify a request and sign its certificate, including the signing queue but not the Raft commit";
        registry.register("sign_seconds", help, self.sign_seconds.clone());
        let help = "Time from proposing a Raft command to receiving its outcome";
        registry.register("commit_seconds", help, self.commit_seconds.clone());

        self.register_expiry(registry);
    }

    fn register_expiry(&self, registry: &mut MetricRegistry) {
        let help = "Expiry time of a certificate, as a Unix timestamp in seconds";
        registry.register("certificate_expiry_timestamp_seconds", help, self.expiry.timestamp.clone());
        let help = "Seconds until a certificate expires; negative once it has expired";
        registry.register("certificate_expiry_remaining_seconds", help, self.expiry.remaining.clone());
    }

    fn register_raft(&self, registry: &mut MetricRegistry) {
        registry.register(
            "raft_role",
            "1 for this server's current Raft role, 0 for the other roles",
            self.raft_role.clone(),
        );
        registry.register("raft_term", "Current Raft term", self.raft_term.clone());
        registry.register(
            "raft_last_log_index",
            "Index of the last entry in the Raft log",
            self.raft_last_log_index.clone(),
        );
        registry.register(
            "raft_committed_index",
            "Index of the last committed Raft log entry",
            self.raft_committed_index.clone(),
        );
        registry.register(
            "raft_applied_index",
            "Index of the last applied Raft log entry",
            self.raft_applied_index.clone(),
        );
        registry.register(
            "raft_snapshot_index",
            "Raft log index of the latest snapshot",
            self.raft_snapshot_index.clone(),
        );
        let help = "On the leader: number of Raft log entries by which another server lags";
        registry.register("raft_replication_lag_entries", help, self.raft_replication_lag.clone());

        registry.register("log_bytes", "Size of the Raft log on disk, in bytes", self.log_bytes.clone());
        registry.register(
            "disk_free_bytes",
            "Free bytes on the file system of the data directory",
            self.disk_free.clone(),
        );
        let help =
            "Size of the disk reserve in bytes; the server stops accepting new records when free space falls below it";
        registry.register("disk_reserve_bytes", help, self.disk_reserve.clone());

        let help = "Servers in this datacenter that do not respond to this server";
        registry.register("silent_servers", help, self.unreachable_servers.clone());
        let help =
            "Agents that have not renewed their own certificate in time, so their workloads' certificates will expire";
        registry.register("overdue_agents", help, self.overdue_agents.clone());

        let help = "Parties that have not caught up with a change of trust, counted once for each open wait";
        registry.register("waiting_parties", help, self.waiting_parties.clone());
        let help = "Age of the oldest open wait on a change of trust";
        registry.register("wait_seconds", help, self.wait_seconds.clone());

        let help = "ACME certificates in use that are past 80 % of their lifetime, for up to 100 services";
        registry.register("overdue_acme_certificates", help, self.overdue_acme_certificates.clone());
        let help = "Seconds by which cluster time is ahead of the clocks of a majority of the servers";
        registry.register("log_time_ahead_seconds", help, self.cluster_time_ahead.clone());
    }

    fn register_federation(&self, registry: &mut MetricRegistry) {
        let help = "In a secondary datacenter: the primary's revision up to which a table has been replicated";
        registry.register("federation_followed_revision", help, self.replicated_revision.clone());
        let help = "In a secondary datacenter: seconds of cluster time since the last message from the primary on a \
             table's replication stream";
        registry.register("federation_silent_seconds", help, self.replication_idle_seconds.clone());
        let help = "In the primary datacenter: seconds of cluster time since the last report from another datacenter; each \
             reports every 20 s";
        registry.register("federation_datacenter_silent_seconds", help, self.datacenter_report_age.clone());

        let help = "On a secondary datacenter's leader: revisions by which a table lagged at the last message from the \
             primary";
        registry.register("federation_lag_revisions", help, self.replication_lag.clone());
        let help = "On a secondary datacenter's leader: 1 if a table's replication stream is receiving messages from the \
             primary";
        registry.register("federation_stream_open", help, self.replication_stream_open.clone());

        let help =
            "On a secondary datacenter's leader: servers whose issuer the primary did not sign on the last attempt";
        registry.register("federation_unsigned_issuers", help, self.unsigned_issuers.clone());
    }

    fn register_listeners(&self, registry: &mut MetricRegistry) {
        registry.register("connections", "Open connections, by port", self.connections.clone());
        let help = "Connections refused before the TLS handshake, by reason";
        registry.register("connections_refused", help, self.connections_refused.clone());

        registry.register(
            "handshakes_refused",
            "TLS handshakes that failed, by reason",
            self.handshakes_refused.clone(),
        );
        let help = "Peer servers accepted by their recorded public key although their certificate had expired; alert on \
             any increase";
        registry.register("expired_peers_accepted", help, self.expired_peers_accepted.clone());
    }

    /// Creates the series that alerts depend on at startup, so that a query returns zero instead of no data.
    fn init_zero_series(&self) {
        for outcome in IssuanceOutcome::ALL {
            drop(self.issuances.get_or_create(&OutcomeLabels { outcome: *outcome }));
        }
        for port in Port::ALL {
            drop(self.connections.get_or_create(&PortLabels { port: *port }));
        }
    }

    /// Counts a certificate request.
    pub fn count_issuance(&self, outcome: IssuanceOutcome) {
        self.issuances.get_or_create(&OutcomeLabels { outcome }).inc();
    }

    /// Counts a rejected certificate request. `reason` is a stable, machine-readable code.
    pub fn count_rejection(&self, reason: &'static str) {
        self.issuance_rejections.get_or_create(&ReasonLabels { reason }).inc();
    }

    /// Counts a signed JWT-SVID.
    pub fn count_jwt_svid(&self) {
        self.jwt_svids.inc();
    }

    /// Counts a sign-in that failed because of its auth method or its provider.
    pub fn count_sign_in_failure(&self) {
        self.sign_in_failures.inc();
    }

    /// Records the time taken to verify a request and sign one certificate.
    pub fn observe_sign(&self, duration: Duration) {
        self.sign_seconds.observe(duration.as_secs_f64());
    }

    /// Records the time from proposing a Raft command to receiving its outcome.
    pub fn observe_commit(&self, duration: Duration) {
        self.commit_seconds.observe(duration.as_secs_f64());
    }

    /// Updates the Raft gauges.
    pub fn set_raft_status(&self, reading: &RaftReading) {
        for role in RaftRole::ALL {
            self.raft_role.get_or_create(&RoleLabels { role: *role }).set(i64::from(*role == reading.role));
        }

        self.raft_term.set(signed(reading.term));
        self.raft_last_log_index.set(signed(reading.last_log_index));
        self.raft_committed_index.set(signed(reading.committed_index));
        self.raft_applied_index.set(signed(reading.applied_index));
        self.raft_snapshot_index.set(signed(reading.snapshot_index));

        self.raft_replication_lag.clear();
        for (node, lag) in &reading.lags {
            self.raft_replication_lag.get_or_create(&NodeLabels { node: node.0 }).set(signed(*lag));
        }
    }

    /// Updates the gauges for a secondary datacenter's replication from the primary.
    pub fn set_federation_status(&self, reading: &FederationReading) {
        for family in [&self.replication_lag, &self.replication_stream_open] {
            family.clear();
        }

        for table in &reading.tables {
            let labels = TableLabels { table: table.name };
            self.replicated_revision.get_or_create(&labels).set(signed(table.revision));
            self.replication_idle_seconds.get_or_create(&labels).set(signed(table.silent_seconds));
            if let Some(stream) = table.stream {
                self.replication_lag.get_or_create(&labels).set(signed(stream.lag));
                self.replication_stream_open.get_or_create(&labels).set(i64::from(stream.is_open));
            }
        }

        self.unsigned_issuers.set(i64::try_from(reading.unsigned_issuers).unwrap_or(i64::MAX));
    }

    /// Sets the size of the Raft log on disk.
    pub fn set_log_bytes(&self, bytes: u64) {
        self.log_bytes.set(signed(bytes));
    }

    /// Sets the free bytes for the data directory, and the disk reserve that new records may not use.
    pub fn set_disk_space(&self, free: u64, reserve: u64) {
        self.disk_free.set(signed(free));
        self.disk_reserve.set(signed(reserve));
    }

    /// Sets the number of servers that do not respond to this server.
    pub fn set_unreachable_servers(&self, count: usize) {
        self.unreachable_servers.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// Sets whether certificate issuance is halted.
    pub fn set_halted(&self, is_halted: bool) {
        self.halted.set(i64::from(is_halted));
    }

    /// Sets the time since the last report from each other datacenter.
    pub fn set_datacenter_report_ages(&self, ages: impl Iterator<Item = (String, Duration)>) {
        self.datacenter_report_age.clear();
        for (datacenter, age) in ages {
            self.datacenter_report_age.get_or_create(&DatacenterLabels { datacenter }).set(signed(age.as_secs()));
        }
    }

    /// Sets the number of agents that have stopped renewing certificates.
    pub fn set_overdue_agents(&self, count: usize) {
        self.overdue_agents.set(i64::try_from(count).unwrap_or(i64::MAX));
    }

    pub fn set_waits(&self, waits: &[Wait], now: Timestamp) {
        self.waiting_parties.clear();
        self.wait_seconds.clear();

        for wait in waits {
            let rule = wait.kind.rule();
            let labels =
                WaitLabels { change: rule.change, party: wait.parties.kind.as_str(), harm: rule.harm.as_str() };
            self.waiting_parties.get_or_create(&labels).inc_by(signed(wait.parties.count));

            let oldest = self.wait_seconds.get_or_create(&labels);
            oldest.set(oldest.get().max(signed(now.since(wait.since).as_secs())));
        }
    }

    pub fn set_overdue_acme_certificates(&self, counts: impl IntoIterator<Item = (String, i64)>) {
        self.overdue_acme_certificates.clear();
        for (service, count) in counts.into_iter().take(100) {
            self.overdue_acme_certificates.get_or_create(&ServiceLabels { service }).set(count);
        }
    }

    /// Sets how far cluster time is ahead of the servers' clocks.
    pub fn set_cluster_time_ahead(&self, ahead: Duration) {
        self.cluster_time_ahead.set(signed(ahead.as_secs()));
    }

    /// Returns the gauge of a listener's open connections.
    pub fn connections(&self, port: Port) -> Gauge {
        self.connections.get_or_create_owned(&PortLabels { port })
    }

    /// Counts a connection that was refused before the TLS handshake.
    pub fn count_refused_connection(&self, port: Port, reason: &'static str) {
        self.connections_refused.get_or_create(&PortAndReasonLabels { port, reason }).inc();
    }

    /// Counts a failed TLS handshake.
    pub fn count_refused_handshake(&self, port: Port, reason: &'static str) {
        self.handshakes_refused.get_or_create(&PortAndReasonLabels { port, reason }).inc();
    }

    /// Returns the number of TLS handshakes that failed on `port` for `reason`.
    pub fn refused_handshakes(&self, port: Port, reason: &'static str) -> u64 {
        self.handshakes_refused.get_or_create(&PortAndReasonLabels { port, reason }).get()
    }

    /// Counts a peer that was accepted by its recorded public key although its certificate had expired.
    pub fn count_expired_peer(&self) {
        self.expired_peers_accepted.inc();
    }

    /// Returns the number of peers that were accepted with an expired certificate.
    pub fn expired_peers(&self) -> u64 {
        self.expired_peers_accepted.get()
    }

    /// Sets the number of items waiting in a queue.
    pub fn set_queue_depth(&self, queue: Queue, depth: usize) {
        self.queue_depth.get_or_create(&QueueLabels { queue }).set(i64::try_from(depth).unwrap_or(i64::MAX));
    }

    /// Replaces the set of certificates whose expiry is exported.
    pub fn watch_certificates(&self, certificates: Vec<WatchedCertificate>) {
        *self.expiry.watched.lock() = certificates;
    }

    /// Encodes all metrics in the OpenMetrics text format. Remaining certificate lifetimes are computed relative to
    /// `now`.
    pub fn encode(&self, now: Timestamp) -> Result<String, fmt::Error> {
        let watched = self.expiry.watched.lock();
        self.expiry.fill(&watched, now);

        let mut text = String::new();
        encode(&mut text, self.registry.registry())?;
        Ok(text)
    }
}

impl ExpiryGauges {
    fn fill(&self, watched: &[WatchedCertificate], now: Timestamp) {
        self.timestamp.clear();
        self.remaining.clear();

        for certificate in watched {
            let labels = CertificateLabels { kind: certificate.kind, id: certificate.id.clone() };
            let expires_at = signed(certificate.not_after.seconds());
            self.timestamp.get_or_create(&labels).set(expires_at);
            self.remaining.get_or_create(&labels).set(expires_at.saturating_sub(signed(now.seconds())));
        }
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
