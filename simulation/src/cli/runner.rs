//! Runs seeds in parallel, each in its own child process. The default is one process per CPU core.

use std::{io, path::PathBuf, pin::pin, process::Stdio};

use futures::{Stream, StreamExt, stream};
use tokio::{
    process::Command,
    time::{Instant, timeout},
};

use super::{
    one::RunSpec,
    patience::{SEED_WITHIN, TimeoutVerdict, kept_waiting, opinion},
};
use crate::world::{Report, shared::Violation};

/// What does not hold when the process of a seed gave no report.
pub(super) const PROCESS: &str = "process";

/// The result of running one seed in a child process.
pub(super) struct RunResult {
    pub(super) one: RunSpec,
    /// None: the machine was too busy, and nothing is known of the seed.
    pub(super) report: Option<Report>,
}

impl RunResult {
    /// The first thing that does not hold.
    pub(super) fn violation(&self) -> Option<&Violation> {
        self.report.as_ref()?.violations.first()
    }
}

/// Runs worlds, `jobs` at once; each as it ends.
pub(super) fn run(worlds: impl Iterator<Item = RunSpec>, jobs: usize) -> impl Stream<Item = anyhow::Result<RunResult>> {
    stream::iter(worlds).map(run_one).buffer_unordered(jobs.max(1))
}

/// The same, each in its turn: the first that fails is the first of all.
pub(super) fn run_in_order(
    worlds: impl Iterator<Item = RunSpec>,
    jobs: usize,
) -> impl Stream<Item = anyhow::Result<RunResult>> {
    stream::iter(worlds).map(run_one).buffered(jobs.max(1))
}

/// Runs one world in a process of its own, which ends when this one does: it reads the other end of its standard input.
pub(super) async fn run_one(one: RunSpec) -> anyhow::Result<RunResult> {
    let mut command = match &one.build {
        Some(build) => build.command(),
        None => Command::new(own_program()?),
    };
    command.args(["one", "--until-input-ends"]).args(one.arguments()).kill_on_drop(true);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    // Held until the process has ended; it would be closed before.
    let _input = child.stdin.take();
    let (id, began) = (child.id(), Instant::now());
    let mut ended = pin!(child.wait_with_output());
    let mut patience = SEED_WITHIN;
    let output = loop {
        if let Ok(output) = timeout(patience, &mut ended).await {
            break output?;
        }
        match opinion(began.elapsed(), kept_waiting(id)) {
            TimeoutVerdict::Wait(longer) => patience = longer,
            TimeoutVerdict::Slow => return Ok(RunResult { one, report: None }),
            TimeoutVerdict::Stuck => {
                let text = format!("the process of this seed did not end within {} s", SEED_WITHIN.as_secs());
                return Ok(failed(one, text));
            }
        }
    };
    match serde_json::from_slice(&output.stdout) {
        Ok(report) => Ok(RunResult { one, report: Some(report) }),
        Err(_) => {
            let said = String::from_utf8_lossy(&output.stderr);
            let last: String = said.lines().rev().take(5).collect::<Vec<_>>().join(" | ");
            Ok(failed(one, format!("the process of this seed ended with {}: {last}", output.status)))
        }
    }
}

/// This very program, also when a build has replaced its file since.
fn own_program() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() }
}

fn failed(one: RunSpec, text: String) -> RunResult {
    let mut report = Report::none(one.seed);
    report.violations.push(Violation { invariant: PROCESS.into(), text });
    RunResult { one, report: Some(report) }
}
