//! Programs that read certificate files complete handshakes with the mesh. Their hooks are slow, and some lose their
//! agents for good, so handshakes may fail. The status must report each failure that lasts.

use std::{
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_tests::{
    agent::Agent,
    cluster::Cluster,
    file_program::{FileProgram, TlsPeer},
    http::{Http, runtime},
    mesh::{Host, Mesh},
    wait,
};
use futures::future::join_all;
use serde_json::Value;
use tokio::time::timeout;

pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const HOOK_DURATION: Duration = Duration::from_secs(5);
/// The status must report a failure that lasts longer than this.
const REPORT_AFTER: Duration = Duration::from_secs(30);
/// The number of consecutive probes for which a due report may be missing. A fault can keep the servers from recording
/// a party's state for 20 s, and an election follows.
const UNREPORTED_PROBES_MAX: u32 = 25;
/// Keeps a paused server from delaying the next probe for long.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const REJECTS_VALID: &str = "party_rejects_valid";
const ACCEPTS_REVOKED: &str = "party_accepts_revoked";

#[derive(Default)]
struct ProbeHistory {
    successes: u64,
    failing_since: Option<Instant>,
    /// How long the current failure had lasted at the latest probe.
    failure_duration: Duration,
    reported_probes: u64,
    unreported_probes: u32,
    violation: Option<String>,
}

/// A program, and the servers that must report its failures.
pub(super) struct MonitoredProgram {
    pub(super) program: FileProgram,
    pub(super) node: String,
    servers: Vec<Http>,
    history: Mutex<ProbeHistory>,
}

impl MonitoredProgram {
    pub(super) fn new(cluster: &Cluster, node: String) -> Self {
        Self {
            program: FileProgram::with_slow_hook("slow", HOOK_DURATION),
            node,
            servers: cluster.servers.iter().map(|server| server.client().with_token(&cluster.token)).collect(),
            history: Mutex::default(),
        }
    }

    pub(super) fn start_agent(&self, cluster: &Cluster) -> Agent {
        self.program.start_agent(cluster, &self.node)
    }

    pub(super) fn party(&self) -> String {
        format!("agent/{}", self.node)
    }

    fn history(&self) -> MutexGuard<'_, ProbeHistory> {
        self.history.lock().expect("a probe panicked")
    }

    /// Runs a handshake with a workload on each host, and checks the status if a report is due.
    pub(super) fn probe(&self, mesh: &Mesh) {
        let loaded = self.program.loaded().expect("the program has not loaded any files");
        let result = mesh.hosts().iter().try_for_each(|host| first_workload(host).handshake(&loaded));

        let duration = self.record_handshakes(result.is_ok());
        if let Err(error) = result
            && duration > REPORT_AFTER
        {
            self.check_report(&error);
        }
    }

    /// Returns how long handshakes have been failing.
    fn record_handshakes(&self, have_succeeded: bool) -> Duration {
        let mut history = self.history();
        if have_succeeded {
            history.successes += 1;
            history.failing_since = None;
            history.unreported_probes = 0;
        } else {
            history.failing_since.get_or_insert_with(wait::now);
        }

        history.failure_duration = history.failing_since.map_or(Duration::ZERO, |since| since.elapsed());
        history.failure_duration
    }

    fn check_report(&self, error: &str) {
        let problems = self.fetch_problems();
        let mut history = self.history();

        // A program that has missed the revocation of a root may also present a certificate under it.
        if self.is_named(&problems, REJECTS_VALID) || self.is_named(&problems, ACCEPTS_REVOKED) {
            history.reported_probes += 1;
            history.unreported_probes = 0;
        } else if !problems.is_empty() {
            history.unreported_probes += 1;
        }

        if history.unreported_probes > UNREPORTED_PROBES_MAX {
            let duration = history.failure_duration;
            history.violation = Some(format!("{} has failed for {duration:?} ({error}): {problems:?}", self.node));
        }
    }

    /// Returns the array of problems from each server that responds.
    fn fetch_problems(&self) -> Vec<Value> {
        let responses = runtime().block_on(join_all(self.servers.iter().map(fetch_server_problems)));
        responses.into_iter().flatten().collect()
    }

    fn is_named(&self, problems_by_server: &[Value], code: &str) -> bool {
        let party = self.party();
        let mut problems = problems_by_server.iter().filter_map(Value::as_array).flatten();
        problems.any(|problem| problem["Code"] == code && problem["Message"].to_string().contains(&party))
    }

    /// Waits until the rotations have cut off a program that has no agent, and asserts that the status reports it. No
    /// fault may be active, because the report gets no extra time.
    pub(super) fn expect_reported_failure(&self, limit: Duration) {
        wait::until_within(&format!("a lasting handshake failure on {}", self.node), limit, || {
            let duration = self.history().failure_duration;
            wait::holds(duration > REPORT_AFTER, || self.summary())
        });

        let problems = wait::until("the status of every server", || {
            let problems = self.fetch_problems();
            wait::holds(problems.len() == self.servers.len(), String::new).map(|()| problems)
        });
        assert!(self.is_named(&problems, REJECTS_VALID), "the status does not report {}: {problems:?}", self.node);
    }

    /// Asserts that some handshakes have succeeded, and that the status has reported every lasting failure.
    pub(super) fn assert_no_violation(&self) {
        let history = self.history();
        assert!(history.successes > 0, "no handshake with the program on {} has succeeded", self.node);
        assert_eq!(history.violation, None, "the status does not report a lasting handshake failure");
    }

    pub(super) fn summary(&self) -> String {
        let history = self.history();
        format!(
            "{}: {} probes succeeded, {} found a reported failure",
            self.node, history.successes, history.reported_probes
        )
    }
}

async fn fetch_server_problems(server: &Http) -> Option<Value> {
    let response = timeout(STATUS_TIMEOUT, server.send_async("GET", "/v1/carrack/status", None)).await.ok()?.ok()?;
    (response.status == 200).then(|| response.json()["ProblemDetails"].take())
}

fn first_workload(host: &Host) -> TlsPeer {
    let leaf = host.workloads()[0].leaf();

    let mut roots = String::new();
    for root in host.bundle().iter() {
        roots += &format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", STANDARD.encode(root));
    }

    TlsPeer { roots, key_and_chain: format!("{}\n{}", leaf.key_pem, leaf.chain_pem) }
}
