//! Detects which servers of the datacenter are unreachable from this one, and which have wrong clocks. It runs on every
//! server, not only on the leader.

mod latency;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{id::NodeId, time::Timestamp};
use parking_lot::Mutex;
use tokio::{sync::watch, time::sleep};

pub use self::latency::LatencyMonitor;
use crate::context::ServerContext;

/// Interval between probes of the other servers.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// A server that is unreachable for less than this is assumed to be restarting.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(15);

/// The results of the latest probes of the other servers.
#[derive(Debug, Default)]
pub struct PeerHealth {
    /// The cluster time since which each unreachable server has not responded.
    since: Mutex<BTreeMap<NodeId, Timestamp>>,
    /// The servers whose clocks differ too much from the majority, each with its offset in milliseconds. A positive
    /// offset is ahead.
    wrong_clocks: Mutex<Vec<(NodeId, i64)>>,
    /// The links to other servers that are too slow.
    pub latency: LatencyMonitor,
}

impl PeerHealth {
    /// Returns the servers that have been unreachable for longer than a restart takes, and since when.
    pub fn unreachable_servers(&self, now: Timestamp) -> Vec<(NodeId, Timestamp)> {
        let unreachable = self.since.lock();
        let lasting = unreachable.iter().filter(|(_, since)| now.since(**since) >= UNREACHABLE_AFTER);
        lasting.map(|(node, since)| (*node, *since)).collect()
    }

    /// Returns the servers whose clocks are wrong, each with the milliseconds by which it is ahead.
    pub fn wrong_clocks(&self) -> Vec<(NodeId, i64)> {
        self.wrong_clocks.lock().clone()
    }

    fn record_unreachable(&self, unreachable: impl Iterator<Item = NodeId>, now: Timestamp) {
        let mut known = self.since.lock();
        *known = unreachable.map(|node| (node, known.get(&node).copied().unwrap_or(now))).collect();
    }
}

/// Probes the other servers until `stopped` becomes true.
pub async fn monitor_peers(context: Arc<ServerContext>, mut stopped: watch::Receiver<bool>) {
    tokio::select! {
        biased;
        _ = stopped.wait_for(|stopped| *stopped) => {}
        () = poll_voters(&context) => {}
        () = context.cluster.peer_health.latency.run(&context.replica) => {}
    }
}

async fn poll_voters(context: &ServerContext) {
    let mut leadership = context.replica.subscribe();
    loop {
        let former = leadership.borrow().leader;
        tokio::select! {
            // After a leader change, probe early, because an unreachable server may have returned. Once Raft has shut
            // down, this wait always fails immediately.
            Ok(_) = leadership.wait_for(|current| current.leader.is_some() && current.leader != former) => {}
            () = sleep(PROBE_INTERVAL) => {}
        }

        let probed_at = context.replica.cluster_time();
        let reachable = context.replica.reachable_voters().await;
        let voters = context.replica.subscribe().borrow().membership.voters.clone();
        context
            .cluster
            .peer_health
            .record_unreachable(voters.into_iter().filter(|voter| !reachable.contains(voter)), probed_at);

        let skewed = context.replica.voter_clocks().await.skewed().collect();
        *context.cluster.peer_health.wrong_clocks.lock() = skewed;

        context.metrics.set_unreachable_servers(
            context.cluster.peer_health.unreachable_servers(context.replica.cluster_time()).len(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_is_unreachable_from_its_first_missed_probe_until_it_responds() {
        let health = PeerHealth::default();
        let at = |seconds: u64| Timestamp(1_000_000 + seconds * 1000);

        health.record_unreachable([NodeId(2), NodeId(3)].into_iter(), at(0));
        assert_eq!(health.unreachable_servers(at(14)), []);

        health.record_unreachable([NodeId(3)].into_iter(), at(10));
        assert_eq!(health.unreachable_servers(at(20)), [(NodeId(3), at(0))]);

        health.record_unreachable([].into_iter(), at(20));
        assert_eq!(health.unreachable_servers(at(90)), []);
    }
}
