//! Wrappers around the real files and engine. They record storage activity, and can block snapshot writes at a gate.

use std::{
    io::{self, Read, Write},
    sync::{Arc, Condvar, Mutex},
    time::Duration,
};

use carrack_ports::{Directory, Files, NewFile, Workers};
use carrack_raft::engine::{Engine, EngineError, IndexedEntry, SledEngine, Slot};
use futures::future::BoxFuture;

/// The combined activity of all servers in a test, and the injected faults.
#[derive(Clone, Copy, Default)]
pub(crate) struct ProbeState {
    /// How often the log was measured: at a start, and each time before a server decides whether a snapshot by size is
    /// due.
    pub(crate) size_checks: u64,
    /// The last entry of the newest snapshot that was begun.
    pub(crate) snapshot_begun: Option<u64>,
    /// The writes of snapshots that wait at the gate.
    pub(crate) waiting: usize,
    is_held: bool,
    skips_digests: bool,
    sync_delay: Duration,
}

#[derive(Default)]
pub(crate) struct Probe {
    state: Mutex<ProbeState>,
    opened: Condvar,
}

impl Probe {
    pub(crate) fn state(&self) -> ProbeState {
        *self.state.lock().unwrap()
    }

    /// Closes or opens the gate.
    pub(crate) fn hold_snapshots(&self, is_held: bool) {
        self.state.lock().unwrap().is_held = is_held;
        self.opened.notify_all();
    }

    /// While this is set, no server computes a digest of its state, so differing states are not detected.
    pub(crate) fn skip_digests(&self, skips_digests: bool) {
        self.state.lock().unwrap().skips_digests = skips_digests;
    }

    /// Makes every later sync of a Raft log or vote take at least `delay`.
    pub(crate) fn delay_syncs(&self, delay: Duration) {
        self.state.lock().unwrap().sync_delay = delay;
    }

    /// Blocks the thread, as a slow disk does.
    fn wait_at_gate(&self) {
        let mut state = self.state.lock().unwrap();
        state.waiting += 1;
        self.opened.wait_while(state, |state| state.is_held).unwrap().waiting -= 1;
    }
}

/// An adapter with the probe that watches it.
pub(crate) struct Probed<T>(pub(crate) T, pub(crate) Arc<Probe>);

impl<W: Workers> Workers for Probed<W> {
    fn run(&self, name: &str, work: BoxFuture<'static, ()>) -> io::Result<()> {
        if name == "raft-digest" && self.1.state().skips_digests {
            return Err(io::Error::other("the test skips digests"));
        }
        self.0.run(name, work)
    }
}

impl Files for Probed<Directory> {
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.0.read(name)
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.0.replace(name, bytes)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        let Some((index, _term)) = name.strip_prefix("snapshot-").and_then(|rest| rest.split_once('-')) else {
            return self.0.create(name);
        };

        {
            let mut state = self.1.state.lock().unwrap();
            state.snapshot_begun = state.snapshot_begun.max(Some(index.parse().unwrap()));
        }

        Ok(Box::new(Probed(self.0.create(name)?, self.1.clone())))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + Send>> {
        Files::open(&self.0, name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }
}

impl Write for Probed<Box<dyn NewFile>> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.wait_at_gate();
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl NewFile for Probed<Box<dyn NewFile>> {
    fn commit(self: Box<Self>) -> io::Result<()> {
        self.0.commit()
    }
}

impl Engine for Probed<SledEngine> {
    fn append(&mut self, entries: &[IndexedEntry]) -> Result<(), EngineError> {
        self.0.append(entries)
    }

    fn truncate_after(&mut self, last: Option<u64>) -> Result<(), EngineError> {
        self.0.truncate_after(last)
    }

    fn purge(&mut self, last: u64, record: &[u8]) -> Result<(), EngineError> {
        self.0.purge(last, record)
    }

    fn recover(&mut self, purged: Option<u64>) -> Result<Vec<IndexedEntry>, EngineError> {
        self.0.recover(purged)
    }

    fn put(&mut self, slot: Slot, record: &[u8]) -> Result<(), EngineError> {
        self.0.put(slot, record)
    }

    fn get(&self, slot: Slot) -> Result<Option<Vec<u8>>, EngineError> {
        self.0.get(slot)
    }

    fn sync(&mut self) -> BoxFuture<'_, Result<(), EngineError>> {
        std::thread::sleep(self.1.state().sync_delay);
        self.0.sync()
    }

    fn size_on_disk(&self) -> Result<u64, EngineError> {
        self.1.state.lock().unwrap().size_checks += 1;
        self.0.size_on_disk()
    }

    fn durability_warning(&self) -> Option<String> {
        self.0.durability_warning()
    }
}
