//! Polling with exponential backoff and a deadline. AWS creates CAs and certificates asynchronously, after it has
//! responded.

use std::time::Duration;

use tokio::time::{Instant, sleep};

const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// The backoff state and deadline of a polling loop.
pub(crate) struct PollBackoff {
    deadline: Instant,
    pause: Duration,
}

impl PollBackoff {
    /// Starts a polling loop that times out after `timeout`.
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { deadline: Instant::now() + timeout, pause: FIRST_PAUSE }
    }

    /// Sleeps until the next attempt. Returns `false` without sleeping if that attempt would be after the deadline.
    pub(crate) async fn wait_for_next_attempt(&mut self) -> bool {
        if Instant::now() + self.pause > self.deadline {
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
    async fn polling_backs_off_and_stops_before_the_deadline() {
        let started_at = Instant::now();
        let mut attempts = 0;
        let mut backoff = PollBackoff::new(Duration::from_secs(30));

        while backoff.wait_for_next_attempt().await {
            attempts += 1;
        }

        let waited = started_at.elapsed();
        assert!(waited <= Duration::from_secs(30) && waited > Duration::from_secs(27), "{waited:?}");
        assert_eq!(attempts, 17);
    }
}
