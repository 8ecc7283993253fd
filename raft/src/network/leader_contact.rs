//! Tracks when this server last received a message from the leader. openraft keeps reporting an unreachable leader
//! until a new one is elected, which never happens without a quorum.

use std::time::Duration;

use carrack_authority::id::NodeId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The last leader that contacted this server, and the time of that contact.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact(Mutex<Option<Contact>>);

#[derive(Clone, Copy, Debug)]
struct Contact {
    leader: NodeId,
    at: Instant,
    /// When this server last released that leader's lease in order to start an early election.
    released_at: Option<Instant>,
}

impl LeaderContact {
    /// Records that a message from `leader` has just arrived.
    pub(crate) fn record(&self, leader: NodeId) {
        let mut last = self.0.lock();
        let released_at = last.filter(|last| last.leader == leader).and_then(|last| last.released_at);
        *last = Some(Contact { leader, at: Instant::now(), released_at });
    }

    /// Returns the time since the last message from `leader`. Returns `None` if there was none, or if another leader
    /// has sent one since.
    pub(crate) fn since(&self, leader: NodeId) -> Option<Duration> {
        let last = *self.0.lock();
        last.filter(|last| last.leader == leader).map(|last| last.at.elapsed())
    }

    /// Records that this server has released the leader's lease.
    pub(crate) fn release_lease(&self) {
        if let Some(last) = &mut *self.0.lock() {
            last.released_at = Some(Instant::now());
        }
    }

    /// Returns whether the leader has sent a message within `lease`, and after this server had released its lease.
    /// openraft does not renew a released lease until the next term.
    pub(crate) fn is_lease_renewed(&self, lease: Duration) -> bool {
        self.0.lock().is_some_and(|last| {
            last.released_at.is_some_and(|released_at| released_at < last.at) && last.at.elapsed() < lease
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn time_since_contact_is_tracked_only_for_the_latest_leader() {
        let contact = LeaderContact::default();
        assert_eq!(contact.since(NodeId(1)), None);

        contact.record(NodeId(1));
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!(contact.since(NodeId(1)), Some(Duration::from_secs(3)));

        contact.record(NodeId(2));
        assert_eq!((contact.since(NodeId(1)), contact.since(NodeId(2))), (None, Some(Duration::ZERO)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_after_a_false_alarm_renews_the_lease() {
        let contact = LeaderContact::default();
        let lease = Duration::from_secs(1);
        contact.record(NodeId(1));

        for _ in 0..2 {
            contact.release_lease();
            assert!(!contact.is_lease_renewed(lease));
            tokio::time::advance(lease / 10).await;
            contact.record(NodeId(1));
            assert!(contact.is_lease_renewed(lease));
        }

        tokio::time::advance(lease).await;
        assert!(!contact.is_lease_renewed(lease));
    }
}
