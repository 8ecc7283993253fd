//! The live output of `carrack dev` during a root rotation: the phase, the sample services' handshake results, and the
//! certificates still under the old root.

use std::{io::Write, sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_base::system::SystemClock;
use carrack_cli::{client::Client, namespace::ServiceNameFormat, output::visible};
use carrack_client::ca::{CaStatus, RotationEntry};
use carrack_startup::Server;
use tokio::time::{Instant, sleep};

use super::{
    CALLER, DevError, SERVICE,
    formation::{Datacenter, POLL_INTERVAL},
    layout::Dev,
};
use crate::cli::{
    ca::{
        rotation_status::fetch_from_primary,
        rotation_watch::{changed_lines, progress, remaining_leaf_lines},
    },
    probe::{ProbeReporter, ProbeResults, Prober, Target},
};

/// Minimum interval between reports within one phase, during which the counters change constantly.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

impl Dev {
    /// Returns the probe targets: the sample service in the first datacenter, and its caller in every other datacenter.
    pub(super) fn targets(&self) -> Vec<Target> {
        let target = |service: &str, position: u8| {
            let service = Name::parse("service", service).expect("the sample service names are valid");
            Target::new(service, self.agent_address(position))
        };

        let last = self.options.datacenters - 1;
        let callers = (last.min(1)..=last).map(|position| target(CALLER, position));
        std::iter::once(target(SERVICE, 0)).chain(callers).collect()
    }

    /// Starts the prober that runs mTLS handshakes between the sample services.
    pub(super) fn prober(&self, token: &str) -> Result<Prober, DevError> {
        let client = self.client(0, Some(token))?;
        let with_client = |target: Target| Ok((target.clone(), client.with_address(target.agent().to_owned())?));
        let workloads = self.targets().into_iter().map(with_client).collect::<Result<_, DevError>>()?;

        let prober = Prober::start(workloads, Arc::new(SystemClock));
        prober.set_quiet(true);
        Ok(prober)
    }

    /// Prints the progress of each rotation until the old root has drained. Runs until the future is dropped.
    pub(super) async fn report_rotations(
        &self,
        primary: &Datacenter,
        prober: &Prober,
        token: &str,
        output: &mut (dyn Write + Send),
    ) -> Result<(), DevError> {
        let client = self.client(0, Some(token))?;
        // A rotation that was in progress at the last shutdown resumes, so check for one first.
        let mut reporter = RotationReporter::begin(&prober.results(), false);

        loop {
            let lines = reporter.poll(&client, prober).await;
            if !lines.is_empty() {
                let text: String = lines.iter().map(|line| format!("{}\n", visible(line))).collect();
                // Ignore write errors: the datacenters keep running if standard output is closed.
                drop(output.write_all(text.as_bytes()).and_then(|()| output.flush()));
            }

            prober.set_quiet(reporter.is_complete);
            if reporter.is_complete {
                while rotation_ids(&primary.servers[self.api_server(0)]) == reporter.ids {
                    sleep(POLL_INTERVAL).await;
                }
                reporter = RotationReporter::begin(&prober.results(), true);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The IDs of the current and the most recent rotation.
type RotationIds = (Option<u64>, Option<u64>);

/// Reads the rotation IDs from the same server that handles the status requests.
fn rotation_ids(server: &Server) -> RotationIds {
    let state = server.context().replica.state();
    let roots = state.state.roots();
    (roots.rotation().map(|rotation| rotation.id.0), roots.last_rotation().map(|last| last.rotation.id.0))
}

/// Tracks the output already printed for one rotation.
struct RotationReporter {
    probes: ProbeReporter,
    /// Whether to report this rotation, even if it has already finished.
    is_reported: bool,
    phase: Option<String>,
    printed: Vec<String>,
    reported_at: Instant,
    /// Whether the last report counted a successful handshake. A phase can begin before the first one.
    has_reported_handshakes: bool,
    is_complete: bool,
    ids: RotationIds,
}

impl RotationReporter {
    fn begin(results: &ProbeResults, is_reported: bool) -> Self {
        Self {
            probes: ProbeReporter::since(results),
            is_reported,
            phase: None,
            printed: Vec::new(),
            reported_at: Instant::now(),
            has_reported_handshakes: false,
            is_complete: false,
            ids: (None, None),
        }
    }

    async fn poll(&mut self, client: &Client, prober: &Prober) -> Vec<String> {
        // Ignore errors, because watching a rotation through a leader failure is an intended use.
        let Ok(status) = fetch_from_primary(client).await else { return Vec::new() };
        self.report(&status, &prober.results(), Instant::now())
    }

    /// Returns the lines to print now. A phase change is reported immediately, and other changes at most once per
    /// second.
    fn report(&mut self, status: &CaStatus, results: &ProbeResults, now: Instant) -> Vec<String> {
        let sample = self.probes.sample(results, now);

        let id_of = |rotation: &Option<RotationEntry>| rotation.as_ref().map(|rotation| rotation.id);
        self.ids = (id_of(&status.rotation), id_of(&status.last_rotation));
        self.is_complete = status.is_rotation_complete();
        self.is_reported |= !self.is_complete;
        if !self.is_reported {
            return Vec::new();
        }

        let mut lines = sample.new_errors.clone();
        let phase = match &status.rotation {
            Some(rotation) => format!("{} {}", rotation.id, rotation.phase),
            None if self.is_complete => "over".to_owned(),
            None => "draining".to_owned(),
        };
        let state: Vec<String> =
            [progress(status, 0.0)].into_iter().chain(remaining_leaf_lines(status, ServiceNameFormat::Bare)).collect();

        let mut printed = self.printed.clone();
        let has_handshakes = sample.succeeded > 0;
        let changed = changed_lines(&state, &mut printed);
        let has_changed = !changed.is_empty() || has_handshakes != self.has_reported_handshakes;
        let is_due = has_changed && now.duration_since(self.reported_at) >= REPORT_INTERVAL;

        if is_due || self.phase.as_ref() != Some(&phase) {
            let (headline, details) = state.split_at(1);
            lines.push(format!("{}; {}", headline[0], sample.line()));
            lines.extend(details.iter().filter(|line| changed.contains(line)).map(|line| format!("  {line}")));
            if self.is_complete {
                lines.extend(self.probes.summary(results).into_iter().skip(1));
            }

            self.phase = Some(phase);
            self.printed = printed;
            self.reported_at = now;
            self.has_reported_handshakes = has_handshakes;
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn status(rotation: Value, last: Value, retired: u64) -> CaStatus {
        let leaves = [json!({ "Datacenter": "dc2", "Current": retired, "Unexpired": 9, "LastNotAfter": null })];
        let root = json!({
            "ID": "aa", "Phase": "retired", "Since": "now", "KeyType": "ec-p256", "NotAfter": "later", "Bridge": null, "Tainted": null,
            "Waits": [], "Leaves": leaves,
        });

        let status = json!({
            "Datacenter": "dc1", "Primary": "dc1", "Halted": false, "Rotation": rotation, "LastRotation": last,
            "RotationPeriod": null, "Roots": [root], "Datacenters": [],
        });
        serde_json::from_value(status).expect("the JSON should be a valid CA status")
    }

    fn rotation(phase: &str) -> Value {
        json!({
            "ID": 7, "Cause": "an operator", "Phase": phase, "FormerRootID": "aa", "RootID": "bb", "BeganAt": "now", "EndedAt": null,
            "Waits": [],
        })
    }

    fn results(succeeded: u64) -> ProbeResults {
        ProbeResults { succeeded, ..ProbeResults::default() }
    }

    fn new_reporter(is_reported: bool) -> (RotationReporter, Instant) {
        let reporter = RotationReporter::begin(&results(100), is_reported);
        let start = reporter.reported_at;
        (reporter, start)
    }

    #[test]
    fn rotation_reports_its_phases_remaining_certificates_and_completion() {
        let (mut reporter, start) = new_reporter(false);
        let at = |millis: u64| start + Duration::from_millis(millis);
        let mut report =
            |millis: u64, succeeded: u64, status: &CaStatus| reporter.report(status, &results(succeeded), at(millis));

        let waiting = status(rotation("waiting"), Value::Null, 0);
        assert_eq!(report(0, 100, &waiting), ["rotation 7: waiting; handshakes: 0 succeeded, 0 failed"]);
        assert_eq!(report(500, 200, &waiting), Vec::<String>::new(), "nothing has changed");

        let draining = |remaining: u64| status(Value::Null, rotation("finished"), remaining);
        assert_eq!(
            report(600, 220, &draining(5)),
            [
                "draining: 5 of 5 certificates still under retired roots; handshakes: 200/s, 120 succeeded, 0 failed",
                "  dc2: 5 certificates in use under aa"
            ]
        );
        assert_eq!(report(700, 230, &draining(4)), Vec::<String>::new(), "the last report was less than a second ago");
        assert_eq!(report(1600, 400, &draining(3)).len(), 2);

        assert_eq!(
            report(1700, 420, &draining(0)),
            [
                "rotation 7 finished: all certificates in use (0) are under the active root; handshakes: 190/s, 320 succeeded, 0 failed"
            ]
        );
        assert!(reporter.is_complete && reporter.ids == (None, Some(7)));
    }

    #[test]
    fn a_phase_that_was_reported_without_handshakes_is_reported_again_with_them() {
        let (mut reporter, start) = new_reporter(false);
        let paused = status(rotation("paused"), Value::Null, 0);
        let mut report =
            |seconds, succeeded| reporter.report(&paused, &results(succeeded), start + Duration::from_secs(seconds));

        assert_eq!(report(0, 100), ["rotation 7: paused; handshakes: 0 succeeded, 0 failed"]);
        assert_eq!(report(1, 100), Vec::<String>::new());
        assert_eq!(report(2, 150), ["rotation 7: paused; handshakes: 50/s, 50 succeeded, 0 failed"]);
        assert_eq!(report(3, 200), Vec::<String>::new());
    }

    #[test]
    fn finished_rotation_is_reported_only_if_it_ran_after_startup() {
        let finished = status(Value::Null, rotation("finished"), 0);

        let (mut at_startup, start) = new_reporter(false);
        assert_eq!(at_startup.report(&finished, &results(100), start), Vec::<String>::new());

        let (mut after_change, start) = new_reporter(true);
        assert_eq!(after_change.report(&finished, &results(100), start).len(), 1);
    }
}
