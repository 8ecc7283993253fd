//! Reads the CPU time, bytes written, memory and open files of a process from proc(5).

use std::{fs, io::ErrorKind, path::Path, thread, time::Duration};

use anyhow::Context;

/// The unit of the times in `/proc/<pid>/stat` (`USER_HZ`), which is 100 on Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// The cumulative resource usage of a process.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// User and system time in seconds.
    pub(crate) cpu_seconds: f64,
    /// Bytes sent to the storage layer.
    pub(crate) bytes_written: f64,
}

/// The resident memory of a process.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Memory {
    /// The current resident set size in MiB.
    pub(crate) resident_mib: f64,
    /// The part of the resident set that no file backs, in MiB. The kernel cannot reclaim it, unlike the program's code.
    pub(crate) anonymous_mib: f64,
    /// The peak resident set size in MiB.
    pub(crate) peak_mib: f64,
}

/// Reads the resident memory of a process.
pub(crate) fn memory(process: u32) -> anyhow::Result<Memory> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let mib = |name: &str| -> anyhow::Result<f64> {
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .with_context(|| format!("the process status has no {name}"))?;
        let kib: f64 = line.trim().trim_end_matches(" kB").parse()?;
        Ok(kib / 1024.0)
    };
    Ok(Memory { resident_mib: mib("VmRSS:")?, anonymous_mib: mib("RssAnon:")?, peak_mib: mib("VmHWM:")? })
}

/// Reads the CPU time and the bytes written of a process.
pub(crate) fn usage(process: u32) -> anyhow::Result<Usage> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The second field is the command name in parentheses, and may contain spaces and parentheses.
    let fields: Vec<&str> =
        stat.rsplit_once(')').context("the stat file has no command name")?.1.split_whitespace().collect();
    let ticks = |position: usize| -> anyhow::Result<f64> {
        Ok(fields.get(position).context("the stat file has too few fields")?.parse()?)
    };

    let io = fs::read_to_string(format!("/proc/{process}/io")).unwrap_or_default();
    let written = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));

    Ok(Usage {
        cpu_seconds: (ticks(11)? + ticks(12)?) / TICKS_PER_SECOND,
        bytes_written: written.map_or(Ok(0.0), str::parse)?,
    })
}

/// Returns the total CPU time of `processes` in seconds.
pub(crate) fn cpu_seconds(processes: &[u32]) -> anyhow::Result<f64> {
    processes.iter().map(|process| Ok(usage(*process)?.cpu_seconds)).sum()
}

/// Returns the mean memory of `processes`.
pub(crate) fn mean_memory(processes: &[u32]) -> anyhow::Result<Memory> {
    let all = processes.iter().map(|process| memory(*process)).collect::<anyhow::Result<Vec<_>>>()?;
    let mean = |mib: fn(&Memory) -> f64| all.iter().map(mib).sum::<f64>() / all.len() as f64;

    Ok(Memory {
        resident_mib: mean(|memory| memory.resident_mib),
        anonymous_mib: mean(|memory| memory.anonymous_mib),
        peak_mib: mean(|memory| memory.peak_mib),
    })
}

/// Sleeps for `duration`, and returns the mean CPU use of `processes` in that time, as a percentage of one core.
pub(crate) fn mean_cpu_percent(processes: &[u32], duration: Duration) -> anyhow::Result<f64> {
    let before = cpu_seconds(processes)?;
    thread::sleep(duration);
    Ok((cpu_seconds(processes)? - before) * 100.0 / duration.as_secs_f64() / processes.len() as f64)
}

/// Counts the open file descriptors of a process, including its sockets.
pub(crate) fn open_files(process: u32) -> anyhow::Result<usize> {
    Ok(fs::read_dir(format!("/proc/{process}/fd"))?.count())
}

/// Returns the size of a file, or of all files below a directory, in MiB.
pub(crate) fn disk_mib(path: &Path) -> anyhow::Result<f64> {
    if path.is_dir() {
        return fs::read_dir(path)?.map(|entry| disk_mib(&entry?.path())).sum();
    }
    match path.metadata() {
        // A running server may rename a temporary file after it was listed, so a missing file counts as empty.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0.0),
        metadata => Ok(metadata?.len() as f64 / f64::from(1 << 20)),
    }
}
