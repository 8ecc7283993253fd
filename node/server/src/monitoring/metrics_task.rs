//! Periodically updates the Raft, federation and certificate expiry metrics, and logs warnings before certificates
//! expire.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    State, WatchKey,
    federation::Table,
    issuance::issuer::IssuerPhase,
    roots::root::{Ca, RootPhase},
};
use carrack_base::{
    log,
    telemetry::{
        expiry::{ExpiryAlarms, WatchedCertificate},
        labels::{CertificateKind, RaftRole},
        metrics::{FederationReading, RaftReading, StreamReading, TableReading},
    },
};
use carrack_raft::{Role, Status};
use tokio::{sync::watch, time::Instant};

use super::service_health;
use crate::{
    acme,
    cluster::clock_problems,
    context::ServerContext,
    service::catalog::summary::summarize_catalog,
    status::{alerts, capacity::CapacityWarnings, supplied_certificates},
};

/// The refresh interval of metrics that are not updated by events. It is half of a typical scrape interval.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The interval between scans of all agent and ACME certificates. It is long because there may be 100,000 agents.
const AGENT_SCAN_INTERVAL: Duration = Duration::from_secs(60);

/// Refreshes the metrics until `stopped` becomes `true`.
pub async fn refresh_metrics(context: Arc<ServerContext>, mut stopped: watch::Receiver<bool>) {
    let mut alarms = ExpiryAlarms::default();
    let mut capacity_warnings = CapacityWarnings::default();
    let mut next_agent_scan = Instant::now();
    let mut counted_revision = None;

    loop {
        let status = context.replica.status();
        context.metrics.set_raft_status(&raft_reading(&status));
        context.metrics.set_log_bytes(status.log_bytes_on_disk);
        context
            .metrics
            .set_cluster_time_ahead(clock_problems::cluster_time_skew(&context.replica.state().state, &status));
        context.metrics.set_federation_status(&federation_reading(&context));

        let applied = context.replica.state();
        let catalog_revision = Some(applied.state.modified(&WatchKey::Catalog));
        context.metrics.set_catalog_instances(applied.state.catalog().instance_count());
        if counted_revision != catalog_revision {
            context
                .metrics
                .set_service_health(&service_health::count_by_label(&summarize_catalog(&applied.state).await));
            counted_revision = catalog_revision;
        }
        drop(applied);

        context
            .issuance
            .halt_timer
            .observe(context.replica.state().state.cluster().is_halted(), context.replica.cluster_time());
        alerts::observe_rotation(&context, &context.replica.state().state);

        let mut watched = watched_certificates(&context.replica.state().state);
        for (certificate, alarm) in alarms.observe(&watched, context.replica.cluster_time()) {
            log::warn!(kind = %certificate.kind, id = %certificate.id, until = %certificate.not_after, alarm = %carrack_authority::text::error_text::variant_words(&alarm), "a certificate expires soon");
        }
        watched.extend(supplied_certificates::stored(&context, &context.replica.state().state));
        watched.extend(supplied_certificates::local(&context));
        context.metrics.watch_certificates(watched);

        if Instant::now() >= next_agent_scan {
            let now = context.replica.cluster_time();
            context.agent_feed.overdue_agents.check(&context.replica.state().state, now);
            context.metrics.set_overdue_agents(context.agent_feed.overdue_agents.past_grace(now).len());
            context
                .metrics
                .set_overdue_acme_certificates(acme::monitoring::overdue_counts(&context.replica.state().state, now));
            capacity_warnings.observe(&context.replica.state().state);
            next_agent_scan = Instant::now() + AGENT_SCAN_INTERVAL;
        }

        let stop = tokio::time::timeout(REFRESH_INTERVAL, stopped.wait_for(|stopped| *stopped));
        if stop.await.is_ok() {
            return;
        }
    }
}

fn raft_reading(status: &Status) -> RaftReading {
    RaftReading {
        role: match status.leadership.role {
            Role::Leader => RaftRole::Leader,
            Role::Follower | Role::Stopped => RaftRole::Follower,
            Role::Candidate => RaftRole::Candidate,
            Role::Learner => RaftRole::Learner,
        },
        term: status.leadership.term,
        last_log_index: status.last_log.unwrap_or_default(),
        committed_index: status.committed.unwrap_or_default(),
        applied_index: status.applied,
        snapshot_index: status.snapshot.unwrap_or_default(),
        lags: status.replication.iter().map(|(node, replication)| (*node, replication.behind)).collect(),
    }
}

/// Returns the metrics of replication from the primary. They are empty in the primary itself.
fn federation_reading(context: &ServerContext) -> FederationReading {
    let applied = context.replica.state();
    if applied.state.cluster().primary().is_none() {
        return FederationReading::default();
    }

    let now = context.replica.cluster_time();
    let secondary = context.federation.secondary.borrow();
    let table = |table: Table| {
        let progress = applied.state.federation().replication_progress(table);
        let stream = secondary.as_ref().and_then(|secondary| secondary.streams.get(&table));
        TableReading {
            name: table.as_str(),
            revision: progress.cursor.revision.0,
            silent_seconds: now.since(progress.last_contact).as_secs(),
            stream: stream.map(|stream| StreamReading { is_open: stream.is_open, lag: stream.lag }),
        }
    };

    FederationReading {
        tables: Table::ALL.map(table).into(),
        unsigned_issuers: secondary.as_ref().map_or(0, |secondary| secondary.unsigned.len()),
    }
}

/// Returns the certificates whose expiry is monitored: the roots and issuers that are in use, and the server
/// certificates. Retired issuers no longer sign, so their expiry does not matter.
pub fn watched_certificates(state: &State) -> Vec<WatchedCertificate> {
    let mut watched = Vec::new();
    for (ca, kind) in [(Ca::Mesh, CertificateKind::Root), (Ca::Server, CertificateKind::ServerRoot)] {
        // A retired root is pruned automatically once nothing depends on it.
        let roots = state.roots().for_ca(ca).bundle();
        let in_use = roots.iter().filter(|root| root.phase != RootPhase::Retired);
        watched.extend(in_use.map(|root| WatchedCertificate {
            kind,
            id: root.material.id.to_string(),
            server: None,
            not_before: root.material.not_before,
            not_after: root.material.not_after,
        }));
    }

    let signing = state.issuance().issuers().filter(|issuer| issuer.phase == IssuerPhase::Live);
    watched.extend(signing.map(|issuer| WatchedCertificate {
        kind: CertificateKind::Issuer,
        id: issuer.id.to_string(),
        server: state.cluster().member(issuer.node).map(|member| member.name.to_string()),
        not_before: issuer.not_before,
        not_after: issuer.not_after,
    }));

    watched.extend(state.cluster().members().filter_map(|member| {
        let certificate = member.certificate.as_ref()?;
        Some(WatchedCertificate {
            kind: CertificateKind::Server,
            id: member.name.to_string(),
            server: Some(member.name.to_string()),
            not_before: certificate.not_before,
            not_after: certificate.not_after,
        })
    }));
    watched
}
