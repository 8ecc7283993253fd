//! Publishes the applied state to readers. A new, consistent version is published after each batch of log entries, and
//! readers can wait for a later version.

use std::sync::Arc;

use arc_swap::ArcSwap;
use carrack_authority::{id::Revision, outcome::WatchKey, state::State, time::Timestamp};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::{
    changes::{ChangeFeed, ChangeSubscription},
    watch::{TooManyWatchers, Watchers},
};

/// An immutable version of the replicated state. The state is cheap to clone.
///
/// Drop it before a long wait. An old version keeps every record and map node that has been replaced since, which under
/// load soon amounts to another copy of each changing table.
#[derive(Debug)]
pub struct AppliedState {
    /// Index of the last applied log entry.
    pub index: u64,
    /// Term of the last applied log entry.
    pub term: u64,
    pub state: State,
    /// When this version was published on this server.
    pub published_at: Instant,
}

impl AppliedState {
    /// Returns the current cluster time: the time of the last applied entry plus the monotonic time since it was
    /// published.
    pub fn cluster_time(&self) -> Timestamp {
        self.state.now().plus(self.published_at.elapsed())
    }
}

/// Holds the latest applied state. The state machine publishes new versions, and readers load or wait for them.
pub(crate) struct StatePublisher {
    current: ArcSwap<AppliedState>,
    index: watch::Sender<u64>,
    watchers: Watchers,
    change_feed: ChangeFeed,
}

impl StatePublisher {
    pub(crate) fn new(index: u64, term: u64, state: State) -> Self {
        let first = AppliedState { index, term, state, published_at: Instant::now() };
        Self {
            current: ArcSwap::from_pointee(first),
            index: watch::Sender::new(index),
            watchers: Watchers::default(),
            change_feed: ChangeFeed::new(),
        }
    }

    pub(crate) fn current(&self) -> Arc<AppliedState> {
        self.current.load_full()
    }

    /// Publishes a new version of the state and wakes the watchers of the modified keys in `touched`. If `touched` is
    /// `None`, all watchers are woken.
    pub(crate) fn publish(
        &self,
        index: u64,
        term: u64,
        state: State,
        touched: Option<&std::collections::BTreeSet<WatchKey>>,
    ) {
        self.current.store(Arc::new(AppliedState { index, term, state, published_at: Instant::now() }));
        self.index.send_replace(index);

        match touched {
            Some(touched) => self.watchers.wake(touched),
            None => self.watchers.wake_all(),
        }
        self.change_feed.notify(touched);
    }

    /// Subscribes to future state changes.
    pub(crate) fn changes(&self) -> ChangeSubscription {
        self.change_feed.subscribe()
    }

    /// Waits until log entry `index` is applied and returns the current state. Returns `None` if the deadline passes
    /// first.
    pub(crate) async fn wait_index(&self, index: u64, deadline: Instant) -> Option<Arc<AppliedState>> {
        let mut applied = self.index.subscribe();
        let reached = timeout_at(deadline, applied.wait_for(|applied| *applied >= index)).await;
        reached.is_ok().then(|| self.current())
    }

    /// Waits until `key` has been modified at a revision later than `after`, or until the deadline. Returns the current
    /// state in both cases.
    pub(crate) async fn wait_key(
        &self,
        key: WatchKey,
        after: Revision,
        deadline: Instant,
    ) -> Result<Arc<AppliedState>, TooManyWatchers> {
        loop {
            // Register before checking the state, so that a change in between is not missed.
            let watch = self.watchers.register(key)?;
            let modified = self.current().state.modified(&key);
            if modified > after || timeout_at(deadline, watch.woken()).await.is_err() {
                return Ok(self.current());
            }
        }
    }

    /// Returns the number of readers that are waiting for a key to change.
    pub(crate) fn watchers(&self) -> usize {
        self.watchers.count()
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, time::Duration};

    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_reader_keeps_no_old_version_alive() {
        let publisher = StatePublisher::new(1, 1, State::default());
        let first = Arc::downgrade(&publisher.current());
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut waiting = pin!(publisher.wait_key(WatchKey::Members, Revision(1), deadline));
        assert!(waiting.as_mut().now_or_never().is_none());

        publisher.publish(2, 1, State::default(), Some(&[WatchKey::Tokens].into()));
        assert_eq!(publisher.watchers(), 1);
        assert_eq!(first.strong_count(), 0);
    }
}
