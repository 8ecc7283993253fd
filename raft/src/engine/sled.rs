//! The Raft log storage engine on sled 0.34.
//!
//! sled's `flush` does not call fsync on Linux (sled#1351), so the engine syncs a second descriptor of the database
//! file and enforces write ordering. Values are limited to 4 KiB, because sled's files otherwise grow without bound. A
//! larger entry is split into parts, and the first part is written last. sled recovers a prefix of its writes, so an
//! entry without its first part was never written completely.

#[cfg(target_os = "linux")]
mod file_system;
#[cfg(target_os = "linux")]
mod fsync_fallback;
#[cfg(target_os = "linux")]
mod synchronous_writes;

use std::{
    fs::{DirBuilder, File, TryLockError},
    os::unix::fs::DirBuilderExt,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    time::Duration,
};

use futures::future::BoxFuture;

use super::{Engine, EngineError, IndexedEntry, Slot};

/// Maximum size of a stored value. sled moves pages over 128 KiB into separate files, which the engine's fsync would
/// not cover.
const VALUE_BYTES_MAX: usize = 4096;
/// Size of the header of each stored part of a log entry. The header holds the checksum, the number of parts and the
/// length of the whole entry.
const PART_HEADER_BYTES: usize = 10;
/// Maximum number of log entry bytes in one sled value. A larger entry is split into several parts.
const PART_BYTES_MAX: usize = VALUE_BYTES_MAX - PART_HEADER_BYTES;
/// Size of sled's page cache. It can be small because the log is read only once, at startup.
const CACHE_BYTES: u64 = 16 << 20;
/// Interval of sled's background flush, in milliseconds. The engine also flushes on every commit.
const FLUSH_EVERY_MS: u64 = 1000;
/// Number of attempts to lock the database. With `LOCK_PAUSE` between attempts, they take 10 s.
const LOCK_TRIES_MAX: u32 = 1000;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// A Raft log storage engine backed by a sled database.
pub struct SledEngine {
    database: sled::Db,
    log: sled::Tree,
    slots: sled::Tree,
    durable: File,
    durability_warning: Option<String>,
}

impl SledEngine {
    /// Opens the database in `path`, creating it if needed.
    pub fn open(path: &Path) -> Result<Self, EngineError> {
        let open_error = |reason: String| EngineError::Open { path: path.display().to_string(), reason };
        let damaged = |reason: String| EngineError::Unreadable { path: path.display().to_string(), reason };

        let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
        created.map_err(|error| open_error(error.to_string()))?;
        wait_until_closed(path).map_err(|error| open_error(error.to_string()))?;
        remove_partial_snapshots(path).map_err(|error| open_error(error.to_string()))?;
        remove_orphaned_settings(path).map_err(|error| open_error(error.to_string()))?;
        order_writes(path);

        // sled panics on some kinds of corruption. Catching the panic is safe because no sled state is used afterwards.
        let opened = catch_unwind(AssertUnwindSafe(|| open_database(path)));
        let (database, log, slots) = match opened {
            Ok(Ok(opened)) => opened,
            Ok(Err(error @ sled::Error::Corruption { .. })) => return Err(damaged(error.to_string())),
            Ok(Err(error)) => return Err(open_error(error.to_string())),
            Err(_) => {
                return Err(damaged("the sled storage engine panicked while reading the database files".to_owned()));
            }
        };

        let durable = File::open(path.join("db")).map_err(|error| open_error(error.to_string()))?;
        // Set the synchronous-write flag again: on some file systems, such as btrfs, new files do not inherit it.
        let durability_warning = order_writes(path);
        sync_directories(path).map_err(EngineError::Sync)?;
        Ok(Self { database, log, slots, durable, durability_warning })
    }

    /// Returns the log index and part number of every key from index `first` onward.
    fn keys(&self, first: u64) -> Result<Vec<(u64, u16)>, EngineError> {
        let keys = self.log.range(part_key(first, 0)..).keys();
        keys.map(|key| parse_key(&key.map_err(failed("read the log"))?)).collect()
    }

    fn delete(&self, mut keys: impl Iterator<Item = (u64, u16)>) -> Result<(), EngineError> {
        keys.try_for_each(|(index, part)| self.log.remove(part_key(index, part)).map(drop))
            .map_err(failed("write the log"))
    }

