//! The live output of `carrack dev` during a root rotation: the phase, the sample services' handshake results, and the
//! certificates still under the old root.

use std::{io::Write, sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_base::system::SystemClock;
use carrack_client::ca::{CaStatus, RotationEntry};
use carrack_startup::Server;
use tokio::time::{Instant, sleep};

use super::{
    CALLER, DevError, SERVICE,
    formation::{Datacenter, POLL_INTERVAL},
    layout::Dev,
};
use crate::cli::{
    access::namespace::scope::ServiceNameFormat,
    ca::{
        rotation_status::fetch_from_primary,
        rotation_watch::{changed_lines, progress, remaining_leaf_lines},
    },
    client::Client,
    output::visible,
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
        let mut live = RotationReporter::begin(&prober.results(), false);
        loop {
            let lines = live.poll(&client, prober).await;
            if !lines.is_empty() {
                let text: String = lines.iter().map(|line| format!("{}\n", visible(line))).collect();
                // Ignore write errors: the datacenters keep running if standard output is closed.
                drop(output.write_all(text.as_bytes()).and_then(|()| output.flush()));
            }
            prober.set_quiet(live.is_over);
            if live.is_over {
                while rotation_ids(&primary.servers[self.api_server(0)]) == live.numbers {
                    sleep(POLL_INTERVAL).await;
                }
                live = RotationReporter::begin(&prober.results(), true);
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
    (state.state.roots().rotation().map(|it| it.id.0), state.state.roots().last_rotation().map(|it| it.rotation.id.0))
}

/// Tracks the output already printed for one rotation.
struct RotationReporter {
    view: ProbeReporter,
    /// Whether to report this rotation, even if it has already finished.
    is_shown: bool,
    phase: Option<String>,
    shown: Vec<String>,
    reported_at: Instant,
    /// Whether the last report counted a successful handshake. A phase can begin before the first one.
    has_reported_handshakes: bool,
    is_over: bool,
    numbers: RotationIds,
}

impl RotationReporter {
    fn begin(seen: &ProbeResults, is_shown: bool) -> Self {
        Self {
            view: ProbeReporter::since(seen),
            is_shown,
            phase: None,
            shown: Vec::new(),
            reported_at: Instant::now(),
            has_reported_handshakes: false,
            is_over: false,
            numbers: (None, None),
        }
    }

    async fn poll(&mut self, client: &Client, prober: &Prober) -> Vec<String> {
        // Ignore errors, because watching a rotation through a leader failure is an intended use.
        let Ok(status) = fetch_from_primary(client).await else { return Vec::new() };
        self.report(&status, &prober.results(), Instant::now())
    }

    /// Returns the lines to print now. A phase change is reported immediately, and other changes at most once per
    /// second.
    fn report(&mut self, status: &CaStatus, seen: &ProbeResults, now: Instant) -> Vec<String> {
        let look = self.view.sample(seen, now);
        let number = |rotation: &Option<RotationEntry>| rotation.as_ref().map(|rotation| rotation.id);
        self.numbers = (number(&status.rotation), number(&status.last_rotation));
        self.is_over = status.is_rotation_complete();
        self.is_shown |= !self.is_over;
        if !self.is_shown {
            return Vec::new();
        }
        let mut lines = look.news.clone();
        let phase = match &status.rotation {
            Some(rotation) => format!("{} {}", rotation.id, rotation.phase),
            None if self.is_over => "over".to_owned(),
            None => "draining".to_owned(),
        };
        let state: Vec<String> =
            [progress(status, 0.0)].into_iter().chain(remaining_leaf_lines(status, ServiceNameFormat::Bare)).collect();
        let mut shown = self.shown.clone();
        let has_handshakes = look.shaken > 0;
        let changed = changed_lines(&state, &mut shown);
        let has_changed = !changed.is_empty() || has_handshakes != self.has_reported_handshakes;
        let is_due = has_changed && now.duration_since(self.reported_at) >= REPORT_INTERVAL;
        if is_due || self.phase.as_ref() != Some(&phase) {
            let (first, left) = state.split_at(1);
            lines.push(format!("{}; {}", first[0], look.line()));
            lines.extend(left.iter().filter(|line| changed.contains(line)).map(|line| format!("  {line}")));
            if self.is_over {
                lines.extend(self.view.summary(seen).into_iter().skip(1));
            }
            (self.phase, self.shown, self.reported_at) = (Some(phase), shown, now);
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
        serde_json::from_value(status).expect("a status")
    }

    fn rotation(phase: &str) -> Value {
        json!({
            "ID": 7, "Cause": "an operator", "Phase": phase, "FormerRootID": "aa", "RootID": "bb", "BeganAt": "now", "EndedAt": null,
            "Waits": [],
        })
    }

    fn seen(shaken: u64) -> ProbeResults {
        ProbeResults { shaken, ..ProbeResults::default() }
    }

    fn live(is_shown: bool) -> (RotationReporter, Instant) {
        let live = RotationReporter::begin(&seen(100), is_shown);
        let start = live.reported_at;
        (live, start)
    }

    #[test]
    fn a_rotation_is_told_by_its_phases_and_what_is_left_and_its_end() {
        let (mut live, start) = live(false);
        let at = |millis: u64| start + Duration::from_millis(millis);
        let mut told = |millis: u64, shaken: u64, status: &CaStatus| live.report(status, &seen(shaken), at(millis));
        let waiting = status(rotation("waiting"), Value::Null, 0);
        assert_eq!(told(0, 100, &waiting), ["rotation 7: waiting; handshakes: 0 succeeded, 0 failed"]);
        assert_eq!(told(500, 200, &waiting), Vec::<String>::new(), "nothing has changed");
        let draining = |left: u64| status(Value::Null, rotation("finished"), left);
        assert_eq!(
            told(600, 220, &draining(5)),
            [
                "draining: 5 of 5 certificates still under retired roots; handshakes: 200/s, 120 succeeded, 0 failed",
                "  dc2: 5 certificates in use under aa"
            ]
        );
        assert_eq!(told(700, 230, &draining(4)), Vec::<String>::new(), "it was told less than a second ago");
        assert_eq!(told(1600, 400, &draining(3)).len(), 2);
        assert_eq!(
            told(1700, 420, &draining(0)),
            [
                "rotation 7 finished: all certificates in use (0) are under the active root; handshakes: 190/s, 320 succeeded, 0 failed"
            ]
        );
        assert!(live.is_over && live.numbers == (None, Some(7)));
    }

    #[test]
    fn a_phase_that_was_reported_without_handshakes_is_reported_again_with_them() {
        let (mut live, start) = live(false);
        let paused = status(rotation("paused"), Value::Null, 0);
        let mut report = |seconds, shaken| live.report(&paused, &seen(shaken), start + Duration::from_secs(seconds));
        assert_eq!(report(0, 100), ["rotation 7: paused; handshakes: 0 succeeded, 0 failed"]);
        assert_eq!(report(1, 100), Vec::<String>::new());
        assert_eq!(report(2, 150), ["rotation 7: paused; handshakes: 50/s, 50 succeeded, 0 failed"]);
        assert_eq!(report(3, 200), Vec::<String>::new());
    }

    #[test]
    fn one_that_was_over_before_is_not_told_and_one_that_was_too_quick_to_be_seen_is() {
        let over = status(Value::Null, rotation("finished"), 0);
        let (mut before, start) = live(false);
        assert_eq!(before.report(&over, &seen(100), start), Vec::<String>::new());
        let (mut quick, start) = live(true);
        assert_eq!(quick.report(&over, &seen(100), start).len(), 1);
    }
}
