//! A change feed for subscribers that watch many keys of the state at once. Each event lists the keys that one batch of
//! log entries modified.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::outcome::WatchKey;
use tokio::sync::broadcast;

/// Maximum number of events queued for a subscriber. A subscriber that lags further gets `StateChange::Everything` and
/// rescans the state, which is cheaper than processing that many events.
const QUEUED_CHANGES_MAX: usize = 256;

/// An event in the state's change feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateChange {
    /// The data behind these watch keys has changed.
    Keys(Arc<BTreeSet<WatchKey>>),
    /// Any part of the state may have changed.
    Everything,
}

/// The sending side of the state's change feed.
pub(crate) struct ChangeFeed(broadcast::Sender<StateChange>);

/// A subscription to the state's change feed. It yields the changes since it was created, in order.
pub struct ChangeSubscription(broadcast::Receiver<StateChange>);

impl ChangeFeed {
    pub(crate) fn new() -> Self {
        Self(broadcast::Sender::new(QUEUED_CHANGES_MAX))
    }

    /// Notifies subscribers of the keys that a newly published state version modified. `None` means all keys.
    pub(crate) fn notify(&self, touched: Option<&BTreeSet<WatchKey>>) {
        if self.0.receiver_count() == 0 || touched.is_some_and(BTreeSet::is_empty) {
            return;
        }

        let changed = touched.map_or(StateChange::Everything, |touched| StateChange::Keys(Arc::new(touched.clone())));
        // Sending fails only if the last subscriber was just dropped.
        drop(self.0.send(changed));
    }

    pub(crate) fn subscribe(&self) -> ChangeSubscription {
        ChangeSubscription(self.0.subscribe())
    }
}

impl ChangeSubscription {
    /// Waits for the next change, which is already visible in the published state. Returns `None` once the replica has
    /// been dropped.
    pub async fn next(&mut self) -> Option<StateChange> {
        match self.0.recv().await {
            Ok(changed) => Some(changed),
            Err(broadcast::error::RecvError::Lagged(_)) => Some(StateChange::Everything),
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
    async fn subscriber_gets_changes_in_order_and_everything_after_lagging() {
        let feed = ChangeFeed::new();
        feed.notify(Some(&keys(WatchKey::Members)));
        let mut changes = feed.subscribe();

        feed.notify(Some(&keys(WatchKey::Policies)));
        feed.notify(Some(&BTreeSet::new()));
        feed.notify(None);
        assert_eq!(changes.next().await, Some(StateChange::Keys(Arc::new(keys(WatchKey::Policies)))));
        assert_eq!(changes.next().await, Some(StateChange::Everything));

        for _ in 0..=QUEUED_CHANGES_MAX {
            feed.notify(Some(&keys(WatchKey::Members)));
        }
        assert_eq!(changes.next().await, Some(StateChange::Everything));

        drop(feed);
        while changes.next().await.is_some() {}
    }
}
