//! The worker that owns the audit log's files. It keeps records in memory until they are durable, and records every
//! gap in its history.

use std::{
    collections::VecDeque,
    io,
    ops::RangeInclusive,
    sync::{Arc, atomic::Ordering},
};

use carrack_authority::{State, audit::Actor, recovery::takeover::LostServers, time::Timestamp};
use carrack_base::{data_directory::NodeIdentity, log};
use carrack_raft::ports::CommittedChange;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};

use super::{
    AuditError, AuditPorts, Health, committed,
    copies::Copies,
    query::{Page, Query},
    record::{LogName, Record},
    retention,
    segments::Segments,
};

/// The file with the Raft index up to which the audit log is complete, or has recorded its gaps.
const CHECKPOINT: &str = "audit-checkpoint";
/// The file with the times of the newest records that were deleted for lack of space.
const DELETED: &str = "audit-deleted";
/// The action of a record that reports missing records.
pub(super) const GAP: &str = "audit.gap";
/// Maximum number of records per log that wait in memory while writes fail.
pub(super) const PENDING_MAX: usize = 1024;
/// The number of waiting records at which they are written without waiting for the periodic flush.
const BATCH_RECORDS: usize = PENDING_MAX / 2;

type Reply<T> = oneshot::Sender<Result<T, AuditError>>;

pub(super) enum Job {
    Opened {
        snapshot: u64,
        state: Box<State>,
        log_end: u64,
    },
    Change(Box<CommittedChange>),
    Records(Vec<Record>),
    Installed(RangeInclusive<u64>, Box<State>),
    /// A recovery of the datacenter, with its cause.
    Recovered(&'static str, Timestamp),
    Checkpoint(u64, Reply<()>),
    Flush(Timestamp, Reply<()>),
    Read(Box<Query>, Reply<Page>),
}

impl Job {
    /// Returns the number of records that are lost if the job is dropped.
    pub(super) fn record_count(&self) -> u64 {
        match self {
            Self::Change(_) | Self::Installed(..) | Self::Recovered(..) => 1,
            Self::Records(records) => records.len() as u64,
            Self::Opened { .. } | Self::Checkpoint(..) | Self::Flush(..) | Self::Read(..) => 0,
        }
    }
}

pub(super) struct Writer {
    identity: NodeIdentity,
    /// The files and the unwritten records of each log, in the order of [`LogName::ALL`].
    logs: [(Segments, VecDeque<Record>); 4],
    /// Whether the last applied entry belongs to a state with an archive. A replayed entry may not.
    has_archive: bool,
    /// Whether a log may exceed its budget.
    needs_trimming: bool,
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
        identity: NodeIdentity,
        ports: AuditPorts,
        health: Arc<Health>,
        copies: Arc<Copies>,
    ) -> Self {
        let open = |log| Segments::new(log, ports.files.clone(), retention::budget(log, size_max));
        Self {
            identity,
            logs: LogName::ALL.map(|log| (open(log), VecDeque::new())),
            has_archive: false,
            needs_trimming: false,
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
            let has_backlog = is_waiting || self.is_failing || self.needs_trimming || self.checkpoint.is_some();
            self.health.has_backlog.store(has_backlog, Ordering::Relaxed);
        }
    }

