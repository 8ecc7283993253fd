//! Detects that a mesh's proxies keep failing to get certificates from this server.

use std::time::Duration;

use tokio::time::Instant;

/// The number of consecutive failures after which `status` reports a problem.
const SUSTAINED_AFTER: u64 = 5;
/// How long a failure or a success stays relevant. A proxy without a certificate retries much more often.
const WINDOW: Duration = Duration::from_secs(300);
/// Maximum length of a cause, which can quote a proxy's request.
const CAUSE_CHARACTERS_MAX: usize = 400;

/// The failures of one kind since the last success.
#[derive(Debug)]
struct Streak {
    count: u64,
    last_at: Instant,
    cause: String,
}

/// The recent results of one mesh's requests.
#[derive(Debug, Default)]
pub(super) struct RecentFailures {
    refusals: Option<Streak>,
    handshakes: Option<Streak>,
    succeeded_at: Option<Instant>,
}

impl RecentFailures {
    pub(super) fn record_success(&mut self, now: Instant) {
        *self = Self { succeeded_at: Some(now), ..Self::default() };
    }

    pub(super) fn record_refusal(&mut self, cause: &str, now: Instant) {
        extend(&mut self.refusals, cause, now);
    }

    pub(super) fn record_failed_handshake(&mut self, cause: &str, now: Instant) {
        extend(&mut self.handshakes, cause, now);
    }

    /// Describes sustained failures. Anyone can fail a handshake, so those count only while no request succeeds.
    pub(super) fn describe(&self, now: Instant) -> Option<String> {
        let is_sustained = |streak: &&Streak| streak.count >= SUSTAINED_AFTER && now - streak.last_at < WINDOW;
        if let Some(Streak { count, cause, .. }) = self.refusals.as_ref().filter(is_sustained) {
            return Some(format!("the last {count} requests of authenticated proxies were refused: {cause}"));
        }

        let has_succeeded = self.succeeded_at.is_some_and(|at| now - at < WINDOW);
        let Streak { count, cause, .. } = self.handshakes.as_ref().filter(is_sustained).filter(|_| !has_succeeded)?;
        Some(format!("{count} TLS handshakes with the identity service failed, and no request succeeded: {cause}"))
    }
}

fn extend(streak: &mut Option<Streak>, cause: &str, now: Instant) {
    let earlier = streak.as_ref().filter(|streak| now - streak.last_at < WINDOW).map_or(0, |streak| streak.count);
    let cause = cause.chars().take(CAUSE_CHARACTERS_MAX).collect();
    *streak = Some(Streak { count: earlier + 1, last_at: now, cause });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_reported_while_they_are_consecutive_and_recent() {
        let mut failures = RecentFailures::default();
        let now = Instant::now();

        (0..4).for_each(|_| failures.record_refusal("wrong name", now));
        assert_eq!(failures.describe(now), None);

        failures.record_refusal(&"x".repeat(5000), now);
        assert!(failures.describe(now).is_some_and(|text| text.contains("last 5 requests") && text.len() < 500));
        assert_eq!(failures.describe(now + WINDOW), None);

        failures.record_success(now);
        assert_eq!(failures.describe(now), None);
    }

    #[test]
    fn failed_handshakes_are_reported_only_while_no_request_succeeds() {
        let mut failures = RecentFailures::default();
        let now = Instant::now();

        failures.record_success(now);
        (0..5).for_each(|_| failures.record_failed_handshake("wrong anchors", now + WINDOW / 2));

        assert_eq!(failures.describe(now + WINDOW / 2), None);
        assert!(failures.describe(now + WINDOW).is_some_and(|text| text.contains("wrong anchors")));
    }
}
