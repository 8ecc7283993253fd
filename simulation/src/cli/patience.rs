//! The timeout for a seed's child process. Time that the process spends waiting for a CPU does not count, so a busy
//! machine does not make a seed look stuck.

use std::time::Duration;

/// How long a seed may take, of the time that counts: many times what the longest need. A host that never yields is
/// found by this alone.
pub(super) const SEED_WITHIN: Duration = Duration::from_secs(90);
/// How long it is waited for at all. Beside the tests, a long seed gets a thirtieth of a core for minutes.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(3600);

/// The result of checking a seed's running process against its timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimeoutVerdict {
    /// Look again after this time.
    Wait(Duration),
    /// It does not end: a host never yields, or everything waits for something that does not come.
    Stuck,
    /// The machine was too busy to tell.
    Slow,
}

/// What to think of a process that began so long ago, and was kept waiting for a processor for so long of that.
pub(super) fn opinion(passed: Duration, kept_waiting: Duration) -> TimeoutVerdict {
    let counts = passed.saturating_sub(kept_waiting);
    match SEED_WITHIN.checked_sub(counts).filter(|left| !left.is_zero()) {
        None => TimeoutVerdict::Stuck,
        Some(_) if passed >= GIVEN_UP_AFTER => TimeoutVerdict::Slow,
        Some(left) => TimeoutVerdict::Wait(left.min(GIVEN_UP_AFTER - passed)),
    }
}

/// For how long a process was ready and had no processor. Where the system does not tell (all but Linux), all time
/// counts.
pub(super) fn kept_waiting(process: Option<u32>) -> Duration {
    // Of its first thread, which is the one that the world runs in.
    let told = process.and_then(|id| std::fs::read_to_string(format!("/proc/{id}/schedstat")).ok());
    told.as_deref().and_then(read_schedstat).unwrap_or_default()
}

/// The second number of three: the time on a run queue, in nanoseconds (Linux,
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
    fn a_seed_that_had_its_time_is_stuck_and_one_that_was_kept_waiting_is_not() {
        assert_eq!(opinion(seconds(0), seconds(0)), TimeoutVerdict::Wait(seconds(90)));
        assert_eq!(opinion(seconds(90), seconds(0)), TimeoutVerdict::Stuck);
        assert_eq!(opinion(seconds(90), seconds(60)), TimeoutVerdict::Wait(seconds(60)));
        assert_eq!(opinion(seconds(3580), seconds(3550)), TimeoutVerdict::Wait(seconds(20)));
        assert_eq!(opinion(seconds(3600), seconds(3550)), TimeoutVerdict::Slow);
        assert_eq!(opinion(seconds(3600), seconds(3500)), TimeoutVerdict::Stuck);
    }

    #[test]
    fn the_time_on_a_run_queue_is_the_second_number() {
        assert_eq!(read_schedstat("7000000000 2500000000 12\n"), Some(Duration::from_millis(2500)));
        assert_eq!(read_schedstat("0"), None);
        #[cfg(target_os = "linux")]
        assert!(std::fs::read_to_string("/proc/self/schedstat").is_ok_and(|text| read_schedstat(&text).is_some()));
    }
}