    /// Implements [`Engine::recover`], without catching panics.
    fn read_all(&self, purged: Option<u64>) -> Result<Vec<IndexedEntry>, EngineError> {
        if let Some(purged) = purged {
            self.delete_purged(purged)?;
        }

        let mut entries: Vec<IndexedEntry> = Vec::new();
        let mut unfinished: Vec<(u64, u16)> = Vec::new();
        let mut pairs = self.log.iter().peekable();
        while let Some(pair) = pairs.next() {
            let (key, value) = pair.map_err(failed("read the log"))?;
            let (index, part) = parse_key(&key)?;
            if part != 0 {
                unfinished.push((index, part));
                continue;
            }

            let previous = entries.last().map(|(last, _)| *last).or(purged);
            let next = previous.map_or(index, |previous| previous + 1);
            if let Some((missing, _)) = unfinished.first() {
                return Err(EngineError::Gap { missing: *missing, found: index });
            }
            if index != next {
                return Err(EngineError::Gap { missing: next, found: index });
            }

            let mut entry = Reassembly::begin(index, &key, &value)?;
            while !entry.is_complete() {
                let (key, value) = match pairs.next() {
                    Some(pair) => pair.map_err(failed("read the log"))?,
                    None => return Err(entry.missing_part_error()),
                };
                entry.add(&key, &value)?;
            }
            entries.push((index, entry.finish()?));
        }

        if !unfinished.is_empty() {
            tracing::warn!(parts = unfinished.len(), "deleting an incompletely written Raft log entry");
            self.delete(unfinished.into_iter())?;
        }
        Ok(entries)
    }

    /// Deletes the entries up to and including `purged`. An interrupted purge may have left some behind.
    fn delete_purged(&self, purged: u64) -> Result<(), EngineError> {
        let keys = self.log.range(..part_key(purged.saturating_add(1), 0)).keys();
        let keys: Result<Vec<(u64, u16)>, EngineError> =
            keys.map(|key| parse_key(&key.map_err(failed("read the log"))?)).collect();
        self.delete(keys?.into_iter())
    }
}

type Key = [u8; 10];

impl Engine for SledEngine {
    fn append(&mut self, entries: &[IndexedEntry]) -> Result<(), EngineError> {
        // A sled batch would cost a second synchronous write for its manifest, and large batches leak disk space.
        let mut parts = entries.iter().flat_map(|(index, bytes)| split_into_parts(*index, bytes));
        parts.try_for_each(|(key, value)| self.log.insert(key, value).map(drop)).map_err(failed("write the log"))
    }

    fn truncate_after(&mut self, last: Option<u64>) -> Result<(), EngineError> {
        let mut keys = self.keys(last.map_or(0, |last| last.saturating_add(1)))?;
        // Delete the newest entry first, and each entry's first part before its other parts.
        keys.sort_by_key(|(index, part)| (std::cmp::Reverse(*index), *part));
        self.delete(keys.into_iter())
    }

    fn purge(&mut self, last: u64, record: &[u8]) -> Result<(), EngineError> {
        self.put(Slot::Purged, record)?;
        self.delete_purged(last)
    }

    fn recover(&mut self, purged: Option<u64>) -> Result<Vec<IndexedEntry>, EngineError> {
        // sled panics on some kinds of corruption. Catching the panic is safe because the caller drops the engine after
        // an error.
        let recovered = catch_unwind(AssertUnwindSafe(|| self.read_all(purged)));
        recovered.unwrap_or_else(|_| {
            let reason = "sled panicked while reading it".to_owned();
            Err(EngineError::Damaged { location: "the Raft log".to_owned(), reason })
        })
    }

    fn put(&mut self, slot: Slot, record: &[u8]) -> Result<(), EngineError> {
        let mut value = checksum(slot.name().as_bytes(), record).to_le_bytes().to_vec();
        value.extend_from_slice(record);
        self.slots.insert(slot.name(), value).map_err(failed("write a metadata record")).map(drop)
    }

    fn get(&self, slot: Slot) -> Result<Option<Vec<u8>>, EngineError> {
        let Some(value) = self.slots.get(slot.name()).map_err(failed("read a metadata record"))? else {
            return Ok(None);
        };

        let damaged = |reason: String| EngineError::Damaged { location: slot.name().to_owned(), reason };
        let Some((found, record)) = value.split_first_chunk() else {
            return Err(damaged(format!(
                "the stored value is only {} bytes long, too short to contain a checksum",
                value.len()
            )));
        };

        let found = u32::from_le_bytes(*found);
        let computed = checksum(slot.name().as_bytes(), record);
        if found != computed {
            return Err(damaged(format!("checksum mismatch: stored {found:#010x}, computed {computed:#010x}")));
        }
        Ok(Some(record.to_vec()))
    }

