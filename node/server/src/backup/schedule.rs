//! Saves backups into a directory at a fixed interval, and deletes the oldest ones.
//!
//! The file names record when the backups were taken, so a restart neither delays the schedule nor adds a backup.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

use carrack_authority::{
    WatchKey,
    plan::{seal::can_unseal_everything, server_ca::lacks_succession_key},
    root::Ca,
    spiffe::Name,
    time::Timestamp,
};
use carrack_base::{config::BackupSettings, log};
use carrack_ports::{Directory, Files, error_chain::describe};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::time::Instant;

use super::{error::BackupError, save};
use crate::{
    context::ServerContext,
    monitoring::reports::lock,
    reconciler::{Step, StepError, Task, TaskScope},
};

const EXTENSION: &str = ".snap";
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
        lock(&self.0).last_success
    }

    /// Returns the problem to report if the last backup failed or the next one is overdue.
    pub fn problem(&self, now: Timestamp) -> Option<String> {
        let results = lock(&self.0);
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

/// The task that saves this server's scheduled backups.
pub struct BackupTask {
    context: Arc<ServerContext>,
    files: BackupFiles,
    settings: BackupSettings,
}

impl BackupTask {
    /// Returns the task, or `None` if no backup directory is configured.
    pub fn new(context: Arc<ServerContext>, settings: BackupSettings) -> Option<Self> {
        let own = &context.identity;
        // The cluster ID keeps a rebuilt datacenter of the same name from deleting the backups of the lost one.
        let prefix = format!("carrack-{}-{:08x}-{}-", own.datacenter, own.cluster.as_fields().0, own.name);
        let files = BackupFiles { directory: settings.directory.clone()?, prefix };
        Some(Self { context, files, settings })
    }

    /// Saves a backup if one is due. Returns the time until the next one.
    async fn save_if_due(&self) -> Result<Duration, StepError> {
        let (backups, replica) = (&self.context.backups, &self.context.replica);
        let (now, files) = (replica.cluster_time().floor_to_second(), self.files.clone());
        lock(&backups.schedule.0).due_at.get_or_insert(now);
        let newest =
            backups.on_worker(move || Ok(files.open_and_list(now).map_err(|error| files.failed(error))?.1.pop()));
        let newest = newest.await?;
        let due_at = newest.map_or(now, |newest| newest.plus(self.settings.interval));
        self.record(newest, due_at);
        if due_at > now {
            return Ok(due_at.since(now));
        }
        let state = replica.read_linearizable(Instant::now() + READ_TIMEOUT).await?.state.clone();
        let archive = save(&self.context, state).await?;
        let (now, files, retain) = (replica.cluster_time().floor_to_second(), self.files.clone(), self.settings.retain);
        backups.on_worker(move || files.store(now, &archive, retain).map_err(|error| files.failed(error))).await?;
        log::info!(file = %self.files.directory.join(self.files.name(now)).display(), "saved a scheduled backup");
        self.record(Some(now), now.plus(self.settings.interval));
        Ok(self.settings.interval)
    }

    fn record(&self, last_success: Option<Timestamp>, due_at: Timestamp) {
        let mut results = lock(&self.context.backups.schedule.0);
        (results.last_success, results.due_at) = (last_success, Some(due_at));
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
                return Ok(Step::Idle(self.settings.interval.min(CHECK_INTERVAL)));
            }
            let saved = self.save_if_due().await.map_err(|error| describe(&*error));
            if let Err(error) = &saved {
                log::warn!(error, "a scheduled backup failed and will be retried");
            }
            lock(&self.context.backups.schedule.0).error = saved.clone().err();
            Ok(Step::Idle(saved.unwrap_or(self.settings.interval).min(CHECK_INTERVAL)))
        }
        .boxed()
    }
}

/// One server's backup files. The directory may also contain other files, such as the backups of other servers.
#[derive(Clone)]
struct BackupFiles {
    directory: PathBuf,
    prefix: String,
}

impl BackupFiles {
    /// Returns the file name for a backup. It has no colons, which some file systems and `scp` treat specially.
    fn name(&self, taken_at: Timestamp) -> String {
        format!("{}{}{EXTENSION}", self.prefix, taken_at.to_string().replace(':', "-"))
    }

    fn time_in(&self, name: &str) -> Option<Timestamp> {
        time_in_name(name).filter(|taken_at| self.name(*taken_at) == name)
    }

    /// Returns the times of the backups, oldest first. Backups from a clock that was ahead are ignored, so that they
    /// neither suspend the schedule nor displace newer backups.
    fn open_and_list(&self, now: Timestamp) -> io::Result<(Directory, Vec<Timestamp>)> {
        let directory = Directory::open_shared(&self.directory, &self.prefix)?;
        let times =
            directory.list()?.iter().filter_map(|name| self.time_in(name)).filter(|time| *time <= now).collect();
        Ok((directory, times))
    }

    /// Writes a backup durably, and only then deletes the oldest ones beyond `retain`.
    fn store(&self, now: Timestamp, archive: &[u8], retain: u64) -> io::Result<()> {
        let (directory, mut older) = self.open_and_list(now)?;
        directory.replace(&self.name(now), archive)?;
        older.retain(|time| *time < now);
        let mut obsolete = older.iter().rev().zip(1..).filter(|(_, newer_files)| *newer_files >= retain);
        obsolete.try_for_each(|(time, _)| directory.remove(&self.name(*time)))
    }

    fn failed(&self, error: io::Error) -> BackupError {
        BackupError::Save(format!("the directory {} cannot be used: {error}", self.directory.display()).into())
    }
}

