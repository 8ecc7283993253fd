//! An in-memory storage engine for tests. It loses unsynced writes on a simulated crash and counts syncs. Tests can
//! block syncs or make them fail.

use std::{collections::BTreeMap, sync::Arc};

use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::{Engine, EngineError, IndexedEntry, Slot};

/// A simulated disk. Its content outlives an engine, so a test can reopen the store.
#[derive(Clone)]
pub(crate) struct MemoryDisk {
    content: Arc<Mutex<Content>>,
    /// Each sync consumes one permit, so a test can block syncs.
    pub(crate) syncs_allowed: Arc<Semaphore>,
}

#[derive(Default)]
struct Content {
    written: Pages,
    durable: Pages,
    syncs: u64,
    fails: bool,
}

#[derive(Clone, Default)]
struct Pages {
    log: BTreeMap<u64, Vec<u8>>,
    slots: BTreeMap<Slot, Vec<u8>>,
}

impl Default for MemoryDisk {
    fn default() -> Self {
        Self { content: Arc::default(), syncs_allowed: Arc::new(Semaphore::new(Semaphore::MAX_PERMITS)) }
    }
}

impl MemoryDisk {
    /// Simulates a crash by discarding all unsynced writes.
    pub(crate) fn crash(&self) {
        let mut content = self.content.lock();
        content.written = content.durable.clone();
    }

    /// Drops the entries from `index` onward, to simulate a corrupt log tail.
    pub(crate) fn cut(&self, index: u64) {
        let mut content = self.content.lock();
        content.written.log.split_off(&index);
        content.durable.log.split_off(&index);
    }

    /// Makes all subsequent syncs fail.
    pub(crate) fn fail(&self) {
        self.content.lock().fails = true;
    }

    /// Returns the number of completed syncs.
    pub(crate) fn syncs(&self) -> u64 {
        self.content.lock().syncs
    }

    /// Opens an engine on this disk.
    pub(crate) fn engine(&self) -> Box<dyn Engine> {
        Box::new(MemoryEngine(self.clone()))
    }
}

struct MemoryEngine(MemoryDisk);

impl Engine for MemoryEngine {
    fn append(&mut self, entries: &[IndexedEntry]) -> Result<(), EngineError> {
        self.0.content.lock().written.log.extend(entries.iter().cloned());
        Ok(())
    }

    fn truncate_after(&mut self, last: Option<u64>) -> Result<(), EngineError> {
        self.0.content.lock().written.log.split_off(&last.map_or(0, |last| last + 1));
        Ok(())
    }

    fn purge(&mut self, last: u64, record: &[u8]) -> Result<(), EngineError> {
        let mut content = self.0.content.lock();
        content.written.slots.insert(Slot::Purged, record.to_vec());
        content.written.log = content.written.log.split_off(&(last + 1));
        Ok(())
    }

    fn recover(&mut self, _purged: Option<u64>) -> Result<Vec<IndexedEntry>, EngineError> {
        Ok(self.0.content.lock().written.log.iter().map(|(index, bytes)| (*index, bytes.clone())).collect())
    }

    fn put(&mut self, slot: Slot, record: &[u8]) -> Result<(), EngineError> {
        self.0.content.lock().written.slots.insert(slot, record.to_vec());
        Ok(())
    }

    fn get(&self, slot: Slot) -> Result<Option<Vec<u8>>, EngineError> {
        Ok(self.0.content.lock().written.slots.get(&slot).cloned())
    }

    fn sync(&mut self) -> BoxFuture<'_, Result<(), EngineError>> {
        async {
            self.0.syncs_allowed.acquire().await.unwrap().forget();
            let mut content = self.0.content.lock();
            if content.fails {
                return Err(EngineError::Sync(std::io::Error::other("no space")));
            }

            content.durable = content.written.clone();
            content.syncs += 1;
            Ok(())
        }
        .boxed()
    }

    fn size_on_disk(&self) -> Result<u64, EngineError> {
        Ok(self.0.content.lock().written.log.values().map(|bytes| bytes.len() as u64).sum())
    }
}
