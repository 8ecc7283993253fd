//! Simulated power loss. A drive keeps every synced write, and an arbitrary subset of the blocks written since.
//! The test reads the real database file after each step, builds possible disk images, and opens each with the engine.

use std::{collections::BTreeSet, fs};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tempfile::TempDir;

use crate::engine::sled::*;

/// The drive's unit of atomic writes.
const BLOCK_BYTES: usize = 4096;
/// The unit in which sled allocates and frees space.
const SEGMENT_BYTES: usize = 512 << 10;
/// Entries of two parts: sled's segments are used up fast.
const ENTRY_BYTES: usize = 5000;
/// Entries written between two reads of the file. With so few, no part of the file is written twice, so the order of
/// the writes does not matter.
const STEP_ENTRIES: u64 = 2;
/// Steps until the engine syncs: several segments, as when a follower catches up.
const COMMIT_STEPS: u64 = 120;
/// The number of entries that remain after a purge.
const KEPT_ENTRIES: u64 = 200;
const COMMITS: u64 = 3;
/// Steps between simulated power losses.
const STEPS_PER_LOSS: u64 = 20;

fn entry(index: u64) -> IndexedEntry {
    (index, (0..ENTRY_BYTES as u64).map(|byte| (byte * 7 + index).to_le_bytes()[0]).collect())
}

/// The file as it would be after a loss of power.
struct Drive {
    path: std::path::PathBuf,
    /// Each write is durable when it returns.
    is_synchronous: bool,
    durable: Vec<u8>,
    written: Vec<u8>,
}

impl Drive {
    fn observe_writes(&mut self) {
        if self.is_synchronous {
            self.durable = std::mem::take(&mut self.written);
        }
        self.written = fs::read(&self.path).unwrap();
    }

    fn sync(&mut self) {
        self.written = fs::read(&self.path).unwrap();
        self.durable = self.written.clone();
    }

    /// Returns the durable contents, plus the unsynced blocks that `is_kept` selects.
    fn image(&self, mut is_kept: impl FnMut(usize) -> bool) -> Vec<u8> {
        let mut image = self.durable.clone();
        image.resize(self.written.len(), 0);

        for (block, new) in self.written.chunks(BLOCK_BYTES).enumerate() {
            let old = &mut image[block * BLOCK_BYTES..][..new.len()];
            if old != new && is_kept(block) {
                old.copy_from_slice(new);
            }
        }
        image
    }

    /// Returns one image that loses random blocks and one that loses whole segments. Drives often group adjacent
    /// writes.
    fn images(&self, random: &mut StdRng) -> [Vec<u8>; 2] {
        let blocks = self.image(|_| random.random_bool(0.5));
        let lost: BTreeSet<usize> =
            (0..=self.written.len() / SEGMENT_BYTES).filter(|_| random.random_bool(0.5)).collect();
        let segments = self.image(|block| !lost.contains(&(block * BLOCK_BYTES / SEGMENT_BYTES)));
        [blocks, segments]
    }
}

/// Opens a copy of the store with this database file, and checks that it has every unpurged entry up to `last`.
fn check(store: &Path, database: &[u8], last: u64) -> Result<(), String> {
    let copy = tempfile::tempdir_in(store.parent().unwrap()).unwrap();
    for other in fs::read_dir(store).unwrap().map(Result::unwrap) {
        if other.file_type().unwrap().is_file() && other.file_name() != "db" {
            fs::copy(other.path(), copy.path().join(other.file_name())).unwrap();
        }
    }
    fs::write(copy.path().join("db"), database).unwrap();

    let mut engine = SledEngine::open(copy.path()).map_err(|error| error.to_string())?;
    let purged = engine.get(Slot::Purged).map_err(|error| error.to_string())?;
    let purged = purged.map(|record| u64::from_le_bytes(record.try_into().unwrap()));
    let found = engine.recover(purged).map_err(|error| error.to_string())?;

    let first = purged.map_or(0, |purged| purged + 1);
    if let Some(lost) = (first..=last)
        .zip(found.iter().map(Some).chain(std::iter::repeat(None)))
        .find_map(|(index, found)| (found != Some(&entry(index))).then_some(index))
    {
        return Err(format!("entry {lost} of {first} to {last} is lost"));
    }

    Ok(())
}

/// Returns the first acknowledged write that a power failure loses. If `is_synchronous`, the drive persists each write
/// before it returns; otherwise only when the engine syncs.
fn first_loss(is_synchronous: bool) -> Option<String> {
    // Use the build directory, because the default temporary directory is often in memory.
    let directory: TempDir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    let store = directory.path().join("log");
    let mut engine = SledEngine::open(&store).unwrap();

    let mut random = StdRng::seed_from_u64(std::env::var("SEED").map_or(16, |seed| seed.parse().unwrap()));
    let mut drive = Drive { path: store.join("db"), is_synchronous, durable: Vec::new(), written: Vec::new() };
    drive.sync();

    let mut next = 0;
    for commit in 0..COMMITS {
        let acknowledged = next;
        for step in 1..=COMMIT_STEPS {
            engine.append(&(next..next + STEP_ENTRIES).map(entry).collect::<Vec<_>>()).unwrap();
            next += STEP_ENTRIES;
            engine.database.flush().unwrap();
            drive.observe_writes();

            if acknowledged > 0 && step % STEPS_PER_LOSS == 0 {
                let mut images = drive.images(&mut random).into_iter();
                if let Some(error) = images.find_map(|image| check(&store, &image, acknowledged - 1).err()) {
                    return Some(format!("commit {commit}, step {step}: {error}"));
                }
            }
        }

        futures::executor::block_on(engine.sync()).unwrap();
        let purged = next - KEPT_ENTRIES;
        engine.purge(purged, &purged.to_le_bytes()).unwrap();
        futures::executor::block_on(engine.sync()).unwrap();
        drive.sync();
    }

    None
}

#[test]
fn acknowledged_entries_survive_power_loss() {
    assert_eq!(first_loss(true), None);
}

#[test]
fn without_synchronous_writes_acknowledged_entries_are_lost() {
    assert!(first_loss(false).is_some(), "no image lost an entry, so the simulation cannot detect data loss");
}
