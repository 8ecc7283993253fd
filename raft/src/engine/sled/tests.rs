//! Tests of the sled engine: entry sizes, truncation, purging and corruption.

mod power_loss;

use super::*;

fn engine() -> (tempfile::TempDir, SledEngine) {
    let directory = tempfile::tempdir().unwrap();
    let engine = SledEngine::open(directory.path()).unwrap();
    (directory, engine)
}

fn entry(index: u64, length: usize) -> IndexedEntry {
    (index, (0..length).map(|byte| u8::try_from((byte as u64 + index) % 251).unwrap()).collect())
}

#[test]
fn entries_of_every_size_survive_a_round_trip() {
    let (_directory, mut engine) = engine();
    let lengths = [0, 1, PART_BYTES_MAX, PART_BYTES_MAX + 1, 3 * PART_BYTES_MAX, 1 << 20];
    let entries: Vec<IndexedEntry> = (5..).zip(lengths).map(|(index, length)| entry(index, length)).collect();

    engine.append(&entries).unwrap();
    assert_eq!(engine.recover(Some(4)).unwrap(), entries);

    let too_large = engine.log.iter().find(|pair| pair.as_ref().unwrap().1.len() > VALUE_BYTES_MAX);
    assert!(too_large.is_none());
}

#[test]
fn open_waits_until_the_previous_engine_is_closed() {
    let (directory, mut former) = engine();
    former.append(&[entry(1, 10)]).unwrap();

    let closer = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(200));
        drop(former);
    });

    let mut engine = SledEngine::open(directory.path()).unwrap();
    assert_eq!(engine.recover(None).unwrap(), [entry(1, 10)]);
    closer.join().unwrap();
}

#[test]
fn a_database_opens_after_an_interrupted_open() {
    // A full disk leaves the file empty, and SIGKILL can leave any prefix.
    for partial in [&[][..], &[7; 100]] {
        let (directory, mut former) = engine();
        former.append(&[entry(1, 10)]).unwrap();
        former.database.flush().unwrap();
        drop(former);
        wait_until_closed(directory.path()).unwrap();

        std::fs::write(directory.path().join("snap.0000000000100000.generating"), partial).unwrap();
        let mut engine = SledEngine::open(directory.path()).unwrap();
        assert_eq!(engine.recover(None).unwrap(), [entry(1, 10)]);
    }
}

#[test]
fn a_database_opens_after_an_interrupted_creation() {
    let (complete, _engine) = engine();
    let settings = std::fs::read(complete.path().join("conf")).unwrap();

    // sled writes the settings and their four-byte checksum separately.
    for length in [0, settings.len() - 4, settings.len()] {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("conf"), &settings[..length]).unwrap();

        assert_eq!(SledEngine::open(directory.path()).unwrap().recover(None).unwrap(), []);
        assert_eq!(std::fs::read(directory.path().join("conf")).unwrap(), settings);
    }
}

#[test]
fn truncate_and_purge_keep_the_entries_between_them() {
    let (_directory, mut engine) = engine();
    let entries: Vec<IndexedEntry> = (1..=300).map(|index| entry(index, 5000)).collect();
    engine.append(&entries).unwrap();

    engine.truncate_after(Some(250)).unwrap();
    engine.purge(100, b"to 100").unwrap();
    assert_eq!(engine.get(Slot::Purged).unwrap().unwrap(), b"to 100");
    assert_eq!(engine.recover(Some(100)).unwrap(), entries[100..250]);

    engine.truncate_after(None).unwrap();
    assert_eq!(engine.recover(Some(100)).unwrap(), []);
}

#[test]
fn recovery_discards_a_last_entry_without_its_first_part() {
    let (_directory, mut engine) = engine();
    engine.append(&[entry(1, 10), entry(2, 20_000)]).unwrap();
    engine.log.remove(part_key(2, 0)).unwrap();

    assert_eq!(engine.recover(None).unwrap(), [entry(1, 10)]);
    assert_eq!(engine.log.len(), 1);
}

