//! Rate-limits log lines about failures that can repeat with every request.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// Minimum interval between two log lines with the same reason.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A per-reason rate limiter for log lines. It stores the time of the last line and the number of lines suppressed
/// since. Reasons are constants, so the map is bounded.
#[derive(Debug, Default)]
pub struct LogLimiter(Mutex<BTreeMap<&'static str, (Instant, u64)>>);

impl LogLimiter {
    /// Returns `None` if the line must be suppressed, or else the number of lines suppressed since the previous one.
    pub fn admit(&self, reason: &'static str) -> Option<u64> {
        let mut reasons = self.0.lock();
        if let Some((_, suppressed)) =
            reasons.get_mut(reason).filter(|(logged_at, _)| logged_at.elapsed() < LOG_INTERVAL)
        {
            *suppressed += 1;
            return None;
        }

        Some(reasons.insert(reason, (Instant::now(), 0)).map_or(0, |(_, suppressed)| suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_reason_is_logged_once_per_interval_with_the_suppressed_count() {
        let limiter = LogLimiter::default();
        assert_eq!(["a", "a", "b", "a"].map(|reason| limiter.admit(reason)), [Some(0), None, Some(0), None]);

        tokio::time::advance(LOG_INTERVAL).await;
        assert_eq!(["a", "a", "b"].map(|reason| limiter.admit(reason)), [Some(2), None, Some(0)]);
    }
}
