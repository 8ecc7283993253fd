//! `carrack ca status --watch` and `carrack ca rotate --watch`: shows a rotation's progress until the old root has
//! drained, along with the results of optional mTLS handshake probes.

use std::{
    io::IsTerminal,
    sync::{Arc, LazyLock},
    time::Duration,
};

use carrack_authority::text::error_text::counted;
use carrack_base::system::SystemClock;
use carrack_cli::{
    client::{Client, connection::warn_of_address},
    error::CliError,
    namespace::ServiceNameFormat,
    output::{Format, Merged, Output, visible},
};
use carrack_client::ca::{CaStatus, describe_phase};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use regex::Regex;
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::rotation_status::{action_lines, awaited_line, fetch_draining, name_format, unattended_lines, wait_lines};
use crate::cli::probe::{ProbeReporter, Prober, Target};

/// How long `--watch` keeps retrying while status requests fail.
const ERROR_GRACE_PERIOD: Duration = Duration::from_secs(30);
/// Time without a renewal after which the remaining agents and servers are named.
const HOLDERS_NAMED_AFTER: Duration = Duration::from_secs(15);
/// Interval between status polls.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for the first handshake of every pair of workloads. A reachable agent returns a certificate within a
/// second.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_secs(5);

/// The flags that select workloads for mTLS handshake probes during a rotation.
#[derive(Args, Clone, Debug, Default)]
pub struct ProbeArguments {
    /// With --watch: a service to probe and the address of its agent. Specify two or more to test mTLS handshakes
    /// between them during the rotation. This command's token must be allowed to request their certificates
    #[arg(
        long,
        value_name = "SERVICE@AGENT_URL",
        env = "CARRACK_PROBE",
        hide_env_values = true,
        value_delimiter = ','
    )]
    probe: Vec<String>,
}

impl ProbeArguments {
    pub(crate) fn is_empty(&self) -> bool {
        self.probe.iter().all(|text| text.trim().is_empty())
    }

    fn start(&self, client: &Client, output: &mut Output<'_>) -> Result<Option<Prober>, CliError> {
        let targets = Target::parse_all(self.probe.iter().map(String::as_str))?;
        if targets.is_empty() {
            return Ok(None);
        }
        for target in &targets {
            warn_of_address("--probe", target.agent(), output);
        }

        let with_client = |target: Target| Ok((target.clone(), client.with_address(target.agent().to_owned())?));
        let workloads = targets.into_iter().map(with_client).collect::<Result<_, CliError>>()?;
        Ok(Some(Prober::start(workloads, Arc::new(SystemClock))))
    }
}

/// The state of a `--watch` session.
pub(crate) struct RotationWatch<'a> {
    client: &'a Client,
    probing: Option<(Prober, ProbeReporter)>,
}

impl<'a> RotationWatch<'a> {
    /// Starts the handshake probes, if any, and waits for their first round.
    pub(crate) async fn start(
        probes: &ProbeArguments,
        client: &'a Client,
        output: &mut Output<'_>,
    ) -> Result<Self, CliError> {
        let prober = probes.start(client, output)?;
        if let Some(prober) = &prober {
            prober.wait_for_round(FIRST_ROUND_TIMEOUT).await;
        }
        Ok(Self { client, probing: prober.map(|prober| (prober, ProbeReporter::default())) })
    }

    /// Prints the rotation's progress whenever it changes, until the rotation has finished. Then prints a summary of
    /// the handshake probes. Fails if the rotation `started` is rolled back.
    pub(crate) async fn run(mut self, started: Option<u64>, output: &mut Output<'_>) -> Result<(), CliError> {
        let outcome = self.poll_until_complete(started, output).await;
        let Some((prober, reporter)) = self.probing else { return outcome };

        let results = prober.results();
        prober.stop().await;
        if output.format() == Format::Table {
            reporter.summary(&results).iter().try_for_each(|line| output.line(line))?;
        }
        outcome
    }

