//! Limits the rate of requests.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The burst allowance, as a duration at the configured rate. It admits a short spike of requests, but not sustained
/// overload.
const BURST: Duration = Duration::from_secs(1);

/// A virtual-scheduling leaky bucket (GCRA, ITU-T I.371). It stores the theoretical arrival time of the next request.
#[derive(Debug, Default)]
pub struct RateLimiter {
    next: Mutex<Option<Instant>>,
}

impl RateLimiter {
    /// Admits one request, or returns the time to wait before a retry. A rate of 0 means no limit.
    pub fn try_acquire(&self, per_second: u32, now: Instant) -> Result<(), Duration> {
        self.try_acquire_share(per_second, 1, now)
    }

    /// Like [`Self::try_acquire`], for a rate that is split evenly among `servers`.
    pub fn try_acquire_share(&self, per_second: u32, servers: u32, now: Instant) -> Result<(), Duration> {
        if per_second == 0 {
            return Ok(());
        }

        let interval = Duration::from_secs(1) * servers / per_second;
        let mut next = self.next.lock();
        let arrival = next.unwrap_or(now).max(now);
        let burst = BURST.max(interval);
        if arrival + interval > now + burst {
            return Err(arrival + interval - (now + burst));
        }

        *next = Some(arrival + interval);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn server_admits_its_share_of_the_rate_plus_one_second_of_burst() {
        let limiter = RateLimiter::default();
        let start = Instant::now();

        let mut admitted = 0;
        for millisecond in 0..10_000 {
            let now = start + Duration::from_millis(millisecond);
            admitted += u32::from(limiter.try_acquire_share(30, 3, now).is_ok());
        }

        assert!((100..=110).contains(&admitted), "{admitted}");
    }

    #[tokio::test(start_paused = true)]
    async fn request_is_admitted_after_the_returned_retry_delay() {
        let limiter = RateLimiter::default();
        let now = Instant::now();
        while limiter.try_acquire(10, now).is_ok() {}

        let retry_after = limiter.try_acquire(10, now).unwrap_err();
        assert!(limiter.try_acquire(10, now + retry_after / 2).is_err());
        assert_eq!(limiter.try_acquire(10, now + retry_after), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn rate_below_one_per_second_admits_the_first_request_immediately() {
        let limiter = RateLimiter::default();
        let now = Instant::now();
        assert_eq!(limiter.try_acquire_share(1, 5, now), Ok(()));
        assert_eq!(limiter.try_acquire_share(1, 5, now), Err(Duration::from_secs(5)));
    }

    #[tokio::test(start_paused = true)]
    async fn rate_of_zero_disables_the_limit() {
        let limiter = RateLimiter::default();
        assert!((0..10_000).all(|_| limiter.try_acquire_share(0, 3, Instant::now()).is_ok()));
    }
}
