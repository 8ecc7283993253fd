//! Reports links between the servers of a datacenter whose round-trip time is too high for the Raft timeouts.

use std::time::Duration;

use carrack_authority::State;
use carrack_base::{config::duration, log};
use carrack_raft::{Replica, SlowLinks};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::cluster::quorum_check::name;

/// Interval between measurements.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// A monitor for the round-trip times to the other servers. It holds the result of the last measurement.
#[derive(Debug, Default)]
pub struct LatencyMonitor(Mutex<Option<SlowLinks>>);

impl LatencyMonitor {
    /// Returns the problem that `carrack status` shows while a link is too slow.
    pub fn problem(&self, state: &State) -> Option<String> {
        let slow = self.0.lock().clone()?;
        let links = slow.round_trips.iter();
        let links = links.map(|(node, time)| format!("{} ms to server {}", time.as_millis(), name(state, *node)));
        Some(format!(
            "network latency between the servers is too high: the round-trip time is {}, and the Raft timeouts \
             support up to {} ms. Elections and issuance can fail. Reduce the latency, or set \
             raft.election_timeout_min to {} and raft.election_timeout_max to {} on every server and restart it",
            links.collect::<Vec<_>>().join(", "),
            slow.round_trip_max.as_millis(),
            duration::format(slow.suggested_election_min),
            duration::format(slow.suggested_election_max),
        ))
    }

    /// Measures the latency until the future is dropped, and logs a warning when a link becomes too slow.
    pub(super) async fn run(&self, replica: &Replica) {
        loop {
            sleep(MEASURE_INTERVAL).await;
            let slow = replica.measure_slow_links().await;
            let previous = std::mem::replace(&mut *self.0.lock(), slow);
            if previous.is_none()
                && let Some(problem) = self.problem(&replica.state().state)
            {
                log::warn!("{problem}");
            }
        }
    }
}
