//! Tests of the durability, data loss and event reporting of simulated disks.

mod crashes;
mod engine;
mod faults;
mod files;
mod replica;

use carrack_raft::engine::{Engine, IndexedEntry};
use futures::FutureExt;

use super::*;

fn disk(seed: u64) -> Disk {
    Disk::new("a", Seed(seed))
}

fn opened(disk: &Disk) -> Box<dyn Engine> {
    disk.engine()().unwrap()
}

fn entry(index: u64, length: usize) -> IndexedEntry {
    (index, (0..length).map(|byte| u8::try_from((byte as u64 + index) % 251).unwrap()).collect())
}

fn entries(indexes: std::ops::RangeInclusive<u64>) -> Vec<IndexedEntry> {
    indexes.map(|index| entry(index, 300)).collect()
}

/// Syncs the engine of a disk that has no sync latency.
fn sync(engine: &mut Box<dyn Engine>) {
    engine.sync().now_or_never().expect("the sync did not complete immediately on a disk without latency").unwrap();
}
