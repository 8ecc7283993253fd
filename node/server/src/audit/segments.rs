//! The numbered files of one log: appending to the hash chain, rotating, deleting and reading pages.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::Arc,
};

use carrack_authority::{id::Digest, time::Timestamp};
use carrack_base::{data_directory::AuditFiles, log};

use super::{
    query::{Cursor, Page, Query},
    record::{LogName, NO_RECORD, Record},
};

/// The number of files into which a log's budget is divided. Deleting one file frees at most this fraction.
const FILES_MIN: u64 = 8;
/// Maximum size of a file. Other writes wait while one file is archived.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The number of bytes that one read scans. It is several times the size of the largest record.
const PAGE_BYTES: u64 = 1 << 20;

/// The end of a hash chain.
#[derive(Clone, Copy)]
struct Tail {
    sequence: u64,
    hash: Digest,
    file: u64,
    /// The number of bytes in that file that are known to be durable.
    length: u64,
    /// The Raft index, position and time of the newest committed change.
    change: Option<(u64, usize, Timestamp)>,
}

/// The files of one log.
pub(super) struct Segments {
    log: LogName,
    files: Arc<dyn AuditFiles>,
    pub(super) budget: u64,
    /// `None` until the existing files have been read.
    tail: Option<Tail>,
    /// Whether a failed write may have left bytes after the tail.
    is_dirty: bool,
    /// The last index of the Raft log when the server started.
    pub(super) log_end: u64,
    /// In the archive, the end of the last page that this process has copied from `changes`.
    pub(super) copied_to: Option<Cursor>,
}

impl Segments {
    pub(super) const fn new(log: LogName, files: Arc<dyn AuditFiles>, budget: u64) -> Self {
        Self { log, files, budget, tail: None, is_dirty: false, log_end: 0, copied_to: None }
    }

    /// Returns whether a committed change is known to be in the files already.
    ///
    /// A data directory that was restored under a newer audit log reuses Raft indexes. Those entries are recognized
    /// because they were not in the Raft log at startup, and have a later time. The archive goes only by the time.
    pub(super) fn has_change(&self, index: u64, position: usize, time: Timestamp) -> bool {
        self.tail.and_then(|tail| tail.change).is_some_and(|(last, last_position, last_time)| {
            (index, position) <= (last, last_position) && (index <= self.log_end || time <= last_time)
        })
    }

    /// Returns the size of each file, by number.
    fn sizes(&self) -> io::Result<BTreeMap<u64, u64>> {
        let files = self.files.list()?.into_iter();
        Ok(files.filter_map(|(name, size)| Some((self.log.file_number(&name)?, size))).collect())
    }

    /// Finds the end of the chain, and removes a line that a crash left incomplete. Damaged lines stay in place, so
    /// that `carrack audit verify` reports them.
    pub(super) fn open(&mut self) -> io::Result<()> {
        if self.tail.is_some() {
            return Ok(());
        }

        let mut tail = Tail { sequence: 0, hash: NO_RECORD, file: 0, length: 0, change: None };
        let mut sizes = self.sizes()?;
        if let Some((file, size)) = sizes.iter_mut().next_back() {
            *size = self.remove_incomplete_line(*file, *size)?;
            tail.file = *file;
            tail.length = *size;
        }

        if let Some((record, hash)) = self.find_last(&sizes, Record::parse_verified)? {
            tail.sequence = record.sequence;
            tail.hash = hash;
        }
        if self.log != LogName::Denials {
            let change = self.find_last(&sizes, |line| Record::parse_verified(line)?.0.change_id())?;
            tail.change = change.map(|(time, index, position, _)| (index, position, time));
        }

        self.tail = Some(tail);
        Ok(())
    }

