//! The mesh prober, which shows whether a root rotation breaks connections between workloads.
//!
//! Each simulated workload watches its certificate and trust bundle at its agent. The prober continuously runs full
//! mTLS handshakes between all pairs of workloads, inside this process.

mod target;
#[cfg(test)]
mod tests;
mod view;
mod workload;

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::spiffe::{SpiffeId, SpiffePath};
use carrack_base::tls::{
    HANDSHAKE_TIMEOUT,
    workload::{VerifiedWorkload, run_mtls_handshake},
};
use carrack_cli::client::Client;
use carrack_ports::{WallClock, error_chain::format_chain};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};

use self::workload::WatchedWorkload;
pub use self::{
    target::{Target, WORKLOADS_MAX},
    view::{ProbeReport, ProbeReporter},
};

/// Pause between handshakes. This limits the prober to 200 per second, a negligible load.
const PAUSE: Duration = Duration::from_millis(5);
/// Pause between handshakes in quiet mode, which limits the prober to 10 per second.
const QUIET_PAUSE: Duration = Duration::from_millis(100);
/// Number of recent failure messages to keep. A user reads only a few.
const FAILURES_MAX: usize = 8;

/// A snapshot of a prober's results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeResults {
    /// The number of successful handshakes.
    pub succeeded: u64,
    /// The number of failed handshakes.
    pub failed: u64,
    /// The most recent failure messages, oldest first. Each names the client and the server.
    pub failures: VecDeque<String>,
    /// One error message for each workload that cannot get a usable certificate or bundle from its agent.
    pub errors: Vec<String>,
}

/// Runs mTLS handshakes between workloads until it is dropped. Private keys are kept only in memory.
pub struct Prober {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    workloads: Vec<Arc<WatchedWorkload>>,
    wall_clock: Arc<dyn WallClock>,
    succeeded: AtomicU64,
    failed: AtomicU64,
    failures: Mutex<VecDeque<String>>,
    is_quiet: AtomicBool,
    /// The number of completed rounds. A round covers every ordered pair of workloads.
    rounds: watch::Sender<u64>,
}

impl Prober {
    /// Starts probing. Each workload comes with a client for its agent.
    pub fn start(workloads: Vec<(Target, Client)>, wall_clock: Arc<dyn WallClock>) -> Self {
        let mut tasks = JoinSet::new();
        let watched = workloads.into_iter().map(|(target, client)| WatchedWorkload::start(target, client, &mut tasks));
        let shared = Arc::new(Shared {
            workloads: watched.collect(),
            wall_clock,
            succeeded: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            failures: Mutex::default(),
            is_quiet: AtomicBool::new(false),
            rounds: watch::Sender::new(0),
        });

        let probing = shared.clone();
        tasks.spawn(async move { probing.probe().await });
        Self { shared, tasks }
    }

    /// Returns a snapshot of the results so far.
    pub fn results(&self) -> ProbeResults {
        let errors = self.shared.workloads.iter().filter_map(|workload| workload.error());
        ProbeResults {
            succeeded: self.shared.succeeded.load(Ordering::Relaxed),
            failed: self.shared.failed.load(Ordering::Relaxed),
            failures: self.shared.failures.lock().clone(),
            errors: errors.collect(),
        }
    }

    /// Enables or disables quiet mode, which lowers the handshake rate while no results are displayed.
    pub fn set_quiet(&self, is_quiet: bool) {
        self.shared.is_quiet.store(is_quiet, Ordering::Relaxed);
    }

    /// Waits up to `time_limit` for the first complete round. The limit is needed because a workload whose agent does
    /// not respond never completes a handshake.
    pub async fn wait_for_round(&self, time_limit: Duration) {
        let mut rounds = self.shared.rounds.subscribe();
        // A timeout is not an error here, because agent errors are reported in the results.
        let _ = timeout(time_limit, rounds.wait_for(|rounds| *rounds > 0)).await;
    }

    /// Stops the prober and waits for its tasks to exit.
    pub async fn stop(mut self) {
        self.tasks.shutdown().await;
    }
}

impl Shared {
    /// Probes every ordered pair of workloads in a loop, one handshake at a time.
    async fn probe(&self) {
        loop {
            let mut is_complete = true;
            for (position, source) in self.workloads.iter().enumerate() {
                for (_, destination) in self.workloads.iter().enumerate().filter(|(other, _)| *other != position) {
                    is_complete &= self.connect(source, destination).await;
                    sleep(if self.is_quiet.load(Ordering::Relaxed) { QUIET_PAUSE } else { PAUSE }).await;
                }
            }

            if is_complete {
                self.rounds.send_modify(|rounds| *rounds += 1);
            } else {
                sleep(PAUSE).await;
            }
        }
    }

    /// Runs one handshake. Returns whether the pair counts for this round, which requires each workload to have either
    /// a certificate or a known error.
    async fn connect(&self, source: &WatchedWorkload, destination: &WatchedWorkload) -> bool {
        let (Some(client), Some(server)) = (source.workload(), destination.workload()) else {
            let has_result = |watched: &WatchedWorkload| watched.workload().is_some() || watched.error().is_some();
            return has_result(source) && has_result(destination);
        };

        let now = self.wall_clock.now();
        let failure = match timeout(HANDSHAKE_TIMEOUT, run_mtls_handshake(&server, &client, now)).await {
            Ok(Ok((seen_by_server, seen_by_client))) => identity_mismatch(&seen_by_client, destination.target())
                .or_else(|| identity_mismatch(&seen_by_server, source.target())),
            Ok(Err(error)) => Some(format_chain(&error)),
            Err(_) => Some(format!("the mTLS handshake did not complete within {} s", HANDSHAKE_TIMEOUT.as_secs())),
        };

        match failure {
            None => drop(self.succeeded.fetch_add(1, Ordering::Relaxed)),
            Some(reason) => self.fail(format!(
                "the connection from {} to {} failed: {reason}",
                source.target(),
                destination.target()
            )),
        }
        true
    }

    fn fail(&self, text: String) {
        self.failed.fetch_add(1, Ordering::Relaxed);

        let mut failures = self.failures.lock();
        if failures.len() == FAILURES_MAX {
            failures.pop_front();
        }
        failures.push_back(text);
    }
}

/// Returns an error message if the peer is not the expected service. The handshake has already verified the trust
/// domain.
fn identity_mismatch(peer: &VerifiedWorkload, expected: &Target) -> Option<String> {
    let is_expected =
        |id: &SpiffeId| matches!(&id.path, SpiffePath::Service { service, .. } if expected.matches(service));
    (!is_expected(&peer.id))
        .then(|| format!("expected the service {}, but the peer's certificate is for {}", expected.service(), peer.id))
}
