//! Polls a condition until it holds or a timeout expires. Tests must not depend on the polling interval.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

/// The default timeout. A healthy cluster meets most conditions in about a second, but the machine may be busy. After a
/// server restart, a root rotation can wait 60 s for agents to reconnect, so this is twice that.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(120);
/// The minimum and maximum pause between two checks of a condition.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Returns the pause before the next attempt, after waiting for `elapsed`. It grows with the wait, because polling an
/// unoptimized server every 20 ms takes a third of a core away from the other tests.
fn pause_after(elapsed: Duration) -> Duration {
    (elapsed / 4).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Polls `check` until it returns `Ok`, and returns the value. `what` completes the phrase "waiting for".
///
/// # Panics
/// Panics after [`DEFAULT_TIMEOUT`]. The message includes `what` and the last error.
#[track_caller]
pub fn until<T>(what: &str, check: impl FnMut() -> Result<T, String>) -> T {
    until_within(what, DEFAULT_TIMEOUT, check)
}

/// Like [`until`], with a custom timeout.
///
/// # Panics
/// Panics after `timeout`. The message includes `what` and the last error.
#[track_caller]
pub fn until_within<T>(what: &str, timeout: Duration, mut check: impl FnMut() -> Result<T, String>) -> T {
    let start = now();
    loop {
        match check() {
            Ok(found) => return found,
            Err(reason) if start.elapsed() >= timeout => {
                panic!("timed out after {timeout:?} waiting for {what}; last error: {reason}")
            }
            Err(_) => std::thread::sleep(pause_after(start.elapsed())),
        }
    }
}

/// Returns the real monotonic time. Tests of real processes cannot use a simulated clock.
#[expect(clippy::disallowed_methods, reason = "real processes run in real time")]
pub fn now() -> Instant {
    Instant::now()
}

/// `Ok` if the condition holds, else the reason.
pub fn holds(condition: bool, reason: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(reason()) }
}

/// Reads a file that another process writes in place. Fails until the file ends with a line break, because a shell
/// creates a file before it writes the first line. A hook that writes several lines must rename its file instead.
pub fn complete_lines(path: impl AsRef<Path>) -> Result<String, String> {
    let path = path.as_ref();
    let text = fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;

    holds(text.ends_with('\n'), || format!("{} is incomplete: {text:?}", path.display()))?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_is_polled_until_it_holds() {
        let mut attempts = 0;
        let found = until("three attempts", || {
            attempts += 1;
            if attempts == 3 { Ok(attempts) } else { Err(format!("only {attempts}")) }
        });
        assert_eq!(found, 3);
    }

    #[test]
    fn a_partly_written_file_is_not_accepted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, is_complete) in [("", false), ("a\nb", false), ("a\nb\n", true)] {
            fs::write(&file, text).unwrap();
            assert_eq!(complete_lines(&file).is_ok(), is_complete, "{text:?}");
        }
    }

    #[test]
    #[should_panic(expected = "for the impossible; last error: never")]
    fn a_timeout_reports_the_last_error() {
        until_within::<()>("the impossible", Duration::ZERO, || Err("never".into()));
    }
}
