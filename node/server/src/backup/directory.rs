//! A directory of scheduled backups: file names, retention, and the search for the newest backup.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use carrack_authority::{spiffe::Name, time::Timestamp};
use carrack_base::input_file::read_bytes;
use carrack_ports::{Directory, Files};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use zeroize::Zeroizing;

use super::{ARCHIVE_BYTES_MAX, error::BackupError};
use crate::context::ServerIdentityInfo;

/// The number of extra backups that a server keeps, in addition to `backup.retain` regular ones.
const EXTRA_BACKUPS_RETAINED: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BackupKind {
    /// Taken because `backup.interval` has elapsed.
    Regular,
    /// Taken because the newest backup lacks data that a recovery needs.
    Extra,
}

impl BackupKind {
    /// All kinds, with the longest suffix first.
    const ALL: [Self; 2] = [Self::Extra, Self::Regular];

    /// Returns the end of the file name. It follows the time, so one server's files sort chronologically.
    const fn suffix(self) -> &'static str {
        match self {
            Self::Regular => ".snap",
            Self::Extra => ".extra.snap",
        }
    }
}

/// One of this server's backups, as its file name describes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BackupFile {
    pub(super) taken_at: Timestamp,
    pub(super) kind: BackupKind,
}

/// One server's backup files. The directory may also contain other files, such as the backups of other servers. All
/// file operations block.
#[derive(Clone)]
pub(super) struct BackupDirectory {
    path: PathBuf,
    prefix: String,
}

impl BackupDirectory {
    pub(super) fn new(path: PathBuf, server: &ServerIdentityInfo) -> Self {
        // The cluster ID keeps a rebuilt datacenter of the same name from deleting the backups of the lost one.
        let prefix = format!("carrack-{}-{:08x}-{}-", server.datacenter, server.cluster.as_fields().0, server.name);
        Self { path, prefix }
    }

    pub(super) fn path_of(&self, file: BackupFile) -> PathBuf {
        self.path.join(self.name(file))
    }

    /// Returns the backups, oldest first. Backups from a clock that was ahead are ignored, so that they neither suspend
    /// the schedule nor displace newer backups.
    pub(super) fn list(&self, now: Timestamp) -> Result<Vec<BackupFile>, BackupError> {
        let names = self.open()?.list().map_err(|error| self.unusable(&error))?;
        let files = names.iter().filter_map(|name| self.parse_name(name));
        Ok(files.filter(|file| file.taken_at <= now).collect())
    }

    pub(super) fn read(&self, file: BackupFile) -> Result<Zeroizing<Vec<u8>>, BackupError> {
        Ok(read_bytes(&self.path_of(file), ARCHIVE_BYTES_MAX)?)
    }

    /// Writes a backup durably, and only then deletes the oldest ones of its kind.
    pub(super) fn store(&self, file: BackupFile, archive: &[u8], regular_retained: u64) -> Result<(), BackupError> {
        let mut older = self.list(file.taken_at)?;
        older.retain(|other| other.kind == file.kind && *other != file);

        let directory = self.open()?;
        directory.replace(&self.name(file), archive).map_err(|error| self.unusable(&error))?;

        let retained = match file.kind {
            BackupKind::Regular => regular_retained,
            BackupKind::Extra => EXTRA_BACKUPS_RETAINED,
        };
        for (other, newer_files) in older.into_iter().rev().zip(1..) {
            if newer_files >= retained {
                directory.remove(&self.name(other)).map_err(|error| self.unusable(&error))?;
            }
        }
        Ok(())
    }

    fn open(&self) -> Result<Directory, BackupError> {
        Directory::open_shared(&self.path, &self.prefix).map_err(|error| self.unusable(&error))
    }

    /// Returns the file name for a backup. It has no colons, which some file systems and `scp` treat specially.
    fn name(&self, file: BackupFile) -> String {
        format!("{}{}{}", self.prefix, file.taken_at.to_string().replace(':', "-"), file.kind.suffix())
    }

