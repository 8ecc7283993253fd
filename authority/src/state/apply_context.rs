//! The context in which one log entry is applied.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::{
    federation::Table,
    id::Revision,
    outcome::{Rejection, WatchKey},
    revocation::tombstone::Tombstone,
    roots::root::{NewRoot, Root, RootPhase},
    time::Timestamp,
};

/// The context of the log entry being applied, which tracks what the entry has changed so far.
///
/// Rules in several parts produce tombstones and revisions. They add them here, and `State::store_pending` passes them
/// to their owners after each command.
#[derive(Clone)]
pub(super) struct ApplyContext {
    pub(super) index: u64,
    pub(super) now: Timestamp,
    /// The expiry cutoff. Records that have expired by this time are deleted.
    pub(super) expiry_cutoff: Timestamp,
    pub(super) touched: BTreeSet<WatchKey>,
    /// The keys of records that this entry has both written and deleted.
    written_and_deleted: BTreeSet<Uuid>,
    tombstones: Vec<Tombstone>,
    replicated_records: Vec<(Table, Uuid)>,
    destinations: Vec<ChangedDestination>,
}

/// A destination, just after a change to its intentions.
#[derive(Clone)]
pub(super) struct ChangedDestination {
    pub(super) exact_key: WatchKey,
    pub(super) has_intentions: bool,
    /// The watch key that the destination shares with the names that differ from it only in case.
    pub(super) any_case_key: WatchKey,
    pub(super) has_intentions_in_any_case: bool,
}

impl ApplyContext {
    pub(super) const fn new(index: u64, now: Timestamp, expiry_cutoff: Timestamp) -> Self {
        Self {
            index,
            now,
            expiry_cutoff,
            touched: BTreeSet::new(),
            written_and_deleted: BTreeSet::new(),
            tombstones: Vec::new(),
            replicated_records: Vec::new(),
            destinations: Vec::new(),
        }
    }

    /// Returns the record of a root that this entry adds.
    pub(super) fn new_root(&self, material: &NewRoot, phase: RootPhase) -> Root {
        let created = self.revision();
        let modified = self.revision();
        Root {
            material: material.clone(),
            phase,
            activation: 0,
            cross_cert: None,
            phase_since: self.now,
            created,
            modified,
        }
    }

    /// Tracks the deletion of a record that was last written at revision `modified`.
    pub(super) fn note_deletion(&mut self, key: Uuid, modified: Revision) {
        if modified == self.revision() {
            self.written_and_deleted.insert(key);
        }
    }

    /// Rejects recreating a record in the same entry that wrote and deleted it. Otherwise, one revision would identify
    /// two different contents, and a compare-and-set could overwrite the wrong one.
    pub(super) fn check_not_recreated(&self, what: &str, key: Uuid) -> Result<(), Rejection> {
        if self.written_and_deleted.contains(&key) {
            return Err(self.same_entry_conflict(what.to_owned()));
        }
        Ok(())
    }

    /// Returns the compare-and-set rejection for a record that the current log entry has already written. No proposer
    /// can have seen that write yet.
    pub(super) const fn same_entry_conflict(&self, what: String) -> Rejection {
        Rejection::Conflict { what, expected: Revision(0), found: self.revision() }
    }

    pub(super) fn touch(&mut self, key: WatchKey) {
        self.touched.insert(key);
    }

    pub(super) fn touch_destination(&mut self, destination: ChangedDestination) {
        self.touched.extend([WatchKey::Intentions, destination.exact_key, destination.any_case_key]);
        if !destination.has_intentions && destination.exact_key != WatchKey::IntentionsOfAny {
            self.touch(WatchKey::IntentionsGone);
        }

        self.destinations.push(destination);
    }

    pub(super) fn take_destinations(&mut self) -> Vec<ChangedDestination> {
        std::mem::take(&mut self.destinations)
    }

    /// Adds a change to the table's history, from which secondaries replicate.
    pub(super) fn record_for_replication(&mut self, table: Table, key: Uuid) {
        self.replicated_records.push((table, key));
    }

    pub(super) fn take_replicated_records(&mut self) -> Vec<(Table, Uuid)> {
        std::mem::take(&mut self.replicated_records)
    }

    /// Records that a credential or key has been withdrawn, so that a takeover cannot revive it.
    pub(super) fn add_tombstone(&mut self, tombstone: Tombstone) {
        self.tombstones.push(tombstone);
    }

    pub(super) fn add_tombstones(&mut self, tombstones: impl IntoIterator<Item = Tombstone>) {
        self.tombstones.extend(tombstones);
    }

    pub(super) fn take_tombstones(&mut self) -> Vec<Tombstone> {
        std::mem::take(&mut self.tombstones)
    }

    /// Returns whether the current command has changed a record that secondaries replicate incrementally.
    pub(super) fn has_replicated_changes(&self) -> bool {
        !self.replicated_records.is_empty() || !self.tombstones.is_empty()
    }

    /// Returns whether this entry has changed a table.
    pub(super) fn has_touched(&self, key: &WatchKey) -> bool {
        self.touched.contains(key)
    }

    pub(super) const fn revision(&self) -> Revision {
        Revision(self.index)
    }
}
