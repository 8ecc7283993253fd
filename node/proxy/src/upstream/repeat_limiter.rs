//! Rate-limits a log line while its cause stays the same. A service without healthy instances fails every connection.

use carrack_base::log_limiter::LogLimiter;
use parking_lot::Mutex;

/// The latest cause, and the limiter of its repetitions.
#[derive(Default)]
pub(super) struct RepeatLimiter(Mutex<(String, LogLimiter)>);

impl RepeatLimiter {
    /// Returns whether to log a failure. A changed cause is always logged.
    pub(super) fn admit(&self, cause: String) -> bool {
        let (latest, limiter) = &mut *self.0.lock();
        if *latest != cause {
            *latest = cause;
            *limiter = LogLimiter::default();
        }

        limiter.admit("repeated").is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_repeated_cause_is_suppressed() {
        let limiter = RepeatLimiter::default();
        assert_eq!(["a", "a", "b", "b"].map(|cause| limiter.admit(cause.into())), [true, false, true, false]);

        tokio::time::advance(Duration::from_secs(10)).await;
        assert!(limiter.admit("b".into()));
    }
}
