//! Repeats a scenario that a stalled machine has made inconclusive.
//!
//! Some behavior lasts only until one of carrack's own deadlines, such as the wait for a reload hook. If a test reaches
//! its check after that deadline, a failure proves nothing. The test must not pass either, so it starts again.

use std::time::{Duration, Instant};

use crate::wait;

/// The number of inconclusive runs after which a test fails.
const RUNS_MAX: usize = 5;

/// A check failed, but it ran too late for the failure to show a bug. The text describes the failure.
#[derive(Debug)]
pub struct Stalled(String);

/// The earliest time at which one of carrack's own deadlines can expire.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(Instant);

impl Deadline {
    /// Call this before the step that starts carrack's own timer.
    pub fn after(duration: Duration) -> Self {
        Self(wait::now() + duration)
    }

    /// Checks a result that is guaranteed only until the deadline.
    ///
    /// # Panics
    /// Panics if `result` is an error before the deadline.
    #[track_caller]
    pub fn check<T>(self, result: Result<T, String>) -> Result<T, Stalled> {
        check(result, || wait::now() >= self.0)
    }
}

/// Like [`Deadline::check`], for a test that observes the end of the guarantee instead of timing it.
///
/// # Panics
/// Panics if `result` is an error and `is_too_late` returns false.
#[track_caller]
pub fn check<T>(result: Result<T, String>, is_too_late: impl FnOnce() -> bool) -> Result<T, Stalled> {
    match result {
        Ok(value) => Ok(value),
        Err(failure) if is_too_late() => Err(Stalled(failure)),
        Err(failure) => panic!("{failure}"),
    }
}

/// Runs `scenario` until one run passes all of its checks. Each run must start its own servers.
///
/// # Panics
/// Panics if every run is inconclusive.
#[track_caller]
pub fn repeat(mut scenario: impl FnMut() -> Result<(), Stalled>) {
    let mut failures = Vec::new();
    for _ in 0..RUNS_MAX {
        match scenario() {
            Ok(()) => return,
            Err(Stalled(failure)) => failures.push(failure),
        }
    }

    panic!(
        "a check failed after carrack's own deadline in each of {RUNS_MAX} runs. Either the machine is too slow for this \
         test, or the checked behavior is broken:\n{}",
        failures.join("\n")
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure() -> Result<(), String> {
        Err("the check failed".into())
    }

    #[test]
    fn a_late_failure_repeats_the_scenario() {
        let mut results = vec![Ok(()), failure()];

        repeat(|| Deadline::after(Duration::ZERO).check(results.pop().unwrap()));

        assert!(results.is_empty());
    }

    #[test]
    #[should_panic(expected = "in each of 5 runs")]
    fn late_failures_in_every_run_fail_the_test() {
        repeat(|| Deadline::after(Duration::ZERO).check(failure()));
    }

    #[test]
    #[should_panic(expected = "the check failed")]
    fn a_failure_before_the_deadline_fails_the_test_immediately() {
        // The check panics instead of returning a result.
        let _ = Deadline::after(Duration::from_hours(1)).check(failure());
    }
}
