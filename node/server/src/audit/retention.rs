//! Keeps the logs within `audit.size_max`, and reports records that were deleted too early.
//!
//! Delegated writes must not displace an operator's records. Before the oldest file of `changes` is deleted, its other
//! records are therefore appended to `archive`, which can use half of the space of `changes`.

use std::{collections::VecDeque, io, time::Duration};

use carrack_authority::time::{Timestamp, format_short_duration};
use serde::{Deserialize, Serialize};

use super::{
    query::Cursor,
    record::{LogName, Record},
    segments::Segments,
};

/// Returns the number of bytes that a log may use. `changes` shares its budget with `archive`.
pub(super) const fn budget(log: LogName, size_max: u64) -> u64 {
    size_max / if matches!(log, LogName::Changes) { 2 } else { 4 }
}

/// The time of the newest record that each log has deleted, in the order of [`LogName::ALL`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Deleted([Option<u64>; 4]);

impl Deleted {
    fn add(&mut self, record: &Record) {
        let newest = &mut self.0[record.log as usize];
        *newest = (*newest).max(Some(record.time.0));
    }

    /// Returns the problem to report while a deleted record is younger than `min_age`.
    pub(super) fn problem(&self, min_age: Duration, now: Timestamp) -> Option<String> {
        // A record from the future was written before `carrack clock set-back`.
        let is_young = |time: &Timestamp| now.since(*time).max(time.since(now)) < min_age;
        let young = LogName::ALL.into_iter().filter_map(|log| {
            let time = self.0[log as usize].map(Timestamp).filter(is_young)?;
            Some(format!("`{log}` up to {}", time.floor_to_second()))
        });
        let young = Vec::from_iter(young);

        (!young.is_empty()).then(|| {
            format!(
                "the audit log is full, and has deleted records that are younger than audit.min_age ({}): {}. Run \
                 `carrack audit list --since 1h` to find the client that fills it, or raise audit.size_max",
                format_short_duration(min_age),
                young.join(", ")
            )
        })
    }
}

/// Deletes the oldest file of a log. Returns `false` if the log has only the file that is being written.
fn delete_oldest(log: &Segments, deleted: &mut Deleted) -> io::Result<bool> {
    let Some((file, size)) = log.oldest()? else { return Ok(false) };
    log.last_record(file, size)?.inspect(|record| deleted.add(record));
    log.remove(file).map(|()| true)
}

/// Deletes the oldest files of a log until it fits into its budget.
pub(super) fn trim(log: &Segments, deleted: &mut Deleted) -> io::Result<()> {
    while log.size()? > log.budget && delete_oldest(log, deleted)? {}
    Ok(())
}

/// Makes `changes` and `archive` fit into their shared budget. Archiving delays other writes, so one call stops after
/// about one file's worth. Returns whether the logs fit.
pub(super) fn archive(changes: &Segments, archive: &mut Segments, deleted: &mut Deleted) -> io::Result<bool> {
    let mut archived = 0;
    while changes.size()? + archive.size()? > changes.budget {
        if archive.size()? > archive.budget && delete_oldest(archive, deleted)? {
            continue;
        }
        if archived >= changes.file_bytes() {
            return Ok(false);
        }

        let Some((file, size)) = changes.oldest()? else { break };
        let mut deleted_after = *deleted;
        archived += archive_file(changes, file, size, archive, &mut deleted_after)?;

        changes.remove(file)?;
        *deleted = deleted_after;
    }
    Ok(true)
}

/// Appends the records of one file of `changes` to `archive`, and returns their size. Delegated records are added to
/// `deleted` instead.
///
/// It copies one page at a time, because a parsed record needs several times as much memory as its line.
fn archive_file(
    changes: &Segments,
    file: u64,
    size: u64,
    archive: &mut Segments,
    deleted: &mut Deleted,
) -> io::Result<u64> {
    let mut cursor = Cursor { file, offset: 0 };
    let mut archived = 0;

    loop {
        let page = changes.read_page(cursor, size)?;
        if page.is_empty() {
            return Ok(archived);
        }
        cursor.offset += page.len() as u64;

        let mut to_archive = VecDeque::new();
        for line in String::from_utf8_lossy(&page).lines() {
            // A damaged record must not get a new, valid hash.
            let Some((record, _)) = Record::parse_verified(line) else { continue };
            if record.is_delegated {
                deleted.add(&record);
            } else {
                archived += line.len() as u64;
                to_archive.push_back(Record { log: LogName::Archive, ..record });
            }
        }

        // A retry after an error skips the copied pages. After a crash, `append` skips the changes that it already has.
        let is_copied = archive.copied_to.is_some_and(|end| end.file == file && end.offset >= cursor.offset);
        if !is_copied {
            archive.append(&mut to_archive, |_, _| {})?;
            archive.copied_to = Some(cursor);
        }
    }
}