    /// A reply is discarded if its caller has stopped waiting.
    fn handle(&mut self, job: Job) {
        match job {
            Job::Opened { snapshot, state, log_end } => self.open(snapshot, &state, log_end),
            Job::Change(change) => self.add_change(&change),
            Job::Records(records) => records.into_iter().for_each(|record| self.add(record)),
            Job::Installed(skipped, state) => {
                self.has_archive = state.has_audit_archive();
                self.skip(skipped, state.now(), "this server received them in a snapshot");
            }
            Job::Recovered(cause, time) => {
                let record = self.gap(format!("cluster/{}", self.identity.datacenter), cause.into(), time);
                self.add(Record { action: "cluster.recover".into(), outcome: "success".into(), ..record });
            }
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
                drop(reply.send(self.logs[query.log as usize].0.read(&query).map_err(AuditError::from)));
            }
        }
    }

    /// Loads the worker's files at startup, and records a recovery or a gap since the last checkpoint.
    fn open(&mut self, snapshot: u64, state: &State, log_end: u64) {
        self.logs[..LogName::Archive as usize].iter_mut().for_each(|(segments, _)| segments.log_end = log_end);
        *self.health.deleted.lock() = self.stored(DELETED);
        self.has_archive = state.has_audit_archive();

        let checkpoint: u64 = self.stored(CHECKPOINT);
        let recovery = state.recovery().takeover().filter(|takeover| matches!(takeover.lost, LostServers::Own(_)));
        if let Some(recovery) = recovery.filter(|recovery| checkpoint < recovery.revision.0) {
            let cause = "an operator recovered this datacenter from a backup, and all later changes are lost";
            self.handle(Job::Recovered(cause, recovery.at));
        }
        if checkpoint < snapshot {
            let cause = "this server started from a snapshot that is newer than its audit log";
            self.skip(checkpoint + 1..=snapshot, state.now(), cause);
        }

        drop(self.flush());
    }

    /// Reads one of the worker's JSON files. An unreadable checkpoint counts as zero, so that a possible gap is
    /// recorded.
    fn stored<T: DeserializeOwned + Default>(&self, file: &str) -> T {
        let bytes = self.ports.checkpoint.read(file).unwrap_or_else(|error| {
            log::warn!(file, %error, "cannot read a file of the audit log");
            None
        });
        bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    fn add_change(&mut self, change: &CommittedChange) {
        let after = &change.transition.after;
        let position = change.transition.position;
        self.has_archive = after.has_audit_archive();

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
        let NodeIdentity { datacenter, name, node, .. } = &self.identity;
        let datacenter = datacenter.to_string();
        let server = name.to_string();
        let node_id = Some(node.0);
        self.logs[record.log as usize].1.push_back(Record { datacenter, server, node_id, ..record });
    }

    fn gap(&self, target: String, reason: String, time: Timestamp) -> Record {
        let action = GAP.into();
        let outcome = "unknown".into();
        let actor = (&Actor::Server(self.identity.name.clone())).into();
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
    fn flush(&mut self) -> Result<(), AuditError> {
        let result = self.write_all().map_err(AuditError::from);
        match (&result, self.is_failing) {
            (Err(error), false) => {
                log::error!(error = error.to_string(), "cannot write the audit log; retrying every second")
            }
            (Ok(()), true) => log::info!("the audit log is writable again"),
            _ => {}
        }

        self.is_failing = result.is_err();
        *self.health.error.lock() = result.clone().err();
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

        if self.needs_trimming {
            self.trim()?;
        }
        if let Some(index) = self.checkpoint {
            self.ports.checkpoint.replace(CHECKPOINT, format!("{index}\n").as_bytes())?;
            self.checkpoint = None;
        }
        Ok(())
    }

    /// Deletes or archives the oldest files of each log that exceeds its budget.
    fn trim(&mut self) -> io::Result<()> {
        let [(changes, _), (logins, _), (denials, _), (archive, _)] = &mut self.logs;
        let before = *self.health.deleted.lock();
        let mut deleted = before;

        let trimmed = retention::trim(logins, &mut deleted).and_then(|()| retention::trim(denials, &mut deleted));
        let fits = trimmed.and_then(|()| {
            if self.has_archive {
                retention::archive(changes, archive, &mut deleted)
            } else {
                retention::trim(changes, &mut deleted).map(|()| true)
            }
        });

        if deleted != before {
            *self.health.deleted.lock() = deleted;
            self.ports.checkpoint.replace(DELETED, &serde_json::to_vec(&deleted)?)?;
        }
        self.needs_trimming = !fits?;
        Ok(())
    }

    /// Tries every log, and returns the first error.
    fn write_pending(&mut self) -> io::Result<()> {
        self.needs_trimming |= self.logs.iter().any(|(_, pending)| !pending.is_empty());

        let results = self.logs.each_mut().map(|(segments, pending)| {
            segments.append(pending, |record, line| {
                self.ports.metrics.count_audit_record(record.log.as_str());
                self.copies.send(line);
                if let Some(request_id) = record.request_id.as_deref().filter(|_| record.log == LogName::Changes) {
                    let action = &*record.action;
                    let outcome = &*record.outcome;
                    let accessor = record.actor.accessor_id.as_deref();
                    // The target is omitted, because a user may have pasted a secret as the name of an object.
                    log::info!(request_id, action, outcome, accessor, "recorded an administrative request");
                }
            })
        });
        results.into_iter().collect()
    }
}
