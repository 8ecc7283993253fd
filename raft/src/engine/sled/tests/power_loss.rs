//! What a drive may keep of the database when power is lost: every write that a sync has covered, and any of the blocks
//! written since. The engine really writes, its file is read after each step, and each image is opened by the engine
//! again.

use std::{collections::BTreeSet, fs};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use tempfile::TempDir;

use crate::engine::sled::*;

/// What a drive writes whole or not at all.
const BLOCK_BYTES: usize = 4096;
/// What sled gives to new data, and frees, at once.
const SEGMENT_BYTES: usize = 512 << 10;
/// Entries of two parts: sled's segments are used up fast.
const ENTRY_BYTES: usize = 5000;
/// Entries between two looks at the file. In this little no part of the file is written twice, so the order of its
/// writes is no matter.
const STEP_ENTRIES: u64 = 2;
/// Steps until the engine syncs: several segments, as when a follower catches up.
const COMMIT_STEPS: u64 = 120;
/// How many entries stay behind a purge.
const KEPT_ENTRIES: u64 = 200;
const COMMITS: u64 = 3;
/// Steps between two that power is lost after.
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
    fn look(&mut self) {
        if self.is_synchronous {
            self.durable = std::mem::take(&mut self.written);
        }
        self.written = fs::read(&self.path).unwrap();
    }

    fn sync(&mut self) {
        self.written = fs::read(&self.path).unwrap();
        self.durable = self.written.clone();
    }

    /// What was durable, with the blocks written since for which `is_kept` holds.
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

    /// Any blocks, and any segments: a drive keeps neighbours together more often than not.
    fn images(&self, random: &mut StdRng) -> [Vec<u8>; 2] {
        let blocks = self.image(|_| random.random_bool(0.5));
        let lost: BTreeSet<usize> =
            (0..=self.written.len() / SEGMENT_BYTES).filter(|_| random.random_bool(0.5)).collect();
        let segments = self.image(|block| !lost.contains(&(block * BLOCK_BYTES / SEGMENT_BYTES)));
        [blocks, segments]
    }
}

/// Opens the store with this database file, and looks for every entry up to `last`.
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
    // Beside what cargo builds: many machines have their place for temporary files in memory.
    let place: TempDir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    let store = place.path().join("log");
    let mut engine = SledEngine::open(&store).unwrap();
    let mut random = StdRng::seed_from_u64(std::env::var("SEED").map_or(16, |t| t.parse().unwrap()));
    let mut drive = Drive { path: store.join("db"), is_synchronous, durable: Vec::new(), written: Vec::new() };
    drive.sync();
    let mut next = 0;
    for commit in 0..COMMITS {
        let acknowledged = next;
        for step in 1..=COMMIT_STEPS {
            engine.append(&(next..next + STEP_ENTRIES).map(entry).collect::<Vec<_>>()).unwrap();
            next += STEP_ENTRIES;
            engine.database.flush().unwrap();
            drive.look();
            if acknowledged > 0 && step % STEPS_PER_LOSS == 0 {
                let mut images = drive.images(&mut random).into_iter();
                if let Some(why) = images.find_map(|image| check(&store, &image, acknowledged - 1).err()) {
                    return Some(format!("commit {commit}, step {step}: {why}"));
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
fn an_acknowledged_entry_outlives_every_loss_of_power() {
    assert_eq!(first_loss(true), None);
}

#[test]
fn without_synchronous_writes_acknowledged_entries_are_lost() {
    assert!(first_loss(false).is_some(), "the images show no loss: they are of no use as a test of the engine");
}
