//! Decides when a stream to a server sends the state of the proxies and the current failures.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use carrack_base::live_traffic::{Cause, FAILURE_REFRESH_INTERVAL, Failure, HOST_REPORT_BYTES_MAX, Pair};
use carrack_proto::{
    convert::mesh::encode,
    traffic::{AgentReport, PairFailure, ServiceReport},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use super::LiveTraffic;

/// Minimum interval between two reports.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The limits of one service, so that it leaves room for the others.
const FAILURES_PER_SERVICE_MAX: usize = 16;
const PROXIES_PER_SERVICE_MAX: usize = 8;
/// The size of a service in a report, without its own encoding.
const SERVICE_OVERHEAD_BYTES: usize = 4;

/// What one stream has sent.
pub(crate) struct ReportCursor {
    traffic: Arc<LiveTraffic>,
    changes: watch::Receiver<()>,
    needs_check: bool,
    check_at: Instant,
    sent_version: u64,
    sent_failures: BTreeSet<(Pair, Cause)>,
    sent_at: Instant,
    /// The time of each failure that was sent. Each proxy reports separately, so an older one can arrive after a newer one.
    sent_failure_times: Vec<Instant>,
}

impl ReportCursor {
    pub(crate) fn new(traffic: Arc<LiveTraffic>) -> Self {
        Self {
            changes: traffic.changes.subscribe(),
            traffic,
            needs_check: true,
            check_at: Instant::now(),
            sent_version: 0,
            sent_failures: BTreeSet::new(),
            sent_at: Instant::now(),
            sent_failure_times: Vec::new(),
        }
    }

    /// Waits until a report is due. This method is cancel safe.
    pub(crate) async fn next(&mut self) -> AgentReport {
        loop {
            if !self.needs_check {
                // This cannot fail, because `self.traffic` owns the sender.
                let _ = self.changes.changed().await;
                self.needs_check = true;
            }
            if Instant::now() < self.check_at {
                sleep_until(self.check_at).await;
            }

            if let Some(report) = self.check() {
                return report;
            }
        }
    }

    fn check(&mut self) -> Option<AgentReport> {
        self.changes.mark_unchanged();
        self.check_at = Instant::now() + CHECK_INTERVAL;

        // A failure ends without a signal, when it expires or an attempt succeeds.
        let failures = self.traffic.pairs.lock().current_failures();
        self.needs_check = !failures.is_empty();

        let version = self.traffic.proxies.lock().version;
        let causes = BTreeSet::from_iter(failures.iter().map(|(pair, failure)| (pair.clone(), failure.cause)));
        let times = Vec::from_iter(failures.iter().map(|(_, failure)| failure.at));
        let needs_refresh = times != self.sent_failure_times && self.sent_at.elapsed() >= FAILURE_REFRESH_INTERVAL;
        if version == self.sent_version && causes == self.sent_failures && !needs_refresh {
            return None;
        }

        self.sent_version = version;
        self.sent_failures = causes;
        self.sent_at = Instant::now();
        self.sent_failure_times = times;
        Some(build_report(&self.traffic, &failures))
    }
}

fn build_report(traffic: &LiveTraffic, failures: &[(Pair, Failure)]) -> AgentReport {
    let mut by_service = traffic.proxies.lock().to_reports();
    for (pair, failure) in failures {
        let failure = PairFailure { pair: Some(pair.to_wire()), failure: Some(failure.to_wire()) };
        by_service.entry(pair.service.clone()).or_default().failures.push(failure);
    }

    let mut services = Vec::new();
    for (service, mut report) in by_service {
        report.service = service.to_string();
        report.is_truncated =
            report.failures.len() > FAILURES_PER_SERVICE_MAX || report.proxies.len() > PROXIES_PER_SERVICE_MAX;
        report.failures.truncate(FAILURES_PER_SERVICE_MAX);
        report.proxies.truncate(PROXIES_PER_SERVICE_MAX);
        report.waiting.truncate(PROXIES_PER_SERVICE_MAX);
        services.push(report);
    }

    // The largest services are omitted first. A diagnosis shows an omitted service as unknown.
    let size = |report: &ServiceReport| encode(report).len() + SERVICE_OVERHEAD_BYTES;
    services.sort_by_cached_key(size);

    let mut bytes = 0;
    services.retain(|report| {
        bytes += size(report);
        bytes <= HOST_REPORT_BYTES_MAX
    });
    AgentReport { services }
}
