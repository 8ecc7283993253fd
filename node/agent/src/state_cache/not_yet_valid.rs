//! Detects a new leaf that is not yet valid by this host's clock. Either that clock is behind the servers', or their
//! clocks are temporarily ahead.

use std::time::Duration;

use carrack_authority::{issuance::BACKDATING, time::Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

/// After receiving a leaf that is not yet valid, the agent requests no leaves for this long. The servers' clocks may be
/// correct again by then.
const SKEW_EVIDENCE_TTL: Duration = Duration::from_secs(60);

/// The `not_before` and the arrival time of the latest leaf, if it was not yet valid on arrival.
#[derive(Debug, Default)]
pub(super) struct NotYetValidLeaf(Mutex<Option<(Timestamp, Instant)>>);

impl NotYetValidLeaf {
    /// Records a new leaf's `not_before`, and returns whether the leaf is valid at `now` on this host's clock.
    pub(super) fn record_leaf(&self, not_before: Timestamp, now: Timestamp) -> bool {
        let is_valid = not_before <= now;
        let evidence = (!is_valid).then(|| (not_before, Instant::now()));
        *self.0.lock() = evidence;
        is_valid
    }

    /// Returns an error message if the latest leaf shows that this host's clock (`now`) is behind.
    pub(super) fn slow_clock(&self, now: Timestamp) -> Option<String> {
        let evidence = *self.0.lock();
        let (not_before, _) = evidence.filter(|(_, received_at)| received_at.elapsed() < SKEW_EVIDENCE_TTL)?;
        let until_valid = not_before.since(now);
        // Leaves are backdated, so the actual skew is larger by that amount.
        (!until_valid.is_zero()).then(|| slow_clock_message(until_valid + BACKDATING))
    }
}

/// Returns the error message for a host clock that is `span` behind the servers.
pub(super) fn slow_clock_message(span: Duration) -> String {
    format!(
        "this host's clock is about {} behind the servers' clocks, so a new certificate is not valid here yet; \
         correct the clock (`timedatectl` shows whether it is synchronised)",
        carrack_authority::time::format_short_duration(span)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn not_yet_valid_leaf_reports_a_slow_clock_for_one_minute() {
        let detector = NotYetValidLeaf::default();
        let now = Timestamp(1_800_000_000_000);
        assert!(detector.record_leaf(now, now) && detector.slow_clock(now).is_none());

        assert!(!detector.record_leaf(now.plus(SKEW_EVIDENCE_TTL * 300), now));
        let message = detector.slow_clock(now).unwrap();
        assert!(message.contains("about 5h1m behind"), "{message}");

        tokio::time::advance(SKEW_EVIDENCE_TTL).await;
        assert_eq!(detector.slow_clock(now), None, "the servers' clocks may have been corrected since");
    }
}
