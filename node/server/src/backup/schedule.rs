//! Saves a regular backup at a fixed interval, and an extra backup when the newest one lacks `RecoveryData`.
//!
//! The schedule is derived from the files in the directory, so a restart neither delays nor adds a backup.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    State, WatchKey,
    plan::{seal::can_unseal_everything, server_ca::lacks_succession_key},
    roots::root::Ca,
    time::Timestamp,
};
use carrack_base::{config::BackupSettings, log};
use carrack_ports::error_chain::describe;
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    directory::{BackupDirectory, BackupFile, BackupKind},
    error::BackupError,
    file::Backup,
    recovery_data::RecoveryData,
    save,
};
use crate::{
    context::ServerContext,
    keys::BackupSigner,
    reconciler::{Step, StepError, Task, TaskScope},
};

/// The minimum interval between two extra backups.
const EXTRA_INTERVAL_MIN: Duration = Duration::from_secs(30);
/// The resolution of the time in a file name, which decides which backup is the newest.
const NAME_RESOLUTION: Duration = Duration::from_secs(1);
/// Interval between comparisons of the recovery data. Tokens and replication progress change too often to watch.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The longest pause between two checks of the directory, and before a failed backup is retried.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// How long a backup waits for a leader. It covers the election after all servers have restarted.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// A backup that is this much later than scheduled is overdue, for example because a network file system hangs.
const OVERDUE_AFTER: Duration = Duration::from_secs(300);

/// The results of this server's scheduled backups.
#[derive(Default)]
pub struct ScheduleStatus(Mutex<Results>);

#[derive(Default)]
struct Results {
    last_success: Option<Timestamp>,
    /// The time at which the next backup is due. `None` until the schedule has started.
    due_at: Option<Timestamp>,
    /// The error of the last attempt, if it failed.
    error: Option<String>,
}

impl ScheduleStatus {
    /// Returns the time of the newest scheduled backup.
    pub fn last_success(&self) -> Option<Timestamp> {
        self.0.lock().last_success
    }

    /// Returns the problem to report if the last backup failed or the next one is overdue.
    pub fn problem(&self, now: Timestamp) -> Option<String> {
        let results = self.0.lock();
        let cause = match (&results.error, results.due_at) {
            (Some(error), _) => format!("failed: {error}. The server retries every minute"),
            (None, Some(due_at)) if now.since(due_at) > OVERDUE_AFTER => {
                format!("is overdue since {due_at}; check that the file system of backup.directory responds")
            }
            (None, _) => return None,
        };
        let newest = results.last_success.map_or_else(|| "none".into(), |time| time.to_string());
        Some(format!("the scheduled backup {cause} (newest backup: {newest})"))
    }
}

/// Returns the kind of the next backup, and the time at which it is due. `existing` is sorted by time, and
/// `is_outdated` says whether its last file lacks recovery data.
fn next_backup(existing: &[BackupFile], is_outdated: bool, interval: Duration, now: Timestamp) -> BackupFile {
    let after_newest = |kind, delay| {
        let newest = existing.iter().rfind(|file| file.kind == kind);
        newest.map_or(now, |file| file.taken_at.plus(delay))
    };

    let regular_at = after_newest(BackupKind::Regular, interval);
    let extra_at = now
        .max(after_newest(BackupKind::Extra, EXTRA_INTERVAL_MIN))
        .max(after_newest(BackupKind::Regular, NAME_RESOLUTION));

    if is_outdated && extra_at < regular_at {
        BackupFile { taken_at: extra_at, kind: BackupKind::Extra }
    } else {
        BackupFile { taken_at: regular_at, kind: BackupKind::Regular }
    }
}

/// The task that saves this server's scheduled backups.
pub struct BackupTask {
    context: Arc<ServerContext>,
    signer: BackupSigner,
    directory: BackupDirectory,
    settings: BackupSettings,
    /// The backup that was last saved or read, with its recovery data.
    known_backup: Mutex<Option<(BackupFile, RecoveryData)>>,
    /// The time of the next check of the directory, which applies while the recovery data has this value.
    next_check: Mutex<Option<(Instant, RecoveryData)>>,
}

impl BackupTask {
    /// Returns the task, or `None` if no backup directory is configured.
    pub fn new(context: Arc<ServerContext>, signer: BackupSigner, settings: BackupSettings) -> Option<Self> {
        let directory = BackupDirectory::new(settings.directory.clone()?, &context.identity);
        Some(Self {
            context,
            signer,
            directory,
            settings,
            known_backup: Mutex::default(),
            next_check: Mutex::default(),
        })
    }

    /// Saves a backup if one is due, and records the result for `status`. Returns the time of the next check.
    async fn check(&self, current: &RecoveryData) -> Instant {
        let result = self.save_if_due(current).await.map_err(|error| describe(&*error));
        if let Err(error) = &result {
            log::warn!(error, "a scheduled backup failed and will be retried");
        }
        self.context.backups.schedule.0.lock().error = result.clone().err();

        Instant::now() + result.unwrap_or(self.settings.interval).min(CHECK_INTERVAL)
    }

