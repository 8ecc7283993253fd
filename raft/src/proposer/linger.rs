//! Briefly delays a batch under load, so that more proposals share its messages and disk syncs.
//!
//! A commit costs far more CPU than a certificate. The clients of a completed batch tend to send their next
//! requests right away, but without a delay they always miss the next batch.

use std::time::Duration;

use tokio::time::Instant;

use super::ENTRY_PROPOSALS_MAX;

/// With fewer concurrent proposals than this, a batch is never delayed.
const CONCURRENCY_MIN: usize = 16;
/// The longest delay. It applies if a commit takes even longer, such as over a slow link.
const DELAY_MAX: Duration = Duration::from_millis(10);

/// The condition for dispatching the next batch: enough proposals, or a deadline.
#[derive(Clone, Copy, Debug)]
pub(super) struct Linger {
    proposals: usize,
    pub(super) deadline: Instant,
}

impl Linger {
    /// Plans the delay after a batch that took `commit_time`. `concurrency` counts its proposals and the queued ones.
    pub(super) fn after_batch(concurrency: usize, commit_time: Duration, now: Instant) -> Option<Self> {
        (concurrency >= CONCURRENCY_MIN).then(|| Self {
            // Waiting for the slowest clients would leave the CPU idle.
            proposals: (concurrency * 3 / 4).min(ENTRY_PROPOSALS_MAX),
            deadline: now + commit_time.min(DELAY_MAX),
        })
    }

    pub(super) fn is_over(self, queued: usize, now: Instant) -> bool {
        queued >= self.proposals || now >= self.deadline
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_batch_is_delayed_only_under_load_and_for_a_bounded_time() {
        let now = Instant::now();
        let commit_time = Duration::from_millis(2);
        assert!(Linger::after_batch(CONCURRENCY_MIN - 1, commit_time, now).is_none());

        let linger = Linger::after_batch(64, commit_time, now).unwrap();
        assert!(!linger.is_over(47, now));
        assert!(linger.is_over(48, now) && linger.is_over(1, now + commit_time));

        let overloaded = Linger::after_batch(5000, Duration::from_secs(1), now).unwrap();
        assert!(overloaded.is_over(ENTRY_PROPOSALS_MAX, now) && overloaded.is_over(1, now + DELAY_MAX));
    }
}
