//! Tracks the progress of snapshot transfers between servers, for status output, logging and stall detection.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::id::NodeId;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

/// Interval between log messages about a transfer's progress.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The progress of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// Index of the last log entry in the snapshot.
    pub last: u64,
    /// Bytes sent or received so far.
    pub bytes: u64,
    /// Total size of the snapshot. Only the sender knows it.
    pub bytes_in_all: Option<u64>,
    /// Time since the transfer began.
    pub since: Duration,
}

/// The active snapshot transfers in one direction, outgoing or incoming. There is at most one per peer.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    active: Mutex<BTreeMap<NodeId, Arc<TransferProgress>>>,
    /// When each peer last finished receiving a snapshot.
    completed_at: Mutex<BTreeMap<NodeId, Instant>>,
}

/// The progress counters of one snapshot transfer.
#[derive(Debug)]
pub(crate) struct TransferProgress {
    last: u64,
    bytes_in_all: Option<u64>,
    started_at: Instant,
    bytes: AtomicU64,
    /// When the snapshot transfer last made progress, in milliseconds since it began.
    last_progress_ms: AtomicU64,
}

/// A guard that keeps a snapshot transfer registered until it is dropped.
#[derive(Debug)]
pub(crate) struct TransferGuard {
    transfers: Arc<Transfers>,
    peer: NodeId,
    progress: Arc<TransferProgress>,
}

impl Transfers {
    /// Registers a new snapshot transfer to or from `peer`.
    pub(crate) fn begin(self: &Arc<Self>, peer: NodeId, last: u64, bytes_in_all: Option<u64>) -> TransferGuard {
        let bytes = AtomicU64::new(0);
        let last_progress_ms = AtomicU64::new(0);
        let progress =
            Arc::new(TransferProgress { last, bytes_in_all, started_at: Instant::now(), bytes, last_progress_ms });

        self.active.lock().insert(peer, progress.clone());
        TransferGuard { transfers: self.clone(), peer, progress }
    }

    /// Returns the active transfers, by peer.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Transfer> {
        self.active.lock().iter().map(|(peer, progress)| (*peer, progress.transfer())).collect()
    }

    /// Returns the time since `peer` last finished receiving a snapshot, or `None` if it never has.
    pub(crate) fn time_since_completed(&self, peer: NodeId) -> Option<Duration> {
        self.completed_at.lock().get(&peer).map(Instant::elapsed)
    }
}

impl TransferProgress {
    /// Records that `bytes` more bytes were transferred.
    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.last_progress_ms.store(millis(self.started_at.elapsed()), Ordering::Relaxed);
    }

    fn transfer(&self) -> Transfer {
        Transfer {
            last: self.last,
            bytes: self.bytes.load(Ordering::Relaxed),
            bytes_in_all: self.bytes_in_all,
            since: self.started_at.elapsed(),
        }
    }

    fn time_since_progress(&self) -> Duration {
        self.started_at.elapsed().saturating_sub(Duration::from_millis(self.last_progress_ms.load(Ordering::Relaxed)))
    }
}

impl TransferGuard {
    /// Returns the transfer's progress counters.
    pub(crate) fn progress(&self) -> Arc<TransferProgress> {
        self.progress.clone()
    }

    /// Records that the peer has received the whole snapshot.
    pub(crate) fn mark_completed(&self) {
        self.transfers.completed_at.lock().insert(self.peer, Instant::now());
    }

    /// Logs the transfer's progress periodically, and returns once it has made no progress for `stall_timeout`.
    ///
    /// After the last byte is sent, the receiver still has to read and store the snapshot. It is given as long as the
    /// transfer took, if that is longer than `stall_timeout`.
    pub(crate) async fn wait_for_stall(&self, stall_timeout: Duration) {
        loop {
            sleep(PROGRESS_LOG_INTERVAL.min(stall_timeout / 4)).await;

            let Transfer { last, bytes, bytes_in_all, since } = self.progress.transfer();
            let is_all_sent = bytes_in_all.is_some_and(|all| bytes >= all);
            let allowed = if is_all_sent { stall_timeout.max(since / 2) } else { stall_timeout };
            if self.progress.time_since_progress() >= allowed {
                return;
            }

            let server = self.peer;
            let seconds = since.as_secs();
            tracing::info!(%server, last, bytes, bytes_in_all, seconds, "snapshot transfer in progress");
        }
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        let mut all = self.transfers.active.lock();
        if all.get(&self.peer).is_some_and(|progress| Arc::ptr_eq(progress, &self.progress)) {
            all.remove(&self.peer);
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
