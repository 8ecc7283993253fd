//! Polling with exponential backoff and a deadline. AWS creates CAs and certificates asynchronously, after it has
//! responded.

use std::time::Duration;

use tokio::time::{Instant, sleep};

const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// The backoff state and deadline of a polling loop.
pub(crate) struct PollBackoff {
    ends_at: Instant,
    pause: Duration,
}

impl PollBackoff {
    /// Starts a polling loop that times out after `within`.
    pub(crate) fn new(within: Duration) -> Self {
        Self { ends_at: Instant::now() + within, pause: FIRST_PAUSE }
    }

    /// Sleeps until the next attempt. Returns `false` without sleeping if that attempt would be after the deadline.
    pub(crate) async fn wait_for_next_attempt(&mut self) -> bool {
        if Instant::now() + self.pause > self.ends_at {
            return false;
        }
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn patience_ends_in_time_and_pauses_grow() {
        let (began_at, mut asked) = (Instant::now(), 0);
        let mut patience = PollBackoff::new(Duration::from_secs(30));
        while patience.wait_for_next_attempt().await {
            asked += 1;
        }
        let waited = began_at.elapsed();
        assert!(waited <= Duration::from_secs(30) && waited > Duration::from_secs(27), "{waited:?}");
        assert_eq!(asked, 17);
    }
}
