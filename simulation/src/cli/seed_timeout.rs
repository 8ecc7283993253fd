//! The timeout for a seed's child process. Time that the process spends waiting for a CPU does not count, so a busy
//! machine does not make a seed look stuck.

use std::time::Duration;

/// The time limit for one seed, excluding time spent waiting for a CPU. The slowest seeds need about 100 s.
/// Only this limit detects a host that never yields.
pub(super) const SEED_TIMEOUT: Duration = Duration::from_secs(300);
/// The wall-clock limit for one seed. While the tests run in parallel, a long seed can get as little as a thirtieth of
/// a core for minutes.
const WALL_CLOCK_TIMEOUT: Duration = Duration::from_secs(3600);

/// The result of checking a seed's running process against its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimeoutVerdict {
    /// Check the process again after this duration.
    Wait(Duration),
    /// The process exceeded its time limit: a host never yields, or the simulation is deadlocked.
    Stuck,
    /// The process reached the wall-clock limit because the machine was overloaded. The seed has no result.
    Slow,
}

/// Checks the time limits of a process that started `elapsed` ago and spent `cpu_wait` of that waiting for a CPU.
pub(super) fn check_timeout(elapsed: Duration, cpu_wait: Duration) -> TimeoutVerdict {
    let charged = elapsed.saturating_sub(cpu_wait);
    match SEED_TIMEOUT.checked_sub(charged).filter(|left| !left.is_zero()) {
        None => TimeoutVerdict::Stuck,
        Some(_) if elapsed >= WALL_CLOCK_TIMEOUT => TimeoutVerdict::Slow,
        Some(left) => TimeoutVerdict::Wait(left.min(WALL_CLOCK_TIMEOUT - elapsed)),
    }
}

/// Returns how long a process has been runnable but waiting for a CPU. Only Linux reports this, so the result is zero
/// on other systems.
pub(super) fn cpu_wait_time(process: Option<u32>) -> Duration {
    // `/proc/PID/schedstat` describes only the main thread, which is the thread that runs the simulation.
    let schedstat = process.and_then(|id| std::fs::read_to_string(format!("/proc/{id}/schedstat")).ok());
    schedstat.as_deref().and_then(read_schedstat).unwrap_or_default()
}

/// Parses the time spent waiting for a CPU, in nanoseconds, from the second field of `/proc/PID/schedstat` (Linux,
/// Documentation/scheduler/sched-stats.rst).
fn read_schedstat(text: &str) -> Option<Duration> {
    text.split_whitespace().nth(1)?.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn time_spent_waiting_for_a_cpu_does_not_count_toward_the_timeout() {
        assert_eq!(check_timeout(seconds(0), seconds(0)), TimeoutVerdict::Wait(seconds(300)));
        assert_eq!(check_timeout(seconds(300), seconds(0)), TimeoutVerdict::Stuck);
        assert_eq!(check_timeout(seconds(300), seconds(60)), TimeoutVerdict::Wait(seconds(60)));
        assert_eq!(check_timeout(seconds(3580), seconds(3550)), TimeoutVerdict::Wait(seconds(20)));
        assert_eq!(check_timeout(seconds(3600), seconds(3550)), TimeoutVerdict::Slow);
        assert_eq!(check_timeout(seconds(3600), seconds(3300)), TimeoutVerdict::Stuck);
    }

    #[test]
    fn run_queue_time_is_the_second_schedstat_field() {
        assert_eq!(read_schedstat("7000000000 2500000000 12\n"), Some(Duration::from_millis(2500)));
        assert_eq!(read_schedstat("0"), None);
        #[cfg(target_os = "linux")]
        assert!(std::fs::read_to_string("/proc/self/schedstat").is_ok_and(|text| read_schedstat(&text).is_some()));
    }
}
