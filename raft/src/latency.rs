//! Measures the round-trip time to the other servers. This works without a leader, because high latency can be what
//! prevents an election.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::id::NodeId;
use carrack_proto::raft::ReadClockRequest;
use futures::future::join_all;
use tokio::time::{Instant, timeout};

use crate::{replica::Replica, tuning::Tuning};

/// The timeout of each request that measures a slow link. The first request also opens the connection, which takes two
/// more round trips.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// The number of requests that measure a slow link. The fastest is used, so that a handshake or a short stall is not
/// reported as latency.
const SAMPLES: usize = 4;

/// The links to other servers that are too slow for this server's election timeouts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowLinks {
    /// The measured round-trip time to each of these servers.
    pub round_trips: BTreeMap<NodeId, Duration>,
    /// The longest round-trip time that the current timeouts support.
    pub round_trip_max: Duration,
    /// A minimum election timeout that supports all of these links.
    pub suggested_election_min: Duration,
    /// The matching maximum election timeout.
    pub suggested_election_max: Duration,
}

impl SlowLinks {
    fn new(round_trips: BTreeMap<NodeId, Duration>, tuning: &Tuning) -> Option<Self> {
        let slowest = *round_trips.values().max()?;
        // Three round trips, rounded up to a tenth of a second, leave a margin above `Tuning::round_trip_max`.
        let tenths = u32::try_from((slowest * 3).as_millis().div_ceil(100)).unwrap_or(u32::MAX);
        let election_min = tuning.election_min.max(Duration::from_millis(100) * tenths);

        Some(Self {
            round_trips,
            round_trip_max: tuning.round_trip_max(),
            suggested_election_min: election_min,
            suggested_election_max: tuning.election_max.max(election_min * 2),
        })
    }
}

impl Replica {
    /// Measures the link to every other voter and learner. Returns `None` if no link is too slow. Unreachable servers
    /// are not reported as slow.
    pub async fn measure_slow_links(&self) -> Option<SlowLinks> {
        let addresses = self.subscribe().borrow().membership.addresses.clone();
        let others = addresses.iter().filter(|(node, _)| **node != self.node());
        let probes = others.map(|(node, address)| async move { Some((*node, self.probe(*node, address).await?)) });
        SlowLinks::new(join_all(probes).await.into_iter().flatten().collect(), &self.core.tuning)
    }

    /// Returns the round-trip time to a server if it exceeds the supported maximum.
    async fn probe(&self, node: NodeId, address: &str) -> Option<Duration> {
        let channels = &self.core.channels;
        let limit = self.core.tuning.round_trip_max();

        let sent_at = Instant::now();
        if channels.read_clock(node.0, address).await.is_ok() && sent_at.elapsed() <= limit {
            return None;
        }

        // The timeouts of the shared connection may be shorter than one round trip.
        let mut client = channels.connect_for_probe(node.0, address.to_owned(), PROBE_TIMEOUT);
        let mut fastest = Duration::MAX;
        for _ in 0..SAMPLES {
            let sent_at = Instant::now();
            timeout(PROBE_TIMEOUT, client.read_clock(ReadClockRequest {})).await.ok()?.ok()?;
            fastest = fastest.min(sent_at.elapsed());
            if fastest <= limit {
                return None;
            }
        }
        Some(fastest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_timeouts_support_the_slowest_link() {
        let ms = Duration::from_millis;
        for (heartbeat, min, max) in [(100, 500, 1000), (10, 30, 31), (1000, 3000, 3001), (100, 500, 9000)] {
            let tuning =
                Tuning { heartbeat: ms(heartbeat), election_min: ms(min), election_max: ms(max), ..Tuning::default() };
            assert!(tuning.config().is_ok());
            assert_eq!(SlowLinks::new(BTreeMap::new(), &tuning), None);

            for slowest in [tuning.round_trip_max() + ms(1), ms(4000)] {
                let slow = SlowLinks::new([(NodeId(1), ms(1)), (NodeId(2), slowest)].into(), &tuning).unwrap();
                let election_min = slow.suggested_election_min;
                let election_max = slow.suggested_election_max;
                assert!(Tuning { election_min, election_max, ..tuning.clone() }.round_trip_max() > slowest);
            }
        }
    }
}
