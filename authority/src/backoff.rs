//! Exponential backoff for retries. Callers add their own jitter and do their own waiting.

use std::time::Duration;

/// A delay that starts at a minimum and doubles after each failure, up to a maximum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, next: min }
    }

    /// Records a failure, and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = delay.saturating_mul(2).min(self.max);
        delay
    }

    /// Records a success, so that the next delay is the minimum again.
    pub const fn reset(&mut self) {
        self.next = self.min;
    }

    /// Returns the delay after `earlier_failures` consecutive failures and one more, for callers that count failures
    /// themselves.
    pub fn delay_after(self, earlier_failures: u32) -> Duration {
        self.min.saturating_mul(2_u32.saturating_pow(earlier_failures)).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_maximum_and_a_success_resets_it() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_secs()), [1, 2, 4, 5, 5]);
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|failures| backoff.delay_after(failures).as_secs()), [1, 2, 4, 5, 5]);

        backoff.reset();
        assert_eq!(backoff.next_delay().as_secs(), 1);
    }
}