    fn parse_name(&self, name: &str) -> Option<BackupFile> {
        let taken_at = time_in_name(name)?;
        BackupKind::ALL.into_iter().map(|kind| BackupFile { taken_at, kind }).find(|file| self.name(*file) == name)
    }

    fn unusable(&self, error: &io::Error) -> BackupError {
        BackupError::Save(format!("the directory {} cannot be used: {error}", self.path.display()).into())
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
    let stem = BackupKind::ALL.iter().find_map(|kind| name.strip_suffix(kind.suffix()))?;
    let (start, time) = stem.rsplit_once('T')?;
    let date = start.get(start.len().checked_sub("1970-01-01".len())?..)?;
    OffsetDateTime::parse(&format!("{date}T{}", time.replace('-', ":")), &Rfc3339).ok().map(Timestamp::from_date_time)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn regular(seconds: u64) -> BackupFile {
        BackupFile { taken_at: Timestamp::from_seconds(seconds), kind: BackupKind::Regular }
    }

    fn extra(seconds: u64) -> BackupFile {
        BackupFile { kind: BackupKind::Extra, ..regular(seconds) }
    }

    #[test]
    fn retention_deletes_only_the_oldest_backups_of_this_server() {
        let directory = tempfile::tempdir().unwrap();
        let backups = BackupDirectory { path: directory.path().into(), prefix: "carrack-dc1-0-a-".into() };
        let others = ["carrack-dc1-0-a-b-1970-01-01T00-00-01Z.snap", "carrack-dc1-0-a-keep.snap", "b.unfinished"];
        let from_the_future = backups.name(regular(900));
        for name in others.into_iter().chain([&*from_the_future]) {
            fs::write(directory.path().join(name), "").unwrap();
        }

        for file in (1..=4).map(regular) {
            backups.store(file, b"backup", 2).unwrap();
        }

        assert_eq!(backups.list(Timestamp::from_seconds(5)).unwrap(), [regular(3), regular(4)]);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 6);
    }

    #[test]
    fn three_extra_backups_are_kept_in_addition_to_the_regular_ones() {
        let directory = tempfile::tempdir().unwrap();
        let backups = BackupDirectory { path: directory.path().into(), prefix: "carrack-dc1-0-a-".into() };

        for file in [regular(1), regular(2), extra(3), extra(4), extra(5), regular(6), extra(7)] {
            backups.store(file, b"backup", 2).unwrap();
        }

        let retained = backups.list(Timestamp::from_seconds(7)).unwrap();
        assert_eq!(retained, [regular(2), extra(4), extra(5), regular(6), extra(7)]);
        assert_eq!(newest_backup(directory.path(), None).unwrap(), backups.path_of(extra(7)));
    }

    #[test]
    fn a_cluster_id_selects_one_datacenter_in_a_shared_directory() {
        let directory = tempfile::tempdir().unwrap();
        let primary = directory.path().join("carrack-dc1-0123abcd-a-1970-01-01T00-00-00Z.snap");
        fs::write(&primary, "").unwrap();
        fs::write(directory.path().join("carrack-dc2-ffffffff-a-1970-01-02T00-00-00Z.snap"), "").unwrap();

        let find = |cluster_id| newest_backup(directory.path(), Some(cluster_id));
        assert_eq!(find("0123abcd-0000-4000-8000-000000000000").unwrap(), primary);
        assert!(matches!(find("11111111-0000-4000-8000-000000000000"), Err(FindBackupError::OtherClusters { .. })));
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

        let has_backup =
            |name| backup_of(&Name::parse("datacenter", name).unwrap(), directory.path()).unwrap().is_some();
        assert_eq!(["eu-west", "eu", "dc1"].map(has_backup), [true, false, false]);

        save("carrack-eu-west-ffffffff-a").unwrap();
        assert!(
            newest_backup(directory.path(), None).unwrap_err().to_string().contains("different datacenters or CAs")
        );
    }
}