    /// Truncates a file after its last line break, and returns its new size.
    fn remove_incomplete_line(&self, file: u64, size: u64) -> io::Result<u64> {
        let name = self.log.file_name(file);
        let mut length = size;
        while length > 0 {
            let start = length.saturating_sub(PAGE_BYTES);
            let bytes = self.files.read(&name, start, length - start)?;
            length = start;
            if let Some(line_break) = bytes.iter().rposition(|byte| *byte == b'\n') {
                length += line_break as u64 + 1;
                break;
            }
        }

        if length < size {
            log::warn!(file = name, "removing an incomplete line from the end of the audit log");
        }
        // This also syncs the records that the previous process wrote just before it was killed.
        self.files.truncate(&name, length)?;
        Ok(length)
    }

    /// Returns the value of the newest line that `parse` accepts, among the files in `sizes`.
    fn find_last<T>(&self, sizes: &BTreeMap<u64, u64>, parse: impl Fn(&str) -> Option<T>) -> io::Result<Option<T>> {
        let mut query = Query { cursor: Cursor::END, ..Query::default() };
        loop {
            let page = self.read_backwards(sizes, &query, usize::MAX)?;
            let found = page.lines.iter().find_map(|line| parse(line));
            if found.is_some() || !page.has_more {
                return Ok(found);
            }
            query.cursor = page.cursor;
        }
    }

    /// Appends the records in `pending` durably, and removes them from it. Changes that the files already have are
    /// skipped. `written` is called for each new line.
    pub(super) fn append(
        &mut self,
        pending: &mut VecDeque<Record>,
        mut written: impl FnMut(&Record, &str),
    ) -> io::Result<()> {
        self.open()?;
        pending.retain(|record| {
            !record.change_id().is_some_and(|(time, index, position, _)| self.has_change(index, position, time))
        });

        let file_bytes = self.file_bytes();
        while let Some(mut tail) = self.tail.filter(|_| !pending.is_empty()) {
            let mut sizes = self.sizes()?;
            if let Some(size) = sizes.get_mut(&tail.file).filter(|size| self.is_dirty && **size > tail.length) {
                self.files.truncate(&self.log.file_name(tail.file), tail.length)?;
                *size = tail.length;
            }
            self.is_dirty = false;

            // A file that another program has changed or deleted is left as it is, and the chain continues in a new one.
            let is_intact = sizes.get(&tail.file).copied().unwrap_or(0) == tail.length;
            if tail.file == 0 || tail.length >= file_bytes || !is_intact {
                tail.file = tail.file.max(sizes.last_key_value().map_or(0, |(number, _)| *number)).saturating_add(1);
                tail.length = 0;
                self.tail = Some(tail);
            }

            let mut text = String::new();
            let mut count = 0;
            for record in pending.iter_mut() {
                if tail.length + text.len() as u64 >= file_bytes {
                    break;
                }

                record.sequence = tail.sequence.saturating_add(1);
                record.previous = tail.hash.to_string();
                let (line, hash) = record.seal()?;

                tail.sequence = record.sequence;
                tail.hash = hash;
                tail.change =
                    record.change_id().map(|(time, index, position, _)| (index, position, time)).or(tail.change);
                text.extend([&line, "\n"]);
                count += 1;
            }

            self.is_dirty = true;
            self.files.append(&self.log.file_name(tail.file), text.as_bytes())?;
            self.is_dirty = false;
            self.tail = Some(Tail { length: tail.length + text.len() as u64, ..tail });

            pending.drain(..count).zip(text.lines()).for_each(|(record, line)| written(&record, line));
        }
        Ok(())
    }

    /// Returns the size from which the next record starts a new file.
    pub(super) fn file_bytes(&self) -> u64 {
        (self.budget / FILES_MIN).min(FILE_BYTES_MAX)
    }

    pub(super) fn size(&self) -> io::Result<u64> {
        Ok(self.sizes()?.values().sum())
    }

    /// Returns the number and the size of the oldest file, unless it is the newest too.
    pub(super) fn oldest(&self) -> io::Result<Option<(u64, u64)>> {
        let mut sizes = self.sizes()?;
        Ok(sizes.pop_first().filter(|_| !sizes.is_empty()))
    }