    /// Saves a backup if one is due. Returns the time until the next one.
    async fn save_if_due(&self, current: &RecoveryData) -> Result<Duration, StepError> {
        let now = self.now();
        // If the file system hangs, the backup becomes overdue.
        self.context.backups.schedule.0.lock().due_at = Some(now);

        let directory = self.directory.clone();
        let mut existing = self.context.backups.on_worker(move || directory.list(now)).await?;
        let saved = match existing.last() {
            Some(newest) => self.read_recovery_data(*newest).await,
            None => None,
        };

        let next = self.schedule_next(&existing, saved.as_ref() != Some(current), now);
        if next.taken_at > now {
            return Ok(next.taken_at.since(now));
        }

        // The local state can be older than the newest backup after a restart, so the data is compared again.
        let state = self.context.replica.read_linearizable(Instant::now() + READ_TIMEOUT).await?.state.clone();
        let latest = self.extract_recovery_data(state.clone()).await?;
        if next.kind == BackupKind::Regular || saved.as_ref() != Some(&latest) {
            let file = self.save_file(state, next.kind).await?;
            *self.known_backup.lock() = Some((file, latest));
            existing.push(file);
        }

        let now = self.now();
        Ok(self.schedule_next(&existing, false, now).taken_at.since(now))
    }

    /// Returns the next backup, and records the schedule for `status`.
    fn schedule_next(&self, existing: &[BackupFile], is_outdated: bool, now: Timestamp) -> BackupFile {
        let next = next_backup(existing, is_outdated, self.settings.interval, now);

        let mut results = self.context.backups.schedule.0.lock();
        results.last_success = existing.last().map(|file| file.taken_at);
        results.due_at = Some(next.taken_at);
        next
    }

    async fn save_file(&self, state: State, kind: BackupKind) -> Result<BackupFile, BackupError> {
        let archive = save(&self.context, &self.signer, state).await?;

        let file = BackupFile { taken_at: self.now(), kind };
        let directory = self.directory.clone();
        let retain = self.settings.retain;
        self.context.backups.on_worker(move || directory.store(file, &archive, retain)).await?;

        log::info!(file = %self.directory.path_of(file).display(), "saved a scheduled backup");
        Ok(file)
    }

    /// Returns the recovery data in a backup, or `None` if the file is unusable.
    async fn read_recovery_data(&self, file: BackupFile) -> Option<RecoveryData> {
        if let Some((known, data)) = &*self.known_backup.lock()
            && *known == file
        {
            return Some(data.clone());
        }

        let directory = self.directory.clone();
        let backups = &self.context.backups;
        let read = async {
            // A file system that hangs must not block `snapshot save`, so only the decoding is exclusive.
            let archive = backups.on_worker(move || directory.read(file)).await?;
            backups.exclusively(move || Ok(RecoveryData::new(&Backup::verify(&archive)?.state()?))).await
        };

        match read.await {
            Ok(data) => {
                *self.known_backup.lock() = Some((file, data.clone()));
                Some(data)
            }
            Err(error) => {
                let path = self.directory.path_of(file);
                let error = describe(&error);
                log::warn!(file = %path.display(), error, "cannot read the newest backup, so another one is due");
                None
            }
        }
    }

    /// Uses a worker thread, because the extraction visits every token.
    async fn extract_recovery_data(&self, state: State) -> Result<RecoveryData, BackupError> {
        self.context.backups.on_worker(move || Ok(RecoveryData::new(&state))).await
    }

    fn now(&self) -> Timestamp {
        self.context.replica.cluster_time().floor_to_second()
    }
}

impl Task for BackupTask {
    fn name(&self) -> &'static str {
        "save scheduled backups"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::Everywhere
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Roots(Ca::Mesh), WatchKey::Roots(Ca::Server)]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            // A new datacenter has no root or succession key to back up yet, and a new server cannot sign a backup yet.
            let is_incomplete = state.roots().mesh().active().is_none() || lacks_succession_key(state);
            if is_incomplete || !can_unseal_everything(state, self.context.identity.node) {
                return Ok(Step::Idle(self.settings.interval.min(POLL_INTERVAL)));
            }

            let current = self.extract_recovery_data(state.clone()).await?;
            let planned = self.next_check.lock().take();
            let check_at = match planned {
                Some((check_at, data)) if data == current && Instant::now() < check_at => check_at,
                _ => self.check(&current).await,
            };
            *self.next_check.lock() = Some((check_at, current));

            Ok(Step::Idle(check_at.saturating_duration_since(Instant::now()).min(POLL_INTERVAL)))
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extra_backups_are_rate_limited_and_do_not_move_the_schedule() {
        let interval = Duration::from_secs(3600);
        let regular = |seconds| BackupFile { taken_at: Timestamp::from_seconds(seconds), kind: BackupKind::Regular };
        let extra = |seconds| BackupFile { kind: BackupKind::Extra, ..regular(seconds) };

        for (existing, is_outdated, expected) in [
            (vec![], true, regular(5000)),
            (vec![regular(4000)], false, regular(7600)),
            (vec![regular(4000)], true, extra(5000)),
            (vec![regular(5000)], true, extra(5001)),
            (vec![regular(4000), extra(4990)], true, extra(5020)),
            (vec![regular(4000), extra(4990)], false, regular(7600)),
            (vec![regular(1410), extra(4990)], true, regular(5010)),
            (vec![regular(1000)], true, regular(4600)),
        ] {
            let next = next_backup(&existing, is_outdated, interval, Timestamp::from_seconds(5000));
            assert_eq!(next, expected, "{existing:?}, outdated: {is_outdated}");
        }
    }

    #[test]
    fn a_backup_that_never_finishes_becomes_overdue() {
        let due_at = Timestamp::from_seconds(60);
        let status = ScheduleStatus(Mutex::new(Results { due_at: Some(due_at), ..Results::default() }));
        assert_eq!(status.problem(due_at.plus(OVERDUE_AFTER)), None);
        assert!(status.problem(due_at.plus(2 * OVERDUE_AFTER)).unwrap().contains("is overdue since 1970"));
    }
}
