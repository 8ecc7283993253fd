//! Monitors the free disk space of the data directory. New records are rejected when they would use the disk reserve.
//! The reserve is kept for writes that the datacenter needs to operate, for deletions, and for the next snapshot, after
//! which log compaction frees space.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use carrack_authority::WatchKey;
use carrack_base::{
    data_directory::{DataDirectory, Space},
    log,
    telemetry::metrics::Metrics,
};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt, ready};

use crate::server::reconciler::{Runs, Step, StepError, Task};

/// Interval between checks. At a write rate of 100 MiB/s, most of the minimum reserve is still free after one interval.
const LOOK: Duration = Duration::from_millis(250);
/// Interval between checks while the storage has no size limit, in case a limit is set later.
const UNLIMITED_LOOK: Duration = Duration::from_secs(3600);
/// The default reserve is the file system's size divided by this number.
const RESERVE_PART: u64 = 20;
/// Minimum reserve. The log and its next snapshot need some space even if little is stored.
const RESERVE_MIN: u64 = 64 << 20;
/// On a small file system, the reserve is at most its size divided by this number.
const RESERVE_PART_MAX: u64 = 4;
/// Maximum default reserve.
const RESERVE_MAX: u64 = 2 << 30;
/// Hysteresis: new records are accepted again once the free space exceeds the reserve by the reserve divided by this
/// number.
const AGAIN_PART: u64 = 8;

/// The task that enforces the disk reserve.
pub struct SpaceTask {
    replica: Replica,
    data: Arc<DataDirectory>,
    configured: Option<u64>,
    metrics: Arc<Metrics>,
    is_short: AtomicBool,
}

impl SpaceTask {
    pub fn new(replica: Replica, data: Arc<DataDirectory>, configured: Option<u64>, metrics: Arc<Metrics>) -> Self {
        Self { replica, data, configured, metrics, is_short: AtomicBool::new(false) }
    }

    fn look(&self) -> Result<Step, StepError> {
        let Some(space) = self.data.space()? else { return Ok(Step::Idle(UNLIMITED_LOOK)) };
        let reserve = reserve(space, self.configured, self.replica.snapshot_bytes());
        self.metrics.show_disk(space.free, reserve);
        let was_short = self.is_short.load(Ordering::Relaxed);
        let is_short = is_short(space.free, reserve, was_short);
        if is_short || was_short {
            self.tell(space, reserve, is_short, was_short);
        }
        Ok(Step::Idle(LOOK))
    }

    fn tell(&self, space: Space, reserve: u64, is_short: bool, was_short: bool) {
        let (free, reserve, path) = (space.free >> 20, reserve >> 20, self.data.root().display());
        let lack = format!(
            "{free} MiB are free for {path}, but {reserve} MiB must be free to accept new records (disk_reserve)"
        );
        match (is_short, was_short) {
            (true, false) => {
                log::warn!("the disk is nearly full: {lack}; free up space, or enlarge the file system")
            }
            (false, true) => log::info!(free, reserve, "the disk has enough free space to accept new records again"),
            _ => {}
        }
        self.is_short.store(is_short, Ordering::Relaxed);
        self.replica.tell_lack(if is_short { lack } else { String::new() });
    }
}

impl Task for SpaceTask {
    fn name(&self) -> &'static str {
        "watch the free space"
    }

    fn runs(&self) -> Runs {
        Runs::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[]
    }

    fn step(&self, _observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        ready(self.look()).boxed()
    }
}

/// Returns the free space that is required to accept new records. It is the configured reserve, or a share of the file
/// system, plus the size of the next snapshot.
fn reserve(space: Space, configured: Option<u64>, snapshot: u64) -> u64 {
    let by_size = || {
        let least = RESERVE_MIN.min(space.total / RESERVE_PART_MAX);
        (space.total / RESERVE_PART).clamp(least, RESERVE_MAX)
    };
    match configured {
        Some(0) => 0,
        Some(reserve) => reserve.saturating_add(snapshot),
        None => by_size().saturating_add(snapshot),
    }
}

fn is_short(free: u64, reserve: u64, was_short: bool) -> bool {
    free < if was_short { reserve.saturating_add(reserve / AGAIN_PART) } else { reserve }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_reserve_suits_small_and_large_disks() {
        let reserve_of = |total: u64| reserve(Space { free: 0, total: total * MIB }, None, 0) / MIB;
        let totals = [100, 1024, 10 * 1024, 100 * 1024, 8 * 1024 * 1024];
        assert_eq!(totals.map(reserve_of), [25, 64, 512, 2048, 2048]);
    }

    #[test]
    fn the_next_snapshot_has_room_beside_the_reserve_unless_there_is_none() {
        let space = Space { free: 0, total: 1 << 40 };
        let configured = [Some(MIB), Some(0), None].map(|configured| reserve(space, configured, 300 * MIB) / MIB);
        assert_eq!(configured, [301, 0, 2348]);
    }

    #[test]
    fn new_records_are_taken_again_when_there_is_clearly_more_than_the_reserve() {
        assert!(!is_short(80, 80, false) && is_short(79, 80, false));
        assert!(is_short(89, 80, true) && !is_short(90, 80, true));
        assert!(!is_short(0, 0, false));
    }
}
