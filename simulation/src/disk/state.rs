//! The complete state of a simulated disk, including the random stream that decides when its faults occur.

use std::{
    collections::BTreeMap,
    io::{Error, ErrorKind},
    time::Duration,
};

use carrack_base::keys::store::KeySlot;
use rand::RngExt;
use zeroize::Zeroizing;

use super::{DiskEvent, DiskFault, DiskFaults, Rate, file_table::FileTable, journal::Journal, log::Log};
use crate::random::Stream;

/// The stored private keys, by key slot.
pub(super) type Keys = BTreeMap<KeySlot, Zeroizing<Vec<u8>>>;

/// The contents and fault settings of a simulated disk.
pub(super) struct DiskState {
    pub(super) name: String,
    pub(super) random: Stream,
    /// The incarnation number of the process that currently owns the disk. Handles of earlier processes are invalid.
    pub(super) process: u64,
    pub(super) is_log_open: bool,
    /// Whether a sync has failed. Unsynced data may then be lost even without a power loss.
    pub(super) is_sync_failed: bool,
    pub(super) log: Log,
    pub(super) files: FileTable,
    pub(super) keys: Keys,
    /// The number of changes to the key store that succeed before the power fails.
    pub(super) key_changes_before_crash: Option<u32>,
    pub(super) faults: DiskFaults,
    pub(super) queued: BTreeMap<DiskFault, u32>,
    slow_syncs: u32,
    /// The number of entries to drop from the end of the log when it is next opened.
    pub(super) deferred_cut: u64,
    pub(super) journal: Journal,
}

impl DiskState {
    pub(super) fn new(name: &str, random: Stream) -> Self {
        Self {
            name: name.to_owned(),
            random,
            process: 0,
            is_log_open: false,
            is_sync_failed: false,
            log: Log::default(),
            files: FileTable::default(),
            keys: Keys::new(),
            key_changes_before_crash: None,
            faults: DiskFaults::default(),
            queued: BTreeMap::new(),
            slow_syncs: 0,
            deferred_cut: 0,
            journal: Journal::default(),
        }
    }

    /// Whether `fault` hits the current operation, either as a queued one-off fault or at random.
    pub(super) fn should_inject(&mut self, fault: DiskFault, rate: Rate) -> bool {
        let should_inject = self.take_queued(fault) || self.happens(rate);
        if should_inject {
            self.journal.note(DiskEvent::FaultInjected { what: fault });
        }
        should_inject
    }

    fn take_queued(&mut self, fault: DiskFault) -> bool {
        let Some(times) = self.queued.get_mut(&fault) else { return false };
        *times -= 1;
        if *times == 0 {
            self.queued.remove(&fault);
        }
        true
    }

    fn happens(&mut self, rate: Rate) -> bool {
        rate != Rate::NEVER && self.random.random_ratio(rate.0.min(Rate::OUT_OF), Rate::OUT_OF)
    }

    /// Fails with `StorageFull` if the disk has no space for `bytes` more bytes.
    pub(super) fn check_capacity(&mut self, bytes: u64) -> Result<(), Error> {
        let used = self.log.bytes() + self.files.bytes();
        let is_full = self.faults.capacity_bytes.is_some_and(|capacity| bytes > 0 && used + bytes > capacity);
        if is_full {
            self.journal.note(DiskEvent::FaultInjected { what: DiskFault::StorageFull });
        }

        if is_full || (bytes > 0 && self.should_inject(DiskFault::StorageFull, Rate::NEVER)) {
            return Err(Error::new(ErrorKind::StorageFull, format!("no room for {bytes} bytes beside {used}")));
        }
        Ok(())
    }

    /// Draws the latency of the next sync.
    pub(super) fn sync_time(&mut self) -> Duration {
        let faults = self.faults;
        if self.slow_syncs == 0 && self.happens(faults.slow_spell) {
            self.begin_slow_spell(faults.slow_spell_syncs);
        }

        let (min, max) = match self.slow_syncs {
            0 => (faults.sync_time_min, faults.sync_time_max),
            _ => (faults.sync_time_max, faults.slow_sync_time_max),
        };
        self.slow_syncs = self.slow_syncs.saturating_sub(1);
        if max > min { self.random.random_range(min..=max) } else { min }
    }

    pub(super) fn begin_slow_spell(&mut self, syncs: u32) {
        self.slow_syncs = syncs;
        self.journal.note(DiskEvent::FaultInjected { what: DiskFault::SlowSyncs(syncs) });
    }

    /// Simulates a power loss.
    pub(super) fn crash(&mut self) {
        let changes = self.log.crash(&mut self.random);
        let files = self.files.crash(&mut self.random);
        self.journal.note(DiskEvent::Crashed { lost: changes.lost, returned: changes.returned, files });

        self.begin_process();
        self.apply_deferred_cut();
    }

    /// Simulates a process kill without power loss.
    pub(super) fn kill(&mut self) {
        if self.is_sync_failed {
            // After a failed sync, the operating system discards the dirty pages. Only data that reached the disk
            // remains.
            return self.crash();
        }

        let changes = self.log.kill(&mut self.random);
        self.journal.note(DiskEvent::Crashed { lost: changes.lost, returned: changes.returned, files: Vec::new() });

        self.begin_process();
        self.apply_deferred_cut();
    }

    /// Invalidates all existing handles.
    pub(super) fn begin_process(&mut self) {
        self.process += 1;
        self.is_log_open = false;
        self.is_sync_failed = false;
    }

    /// Applies a `CutTail` fault that was deferred while the log was open.
    pub(super) fn apply_deferred_cut(&mut self) {
        let entries = std::mem::take(&mut self.deferred_cut);
        if entries > 0 {
            self.log.cut(entries);
        }
    }
}
