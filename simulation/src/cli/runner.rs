//! Runs seeds in parallel, each in its own child process. The default is one process per CPU core.

use std::{io, path::PathBuf, pin::pin, process::Stdio};

use futures::{Stream, StreamExt, stream};
use tokio::{
    process::Command,
    time::{Instant, timeout},
};

use super::{
    one::RunSpec,
    seed_timeout::{SEED_TIMEOUT, TimeoutVerdict, check_timeout, cpu_wait_time},
};
use crate::world::{Report, shared::Violation};

/// The invariant name that is reported when a seed's process produces no report.
pub(super) const PROCESS: &str = "process";

/// The result of running one seed in a child process.
pub(super) struct RunResult {
    pub(super) spec: RunSpec,
    /// `None` if the machine was too busy for the seed to finish.
    pub(super) report: Option<Report>,
}

impl RunResult {
    /// Returns the first violation, if any.
    pub(super) fn violation(&self) -> Option<&Violation> {
        self.report.as_ref()?.violations.first()
    }
}

/// Runs up to `jobs` simulations in parallel, and yields the results in order of completion.
pub(super) fn run(specs: impl Iterator<Item = RunSpec>, jobs: usize) -> impl Stream<Item = anyhow::Result<RunResult>> {
    stream::iter(specs).map(run_one).buffer_unordered(jobs.max(1))
}

/// Like [`run`], but yields the results in input order.
pub(super) fn run_in_order(
    specs: impl Iterator<Item = RunSpec>,
    jobs: usize,
) -> impl Stream<Item = anyhow::Result<RunResult>> {
    stream::iter(specs).map(run_one).buffered(jobs.max(1))
}

/// Runs one simulation in a child process. The child exits when its standard input closes, so it cannot outlive this
/// process.
pub(super) async fn run_one(spec: RunSpec) -> anyhow::Result<RunResult> {
    let mut command = match &spec.build {
        Some(build) => build.command(),
        None => Command::new(current_executable()?),
    };
    command.args(["one", "--until-input-ends"]).args(spec.arguments()).kill_on_drop(true);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;

    // `wait_with_output` would close the child's standard input, which makes the child exit. Keep it open until the
    // child is done.
    let _input = child.stdin.take();

    let id = child.id();
    let started = Instant::now();
    let mut exit = pin!(child.wait_with_output());
    let mut remaining = SEED_TIMEOUT;
    let output = loop {
        if let Ok(output) = timeout(remaining, &mut exit).await {
            break output?;
        }
        match check_timeout(started.elapsed(), cpu_wait_time(id)) {
            TimeoutVerdict::Wait(longer) => remaining = longer,
            TimeoutVerdict::Slow => return Ok(RunResult { spec, report: None }),
            TimeoutVerdict::Stuck => {
                let text = format!("the seed's process did not exit within {} s", SEED_TIMEOUT.as_secs());
                return Ok(failed(spec, text));
            }
        }
    };

    match serde_json::from_slice(&output.stdout) {
        Ok(report) => Ok(RunResult { spec, report: Some(report) }),
        Err(_) => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let last: String = stderr.lines().rev().take(5).collect::<Vec<_>>().join(" | ");
            Ok(failed(spec, format!("the seed's process exited without a report ({}): {last}", output.status)))
        }
    }
}

/// Returns the path of the running executable. On Linux, the path stays valid even if a build replaces the file.
fn current_executable() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { std::env::current_exe() }
}

fn failed(spec: RunSpec, text: String) -> RunResult {
    let mut report = Report::none(spec.seed);
    report.violations.push(Violation { invariant: PROCESS.into(), text });
    RunResult { spec, report: Some(report) }
}
