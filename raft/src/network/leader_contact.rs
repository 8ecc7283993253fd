//! Tracks when this server last received a message from the leader. openraft keeps reporting an unreachable leader
//! until a new one is elected, which never happens without a quorum.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use carrack_authority::id::NodeId;
use tokio::time::Instant;

/// The last leader that contacted this server, and the time of that contact.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact(Mutex<Option<(NodeId, Instant)>>);

impl LeaderContact {
    /// Records that a message from `leader` has just arrived.
    pub(crate) fn record(&self, leader: NodeId) {
        *self.lock() = Some((leader, Instant::now()));
    }

    /// Returns the time since the last message from `leader`. Returns `None` if there was none, or if another leader
    /// has sent one since.
    pub(crate) fn since(&self, leader: NodeId) -> Option<Duration> {
        let last = *self.lock();
        last.filter(|(last, _)| *last == leader).map(|(_, at)| at.elapsed())
    }

    fn lock(&self) -> MutexGuard<'_, Option<(NodeId, Instant)>> {
        // Lock poisoning is harmless: each update is a single assignment.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_last_leader_counts_and_its_silence_grows() {
        let heard = LeaderContact::default();
        assert_eq!(heard.since(NodeId(1)), None);
        heard.record(NodeId(1));
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!(heard.since(NodeId(1)), Some(Duration::from_secs(3)));
        heard.record(NodeId(2));
        assert_eq!((heard.since(NodeId(1)), heard.since(NodeId(2))), (None, Some(Duration::ZERO)));
    }
}