    /// Returns the newest readable record of a file.
    pub(super) fn last_record(&self, file: u64, size: u64) -> io::Result<Option<Record>> {
        self.find_last(&BTreeMap::from([(file, size)]), Record::parse)
    }

    /// Reads one page of lines from a file of `size` bytes. The page is empty at the end of the file.
    pub(super) fn read_page(&self, start: Cursor, size: u64) -> io::Result<Vec<u8>> {
        let name = self.log.file_name(start.file);
        let mut bytes = self.files.read(&name, start.offset, PAGE_BYTES.min(size - start.offset))?;
        if start.offset + (bytes.len() as u64) < size {
            bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(bytes.len(), |end| end + 1));
        }
        Ok(bytes)
    }

    pub(super) fn remove(&self, file: u64) -> io::Result<()> {
        self.files.remove(&self.log.file_name(file))
    }

    /// Scans the lines after the query's cursor, and returns those that match.
    pub(super) fn read(&self, query: &Query) -> io::Result<Page> {
        let mut sizes = self.sizes()?;
        if let Some(tail) = self.tail.filter(|_| self.is_dirty) {
            sizes.entry(tail.file).and_modify(|size| *size = tail.length.min(*size));
        }
        if let Some(count) = query.newest {
            return self.read_backwards(&sizes, query, count.get() as usize);
        }

        // Returns the position and file size of the first unread byte.
        let next = |cursor: Cursor| {
            let start = |file| if file == cursor.file { cursor.offset } else { 0 };
            let files = sizes.range(cursor.file..);
            files
                .map(|(file, size)| (Cursor { file: *file, offset: start(*file) }, *size))
                .find(|(at, size)| at.offset < *size)
        };
        let Some((start, size)) = next(query.cursor) else {
            return Ok(Page { lines: Vec::new(), cursor: query.cursor, has_more: false });
        };

        let bytes = self.read_page(start, size)?;
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.split_terminator('\n').filter(|line| query.filter.keeps(line)).map(str::to_owned).collect();
        let cursor = Cursor { offset: start.offset + bytes.len() as u64, ..start };
        Ok(Page { lines, cursor, has_more: next(cursor).is_some() })
    }

    /// Scans the lines before the query's cursor, and returns up to `count` that match, newest first.
    fn read_backwards(&self, sizes: &BTreeMap<u64, u64>, query: &Query, count: usize) -> io::Result<Page> {
        // Returns the position after the last unread byte.
        let previous = |cursor: Cursor| {
            let end = |file, size: u64| if file == cursor.file { cursor.offset.min(size) } else { size };
            let files = sizes.range(..=cursor.file).rev();
            files.map(|(file, size)| Cursor { file: *file, offset: end(*file, *size) }).find(|at| at.offset > 0)
        };
        let Some(mut cursor) = previous(query.cursor) else {
            return Ok(Page { lines: Vec::new(), cursor: query.cursor, has_more: false });
        };

        let start = cursor.offset.saturating_sub(PAGE_BYTES);
        let bytes = self.files.read(&self.log.file_name(cursor.file), start, cursor.offset - start)?;
        let pieces = Vec::from_iter(bytes.split_inclusive(|byte| *byte == b'\n'));
        // The first piece may be the end of a line that starts in the next page.
        let pieces = &pieces[usize::from(start > 0 && pieces.len() > 1)..];
        let mut lines = Vec::new();

        cursor.offset = start + bytes.len() as u64;
        for piece in pieces.iter().rev() {
            if lines.len() == count {
                break;
            }
            cursor.offset -= piece.len() as u64;
            let line = String::from_utf8_lossy(piece.strip_suffix(b"\n").unwrap_or(piece));
            lines.extend(query.filter.keeps(&line).then(|| line.into_owned()));
        }
        Ok(Page { lines, cursor, has_more: previous(cursor).is_some() })
    }
}
