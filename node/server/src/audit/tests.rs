//! Tests of the audit log's files, with a real directory.

use std::{
    collections::{BTreeMap, VecDeque},
    fs,
    io::{self, Write},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::{
    audit::{Actor, Origin},
    id::RequestId,
    time::Timestamp,
};
use carrack_base::data_directory::{AuditFiles, LocalDirectory, StorageBackend};

use super::{
    query::{Cursor, Query},
    record::{LogName, Record},
    refusals::{DISTINCT_MAX, Refusals},
    retention::{self, Deleted},
    segments::Segments,
    verify::{Head, Report, Verifier},
};

const BUDGET: u64 = 64 << 10;

struct Fixture {
    directory: tempfile::TempDir,
    files: Arc<dyn AuditFiles>,
}

impl Fixture {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self { files: LocalDirectory::open(&directory.path().join("data")).unwrap().audit(), directory }
    }

    /// Opens the log like a new process whose Raft log ends at `log_end`.
    fn open(&self, log_end: u64) -> Segments {
        let mut segments = Segments::new(LogName::Changes, self.files.clone(), BUDGET);
        segments.log_end = log_end;
        segments
    }

    fn path(&self, number: u64) -> PathBuf {
        self.directory.path().join("data/audit").join(LogName::Changes.file_name(number))
    }

    fn lines(&self) -> Vec<String> {
        read_all(&self.open(0), Query::default())
    }

    fn indexes(&self) -> Vec<u64> {
        self.lines().iter().map(|line| Record::parse(line).unwrap().index.unwrap()).collect()
    }
}

/// Records the length of the largest read, and can refuse to remove files.
struct ObservedFiles {
    files: Arc<dyn AuditFiles>,
    largest_read: AtomicU64,
    refuses_removal: AtomicBool,
}

impl ObservedFiles {
    fn new(fixture: &Fixture) -> Arc<Self> {
        Arc::new(Self { files: fixture.files.clone(), largest_read: 0.into(), refuses_removal: false.into() })
    }
}

impl AuditFiles for ObservedFiles {
    fn list(&self) -> io::Result<BTreeMap<String, u64>> {
        self.files.list()
    }

    fn read(&self, name: &str, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        self.largest_read.fetch_max(length, Ordering::Relaxed);
        self.files.read(name, offset, length)
    }

    fn append(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.files.append(name, bytes)
    }

    fn truncate(&self, name: &str, length: u64) -> io::Result<()> {
        self.files.truncate(name, length)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        if self.refuses_removal.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        self.files.remove(name)
    }
}

fn read_all(segments: &Segments, mut query: Query) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        let page = segments.read(&query).unwrap();
        lines.extend(page.lines);
        query.cursor = page.cursor;
        if !page.has_more {
            return lines;
        }
    }
}

fn changes(indexes: impl IntoIterator<Item = u64>, start: u64) -> VecDeque<Record> {
    let change =
        |index| Record { time: Timestamp(start + index), index: Some(index), position: Some(0), ..Record::default() };
    indexes.into_iter().map(change).collect()
}

fn append(segments: &mut Segments, mut records: VecDeque<Record>) {
    segments.append(&mut records, |_, _| {}).unwrap();
}

fn verify(lines: &[String], saved: &[Head]) -> Report {
    let mut verifier = Verifier::new(saved.to_vec());
    lines.iter().for_each(|line| verifier.check(line, &"here"));
    verifier.finish()
}

#[test]
fn a_replay_after_a_crash_adds_only_the_missing_changes() {
    let fixture = Fixture::new();
    append(&mut fixture.open(0), changes(1..=3, 0));
    fs::OpenOptions::new().append(true).open(fixture.path(1)).unwrap().write_all(b"{\"Sequence\":4,\"Ti").unwrap();

    append(&mut fixture.open(5), changes(2..=5, 0));
    assert_eq!(fixture.indexes(), [1, 2, 3, 4, 5]);
    assert_eq!(verify(&fixture.lines(), &[]).problems, [""; 0]);
}

#[test]
fn a_restored_data_directory_reuses_indexes_without_losing_records() {
    let fixture = Fixture::new();
    append(&mut fixture.open(0), changes(1..=4, 0));

    let mut restored = fixture.open(2);
    append(&mut restored, changes(1..=2, 0));
    append(&mut restored, changes(3..=5, 1000));
    assert_eq!(fixture.indexes(), [1, 2, 3, 4, 3, 4, 5]);
}

#[test]
fn rotation_keeps_the_budget_and_the_chain() {
    let fixture = Fixture::new();
    let mut log = fixture.open(0);
    let mut deleted = Deleted::default();
    append(&mut log, changes(1..=1000, 0));
    retention::trim(&log, &mut deleted).unwrap();

    let total: u64 = fixture.files.list().unwrap().values().sum();
    assert!((BUDGET * 3 / 4..=BUDGET).contains(&total), "{total}");
    let report = verify(&fixture.lines(), &[]);
    assert!(report.problems.is_empty() && report.heads[0].first_sequence > 1, "{report:?}");
    assert_eq!(report.heads[0].sequence, 1000);
}