    fn sync(&mut self) -> BoxFuture<'_, Result<(), EngineError>> {
        let synced = self.database.flush().map_err(failed("flush"));
        let synced = synced.and_then(|_| self.durable.sync_data().map_err(EngineError::Sync));
        Box::pin(std::future::ready(synced))
    }

    fn size_on_disk(&self) -> Result<u64, EngineError> {
        self.database.size_on_disk().map_err(failed("report its size on disk"))
    }

    fn durability_warning(&self) -> Option<String> {
        self.durability_warning.clone()
    }
}

/// Splits an entry into parts and returns their keys and values, with the first part last.
fn split_into_parts(index: u64, bytes: &[u8]) -> impl Iterator<Item = (Key, Vec<u8>)> {
    let parts = bytes.len().div_ceil(PART_BYTES_MAX).max(1);
    let count = u16::try_from(parts).expect("the envelope size limit keeps the number of parts within a u16");
    let length = u32::try_from(bytes.len()).expect("the envelope size limit keeps the entry length within a u32");

    (0..count).rev().map(move |part| {
        let start = usize::from(part) * PART_BYTES_MAX;
        let piece = &bytes[start..bytes.len().min(start + PART_BYTES_MAX)];
        let key = part_key(index, part);

        let mut value = Vec::with_capacity(PART_HEADER_BYTES + piece.len());
        value.extend_from_slice(&[0; 4]);
        value.extend_from_slice(&count.to_le_bytes());
        value.extend_from_slice(&length.to_le_bytes());
        value.extend_from_slice(piece);

        let sum = checksum(&key, &value[4..]);
        value[..4].copy_from_slice(&sum.to_le_bytes());
        (key, value)
    })
}

/// A log entry that is being reassembled from its stored parts.
struct Reassembly {
    index: u64,
    parts: u16,
    length: usize,
    next: u16,
    bytes: Vec<u8>,
}

impl Reassembly {
    fn begin(index: u64, key: &[u8], value: &[u8]) -> Result<Self, EngineError> {
        let (parts, length) = check_part(index, key, value)?;
        let mut entry = Self { index, parts, length, next: 0, bytes: Vec::new() };
        entry.add(key, value)?;
        Ok(entry)
    }

    fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), EngineError> {
        let (index, part) = parse_key(key)?;
        if (index, part) != (self.index, self.next) {
            return Err(self.missing_part_error());
        }

        let (parts, length) = check_part(index, key, value)?;
        if (parts, length) != (self.parts, self.length) {
            return Err(damaged(
                index,
                "the stored parts of the log entry disagree on its total length or number of parts".to_owned(),
            ));
        }

        self.bytes.extend_from_slice(&value[PART_HEADER_BYTES..]);
        self.next += 1;
        Ok(())
    }

    fn is_complete(&self) -> bool {
        self.next == self.parts
    }

    fn missing_part_error(&self) -> EngineError {
        damaged(self.index, format!("part {} of {} of the log entry is missing", self.next, self.parts))
    }

    fn finish(self) -> Result<Vec<u8>, EngineError> {
        if self.bytes.len() == self.length {
            Ok(self.bytes)
        } else {
            Err(damaged(self.index, format!("the log entry has {} bytes instead of {}", self.bytes.len(), self.length)))
        }
    }
}

/// Verifies the checksum of one stored part of a log entry. Returns the number of parts and the entry length from the
/// part's header.
fn check_part(index: u64, key: &[u8], value: &[u8]) -> Result<(u16, usize), EngineError> {
    if value.len() < PART_HEADER_BYTES {
        return Err(damaged(
            index,
            format!("a stored part of the log entry is only {} bytes long, shorter than its header", value.len()),
        ));
    }

    let found = u32::from_le_bytes([value[0], value[1], value[2], value[3]]);
    let computed = checksum(key, &value[4..]);
    if found != computed {
        return Err(damaged(index, format!("checksum mismatch: stored {found:#010x}, computed {computed:#010x}")));
    }

    let length = u32::from_le_bytes([value[6], value[7], value[8], value[9]]);
    Ok((u16::from_le_bytes([value[4], value[5]]), length as usize))
}

fn part_key(index: u64, part: u16) -> Key {
    let mut key = [0; 10];
    key[..8].copy_from_slice(&index.to_be_bytes());
    key[8..].copy_from_slice(&part.to_be_bytes());
    key
}

