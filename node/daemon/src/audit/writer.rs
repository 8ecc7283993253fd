//! The worker that owns the audit log's files. It keeps records in memory until they are durable, and records every
//! gap in its history.

use std::{
    collections::VecDeque,
    io,
    ops::RangeInclusive,
    sync::{Arc, atomic::Ordering},
};

use carrack_authority::{audit::Actor, spiffe::Name, time::Timestamp};
use carrack_base::log;
use carrack_raft::ports::CommittedChange;
use tokio::sync::{mpsc, oneshot};

use super::{
    AuditPorts, Health, committed,
    copies::Copies,
    query::{Page, Query},
    record::{LogName, Record},
    segments::Segments,
};
use crate::server::monitoring::reports::lock;

/// The file with the Raft index up to which the audit log is complete, or has recorded its gaps.
const CHECKPOINT: &str = "audit-checkpoint";
/// The action of a record that reports missing records.
pub(super) const GAP: &str = "audit.gap";
/// Maximum number of records per log that wait in memory while writes fail.
pub(super) const PENDING_MAX: usize = 1024;
/// The number of waiting records at which they are written without waiting for the periodic flush.
const BATCH_RECORDS: usize = PENDING_MAX / 2;

type Reply<T> = oneshot::Sender<Result<T, String>>;

pub(super) enum Job {
    Opened { snapshot: u64, time: Timestamp, log_end: u64 },
    Change(Box<CommittedChange>),
    Records(Vec<Record>),
    Installed(RangeInclusive<u64>, Timestamp),
    Checkpoint(u64, Reply<()>),
    Flush(Timestamp, Reply<()>),
    Read(Box<Query>, Reply<Page>),
}

impl Job {
    /// Returns the number of records that are lost if the job is dropped.
    pub(super) fn record_count(&self) -> u64 {
        match self {
            Self::Change(_) | Self::Installed(..) => 1,
            Self::Records(records) => records.len() as u64,
            Self::Opened { .. } | Self::Checkpoint(..) | Self::Flush(..) | Self::Read(..) => 0,
        }
    }
}

pub(super) struct Writer {
    datacenter: Name,
    server: Name,
    /// The files and the unwritten records of each log, in the order of [`LogName::ALL`].
    logs: [(Segments, VecDeque<Record>); 3],
    /// The checkpoint to store once all waiting records are durable.
    checkpoint: Option<u64>,
    /// The latest cluster time that a job has carried.
    now: Timestamp,
    is_failing: bool,
    ports: AuditPorts,
    health: Arc<Health>,
    copies: Arc<Copies>,
}

impl Writer {
    pub(super) fn new(
        size_max: u64,
        (datacenter, server): (Name, Name),
        ports: AuditPorts,
        health: Arc<Health>,
        copies: Arc<Copies>,
    ) -> Self {
        let logs = LogName::ALL.map(|log| {
            let budget = size_max / if log == LogName::Changes { 2 } else { 4 };
            (Segments::new(log, ports.files.clone(), budget), VecDeque::new())
        });
        Self {
            datacenter,
            server,
            logs,
            checkpoint: None,
            now: Timestamp::EPOCH,
            is_failing: false,
            ports,
            health,
            copies,
        }
    }

    /// Runs until every handle has been dropped.
    pub(super) async fn run(mut self, mut queue: mpsc::Receiver<Job>) {
        while let Some(job) = queue.recv().await {
            self.handle(job);
            let is_full = self.logs.iter().any(|(_, pending)| pending.len() >= BATCH_RECORDS);
            let has_change = !self.logs[LogName::Changes as usize].1.is_empty();
            if !self.is_failing && (is_full || (has_change && queue.is_empty())) {
                // `flush` stores the error for `status`, and the periodic flush retries.
                drop(self.flush());
            }
            let is_waiting = self.logs.iter().any(|(_, pending)| !pending.is_empty());
            self.health
                .has_backlog
                .store(is_waiting || self.is_failing || self.checkpoint.is_some(), Ordering::Relaxed);
        }
    }

    /// A reply is discarded if its caller has stopped waiting.
    fn handle(&mut self, job: Job) {
        match job {
            Job::Opened { snapshot, time, log_end } => {
                self.logs.iter_mut().for_each(|(segments, _)| segments.log_end = log_end);
                let complete = self.stored_checkpoint();
                if complete < snapshot {
                    self.skip(
                        complete + 1..=snapshot,
                        time,
                        "this server started from a snapshot that is newer than its audit log",
                    );
                }
                drop(self.flush());
            }
            Job::Change(change) => self.add_change(&change),
            Job::Records(records) => records.into_iter().for_each(|record| self.add(record)),
            Job::Installed(skipped, time) => self.skip(skipped, time, "this server received them in a snapshot"),
            Job::Checkpoint(index, reply) => {
                self.checkpoint = self.checkpoint.max(Some(index));
                drop(reply.send(self.flush()));
            }
            Job::Flush(now, reply) => {
                self.now = now;
                drop(reply.send(self.flush()));
            }
            Job::Read(query, reply) => {
                // The existing records stay readable while writes fail.
                drop(self.flush());
                drop(reply.send(self.logs[query.log as usize].0.read(&query).map_err(|error| error.to_string())));
            }
        }
    }