#[test]
fn delegated_records_displace_no_other_record_and_their_deletion_is_reported_while_they_are_young() {
    let fixture = Fixture::new();
    let mut deleted = Deleted::default();
    let mut log = fixture.open(0);
    let mut archive = Segments::new(LogName::Archive, fixture.files.clone(), BUDGET / 2);
    let mut write = |indexes: std::ops::RangeInclusive<u64>, is_delegated| {
        append(&mut log, changes(indexes, 0).into_iter().map(|record| Record { is_delegated, ..record }).collect());
        while !retention::archive(&log, &mut archive, &mut deleted).unwrap() {}
        assert!(fixture.files.list().unwrap().values().sum::<u64>() <= BUDGET);
        (read_all(&archive, Query::default()), deleted)
    };

    let minute = Duration::from_secs(60);
    assert_eq!(write(1..=20, false).1.problem(minute, Timestamp(20)), None);

    let (archived, deleted) = write(21..=5000, true);
    assert!(archived.iter().map(|line| Record::parse(line).unwrap().index.unwrap()).eq(1..=20));
    assert_eq!(verify(&archived, &[]).problems, [""; 0]);
    assert!(
        deleted
            .problem(minute, Timestamp(5000))
            .is_some_and(|problem| problem.contains("`changes`") && !problem.contains("`archive`"))
    );

    assert_eq!(deleted.problem(minute, Timestamp(65_000)), None);
    assert!(
        write(5001..=6000, false)
            .1
            .problem(minute, Timestamp(6000))
            .is_some_and(|problem| problem.contains("`archive`"))
    );
}

#[test]
fn opening_archiving_and_deleting_never_read_a_whole_file() {
    let fixture = Fixture::new();
    let files = ObservedFiles::new(&fixture);
    let open = |log| Segments::new(log, files.clone(), 10 << 20);
    let large = |record| Record { target: "x".repeat(32 << 10), ..record };
    append(&mut open(LogName::Changes), changes(1..=40, 0).into_iter().map(large).collect());

    // A crash has left more than a page of zeros at the end of the full file.
    fs::OpenOptions::new().append(true).open(fixture.path(1)).unwrap().set_len(3 << 20).unwrap();
    let mut log = open(LogName::Changes);
    append(&mut log, changes(40..=41, 0));
    assert!(fixture.indexes().into_iter().eq(1..=41));

    let mut archive = open(LogName::Archive);
    let mut deleted = Deleted::default();
    log.budget = BUDGET;
    retention::archive(&log, &mut archive, &mut deleted).unwrap();
    let archived = read_all(&archive, Query::default());
    assert!(archived.iter().map(|line| Record::parse(line).unwrap().index.unwrap()).eq(1..=40));
    assert_eq!(verify(&archived, &[]).problems, [""; 0]);

    append(&mut archive, changes([41], 0));
    archive.budget = BUDGET;
    retention::trim(&archive, &mut deleted).unwrap();
    assert!(deleted.problem(Duration::from_millis(1), Timestamp(40)).is_some());

    assert_eq!(files.largest_read.load(Ordering::Relaxed), 1 << 20);
}

#[test]
fn a_retry_after_an_error_archives_no_record_twice() {
    let fixture = Fixture::new();
    let files = ObservedFiles::new(&fixture);
    let mut archive = Segments::new(LogName::Archive, files.clone(), BUDGET);
    // Each record fills a file. It has no Raft index by which the archive could recognize it.
    let mut log = Segments::new(LogName::Changes, files.clone(), 64);
    append(&mut log, [Record::default(), Record::default()].into());

    for refuses_removal in [true, true, false] {
        files.refuses_removal.store(refuses_removal, Ordering::Relaxed);
        let result = retention::archive(&log, &mut archive, &mut Deleted::default());
        assert_eq!(result.is_err(), refuses_removal);
    }
    assert_eq!(read_all(&archive, Query::default()).len(), 1);
}