/// The reason why no backup in a directory could be chosen.
#[derive(Debug, thiserror::Error)]
pub enum FindBackupError {
    #[error(transparent)]
    Unreadable(#[from] io::Error),
    #[error("the directory contains no scheduled backup")]
    Empty,
    #[error("it has only backups of other datacenters or CAs, and none of the cluster {cluster_id}")]
    OtherClusters { cluster_id: String },
    #[error(
        "it has backups of different datacenters or CAs, such as {newest} and {other}; compare their roots with \
         `carrack snapshot inspect`, and pass one file"
    )]
    Ambiguous { newest: String, other: String },
}

/// Returns the path of the newest scheduled backup in `directory`, of any server. With a `cluster_id`, the backups of
/// other clusters are ignored. Without one, all backups must belong to the same cluster.
pub fn newest_backup(directory: &Path, cluster_id: Option<&str>) -> Result<PathBuf, FindBackupError> {
    let mut names = backup_names(directory)?;
    names.sort_by_cached_key(|name| (time_in_name(name), name.clone()));
    let newest = names.last().ok_or(FindBackupError::Empty)?;

    if let Some(cluster_id) = cluster_id {
        let short_id = cluster_id.split('-').next().unwrap_or_default();
        let infix = format!("-{short_id}-");
        return match names.iter().rfind(|name| name.contains(&infix)) {
            Some(name) => Ok(directory.join(name)),
            None => Err(FindBackupError::OtherClusters { cluster_id: cluster_id.into() }),
        };
    }

    match names.iter().rfind(|name| cluster_in_name(name) != cluster_in_name(newest)) {
        Some(other) => Err(FindBackupError::Ambiguous { newest: newest.clone(), other: other.clone() }),
        None => Ok(directory.join(newest)),
    }
}

/// Returns the name of a scheduled backup in `directory` that a datacenter with this name has saved.
pub fn backup_of(datacenter: &Name, directory: &Path) -> io::Result<Option<String>> {
    let is_own = |name: &String| cluster_in_name(name).is_some_and(|(found, _)| found == datacenter.as_str());
    match backup_names(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        names => Ok(names?.into_iter().filter(is_own).max()),
    }
}

fn backup_names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
    Ok(names.filter(|name| time_in_name(name).is_some()).collect())
}

/// Returns the datacenter and the first eight digits of the cluster ID in the name of a backup.
fn cluster_in_name(name: &str) -> Option<(&str, &str)> {
    let name = name.strip_prefix("carrack-")?;
    name.match_indices('-').find_map(|(at, _)| {
        let (id, _) = name[at + 1..].split_once('-')?;
        (id.len() == 8 && id.bytes().all(|digit| digit.is_ascii_hexdigit())).then(|| (&name[..at], id))
    })
}

fn time_in_name(name: &str) -> Option<Timestamp> {
    let (start, time) = name.strip_suffix(EXTENSION)?.rsplit_once('T')?;
    let date = start.get(start.len().checked_sub("1970-01-01".len())?..)?;
    OffsetDateTime::parse(&format!("{date}T{}", time.replace('-', ":")), &Rfc3339).ok().map(Timestamp::from_date_time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_deletes_only_the_oldest_backups_of_this_server() {
        let directory = tempfile::tempdir().unwrap();
        let files = BackupFiles { directory: directory.path().into(), prefix: "carrack-dc1-0-a-".into() };
        let at = Timestamp::from_seconds;
        let others = ["carrack-dc1-0-a-b-1970-01-01T00-00-01Z.snap", "carrack-dc1-0-a-keep.snap", "b.unfinished"];
        let from_the_future = files.name(at(900));
        for name in others.into_iter().chain([&*from_the_future]) {
            fs::write(directory.path().join(name), "").unwrap();
        }
        (1..=4).for_each(|second| files.store(at(second), b"backup", 2).unwrap());
        assert_eq!(files.open_and_list(at(5)).unwrap().1, [at(3), at(4)]);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 6);
    }

    #[test]
    fn the_newest_backup_is_chosen_by_the_time_in_its_name() {
        let directory = tempfile::tempdir().unwrap();
        assert!(newest_backup(directory.path(), None).is_err());
        let names =
            ["carrack-dc1-0-a-1970-01-02T00-00-00Z.snap", "carrack-dc1-0-T-1970-01-01T23-00-00Z.snap", "z.snap"];
        for name in names {
            fs::write(directory.path().join(name), "").unwrap();
        }
        assert_eq!(newest_backup(directory.path(), None).unwrap(), directory.path().join(names[0]));
    }

    #[test]
    fn backups_of_two_clusters_are_ambiguous_and_belong_only_to_their_datacenter() {
        let directory = tempfile::tempdir().unwrap();
        let save = |start: &str| fs::write(directory.path().join(format!("{start}-1970-01-01T00-00-00Z.snap")), "");
        save("carrack-eu-west-0123abcd-a").and_then(|()| save("carrack-eu-west-0123abcd-deadbeef-b")).unwrap();
        assert!(newest_backup(directory.path(), None).is_ok());
        let has = |name| backup_of(&Name::parse("datacenter", name).unwrap(), directory.path()).unwrap().is_some();
        assert_eq!(["eu-west", "eu", "dc1"].map(has), [true, false, false]);
        save("carrack-eu-west-ffffffff-a").unwrap();
        assert!(
            newest_backup(directory.path(), None).unwrap_err().to_string().contains("different datacenters or CAs")
        );
    }

    #[test]
    fn a_backup_that_never_finishes_becomes_overdue() {
        let due_at = Timestamp::from_seconds(60);
        let status = ScheduleStatus(Mutex::new(Results { due_at: Some(due_at), ..Results::default() }));
        assert_eq!(status.problem(due_at.plus(OVERDUE_AFTER)), None);
        assert!(status.problem(due_at.plus(2 * OVERDUE_AFTER)).unwrap().contains("is overdue since 1970"));
    }
}
