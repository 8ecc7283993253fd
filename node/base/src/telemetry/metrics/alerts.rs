//! Metrics for the problems in `carrack status`, and for the audit log.

use carrack_authority::{State, capacity::TABLES, time::Timestamp};
use prometheus_client::metrics::{counter::Counter, family::Family, gauge::Gauge};

use super::{Metrics, register::MetricRegistry};
use crate::telemetry::{
    labels::{AuditLabels, CapacityLabels, ProblemLabels},
    problems::{Problem, ProblemCode},
};

/// The current alerts of one server.
#[derive(Clone, Copy, Debug)]
pub struct AlertReading {
    /// The number of compromised or tainted roots in the trust bundle.
    pub compromised_roots: usize,
    /// Whether the active root is compromised or tainted.
    pub is_active_root_compromised: bool,
    /// Whether the root rotation is stalled.
    pub is_rotation_stalled: bool,
    /// The number of settings that must be the same on all servers but differ.
    pub mismatched_settings: usize,
    /// Whether this server's last scheduled backup failed or the next one is overdue.
    pub is_backup_failing: bool,
    /// The time of this server's newest scheduled backup.
    pub last_backup: Option<Timestamp>,
}

#[derive(Default)]
pub(super) struct AlertMetrics {
    problems: Family<ProblemLabels, Gauge>,
    audit_records: Family<AuditLabels, Counter>,
    dropped_audit_records: Counter,
    compromised_roots: Gauge,
    active_root_compromised: Gauge,
    rotation_stalled: Gauge,
    mismatched_settings: Gauge,
    backup_failing: Gauge,
    last_backup: Gauge,
    table_records: Family<CapacityLabels, Gauge>,
    table_limit: Family<CapacityLabels, Gauge>,
}

impl AlertMetrics {
    pub(super) fn register(&self, registry: &mut MetricRegistry) {
        let help = "Problems that `carrack status` reports on this server, by problem code";
        registry.register("problems", help, self.problems.clone());

        registry.register(
            "audit_records",
            "Records written to this server's audit log, by log",
            self.audit_records.clone(),
        );
        let help = "Audit records that this server dropped while it could not write its audit log";
        registry.register("audit_records_dropped", help, self.dropped_audit_records.clone());

        let help = "Compromised or tainted roots that are still in the trust bundle, including the active root";
        registry.register("compromised_roots", help, self.compromised_roots.clone());
        let help = "1 while certificates are issued under a compromised or tainted root";
        registry.register("active_root_compromised", help, self.active_root_compromised.clone());
        let help = "1 while a root rotation has a failing step, has made no progress for 5 minutes, or is paused during a \
             compromise";
        registry.register("rotation_stalled", help, self.rotation_stalled.clone());

        let help = "Settings that must be the same on all servers but currently differ";
        registry.register("mismatched_settings", help, self.mismatched_settings.clone());

        let help = "1 while this server's last scheduled backup has failed or the next one is overdue";
        registry.register("backup_failing", help, self.backup_failing.clone());
        let help = "Unix time of this server's newest scheduled backup; 0 if there is none";
        registry.register("backup_last_success_timestamp_seconds", help, self.last_backup.clone());

        registry.register("table_records", "Records in each replicated table", self.table_records.clone());
        registry.register(
            "table_limit",
            "Maximum number of records in each replicated table",
            self.table_limit.clone(),
        );
    }
}

impl Metrics {
    /// Sets the gauge of every problem code, which is zero for a code without a current problem.
    pub fn set_problems(&self, datacenter: &str, problems: &[Problem]) {
        for code in ProblemCode::ALL {
            let count = problems.iter().filter(|problem| problem.code == *code).count();
            let labels = ProblemLabels { code: code.as_str(), datacenter: datacenter.into() };
            self.alerts.problems.get_or_create(&labels).set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }

    pub fn set_table_usage(&self, state: &State) {
        let to_gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);

        for table in TABLES {
            let labels = CapacityLabels { table: table.name };
            self.alerts.table_records.get_or_create(&labels).set(to_gauge((table.count)(state)));
            self.alerts.table_limit.get_or_create(&labels).set(to_gauge(table.limit));
        }
    }

    pub fn count_audit_record(&self, log: &'static str) {
        self.alerts.audit_records.get_or_create(&AuditLabels { log }).inc();
    }

    pub fn count_dropped_audit_records(&self, count: u64) {
        self.alerts.dropped_audit_records.inc_by(count);
    }

    /// Updates the alert gauges.
    pub fn set_alerts(&self, reading: &AlertReading) {
        let count = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        self.alerts.compromised_roots.set(count(reading.compromised_roots));
        self.alerts.active_root_compromised.set(i64::from(reading.is_active_root_compromised));
        self.alerts.rotation_stalled.set(i64::from(reading.is_rotation_stalled));
        self.alerts.mismatched_settings.set(count(reading.mismatched_settings));
        self.alerts.backup_failing.set(i64::from(reading.is_backup_failing));
        self.alerts.last_backup.set(reading.last_backup.map_or(0, |time| time.seconds().cast_signed()));
    }
}
