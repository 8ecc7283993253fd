//! The time that a server reports when the agent connects, and in each heartbeat. It distinguishes a slow host clock from
//! a certificate that was issued while the servers' clocks were ahead.

use std::time::Duration;

use carrack_authority::{issuance::BACKDATING, time::Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::not_yet_valid::slow_clock_message;

/// How long a report can make certificates due. After a disconnection, an outdated report would otherwise make every
/// new certificate due.
const REPORT_TTL: Duration = Duration::from_secs(10);

/// The time that a server last reported, and when the agent received it.
#[derive(Debug, Default)]
pub(super) struct ServersTime(Mutex<Option<(Timestamp, Instant)>>);

impl ServersTime {
    /// Returns whether the time has moved back so far that certificates may be postdated.
    pub(super) fn record(&self, time: Timestamp) -> bool {
        let previous = self.0.lock().replace((time, Instant::now()));
        previous.is_some_and(|(previous_time, _)| previous_time.since(time) > BACKDATING)
    }

    /// Returns whether a certificate is known not to be valid yet by the servers' time.
    pub(super) fn is_postdated(&self, not_before: Timestamp) -> bool {
        let report = *self.0.lock();
        report
            .is_some_and(|(time, received_at)| received_at.elapsed() < REPORT_TTL && not_before > time.plus(REPORT_TTL))
    }

    /// Returns an error message if this host's clock (`now`) is so far behind that new leaves are not valid here.
    pub(super) fn slow_clock(&self, now: Timestamp) -> Option<String> {
        let (time, received_at) = (*self.0.lock())?;
        let span = time.plus(received_at.elapsed()).since(now);
        (span > BACKDATING).then(|| slow_clock_message(span))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_certificate_is_postdated_only_by_a_recent_report() {
        let servers = ServersTime::default();
        let correct_time = Timestamp(1_800_000_000_000);
        let wrong_time = correct_time.plus(Duration::from_secs(7200));

        assert!(!servers.record(wrong_time));
        assert!(!servers.is_postdated(wrong_time));

        assert!(servers.record(correct_time));
        assert!(servers.is_postdated(wrong_time));
        assert!(!servers.is_postdated(correct_time));

        tokio::time::advance(REPORT_TTL).await;
        assert!(!servers.is_postdated(wrong_time));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_clock_is_reported_from_server_time_until_it_is_corrected() {
        let servers = ServersTime::default();
        let time = Timestamp(1_800_000_000_000);
        let late = Duration::from_secs(30);
        assert_eq!(servers.slow_clock(time), None, "no server has reported its time");

        servers.record(time);
        assert_eq!(servers.slow_clock(time.minus(BACKDATING)), None, "backdating covers this skew");
        let message = servers.slow_clock(time.minus(BACKDATING + late)).unwrap();
        assert!(
            message.contains(&format!(
                "about {} behind",
                carrack_authority::time::format_short_duration(BACKDATING + late)
            )),
            "{message}"
        );

        tokio::time::advance(late).await;
        assert!(servers.slow_clock(time.minus(BACKDATING)).is_some(), "the host's clock has stopped");
        assert_eq!(servers.slow_clock(time.plus(late)), None, "the host's clock was corrected");
    }
}