#[test]
fn a_replaced_server_is_not_tampering_but_a_restarted_chain_of_the_same_server_is() {
    let chain = |node_id, start| {
        let fixture = Fixture::new();
        append(
            &mut fixture.open(0),
            changes(1..=3, start).into_iter().map(|record| Record { node_id, ..record }).collect(),
        );
        fixture.lines()
    };

    let old = chain(Some(1), 0);
    let new = chain(Some(4), 100);
    let wiped = chain(Some(1), 100);
    let saved = verify(&old, &[]).heads;
    for report in [verify(&[&old[..], &new].concat(), &saved), verify(&new, &saved)] {
        assert!(report.problems.is_empty() && report.notes.len() == 1, "{report:?}");
    }
    assert!(verify(&[&old[..], &wiped].concat(), &[]).problems[0].contains("out of order"));
    assert!(verify(&wiped, &saved).problems[0].contains("rewritten"));

    // The ID in the records is forged, because the datacenter still has server 1.
    let mut verifier = Verifier::new(saved);
    verifier.set_members(String::new(), [(String::new(), 1)].into());
    new.iter().for_each(|line| verifier.check(line, &"here"));
    assert!(verifier.finish().problems[0].contains("rewritten"));
}

#[test]
fn reading_backwards_returns_the_same_lines_across_pages_and_files() {
    let fixture = Fixture::new();
    append(&mut Segments::new(LogName::Changes, fixture.files.clone(), 12 << 20), changes(1..=8000, 0));
    assert!(fs::metadata(fixture.path(1)).unwrap().len() > 1 << 20 && fixture.path(2).exists());

    for count in [777, u32::MAX] {
        let lines = read_all(
            &fixture.open(0),
            Query { cursor: Cursor::END, newest: count.try_into().ok(), ..Query::default() },
        );
        assert!(lines.iter().rev().eq(&fixture.lines()));
    }
}

#[test]
fn records_wait_while_the_directory_is_unusable() {
    let fixture = Fixture::new();
    let mut segments = fixture.open(0);
    let directory = fixture.path(1).parent().unwrap().to_owned();
    append(&mut segments, changes([1], 0));

    fs::rename(&directory, directory.with_extension("moved")).unwrap();
    fs::write(&directory, "").unwrap();
    let mut pending = changes([2], 0);
    segments.append(&mut pending, |_, _| panic!("nothing is written")).unwrap_err();

    fs::remove_file(&directory).unwrap();
    fs::rename(directory.with_extension("moved"), &directory).unwrap();
    append(&mut segments, pending);
    assert_eq!((fixture.indexes(), verify(&fixture.lines(), &[]).problems), (vec![1, 2], Vec::new()));
}

#[test]
fn every_changed_byte_and_every_removed_or_moved_record_is_named() {
    let fixture = Fixture::new();
    append(&mut fixture.open(0), changes(1..=4, 0));
    let lines = fixture.lines();

    let problems = |order: &[usize]| verify(&Vec::from_iter(order.iter().map(|at| lines[*at].clone())), &[]).problems;
    assert!(problems(&[0, 1, 3])[0].contains("record 3 was removed"));
    assert!(problems(&[0, 2, 1, 3])[1].contains("record 2 is out of order"));

    for position in 0..lines[1].len() {
        let mut changed = lines.clone();
        let mut bytes = lines[1].clone().into_bytes();
        bytes[position] ^= 1;
        changed[1] = String::from_utf8(bytes).unwrap();
        let problems = verify(&changed, &[]).problems;
        assert!(problems.len() == 1 && problems[0].starts_with("record 2 in"), "byte {position}: {problems:?}");
    }

    let mut rehashed = lines.clone();
    rehashed[1] = Record { target: "other".into(), ..Record::parse(&lines[1]).unwrap() }.seal().unwrap().0;
    assert!(verify(&rehashed, &[]).problems[0].contains("record 2 was replaced"));
}

#[test]
fn only_a_saved_head_reveals_a_truncated_or_recomputed_chain() {
    let original = Fixture::new();
    let forged = Fixture::new();
    append(&mut original.open(0), changes(1..=4, 0));
    append(&mut forged.open(0), changes([1, 3, 4, 5, 6], 0));

    let saved = verify(&original.lines(), &[]).heads;
    assert_eq!(verify(&original.lines(), &saved).problems, [""; 0]);
    for (lines, problem) in [(&original.lines()[..3], "truncated"), (&forged.lines()[..], "rewritten")] {
        assert_eq!(verify(lines, &[]).problems, [""; 0]);
        assert!(verify(lines, &saved).problems[0].contains(problem));
    }
}

#[tokio::test]
async fn a_flood_of_denials_becomes_a_bounded_number_of_records_that_count_all_of_them() {
    let mut refusals = Refusals::default();
    for number in 0..10_000 {
        let request = RequestId([1; 12]);
        let target = Some(format!("target {}", number % 1000));
        let origin =
            Origin { request, action: "read".into(), target, actor: Actor::Anonymous, address: None, via: None };
        refusals.add(origin, "denied", "no permission", Timestamp(number));
    }

    let records = refusals.take_all();
    assert_eq!(records.len(), 2 * DISTINCT_MAX + 1);
    assert_eq!(records.iter().filter_map(|record| record.count).sum::<u64>(), 10_000);
}
