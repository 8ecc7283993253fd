//! Corrupts data that is already on a simulated disk. Each function returns whether it found any data to corrupt.

use std::sync::Arc;

use carrack_raft::engine::Slot;
use rand::{RngExt, seq::IndexedRandom};

use super::{DiskEvent, DiskFault, file_table::Content, log::PageLocation, state::DiskState};

/// The directory of the snapshots and of the high-water file, which records the Raft vote and last durable index.
const SNAPSHOTS: &str = "snapshots";
/// The prefix of snapshot file names.
const SNAPSHOT: &str = "snapshot-";
/// The name of the file that records the Raft vote and the last durable log index.
const HIGH_WATER: &str = "high-water";

impl DiskState {
    /// Queues a fault for the next matching operation, or corrupts the data immediately.
    pub(super) fn order(&mut self, fault: DiskFault) -> bool {
        if let DiskFault::SlowSyncs(syncs) = fault {
            self.begin_slow_spell(syncs);
            return true;
        }
        if fault.is_queued() {
            *self.queued.entry(fault).or_default() += 1;
            return true;
        }

        let is_damaged = self.damage(fault);
        if is_damaged {
            self.journal.note(DiskEvent::FaultInjected { what: fault });
        }
        is_damaged
    }

    fn damage(&mut self, fault: DiskFault) -> bool {
        match fault {
            DiskFault::FlipBit => self.flip_bit(),
            DiskFault::FlipBitInSlot(slot) => self.flip_bit_in_slot(slot),
            DiskFault::FlipBitInSnapshot => self.newest_snapshot().is_some_and(|name| self.flip_bit_in_file(&name)),
            DiskFault::FlipBitInHighWater => self.flip_bit_in_file(HIGH_WATER),
            DiskFault::MisdirectedWrite => self.misdirect(),
            DiskFault::LostWrite => self.lose_write(),
            DiskFault::CutTail(entries) => self.cut_tail(entries),
            DiskFault::RestoreOldSnapshotFile => self.restore_old_snapshot(),
            DiskFault::RemoveHighWater => self.remove_high_water(),
            DiskFault::SyncError
            | DiskFault::WriteError
            | DiskFault::ReadError
            | DiskFault::FileWriteError
            | DiskFault::FileReadError
            | DiskFault::StorageFull
            | DiskFault::LyingSync
            | DiskFault::SlowSyncs(_) => false,
        }
    }

    /// Picks a random durable log entry, excluding the last `spared` entries. Returns `None` if there is none or the
    /// chosen entry is only partly written.
    fn durable_entry(&mut self, spared: usize) -> Option<u64> {
        let entries = &self.log.durable.entries;
        let choices = entries.len().checked_sub(spared).filter(|choices| *choices > 0)?;
        let chosen = self.random.random_range(0..choices);
        entries.iter().nth(chosen).filter(|(_, page)| page.is_whole).map(|(index, _)| *index)
    }

    fn flip_bit(&mut self) -> bool {
        let Some(index) = self.durable_entry(0) else { return false };
        let page = self.log.durable.entries[&index].with_flipped_bit(&mut self.random);
        self.log.damage(PageLocation::Entry(index), Some(page));
        true
    }

    fn flip_bit_in_slot(&mut self, slot: Slot) -> bool {
        let Some(page) = self.log.durable.slots.get(&slot) else { return false };
        let page = page.with_flipped_bit(&mut self.random);
        self.log.damage(PageLocation::Slot(slot), Some(page));
        true
    }

    fn misdirect(&mut self) -> bool {
        let Some(from) = self.durable_entry(0) else { return false };
        let others: Vec<u64> = self.log.durable.entries.keys().copied().filter(|index| *index != from).collect();
        let Some(to) = others.choose(&mut self.random).copied() else { return false };

        let page = self.log.durable.entries[&from].clone();
        self.log.damage(PageLocation::Entry(to), Some(page));
        true
    }

    fn lose_write(&mut self) -> bool {
        let Some(index) = self.durable_entry(1) else { return false };
        self.log.damage(PageLocation::Entry(index), None);
        true
    }

    fn cut_tail(&mut self, entries: u64) -> bool {
        self.deferred_cut += entries;
        if !self.is_log_open {
            self.apply_deferred_cut();
        }
        true
    }

    fn newest_snapshot(&self) -> Option<String> {
        let names = self.files.areas.get(SNAPSHOTS)?.written.keys();
        names.rev().find(|name| name.starts_with(SNAPSHOT)).cloned()
    }

    fn flip_bit_in_file(&mut self, name: &str) -> bool {
        let content = self.files.get(SNAPSHOTS, name).filter(|content| !content.is_empty());
        let Some(mut bytes) = content.map(|content| content.to_vec()) else { return false };

        let position = self.random.random_range(0..bytes.len());
        bytes[position] ^= 1u8 << self.random.random_range(0..8u32);
        self.files.damage(SNAPSHOTS, name, Some(bytes.into()));
        true
    }

    fn restore_old_snapshot(&mut self) -> bool {
        let Some(newest) = self.newest_snapshot() else { return false };
        let deleted: Option<(String, Content)> =
            self.files.areas.get(SNAPSHOTS).and_then(|area| area.deleted_last.clone());

        self.files.damage(SNAPSHOTS, &newest, None);
        if let Some((name, content)) = deleted {
            self.files.damage(SNAPSHOTS, &name, Some(Arc::clone(&content)));
        }
        true
    }

    fn remove_high_water(&mut self) -> bool {
        let existed = self.files.get(SNAPSHOTS, HIGH_WATER).is_some();
        self.files.damage(SNAPSHOTS, HIGH_WATER, None);
        existed
    }
}
