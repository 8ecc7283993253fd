//! Keeps the log short: a snapshot whenever so much of the log is in none, and behind the snapshot no more than followers need that are a
//! little behind, or that take a snapshot over a slow link. openraft's own rule knows neither bytes nor those, and deletes all at once.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep_until};

use super::Raft;
use crate::{
    high_water::INDEX_AGE_MAX,
    log_store::{Keep, LogStore},
    network::Transfers,
    status::{Metrics, replication_of},
};

/// How often the log is looked at: half of what the high-water file allows, so that a late look is not too late.
const LOOK_EVERY: Duration = INDEX_AGE_MAX.checked_div(2).expect("two is not zero");
/// The shortest pause between two steps of deleting. Each pause is as long as the step before it: appends have half of the disk.
const PAUSE_MIN: Duration = Duration::from_millis(10);

/// The task.
pub(super) struct House {
    pub(super) raft: Raft,
    pub(super) log: LogStore,
    /// The snapshots that go to followers.
    pub(super) sending: Arc<Transfers>,
    /// The last entry that must go although a follower streams the log from before it: that one needs a snapshot. Zero: there is none.
    pub(super) purging: Arc<AtomicU64>,
    /// The bytes of commands that are in no snapshot at which one is made.
    pub(super) snapshot_at_bytes: usize,
    /// What stays behind a snapshot.
    pub(super) keep: Keep,
    /// For a follower that has not answered for so long nothing is kept.
    pub(super) answers_within: Duration,
}

impl House {
    /// Runs until openraft ends.
    pub(super) async fn run(self) {
        let mut look_at = Instant::now();
        while self.raft.metrics().borrow_watched().running_state.is_ok() {
            if Instant::now() >= look_at {
                self.log.tick();
                self.take_snapshot().await;
                look_at = Instant::now() + LOOK_EVERY;
            }
            let pause = self.purge_some().await;
            sleep_until(pause.map_or(look_at, |pause| look_at.min(Instant::now() + pause))).await;
        }
    }

    /// Asks for a snapshot if enough has been applied since the last one. While one is made, openraft passes over it.
    async fn take_snapshot(&self) {
        let (snapshot, applied) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.snapshot.as_ref().map(|last| last.index), metrics.last_applied.as_ref().map(|last| last.index))
        };
        let is_due = applied.is_some_and(|applied| self.log.bytes_between(snapshot, applied) > self.snapshot_at_bytes);
        if is_due && let Err(error) = self.raft.trigger().snapshot().await {
            tracing::debug!(%error, "no snapshot: the replica stops");
        }
    }

    /// Deletes some of the entries that may go; how long to wait before the next ones, if there are any.
    async fn purge_some(&self) -> Option<Duration> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let snapshot = metrics.snapshot.as_ref()?.index;
        let Some(last) = self.log.next_to_purge(snapshot, self.needed_after(&metrics), self.keep) else {
            self.purging.store(0, Ordering::Relaxed);
            return None;
        };
        let began = Instant::now();
        if let Err(error) = self.raft.trigger().purge_log(last).await {
            tracing::debug!(%error, "the log stays as it is: the replica stops");
        }
        // openraft leaves entries that are on their way to a follower until they are there.
        let is_gone = self.log.is_purged(last, LOOK_EVERY).await;
        self.purging.store(if is_gone { 0 } else { last }, Ordering::Relaxed);
        is_gone.then(|| began.elapsed().max(PAUSE_MIN))
    }

    /// On the leader: the entry after which a follower needs the log, the one that is furthest behind.
    fn needed_after(&self, metrics: &Metrics) -> Option<u64> {
        let sending = self.sending.all();
        let needed = replication_of(metrics).into_iter().filter_map(|(node, replication)| {
            let after_snapshot = sending.get(&node).map(|transfer| transfer.last);
            // While it installs a snapshot a server answers nothing else.
            let answered = [replication.answered, self.sending.arrived(node)].into_iter().flatten().min();
            let is_there = answered.is_some_and(|ago| ago < self.answers_within);
            after_snapshot.or_else(|| is_there.then_some(replication.matched.unwrap_or_default()))
        });
        needed.min()
    }
}
