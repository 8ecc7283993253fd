//! The time that a server reports when the agent connects. It reveals a slow host clock before any leaf has been
//! issued.

use std::sync::{Mutex, PoisonError};

use carrack_authority::{issuance::BACKDATING, time::Timestamp};
use tokio::time::Instant;

use super::not_yet_valid::slow_clock_message;

/// The time that a server last reported, and when the agent received it.
#[derive(Debug, Default)]
pub(super) struct ServersTime(Mutex<Option<(Timestamp, Instant)>>);

impl ServersTime {
    pub(super) fn record(&self, time: Timestamp) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((time, Instant::now()));
    }

    /// Returns an error message if this host's clock (`now`) is so far behind that new leaves are not valid here.
    pub(super) fn slow_clock(&self, now: Timestamp) -> Option<String> {
        let (time, heard_at) = (*self.0.lock().unwrap_or_else(PoisonError::into_inner))?;
        let span = time.plus(heard_at.elapsed()).since(now);
        (span > BACKDATING).then(|| slow_clock_message(span))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_is_behind_is_known_before_any_leaf_and_until_it_is_set() {
        let (servers, time) = (ServersTime::default(), Timestamp(1_800_000_000_000));
        let late = Duration::from_secs(30);
        assert_eq!(servers.slow_clock(time), None, "no server has said anything");
        servers.record(time);
        assert_eq!(servers.slow_clock(time.minus(BACKDATING)), None, "a new leaf is valid there");
        let said = servers.slow_clock(time.minus(BACKDATING + late)).unwrap();
        assert!(
            said.contains(&format!(
                "about {} behind",
                carrack_authority::time::format_short_duration(BACKDATING + late)
            )),
            "{said}"
        );
        tokio::time::advance(late).await;
        assert!(servers.slow_clock(time.minus(BACKDATING)).is_some(), "it stands still");
        assert_eq!(servers.slow_clock(time.plus(late)), None, "it was set");
    }
}
