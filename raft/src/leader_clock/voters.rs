//! Polls the voters' wall clocks over the network.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{id::NodeId, time::Timestamp};
use carrack_ports::WallClock;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::median::ClockReadings;
use crate::{network::PeerChannels, status::Leadership};

/// Time to wait for the remaining voters once a majority has responded. The lower median of two readings is just the
/// earlier one, so a slightly slower third reading is worth waiting for.
const STRAGGLER_WAIT: Duration = Duration::from_millis(300);

/// Polls the wall clocks of the current voters.
#[derive(Clone)]
pub(crate) struct VoterClockPoller {
    pub(crate) me: NodeId,
    pub(crate) channels: Arc<PeerChannels>,
    pub(crate) wall_clock: Arc<dyn WallClock>,
    pub(crate) leadership: watch::Receiver<Leadership>,
}

impl VoterClockPoller {
    /// Reads the wall clock of every reachable voter.
    pub(crate) async fn read_clocks(&self) -> ClockReadings {
        let (voters, addresses) = {
            let leadership = self.leadership.borrow();
            (leadership.membership.voters.clone(), leadership.membership.addresses.clone())
        };
        let mut readings = ClockReadings { voters: voters.len(), responses: Vec::new() };

        let mut polls = self.poll_others(&voters.iter().map(|node| node.0).collect::<Vec<_>>(), &addresses);
        let mut responses: Vec<(u64, Timestamp, Instant)> = Vec::new();
        if voters.contains(&self.me) {
            responses.push((self.me.0, self.wall_clock.now(), Instant::now()));
        }

        let mut deadline = None;
        loop {
            if deadline.is_none() && responses.len() * 2 > readings.voters {
                deadline = Some(Instant::now() + STRAGGLER_WAIT);
            }
            let next = match deadline {
                Some(deadline) => timeout_at(deadline, polls.next()).await.unwrap_or(None),
                None => polls.next().await,
            };
            match next {
                Some(response) => responses.extend(response),
                None => break,
            }
        }

        let now = Instant::now();
        readings.responses = responses
            .into_iter()
            .map(|(node, clock, read_at)| (node, clock.plus(now.duration_since(read_at))))
            .collect();
        readings
    }

    fn poll_others(
        &self,
        voters: &[u64],
        addresses: &BTreeMap<NodeId, String>,
    ) -> FuturesUnordered<impl Future<Output = Option<(u64, Timestamp, Instant)>> + use<>> {
        let others = voters.iter().copied().filter(|node| *node != self.me.0);
        let polls = others.filter_map(|node| {
            let address = addresses.get(&NodeId(node))?.clone();
            let channels = self.channels.clone();
            Some(async move {
                let sent = Instant::now();
                let clock = channels.read_clock(node, &address).await;
                let clock = clock.inspect_err(|status| tracing::debug!(node, status = %carrack_ports::error_chain::describe(status), "cannot read a voter's clock"));

                // The voter read its clock at some point during the round trip. The midpoint is the best estimate.
                let read_at = sent + sent.elapsed() / 2;
                Some((node, Timestamp(clock.ok()?), read_at))
            })
        });
        polls.collect()
    }
}