    async fn poll_until_complete(&mut self, started: Option<u64>, output: &mut Output<'_>) -> Result<(), CliError> {
        let mut printed = Vec::new();
        let mut previous_poll = None::<(Instant, u64)>;
        let mut failing_since = None::<Instant>;
        let mut renewed_at = Instant::now();
        let is_terminal = std::io::stdout().is_terminal() && std::io::stderr().is_terminal();
        let mut bar = (output.format() == Format::Table && is_terminal).then(DrainProgressBar::new);

        loop {
            let status = match fetch_draining(self.client).await {
                Ok(status) => status,
                // Tolerate temporary errors, because watching a rotation through a leader failure is an intended use.
                Err(error) if failing_since.get_or_insert_with(Instant::now).elapsed() > ERROR_GRACE_PERIOD => {
                    return Err(error);
                }
                Err(_) => {
                    sleep(POLL_INTERVAL).await;
                    continue;
                }
            };
            failing_since = None;

            let abandoned = status.last_rotation.iter().filter(|last| last.phase == "abandoned");
            if let Some(rotation) =
                status.last_rolled_back.iter().chain(abandoned).find(|rotation| Some(rotation.id) == started)
            {
                return Err(CliError::RolledBack(rotation.id));
            }

            let (handshakes, mut failure_lines, results) = self.handshakes();
            if output.format() == Format::Json {
                output.json(&Merged { base: &status, added: results })?;
            } else {
                let (remaining, total) = status.drain_counts();
                let now = Instant::now();
                let rate = previous_poll.map_or(0.0, |(polled_at, remaining_before)| {
                    remaining_before.saturating_sub(remaining) as f64 / now.duration_since(polled_at).as_secs_f64()
                });
                if status.rotation.is_some()
                    || previous_poll.is_some_and(|(_, remaining_before)| remaining_before != remaining)
                {
                    renewed_at = now;
                }
                previous_poll = Some((now, remaining));

                // The rate differs with every poll, so only the redrawn display has it.
                let rate = if bar.is_some() { rate } else { 0.0 };
                let names = name_format(&status, self.client).await;
                let mut lines: Vec<String> =
                    [progress(&status, rate)].into_iter().chain(remaining_leaf_lines(&status, names)).collect();
                if renewed_at.elapsed() > HOLDERS_NAMED_AFTER {
                    lines.extend(status.roots.iter().filter_map(awaited_line));
                }

                if let Some(bar) = &bar {
                    // No certificate is renewed before the activation.
                    let is_waiting = status.rotation.as_ref().is_some_and(|rotation| rotation.activated_at.is_none());
                    bar.show(if is_waiting { total } else { remaining }, total, &[&lines[..], &handshakes].concat());
                    bar.0.suspend(|| failure_lines.drain(..).try_for_each(|line| output.line(&line)))?;
                }
                if status.is_rotation_complete() {
                    bar = None;
                }
                if bar.is_none() {
                    changed_lines(&lines, &mut printed)
                        .iter()
                        .chain(&failure_lines)
                        .try_for_each(|line| output.line(line))?;
                    output.flush()?;
                }
            }

            if status.is_rotation_complete() {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the handshake status line, messages about new failures, and the same information as JSON.
    fn handshakes(&mut self) -> (Vec<String>, Vec<String>, Option<impl Serialize + use<>>) {
        let Some((prober, reporter)) = &mut self.probing else { return Default::default() };
        let results = prober.results();
        let sample = reporter.sample(&results, Instant::now());
        (vec![sample.line()], sample.new_errors.clone(), Some(json!({ "Handshakes": sample.json(&results) })))
    }
}

/// Returns the lines that differ from those in `printed`, and remembers `lines` for the next call.
pub(crate) fn changed_lines(lines: &[String], printed: &mut Vec<String>) -> Vec<String> {
    // The age of a report grows although nothing happens.
    static AGE: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\([^()]* ago\)").expect("the pattern is valid"));

    let previous =
        std::mem::replace(printed, lines.iter().map(|line| AGE.replace_all(line, "").into_owned()).collect());
    lines.iter().zip(&*printed).filter(|(_, key)| !previous.contains(key)).map(|(line, _)| line.clone()).collect()
}

/// A terminal progress bar that shows the share of in-use certificates under the active root.
struct DrainProgressBar(ProgressBar);

impl DrainProgressBar {
    fn new() -> Self {
        let bar = ProgressBar::new(0);
        let style = ProgressStyle::with_template("{bar:24} {pos}/{len} renewed  {msg}");
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        Self(bar)
    }

    fn show(&self, remaining: u64, total: u64, lines: &[String]) {
        self.0.set_length(total);
        self.0.set_position(total.saturating_sub(remaining));
        self.0.set_message(lines.iter().map(|line| visible(line)).collect::<Vec<_>>().join("\n  "));
    }
}

impl Drop for DrainProgressBar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

/// Formats the rotation's progress as one line. `rate` is the number of certificates per second that move off the
/// retired roots.
pub(crate) fn progress(status: &CaStatus, rate: f64) -> String {
    let (remaining, total) = status.drain_counts();
    let certificates = counted(total, "certificate");
    let prefix = match (status.abandoned_rotation(), &status.last_rotation) {
        (Some(abandoned), _) => format!("rotation {} was rolled back: ", abandoned.id),
        (None, Some(last)) if last.phase == "abandoned" => format!("rotation {} was rolled back: ", last.id),
        (None, Some(last)) => format!("rotation {} {}: ", last.id, visible(&last.phase)),
        (None, None) => String::new(),
    };

    match &status.rotation {
        Some(rotation) if rotation.waits.is_empty() => {
            format!("rotation {}: {}", rotation.id, visible(describe_phase(&rotation.phase)))
        }
        Some(rotation) => {
            format!(
                "rotation {}: {}: {}",
                rotation.id,
                visible(describe_phase(&rotation.phase)),
                visible(&rotation.waits.join("; "))
            )
        }
        None if remaining > 0 && status.is_rotation_complete() => {
            let holders = if status.pod_certificates() > 0 { "pods and other holders" } else { "other holders" };
            format!(
                "{prefix}the connected agents' certificates are under the active root; {holders} have yet to renew \
                 {remaining} of {certificates}"
            )
        }
        None if remaining > 0 && rate > 0.0 => {
            let eta = remaining as f64 / rate;
            format!(
                "draining: {remaining} of {certificates} still under retired roots; {rate:.0}/s, about {eta:.0} s \
                 remaining"
            )
        }
        None if remaining > 0 => format!("draining: {remaining} of {certificates} still under retired roots"),
        None => format!("{prefix}all certificates in use ({total}) are under the active root"),
    }
}

/// Returns one line for each retired root and datacenter, with the number of certificates still in use.
pub(crate) fn remaining_leaf_lines(status: &CaStatus, names: ServiceNameFormat) -> Vec<String> {
    let mut lines = Vec::new();
    for root in status.retired_roots() {
        for leaves in root.leaves.iter().filter(|leaves| leaves.current > 0) {
            let in_use = counted(leaves.current, "certificate");
            lines.push(format!("{}: {in_use} in use under {}", visible(&leaves.datacenter), visible(&root.id)));
        }
    }
    lines.extend(status.roots.iter().flat_map(|root| unattended_lines(root, names)));

    if status.is_rotation_complete() {
        lines.extend(wait_lines(status, false));
        lines.extend(action_lines(status, false));
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn remaining_leaf_lines(status: &CaStatus) -> Vec<String> {
        super::remaining_leaf_lines(status, ServiceNameFormat::default())
    }

    fn status(rotation: serde_json::Value, retired: [u64; 2]) -> CaStatus {
        let leaves = |counts: [u64; 2]| {
            let entry = |name: &str, current: u64| json!({ "Datacenter": name, "Current": current, "Unexpired": 99, "LastNotAfter": null });
            [entry("dc1", counts[0]), entry("dc2\u{1b}", counts[1])]
        };
        let root = |id: &str, phase: &str, counts: [u64; 2]| {
            json!({
                "ID": id, "Phase": phase, "Since": "now", "KeyType": "ec-p256", "NotAfter": "later", "Bridge": null, "Tainted": null,
                "Waits": [], "Leaves": leaves(counts),
            })
        };

        let status = json!({
            "Datacenter": "dc1", "Primary": "dc1", "Halted": false, "Rotation": rotation, "LastRotation": null,
            "RotationPeriod": null, "Roots": [root("aa", "active", [5, 6]), root("bb", "retired", retired)], "Datacenters": [],
        });
        serde_json::from_value(status).expect("the JSON should be a valid CA status")
    }

    #[test]
    fn remaining_certificates_are_listed_per_retired_root_and_datacenter() {
        let draining = status(json!(null), [0, 14]);

        assert_eq!(remaining_leaf_lines(&draining), ["dc2?: 14 certificates in use under bb"]);
        assert!(!draining.is_rotation_complete());
        assert_eq!(progress(&draining, 0.0), "draining: 14 of 25 certificates still under retired roots");

        assert_eq!(remaining_leaf_lines(&status(json!(null), [3, 14])).len(), 2);
        assert_eq!(remaining_leaf_lines(&status(json!(null), [0, 0])), Vec::<String>::new());
    }

    #[test]
    fn without_a_terminal_only_changed_lines_are_printed() {
        let mut printed = Vec::new();
        let mut poll = |lines: [&str; 2]| changed_lines(&lines.map(String::from), &mut printed);

        assert_eq!(poll(["waiting: dc2 (last report 1s ago)", "dc1: 5 in use"]).len(), 2);
        assert_eq!(poll(["waiting: dc2 (last report 2s ago)", "dc1: 5 in use"]), [""; 0]);
        assert_eq!(poll(["waiting: dc2 (last report 3s ago)", "dc1: 4 in use"]), ["dc1: 4 in use"]);
    }
}
