//! Which servers of the datacenter do not answer this one, and whose clocks are wrong: any server can tell, whoever leads.

mod latency;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use carrack_authority::{id::NodeId, time::Timestamp};
use tokio::{sync::watch, time::sleep};

pub use self::latency::LatencyMonitor;
use crate::server::context::Context;

/// How often the others are asked.
const ASK_EVERY: Duration = Duration::from_secs(10);
/// A server that was silent for less is one that starts anew.
const SILENT_AFTER: Duration = Duration::from_secs(15);

/// What came of asking the others last.
#[derive(Debug, Default)]
pub struct Silence {
    /// Since when servers have been silent, by the log's time.
    since: Mutex<BTreeMap<NodeId, Timestamp>>,
    /// By how many milliseconds the clocks of servers are ahead of those of a majority, where that is too much.
    wrong_clocks: Mutex<Vec<(NodeId, i64)>>,
    /// The links to other servers that are too slow.
    pub latency: LatencyMonitor,
}

impl Silence {
    /// Those that are not just being restarted, and since when.
    pub fn lasting(&self, now: Timestamp) -> Vec<(NodeId, Timestamp)> {
        let silent = self.since.lock().unwrap_or_else(PoisonError::into_inner);
        let lasting = silent.iter().filter(|(_, since)| now.since(**since) >= SILENT_AFTER);
        lasting.map(|(node, since)| (*node, *since)).collect()
    }

    /// The servers whose clocks are wrong, and by how many milliseconds they are ahead.
    pub fn wrong_clocks(&self) -> Vec<(NodeId, i64)> {
        self.wrong_clocks.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn hear(&self, silent: impl Iterator<Item = NodeId>, now: Timestamp) {
        let mut known = self.since.lock().unwrap_or_else(PoisonError::into_inner);
        *known = silent.map(|node| (node, known.get(&node).copied().unwrap_or(now))).collect();
    }
}

/// Asks the others until `stopped` turns true.
pub async fn listen(context: Arc<Context>, mut stopped: watch::Receiver<bool>) {
    tokio::select! {
        biased;
        _ = stopped.wait_for(|stopped| *stopped) => {}
        () = poll_voters(&context) => {}
        () = context.silence.latency.run(&context.replica) => {}
    }
}

async fn poll_voters(context: &Context) {
    let mut leadership = context.replica.subscribe();
    loop {
        let former = leadership.borrow().leader;
        tokio::select! {
            // Whoever was silent may have come back with the leader. Once consensus has ended, this fails at once each time.
            Ok(_) = leadership.wait_for(|now| now.leader.is_some() && now.leader != former) => {}
            () = sleep(ASK_EVERY) => {}
        }
        let asked_at = context.replica.log_time();
        let answering = context.replica.answering().await;
        let voters = context.replica.subscribe().borrow().membership.voters.clone();
        context.silence.hear(voters.into_iter().filter(|voter| !answering.contains(voter)), asked_at);
        let wrong = context.replica.voters_clocks().await.wrong().collect();
        *context.silence.wrong_clocks.lock().unwrap_or_else(PoisonError::into_inner) = wrong;
        context.metrics.show_silent_servers(context.silence.lasting(context.replica.log_time()).len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_silent_since_it_was_first_missed_and_until_it_answers() {
        let silence = Silence::default();
        let at = |seconds: u64| Timestamp(1_000_000 + seconds * 1000);
        silence.hear([NodeId(2), NodeId(3)].into_iter(), at(0));
        assert_eq!(silence.lasting(at(14)), []);
        silence.hear([NodeId(3)].into_iter(), at(10));
        assert_eq!(silence.lasting(at(20)), [(NodeId(3), at(0))]);
        silence.hear([].into_iter(), at(20));
        assert_eq!(silence.lasting(at(90)), []);
    }
}
