//! Formats the result of a simulation run for the terminal.

use super::one::RunSpec;
use crate::world::Report;

/// Formats a run that violated no invariant.
pub(super) fn success(report: &Report) -> String {
    format!(
        "seed {}: passed after {:.1} simulated seconds; {} events, trace {}",
        report.seed,
        seconds(report),
        report.events,
        report.digest
    )
}

/// Formats a failed run, with its violations, its last events and the commands that reproduce it.
pub(super) fn failure(spec: &RunSpec, report: &Report) -> String {
    let mut lines = vec![format!(
        "seed {} FAILED after {:.1} simulated seconds (commit {})",
        report.seed,
        seconds(report),
        commit()
    )];
    lines.extend(report.violations.iter().map(|violation| format!("  {}: {}", violation.invariant, violation.text)));

    let scenario = serde_json::to_string(&spec.scenario()).unwrap_or_else(|error| error.to_string());
    lines.push(format!("  configuration: {scenario}"));

    lines.push(format!("  the last {} events:", report.last_events.len()));
    lines.extend(report.last_events.iter().map(|event| format!("    {event}")));

    lines.push(format!("  to replay: cargo simulate replay {} --trace", spec.arguments().join(" ")));
    lines.push(format!("  to shrink: cargo simulate shrink {}", spec.arguments().join(" ")));
    lines.join("\n")
}

/// Formats a failed run on one line.
pub(super) fn failure_line(spec: &RunSpec, report: &Report) -> String {
    let violations: Vec<String> =
        report.violations.iter().map(|violation| format!("{}: {}", violation.invariant, violation.text)).collect();
    format!(
        "{} FAILED after {:.1} simulated seconds: {}",
        spec.arguments().join(" "),
        seconds(report),
        violations.join("; ")
    )
}

fn seconds(report: &Report) -> f64 {
    std::time::Duration::from_micros(report.simulated_micros).as_secs_f64()
}

/// Returns the commit of the working directory, from `git describe`.
pub(super) fn commit() -> String {
    let output = std::process::Command::new("git").args(["describe", "--always", "--dirty", "--abbrev=12"]).output();
    let text = output
        .ok()
        .filter(|output| output.status.success())
        .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());
    text.unwrap_or_else(|| "unknown".into())
}
