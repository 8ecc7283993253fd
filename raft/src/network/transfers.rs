//! Tracks the progress of snapshot transfers between servers, for status output, logging and stall detection.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::id::NodeId;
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
    moving: Mutex<BTreeMap<NodeId, Arc<TransferProgress>>>,
    /// When each peer last finished receiving a snapshot.
    arrived: Mutex<BTreeMap<NodeId, Instant>>,
}

/// The progress counters of one snapshot transfer.
#[derive(Debug)]
pub(crate) struct TransferProgress {
    last: u64,
    bytes_in_all: Option<u64>,
    began_at: Instant,
    bytes: AtomicU64,
    /// When the snapshot transfer last made progress, in milliseconds since it began.
    moved_ms: AtomicU64,
}

/// A guard that keeps a snapshot transfer registered until it is dropped.
#[derive(Debug)]
pub(crate) struct TransferGuard {
    transfers: Arc<Transfers>,
    peer: NodeId,
    moving: Arc<TransferProgress>,
}

impl Transfers {
    /// Registers a new snapshot transfer to or from `peer`.
    pub(crate) fn begin(self: &Arc<Self>, peer: NodeId, last: u64, bytes_in_all: Option<u64>) -> TransferGuard {
        let (bytes, moved_ms) = (AtomicU64::new(0), AtomicU64::new(0));
        let moving = Arc::new(TransferProgress { last, bytes_in_all, began_at: Instant::now(), bytes, moved_ms });
        self.lock().insert(peer, moving.clone());
        TransferGuard { transfers: self.clone(), peer, moving }
    }

    /// Returns the active transfers, by peer.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Transfer> {
        self.lock().iter().map(|(peer, moving)| (*peer, moving.transfer())).collect()
    }

    /// Returns the time since `peer` last finished receiving a snapshot, or `None` if it never has.
    pub(crate) fn time_since_completed(&self, peer: NodeId) -> Option<Duration> {
        lock(&self.arrived).get(&peer).map(Instant::elapsed)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Arc<TransferProgress>>> {
        lock(&self.moving)
    }
}

impl TransferProgress {
    /// Records that `bytes` more bytes were transferred.
    pub(crate) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.moved_ms.store(millis(self.began_at.elapsed()), Ordering::Relaxed);
    }

    fn transfer(&self) -> Transfer {
        Transfer {
            last: self.last,
            bytes: self.bytes.load(Ordering::Relaxed),
            bytes_in_all: self.bytes_in_all,
            since: self.began_at.elapsed(),
        }
    }

    fn time_since_progress(&self) -> Duration {
        self.began_at.elapsed().saturating_sub(Duration::from_millis(self.moved_ms.load(Ordering::Relaxed)))
    }
}

impl TransferGuard {
    /// Returns the transfer's progress counters.
    pub(crate) fn progress(&self) -> Arc<TransferProgress> {
        self.moving.clone()
    }

    /// Records that the peer has received the whole snapshot.
    pub(crate) fn mark_completed(&self) {
        lock(&self.transfers.arrived).insert(self.peer, Instant::now());
    }

    /// Logs the transfer's progress periodically, and returns once it has made no progress for `silence_max`.
    ///
    /// After the last byte is sent, the receiver still has to read and store the snapshot. It is given as long as the
    /// transfer took, if that is longer than `silence_max`.
    pub(crate) async fn wait_for_stall(&self, silence_max: Duration) {
        loop {
            sleep(PROGRESS_LOG_INTERVAL.min(silence_max / 4)).await;
            let Transfer { last, bytes, bytes_in_all, since } = self.moving.transfer();
            let is_all_sent = bytes_in_all.is_some_and(|all| bytes >= all);
            let silence = self.moving.time_since_progress();
            if silence >= if is_all_sent { silence_max.max(since / 2) } else { silence_max } {
                return;
            }
            let (server, seconds) = (self.peer, since.as_secs());
            tracing::info!(%server, last, bytes, bytes_in_all, seconds, "snapshot transfer in progress");
        }
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        let mut all = self.transfers.lock();
        if all.get(&self.peer).is_some_and(|moving| Arc::ptr_eq(moving, &self.moving)) {
            all.remove(&self.peer);
        }
    }
}

fn lock<T>(map: &Mutex<T>) -> MutexGuard<'_, T> {
    // Lock poisoning is harmless: each update is a single map operation.
    map.lock().unwrap_or_else(PoisonError::into_inner)
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
