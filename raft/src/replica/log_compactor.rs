//! Compacts the Raft log. It triggers a snapshot when enough bytes have been applied since the last one. It then purges
//! the log gradually, but retains entries for followers that lag slightly or are receiving a snapshot. After a burst of
//! writes, it purges almost the whole log, which would otherwise occupy memory and slow down the next restart.
//!
//! openraft's built-in policy considers neither entry sizes nor such followers, and purges everything at once.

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
    log_store::{LogRetention, LogStore},
    network::Transfers,
    snapshot::Snapshots,
    status::{Metrics, replication_from_metrics},
};

/// Interval between checks of the log. It is half the maximum age of the high-water index, so that a delayed check
/// still updates that file in time.
const CHECK_INTERVAL: Duration = INDEX_AGE_MAX.checked_div(2).expect("the divisor is not zero");
/// Minimum pause between two purge steps. Each pause lasts as long as the preceding step, which leaves half of the disk
/// time for appends.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The log may grow to the size of the last snapshot divided by this number. A snapshot rewrites the whole state, so
/// with a fixed threshold, its cost per command would grow with the state.
const SNAPSHOT_TO_LOG_RATIO: u64 = 4;
/// The snapshot threshold divided by this number is the size that counts as small: 1 MiB by default.
const THRESHOLD_TO_SMALL_RATIO: usize = 16;

/// The background task that triggers snapshots and purges the log.
pub(super) struct LogCompactor {
    pub(super) raft: Raft,
    pub(super) log: LogStore,
    pub(super) snapshots: Snapshots,
    /// Outgoing snapshot transfers.
    pub(super) sending: Arc<Transfers>,
    /// Index up to which a purge is blocked by a follower that is still streaming those entries, or 0 if none is. That
    /// follower must switch to a snapshot.
    pub(super) purging: Arc<AtomicU64>,
    /// The minimum size of the commands applied since the last snapshot that triggers the next one.
    pub(super) snapshot_at_bytes: usize,
    /// Limits on the entries retained after a snapshot covers them.
    pub(super) keep: LogRetention,
    /// No entries are retained for a follower that has not responded within this time.
    pub(super) follower_timeout: Duration,
    /// A burst is over when the log has hardly grown for this long.
    pub(super) quiet_period: Duration,
}

/// The start of a period in which the log has hardly grown.
struct QuietSince {
    time: Instant,
    last_index: u64,
}

impl LogCompactor {
    /// Runs until openraft stops.
    pub(super) async fn run(self) {
        let mut check_at = Instant::now();
        let mut quiet_since = QuietSince { time: check_at, last_index: self.log.durable_index() };
        let mut is_after_burst = false;

        while self.raft.metrics().borrow_watched().running_state.is_ok() {
            if Instant::now() >= check_at {
                self.log.tick();

                let is_quiet = self.check_quiet(&mut quiet_since);
                // Once started, the compaction continues below the size that started it.
                let size_min = if is_after_burst { 2 * self.small_bytes() } else { self.snapshot_at_bytes };
                is_after_burst = is_quiet && self.log.window_bytes() > size_min;

                self.take_snapshot(is_after_burst).await;
                check_at = Instant::now() + CHECK_INTERVAL;
            }

            let pause = self.purge_step(is_after_burst).await;
            sleep_until(pause.map_or(check_at, |pause| check_at.min(Instant::now() + pause))).await;
        }
    }

    const fn small_bytes(&self) -> usize {
        self.snapshot_at_bytes / THRESHOLD_TO_SMALL_RATIO
    }

    /// Returns whether the log has hardly grown for the quiet period. Starts a new period if it has grown.
    fn check_quiet(&self, since: &mut QuietSince) -> bool {
        if self.log.bytes_between(Some(since.last_index), u64::MAX) > self.small_bytes() {
            *since = QuietSince { time: Instant::now(), last_index: self.log.durable_index() };
        }
        since.time.elapsed() >= self.quiet_period
    }

    /// Triggers a snapshot if enough bytes have been applied since the last one. openraft ignores the trigger while it
    /// is already building a snapshot.
    async fn take_snapshot(&self, is_after_burst: bool) {
        let (snapshot, applied) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.snapshot.as_ref().map(|last| last.index), metrics.last_applied.as_ref().map(|last| last.index))
        };

        let share = usize::try_from(self.snapshots.current_bytes() / SNAPSHOT_TO_LOG_RATIO).unwrap_or(usize::MAX);
        let threshold = if is_after_burst { self.small_bytes() } else { self.snapshot_at_bytes.max(share) };
        let is_due = applied.is_some_and(|applied| self.log.bytes_between(snapshot, applied) > threshold);
        if is_due && let Err(error) = self.raft.trigger().snapshot().await {
            tracing::debug!(%error, "skipping the snapshot because the replica is stopping");
        }
    }

    /// Runs one purge step. Returns the pause before the next step, or `None` if there was nothing to purge or the
    /// purge is blocked.
    async fn purge_step(&self, is_after_burst: bool) -> Option<Duration> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let snapshot = metrics.snapshot.as_ref()?.index;

        let mut keep = self.keep;
        if is_after_burst {
            keep.bytes = keep.bytes.min(self.small_bytes());
        }
        let Some(last) = self.log.next_to_purge(snapshot, self.needed_after(&metrics), keep) else {
            self.purging.store(0, Ordering::Relaxed);
            return None;
        };

        let started_at = Instant::now();
        if let Err(error) = self.raft.trigger().purge_log(last).await {
            tracing::debug!(%error, "skipping the log purge because the replica is stopping");
        }

        // openraft postpones purging entries that it is still sending to a follower.
        let is_purged = self.log.wait_until_purged(last, CHECK_INTERVAL).await;
        self.purging.store(if is_purged { 0 } else { last }, Ordering::Relaxed);
        is_purged.then(|| started_at.elapsed().max(PAUSE_MIN))
    }

    /// Returns, on the leader, the index after which the slowest responsive follower still needs the log.
    fn needed_after(&self, metrics: &Metrics) -> Option<u64> {
        let sending = self.sending.all();
        let needed = replication_from_metrics(metrics).into_iter().filter_map(|(node, replication)| {
            let after_snapshot = sending.get(&node).map(|transfer| transfer.last);
            // A server does not respond to other requests while it installs a snapshot, so a completed transfer also
            // counts as contact.
            let since_contact =
                [replication.since_last_ack, self.sending.time_since_completed(node)].into_iter().flatten().min();
            let is_responsive = since_contact.is_some_and(|ago| ago < self.follower_timeout);
            after_snapshot.or_else(|| is_responsive.then_some(replication.matched.unwrap_or_default()))
        });
        needed.min()
    }
}
