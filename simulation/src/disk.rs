//! Simulated disks, which implement the storage traits for the Raft log, files and keys. After a crash, unsynced data
//! may be lost, torn or intact. Synced data survives unless a fault damages it. A disk outlives the processes that use
//! it.

mod damage;
mod engine;
mod faults;
mod file_table;
mod files;
mod journal;
mod keys;
mod log;
mod state;
mod view;

use std::{
    io::{Error, ErrorKind},
    sync::{Arc, Mutex, MutexGuard},
};

use carrack_base::{
    data_directory::{AUDIT, AuditFiles},
    keys::store::{KeySlot, KeyStore},
};
use carrack_ports::Files;
use carrack_raft::OpenEngine;
use zeroize::Zeroizing;

use self::{
    engine::DiskEngine,
    files::DiskFiles,
    keys::DiskKeys,
    log::Log,
    state::{DiskState, Keys},
};
pub use self::{
    faults::{DiskFault, DiskFaults, Rate},
    journal::DiskEvent,
    view::{DiskContent, DiskImage, DiskView},
};
use crate::random::Seed;

/// The name that selects the Raft log and its metadata in `wipe_part` and `is_filled`.
const LOG: &str = "log";
/// The name that selects the key store in `wipe_part` and `is_filled`.
const KEYS: &str = "keys";
/// The error of the write that [`Disk::crash_after_key_changes`] interrupts.
pub(crate) const POWER_FAILURE: &str = "the power fails during a change of the key store";

/// A simulated disk. Clones refer to the same disk.
///
/// A process obtains its handles from [`Disk::engine`], [`Disk::files`] and [`Disk::keys`] at startup. The methods that
/// terminate a process (`kill`, `crash`, `wipe`, `restore`) invalidate all handles. An invalid handle returns errors
/// and changes nothing.
#[derive(Clone)]
pub struct Disk {
    state: Arc<Mutex<DiskState>>,
}

impl Disk {
    /// Creates an empty, healthy disk with its own random stream.
    pub fn new(name: &str, seed: Seed) -> Self {
        let random = seed.stream(&format!("disk of {name}"));
        Self { state: Arc::new(Mutex::new(DiskState::new(name, random))) }
    }

    /// Returns a function that opens the Raft log for the current process. Only one handle can be open at a time.
    pub fn engine(&self) -> OpenEngine {
        DiskEngine::opener(self.clone())
    }

    /// Returns the current process's handle to the directory `area`, such as `snapshots` or `root`.
    pub fn files(&self, area: &str) -> Arc<dyn Files> {
        Arc::new(DiskFiles::new(self.clone(), area))
    }

    /// Returns the current process's handle to the audit log's directory.
    pub fn audit_files(&self) -> Arc<dyn AuditFiles> {
        Arc::new(DiskFiles::new(self.clone(), AUDIT))
    }

    /// Returns the current process's handle to the key store.
    pub fn keys(&self) -> Arc<dyn KeyStore> {
        Arc::new(DiskKeys::new(self.clone()))
    }

    /// Simulates a process kill without power loss. Unsynced writes may remain in the page cache, where the next
    /// process sees them although they are not durable.
    pub fn kill(&self) {
        self.lock().kill();
    }

    /// Simulates a power loss. A prefix of the unsynced writes becomes durable, and the last of them may be torn.
    pub fn crash(&self) {
        self.lock().crash();
    }

    /// Lets `count` changes to the key store succeed, and simulates a power loss during the next. `None` cancels that.
    pub fn crash_after_key_changes(&self, count: Option<u32>) {
        self.lock().key_changes_before_crash = count;
    }

    /// Returns the files of the key store, as a thief of the disk would read them.
    pub fn key_files(&self) -> Vec<(KeySlot, Zeroizing<Vec<u8>>)> {
        self.lock().keys.clone().into_iter().collect()
    }

    /// Erases the whole disk. The fault settings are kept.
    pub fn wipe(&self) {
        let mut state = self.lock();
        state.begin_process();

        state.deferred_cut = 0;
        (state.log, state.files, state.keys) = Default::default();
        state.journal.note(DiskEvent::Wiped { part: None });
    }

    /// Erases one part of the disk: `log`, `keys` or a directory.
    pub fn wipe_part(&self, part: &str) {
        let mut state = self.lock();
        state.begin_process();

        match part {
            LOG => state.log = Log::default(),
            KEYS => state.keys = Keys::new(),
            area => state.files.remove_area(area),
        }

        state.journal.note(DiskEvent::Wiped { part: Some(part.to_owned()) });
    }

    /// Sets the disk's error rates, latencies and capacity.
    pub fn set_faults(&self, faults: DiskFaults) {
        self.lock().faults = faults;
    }

    /// Injects a one-off disk fault. Returns `false` if the disk has no data of the kind that the fault corrupts.
    pub fn once(&self, fault: DiskFault) -> bool {
        self.lock().order(fault)
    }

    /// Removes and returns the disk events that were recorded since the last call.
    pub fn journal(&self) -> Vec<DiskEvent> {
        self.lock().journal.take()
    }

    /// Replaces the disk's contents with an image, all of which is durable.
    pub fn restore(&self, image: &DiskImage) {
        let mut state = self.lock();
        state.begin_process();

        state.deferred_cut = 0;
        state.log = Log::from_contents(image.log.clone());
        state.files = image.files.clone();
        state.keys = image.keys.clone();
        state.journal.note(DiskEvent::Restored);
    }

    /// Returns an image of the disk's current contents, including unsynced writes.
    pub fn copy(&self) -> DiskImage {
        let state = self.lock();
        DiskImage { log: state.log.written.clone(), files: state.files.as_durable(), keys: state.keys.clone() }
    }

    /// Returns the written and the durable contents. This copies the disk's whole index, so checks that run on every
    /// step should use the journal.
    pub fn view(&self) -> DiskView {
        DiskView::from_state(&self.lock())
    }

    /// Whether a part of the disk contains any data. `part` is `log`, `keys` or a directory.
    pub fn is_filled(&self, part: &str) -> bool {
        let state = self.lock();
        match part {
            LOG => !state.log.is_empty(),
            KEYS => !state.keys.is_empty(),
            area => state.files.areas.get(area).is_some_and(|area| !area.written.is_empty()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().expect("the simulated disk's lock is poisoned")
    }

    /// Locks the disk on behalf of a process. Fails if that process has exited.
    fn lock_for_process(&self, process: u64) -> Result<MutexGuard<'_, DiskState>, Error> {
        let state = self.lock();
        if state.process == process {
            return Ok(state);
        }
        Err(Error::new(ErrorKind::BrokenPipe, format!("the process that used the disk of {} is dead", state.name)))
    }
}

#[cfg(test)]
mod tests;