#[test]
fn recovery_finishes_an_interrupted_purge() {
    let (_directory, mut engine) = engine();
    engine.append(&(1..=9).map(|index| entry(index, 9000)).collect::<Vec<_>>()).unwrap();
    engine.put(Slot::Purged, b"to 7").unwrap();
    engine.log.remove(part_key(1, 0)).unwrap();

    assert_eq!(engine.recover(Some(7)).unwrap(), [entry(8, 9000), entry(9, 9000)]);
}

#[test]
fn gap_in_the_log_is_an_error() {
    let (_directory, mut engine) = engine();
    engine.append(&(1..=5).map(|index| entry(index, 9)).collect::<Vec<_>>()).unwrap();
    engine.log.remove(part_key(3, 0)).unwrap();

    assert!(matches!(engine.recover(None).unwrap_err(), EngineError::Gap { missing: 3, found: 4 }));
    assert!(matches!(engine.recover(Some(3)), Ok(entries) if entries.len() == 2));
}

#[test]
fn gap_after_the_purged_index_is_an_error() {
    let (_directory, mut engine) = engine();
    engine.append(&[entry(7, 9)]).unwrap();

    assert!(matches!(engine.recover(Some(4)).unwrap_err(), EngineError::Gap { missing: 5, found: 7 }));
}

#[test]
fn a_missing_or_changed_or_moved_part_is_an_error() {
    let (_directory, mut engine) = engine();
    engine.append(&[entry(1, 20_000), entry(2, 20_000)]).unwrap();

    let middle = engine.log.remove(part_key(1, 2)).unwrap().unwrap();
    assert!(matches!(engine.recover(None).unwrap_err(), EngineError::Damaged { .. }));

    let mut changed = middle.to_vec();
    changed[100] ^= 1;
    engine.log.insert(part_key(1, 2), changed).unwrap();
    assert!(matches!(engine.recover(None).unwrap_err(), EngineError::Damaged { .. }));

    engine.log.insert(part_key(1, 2), engine.log.get(part_key(1, 1)).unwrap().unwrap()).unwrap();
    assert!(matches!(engine.recover(None).unwrap_err(), EngineError::Damaged { .. }));

    engine.log.insert(part_key(1, 2), middle).unwrap();
    assert_eq!(engine.recover(None).unwrap().len(), 2);
}

#[test]
fn a_damaged_record_is_an_error() {
    let (_directory, mut engine) = engine();
    engine.put(Slot::Identity, b"me").unwrap();
    assert_eq!(engine.get(Slot::Identity).unwrap().unwrap(), b"me");

    let value = engine.slots.get(Slot::Identity.name()).unwrap().unwrap();
    engine.slots.insert(Slot::Committed.name(), value).unwrap();
    assert!(matches!(engine.get(Slot::Committed).unwrap_err(), EngineError::Damaged { .. }));
}

#[cfg(target_os = "linux")]
#[test]
fn engine_uses_synchronous_writes_or_the_fsync_fallback_or_warns() {
    let (directory, mut engine) = engine();
    engine.append(&(1..=99).map(|index| entry(index, 9000)).collect::<Vec<_>>()).unwrap();

    let files = std::fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().path());
    let are_synchronous =
        files.map(|path| synchronous_writes::is_synchronous(&path).unwrap_or(false)).collect::<Vec<_>>();
    assert!(are_synchronous.len() > 1);

    if !are_synchronous.iter().all(|is_synchronous| *is_synchronous) {
        let kind = file_system::kind(directory.path()).unwrap();
        let warning = engine.durability_warning();
        assert_eq!(warning.is_some(), file_system::is_in_memory(&kind), "{kind} {are_synchronous:?} {warning:?}");
        if warning.is_none() {
            assert!(
                synchronous_writes::write_synchronously(directory.path()).is_err(),
                "{kind} supports the flag, but it was not set"
            );
            assert!(*fsync_fallback::IS_DONE.lock(), "the fsync fallback is not active on {kind}");
        }
    }
}
