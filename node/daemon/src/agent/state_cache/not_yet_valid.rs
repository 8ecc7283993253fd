//! A new leaf that has not begun by this host's clock: that is behind the servers', or theirs are ahead for a moment.

use std::{
    sync::{Mutex, PoisonError},
    time::Duration,
};

use carrack_authority::{issuance::BACKDATING, time::Timestamp};
use tokio::time::Instant;

/// So long such a leaf is believed, and none is asked for in vain. The servers' clocks may be right by then.
const BELIEVED_FOR: Duration = Duration::from_secs(60);

/// When the last new leaf begins, if it had not begun, and when it came.
#[derive(Debug, Default)]
pub(super) struct EarlyLeaf(Mutex<Option<(Timestamp, Instant)>>);

impl EarlyLeaf {
    /// Notes when a new leaf begins; whether it has begun by this host's clock, which shows `now`.
    pub(super) fn has_begun(&self, not_before: Timestamp, now: Timestamp) -> bool {
        let has_begun = not_before <= now;
        let early = (!has_begun).then(|| (not_before, Instant::now()));
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = early;
        has_begun
    }

    /// What is wrong with this host's clock, which shows `now`.
    pub(super) fn slow_clock(&self, now: Timestamp) -> Option<String> {
        let early = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (not_before, _) = early.filter(|(_, came_at)| came_at.elapsed() < BELIEVED_FOR)?;
        let early = not_before.since(now);
        // Leaves begin so long before they are made.
        (!early.is_zero()).then(|| behind(early + BACKDATING))
    }
}

/// What is wrong with a host's clock that is so far behind.
pub(super) fn behind(span: Duration) -> String {
    format!(
        "this host's clock is about {} behind that of the servers: a new leaf is not valid here yet; set the clock (`timedatectl` shows \
         whether it is synchronised)",
        carrack_authority::time::readable(span)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_leaf_that_begins_hours_later_is_asked_for_again_after_a_minute() {
        let (early, now) = (EarlyLeaf::default(), Timestamp(1_800_000_000_000));
        assert!(early.has_begun(now, now) && early.slow_clock(now).is_none());
        assert!(!early.has_begun(now.plus(BELIEVED_FOR * 300), now));
        let said = early.slow_clock(now).unwrap();
        assert!(said.contains("about 5h1m behind"), "{said}");
        tokio::time::advance(BELIEVED_FOR).await;
        assert_eq!(early.slow_clock(now), None, "the servers' clocks may have been ahead, and be right now");
    }
}
