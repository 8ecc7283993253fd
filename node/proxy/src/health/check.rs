//! Tracks whether one dependency of the proxy is up. A single task runs all probes, so the number of clients does not
//! determine the load on the dependency.

use std::{io, time::Duration};

use carrack_base::log;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between probes. A waiting client starts the next probe early, so that it can fail over quickly.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// Maximum time that a client waits for a probe. Envoy gives up on an address after 2 s.
const PROBE_WAIT_MAX: Duration = Duration::from_secs(1);

/// When the timer starts probes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Schedule {
    Always,
    WhileDown,
}

#[derive(Clone, Copy, Default)]
struct State {
    is_down: bool,
    /// The time at which `is_down` last changed.
    changed_at: Option<Instant>,
    probes_started: u64,
    probes_finished: u64,
    last_probe: Option<Instant>,
}

pub(crate) struct HealthCheck {
    /// The dependency's name in log messages.
    subject: &'static str,
    schedule: Schedule,
    state: watch::Sender<State>,
    probe_requested: Notify,
}

impl HealthCheck {
    pub(super) fn new(subject: &'static str, schedule: Schedule) -> Self {
        Self { subject, schedule, state: watch::Sender::default(), probe_requested: Notify::new() }
    }

    /// Runs the probes until the future is dropped.
    pub(crate) async fn run<F: Future<Output = io::Result<()>>>(&self, probe: impl Fn() -> F) {
        loop {
            let uses_timer = self.schedule == Schedule::Always || self.state().is_down;
            tokio::select! {
                biased;
                () = self.probe_requested.notified() => {}
                () = sleep(PROBE_INTERVAL), if uses_timer => {}
            }

            self.state.send_modify(|state| state.probes_started += 1);
            self.record(probe().await.err().as_ref());
            self.state.send_modify(|state| {
                state.probes_finished += 1;
                state.last_probe = Some(Instant::now());
            });

            sleep(PROBE_INTERVAL_MIN).await;
        }
    }

    /// Starts a probe without changing the state. Use this after a failure that a client may have caused.
    pub(crate) fn request_probe(&self) {
        self.probe_requested.notify_one();
    }

    /// Marks the dependency as down until a probe succeeds.
    pub(crate) fn mark_down(&self, error: &io::Error) {
        self.record(Some(error));
        self.request_probe();
    }

    /// Returns whether the dependency is up. If it was down, the next probe decides, because it may have just restarted.
    pub(crate) async fn is_up(&self) -> bool {
        !self.state().is_down || self.next_probe_succeeds().await
    }

    /// Returns the latest result without waiting for a probe.
    pub(crate) fn is_known_down(&self) -> bool {
        self.state().is_down
    }

    pub(super) fn changed_at(&self) -> Option<Instant> {
        self.state().changed_at
    }

    /// Returns whether every probe has failed for at least `duration`.
    pub(crate) fn has_been_down_for(&self, duration: Duration) -> bool {
        let state = self.state();
        state.is_down && state.changed_at.is_some_and(|time| time.elapsed() >= duration)
    }

    /// Like [`Self::is_up`], but also probes a dependency that is up and has not been probed recently.
    pub(super) async fn is_confirmed_up(&self) -> bool {
        let is_recent = self.state().last_probe.is_some_and(|time| time.elapsed() < PROBE_INTERVAL);
        if is_recent { self.is_up().await } else { self.next_probe_succeeds().await }
    }

    pub(crate) async fn next_probe_succeeds(&self) -> bool {
        // A probe that is already running may have started before the dependency recovered.
        let earlier_probes = self.state().probes_started;
        self.request_probe();

        let mut states = self.state.subscribe();
        let finished = states.wait_for(|state| state.probes_finished > earlier_probes);
        // After a timeout, the previous result still applies.
        let _ = timeout(PROBE_WAIT_MAX, finished).await;

        let state = self.state();
        !state.is_down && state.probes_finished > 0
    }

    fn state(&self) -> State {
        *self.state.borrow()
    }

    fn record(&self, error: Option<&io::Error>) {
        let is_down = error.is_some();
        let has_changed = self.state.send_if_modified(|state| {
            if state.is_down == is_down {
                return false;
            }
            *state = State { is_down, changed_at: Some(Instant::now()), ..*state };
            true
        });
        if !has_changed {
            return;
        }

        let subject = self.subject;
        if let Some(error) = error {
            log::warn!(%error, "{subject} is unavailable; resetting new connections, so that clients use another instance");
        } else {
            log::info!("{subject} is available again");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    };

    use futures::future::join_all;

    use super::*;

    #[derive(Default)]
    struct Dependency {
        is_down: AtomicBool,
        probes: AtomicUsize,
    }

    /// Starts a check whose probes see the dependency's state at their start, and finish after `latency`.
    fn start(latency: Duration) -> (Arc<HealthCheck>, Arc<Dependency>) {
        let check = Arc::new(HealthCheck::new("the test dependency", Schedule::WhileDown));
        let dependency = Arc::new(Dependency::default());
        let handles = (check.clone(), dependency.clone());

        tokio::spawn(async move {
            let probe = || async {
                dependency.probes.fetch_add(1, Relaxed);
                let result = if dependency.is_down.load(Relaxed) { Err(refused()) } else { Ok(()) };
                sleep(latency).await;
                result
            };
            check.run(probe).await;
        });
        handles
    }

    fn refused() -> io::Error {
        io::ErrorKind::ConnectionRefused.into()
    }

    #[tokio::test(start_paused = true)]
    async fn a_healthy_dependency_is_probed_only_for_confirmation_and_once_per_interval() {
        let (check, dependency) = start(Duration::ZERO);
        assert!(check.is_up().await);
        sleep(10 * PROBE_INTERVAL).await;
        assert_eq!(dependency.probes.load(Relaxed), 0);

        for _ in 0..100 {
            assert!(check.is_confirmed_up().await);
        }
        assert_eq!(dependency.probes.load(Relaxed), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_clients_share_probes_and_the_timer_detects_a_recovery() {
        let (check, dependency) = start(Duration::ZERO);
        dependency.is_down.store(true, Relaxed);
        check.mark_down(&refused());

        assert_eq!(join_all((0..20).map(|_| check.is_up())).await, [false; 20]);
        assert_eq!(dependency.probes.load(Relaxed), 1);

        dependency.is_down.store(false, Relaxed);
        sleep(2 * PROBE_INTERVAL).await;
        assert!(!check.state().is_down);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_ignores_a_failed_probe_that_started_before_it_arrived() {
        let (check, dependency) = start(Duration::from_millis(100));
        dependency.is_down.store(true, Relaxed);
        check.mark_down(&refused());
        sleep(Duration::from_millis(50)).await;

        dependency.is_down.store(false, Relaxed);
        assert!(check.is_up().await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_probe_holds_a_client_for_a_limited_time() {
        let (check, _) = start(100 * PROBE_WAIT_MAX);
        check.mark_down(&refused());

        let started = Instant::now();
        assert!(!check.is_up().await);
        assert_eq!(started.elapsed(), PROBE_WAIT_MAX);
    }
}