    /// An unreadable checkpoint counts as zero, so that a possible gap is recorded.
    fn stored_checkpoint(&self) -> u64 {
        let bytes = self.ports.checkpoint.read(CHECKPOINT).unwrap_or_else(|error| {
            log::warn!(%error, "cannot read the audit log's checkpoint");
            None
        });
        bytes.and_then(|bytes| str::from_utf8(&bytes).ok()?.trim().parse().ok()).unwrap_or(0)
    }

    fn add_change(&mut self, change: &CommittedChange) {
        let (after, position) = (&change.transition.after, change.transition.position);
        let log = change.origin.as_ref().map(|origin| LogName::for_action(&origin.action));
        // A restart replays many logins, which need not be described again.
        if !log.is_some_and(|log| self.logs[log as usize].0.has_change(after.index(), position, after.now())) {
            committed::records(change, self.ports.describe).into_iter().for_each(|record| self.add(record));
        }
    }

    fn add(&mut self, record: Record) {
        self.now = record.time;
        if self.logs[record.log as usize].1.len() >= BATCH_RECORDS && !self.is_failing {
            drop(self.flush());
        }
        if self.logs[record.log as usize].1.len() >= PENDING_MAX {
            self.health.dropped.fetch_add(1, Ordering::Relaxed);
            return;
        }
        self.push(record);
    }

    fn push(&mut self, record: Record) {
        let (datacenter, server) = (self.datacenter.to_string(), self.server.to_string());
        self.logs[record.log as usize].1.push_back(Record { datacenter, server, ..record });
    }

    fn gap(&self, target: String, reason: String, time: Timestamp) -> Record {
        let (action, outcome, actor) = (GAP.into(), "unknown".into(), (&Actor::Server(self.server.clone())).into());
        Record { time, action, target, outcome, actor, reason: Some(reason), ..Record::default() }
    }

    /// Records that the changes in a range of Raft entries may be missing.
    fn skip(&mut self, entries: RangeInclusive<u64>, time: Timestamp, cause: &str) {
        let target = format!("raft-log/{}-{}", entries.start(), entries.end());
        let reason =
            format!("the changes in these Raft entries may be missing from this server's audit log, because {cause}");
        self.add(self.gap(target, reason, time));
        self.checkpoint = self.checkpoint.max(Some(*entries.end()));
    }

    /// Writes all waiting records and the checkpoint, and publishes the result.
    fn flush(&mut self) -> Result<(), String> {
        let result = self.write_all().map_err(|error| error.to_string());
        match (&result, self.is_failing) {
            (Err(error), false) => log::error!(error, "cannot write the audit log; retrying every second"),
            (Ok(()), true) => log::info!("the audit log is writable again"),
            _ => {}
        }
        self.is_failing = result.is_err();
        *lock(&self.health.error) = result.clone().err();
        result
    }

    fn write_all(&mut self) -> io::Result<()> {
        self.write_pending()?;
        let dropped = self.health.dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            self.ports.metrics.count_dropped_audit_records(dropped);
            let reason = "this server dropped records while it could not write its audit log".into();
            self.push(Record { count: Some(dropped), ..self.gap("audit-log".into(), reason, self.now) });
            self.write_pending()?;
        }
        if let Some(index) = self.checkpoint {
            self.ports.checkpoint.replace(CHECKPOINT, format!("{index}\n").as_bytes())?;
            self.checkpoint = None;
        }
        Ok(())
    }

    /// Tries every log, and returns the first error.
    fn write_pending(&mut self) -> io::Result<()> {
        let results = self.logs.each_mut().map(|(segments, pending)| {
            segments.append(pending, |record, line| {
                self.ports.metrics.count_audit_record(record.log.as_str());
                self.copies.send(line);
                if let Some(request_id) = record.request_id.as_deref().filter(|_| record.log == LogName::Changes) {
                    let (action, outcome, accessor) =
                        (&*record.action, &*record.outcome, record.actor.accessor_id.as_deref());
                    // The target is omitted, because a user may have pasted a secret as the name of an object.
                    log::info!(request_id, action, outcome, accessor, "recorded an administrative request");
                }
            })
        });
        results.into_iter().collect()
    }
}