fn parse_key(key: &[u8]) -> Result<(u64, u16), EngineError> {
    let key: Key = key.try_into().map_err(|_| EngineError::Damaged {
        location: "the Raft log".to_owned(),
        reason: format!("a database key has {} bytes instead of 10", key.len()),
    })?;

    let (index, part) = key.split_at(8);
    let index = u64::from_be_bytes(index.try_into().expect("the index is eight bytes long"));
    Ok((index, u16::from_be_bytes(part.try_into().expect("the part number is two bytes long"))))
}

fn checksum(key: &[u8], bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), bytes)
}

fn damaged(index: u64, reason: String) -> EngineError {
    EngineError::Damaged { location: format!("log entry {index}"), reason }
}

fn failed(operation: &'static str) -> impl Fn(sled::Error) -> EngineError {
    move |source| EngineError::Database { operation, source }
}

/// Ensures that sled's writes reach the disk before any later write that depends on them. Returns a durability warning
/// if that cannot be guaranteed.
#[cfg(target_os = "linux")]
fn order_writes(path: &Path) -> Option<String> {
    let kind = file_system::kind(path).unwrap_or_else(|| "unknown".to_owned());
    if file_system::is_in_memory(&kind) {
        return Some(format!(
            "{} is on an in-memory file system ({kind}): this server loses all of its data when the machine shuts \
             down or loses power; move the data directory to a disk",
            path.display()
        ));
    }

    let flag_error = synchronous_writes::write_synchronously(path).err()?;
    let error = fsync_fallback::sync_each_write().err()?;
    Some(format!(
        "{} is on a file system ({kind}) that does not support synchronous writes ({flag_error}), and the \
         seccomp-based fallback failed ({error}): a power failure can lose certificate records, tokens and deletions \
         that this server has acknowledged; allow carrack to use the seccomp system call, or move the data directory \
         to ext4 or xfs",
        path.display()
    ))
}

/// Does nothing: on systems other than Linux, sled calls `File::sync_all` after each write, so its writes are already
/// ordered. In-memory file systems are not detected on these systems.
#[cfg(not(target_os = "linux"))]
const fn order_writes(_path: &Path) -> Option<String> {
    None
}

/// Waits until the database's file lock is free. A sled background thread may still hold the file of a database that
/// was just dropped, and sled tries the lock only once.
///
/// A lock that stays held, or a file that cannot be opened or locked, is left for sled to report.
fn wait_until_closed(path: &Path) -> std::io::Result<()> {
    let Ok(file) = File::open(path.join("db")) else { return Ok(()) };
    for _ in 0..LOCK_TRIES_MAX {
        match file.try_lock() {
            // Unlock explicitly. Closing the file is not enough, because a child process forked by another thread
            // shares the descriptor until it calls exec.
            Ok(()) => return file.unlock(),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_PAUSE),
            Err(TryLockError::Error(_)) => break,
        }
    }
    Ok(())
}

/// Deletes sled's partially written page index files.
///
/// On open, sled writes an index of its pages to `snap.*.generating` and then renames the file. If a full disk or a
/// crash interrupts that, the next open reads the partial file and reports corruption. Deleting it is safe because sled
/// removes the previous index only after the rename.
fn remove_partial_snapshots(path: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(|name| name.starts_with("snap.") && name.ends_with(".generating")) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Deletes sled's settings file if there is no database file yet.
///
/// sled creates `conf` in two writes, and then creates `db`. After a crash between those writes, every later open
/// would report corruption.
fn remove_orphaned_settings(path: &Path) -> std::io::Result<()> {
    let settings = path.join("conf");
    if settings.try_exists()? && !path.join("db").try_exists()? {
        std::fs::remove_file(settings)?;
    }
    Ok(())
}

fn open_database(path: &Path) -> sled::Result<(sled::Db, sled::Tree, sled::Tree)> {
    let config = sled::Config::new().path(path).mode(sled::Mode::LowSpace);
    let database = config.flush_every_ms(Some(FLUSH_EVERY_MS)).cache_capacity(CACHE_BYTES).open()?;
    let log = database.open_tree("log")?;
    let slots = database.open_tree("slots")?;
    database.flush()?;
    Ok((database, log, slots))
}

/// Syncs the database directory and its parent, so that their directory entries are durable.
fn sync_directories(path: &Path) -> std::io::Result<()> {
    File::open(path)?.sync_all()?;
    match path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
