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
    data_directory::{DataDirectory, DiskSpace},
    log,
    telemetry::metrics::Metrics,
};
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt, ready};

use crate::reconciler::{Step, StepError, Task, TaskScope};

/// Interval between checks. At a write rate of 100 MiB/s, most of the minimum reserve is still free after one interval.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Interval between checks while the storage has no size limit, in case a limit is set later.
const UNLIMITED_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// The default reserve is the file system's size divided by this number.
const RESERVE_DIVISOR: u64 = 20;
/// Minimum reserve. The log and its next snapshot need some space even if little is stored.
const RESERVE_MIN: u64 = 64 << 20;
/// On a small file system, the reserve is at most its size divided by this number.
const SMALL_DISK_DIVISOR: u64 = 4;
/// Maximum default reserve.
const RESERVE_MAX: u64 = 2 << 30;
/// Hysteresis: new records are accepted again once the free space exceeds the reserve by the reserve divided by this
/// number.
const HYSTERESIS_DIVISOR: u64 = 8;

/// The task that enforces the disk reserve.
pub struct DiskReserveTask {
    replica: Replica,
    data: Arc<DataDirectory>,
    configured: Option<u64>,
    metrics: Arc<Metrics>,
    is_short: AtomicBool,
}

impl DiskReserveTask {
    pub fn new(replica: Replica, data: Arc<DataDirectory>, configured: Option<u64>, metrics: Arc<Metrics>) -> Self {
        Self { replica, data, configured, metrics, is_short: AtomicBool::new(false) }
    }

    fn check(&self) -> Result<Step, StepError> {
        let Some(space) = self.data.disk_space()? else { return Ok(Step::Idle(UNLIMITED_CHECK_INTERVAL)) };
        let reserve = reserve(space, self.configured, self.replica.snapshot_bytes());
        self.metrics.set_disk_space(space.free, reserve);

        let was_short = self.is_short.load(Ordering::Relaxed);
        let is_short = is_short(space.free, reserve, was_short);
        if is_short || was_short {
            self.report(space, reserve, is_short, was_short);
        }
        Ok(Step::Idle(CHECK_INTERVAL))
    }

    fn report(&self, space: DiskSpace, reserve: u64, is_short: bool, was_short: bool) {
        let free = space.free >> 20;
        let reserve = reserve >> 20;
        let path = self.data.root().display();
        let shortage = format!(
            "{free} MiB are free for {path}, but {reserve} MiB must be free to accept new records (disk_reserve)"
        );

        match (is_short, was_short) {
            (true, false) => {
                log::warn!("the disk is nearly full: {shortage}; free up space, or enlarge the file system")
            }
            (false, true) => log::info!(free, reserve, "the disk has enough free space to accept new records again"),
            _ => {}
        }

        self.is_short.store(is_short, Ordering::Relaxed);
        self.replica.report_disk_shortage(if is_short { shortage } else { String::new() });
    }
}

impl Task for DiskReserveTask {
    fn name(&self) -> &'static str {
        "monitor free space on disk"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[]
    }

    fn step(&self, _observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        ready(self.check()).boxed()
    }
}

/// Returns the free space that is required to accept new records. It is the configured reserve, or a share of the file
/// system, plus the size of the next snapshot.
fn reserve(space: DiskSpace, configured: Option<u64>, snapshot: u64) -> u64 {
    let by_size = || {
        let minimum = RESERVE_MIN.min(space.total / SMALL_DISK_DIVISOR);
        (space.total / RESERVE_DIVISOR).clamp(minimum, RESERVE_MAX)
    };
    match configured {
        Some(0) => 0,
        Some(reserve) => reserve.saturating_add(snapshot),
        None => by_size().saturating_add(snapshot),
    }
}

fn is_short(free: u64, reserve: u64, was_short: bool) -> bool {
    free < if was_short { reserve.saturating_add(reserve / HYSTERESIS_DIVISOR) } else { reserve }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_reserve_suits_small_and_large_disks() {
        let reserve_of = |total: u64| reserve(DiskSpace { free: 0, total: total * MIB }, None, 0) / MIB;
        let totals = [100, 1024, 10 * 1024, 100 * 1024, 8 * 1024 * 1024];
        assert_eq!(totals.map(reserve_of), [25, 64, 512, 2048, 2048]);
    }

    #[test]
    fn reserve_includes_the_next_snapshot_unless_it_is_disabled() {
        let space = DiskSpace { free: 0, total: 1 << 40 };
        let configured = [Some(MIB), Some(0), None].map(|configured| reserve(space, configured, 300 * MIB) / MIB);
        assert_eq!(configured, [301, 0, 2348]);
    }

    #[test]
    fn shortage_ends_only_above_the_hysteresis_margin() {
        assert!(!is_short(80, 80, false) && is_short(79, 80, false));
        assert!(is_short(89, 80, true) && !is_short(90, 80, true));
        assert!(!is_short(0, 0, false));
    }
}
