//! A change feed for subscribers that watch many keys of the state at once. Each event lists the keys that one batch of
//! log entries modified.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::outcome::WatchKey;
use tokio::sync::broadcast;

/// Maximum number of events queued for a subscriber. A subscriber that lags further gets `Changed::Everything` and
/// rescans the state, which is cheaper than processing that many events.
const GROUPS_MAX: usize = 256;

/// An event in the state's change feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changed {
    /// The data behind these watch keys has changed.
    Keys(Arc<BTreeSet<WatchKey>>),
    /// Any part of the state may have changed.
    Everything,
}

/// The sending side of the state's change feed.
pub(crate) struct Changing(broadcast::Sender<Changed>);

/// A subscription to the state's change feed. It yields the changes since it was created, in order.
pub struct Changes(broadcast::Receiver<Changed>);

impl Changing {
    pub(crate) fn new() -> Self {
        Self(broadcast::Sender::new(GROUPS_MAX))
    }

    /// Notifies subscribers of the keys that a newly published state version modified. `None` means all keys.
    pub(crate) fn tell(&self, touched: Option<&BTreeSet<WatchKey>>) {
        if self.0.receiver_count() == 0 || touched.is_some_and(BTreeSet::is_empty) {
            return;
        }
        let changed = touched.map_or(Changed::Everything, |touched| Changed::Keys(Arc::new(touched.clone())));
        // Sending fails only if the last subscriber was just dropped.
        drop(self.0.send(changed));
    }

    pub(crate) fn follow(&self) -> Changes {
        Changes(self.0.subscribe())
    }
}

impl Changes {
    /// Waits for the next change, which is already visible in the published state. Returns `None` once the replica has
    /// been dropped.
    pub async fn next(&mut self) -> Option<Changed> {
        match self.0.recv().await {
            Ok(changed) => Some(changed),
            Err(broadcast::error::RecvError::Lagged(_)) => Some(Changed::Everything),
            Err(broadcast::error::RecvError::Closed) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(key: WatchKey) -> BTreeSet<WatchKey> {
        BTreeSet::from([key])
    }

    #[tokio::test]
    async fn a_follower_is_told_each_group_in_order_and_a_slow_one_that_anything_may_have_changed() {
        let changing = Changing::new();
        changing.tell(Some(&keys(WatchKey::Members)));
        let mut changes = changing.follow();
        changing.tell(Some(&keys(WatchKey::Policies)));
        changing.tell(Some(&BTreeSet::new()));
        changing.tell(None);
        assert_eq!(changes.next().await, Some(Changed::Keys(Arc::new(keys(WatchKey::Policies)))));
        assert_eq!(changes.next().await, Some(Changed::Everything));
        for _ in 0..=GROUPS_MAX {
            changing.tell(Some(&keys(WatchKey::Members)));
        }
        assert_eq!(changes.next().await, Some(Changed::Everything));
        drop(changing);
        while changes.next().await.is_some() {}
    }
}
