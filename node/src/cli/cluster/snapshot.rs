//! `carrack snapshot`: saves, inspects, restores and recovers backups of a datacenter.

mod inspect;
mod recover;

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
};

use carrack_authority::text::error_text::counted;
use carrack_base::input_file::read_bytes_from;
use carrack_cli::{
    client::{BACKUP_TIMEOUT, Client},
    error::CliError,
    files,
    output::{Format, Output},
};
use carrack_client::{
    backup::RestoreResponse,
    endpoints::{PLAN_RESTORE, READ_LEADER, RESTORE_BACKUP, SAVE_BACKUP},
};
use carrack_server::backup::{
    ARCHIVE_BYTES_MAX, START_BYTES, directory::newest_backup, error::BackupError, file::Backup, may_be_archive,
};
use clap::Subcommand;
use serde_json::json;

pub(in crate::cli) use self::recover::{unlock, unlock_archive};
use self::{inspect::InspectArguments, recover::RecoverArguments};

/// The subcommands of `carrack snapshot`.
#[derive(Clone, Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Save a consistent backup of the datacenter to a file. Requires a management token
    Save {
        /// File to write. An existing file is replaced only after the new backup has been verified
        file: PathBuf,
        /// Save the state of the contacted server even if there is no leader; it may lack recent changes
        #[arg(long)]
        stale: bool,
    },
    /// Verify a backup without contacting a server, and show what it contains
    Inspect(InspectArguments),
    /// Undo a bad change: restore policies, roles, intentions, auth methods, binding rules, DNS names and prepared
    /// queries from a backup into the running datacenter. Tokens, certificates, roots and servers do not change.
    /// Requires a management token
    Restore {
        /// Backup of this datacenter, or - for standard input
        file: PathBuf,
        /// Dry run: show what the restore would change
        #[arg(long)]
        plan: bool,
    },
    /// Recover a datacenter that has lost all its servers: write a data directory from a backup, without contacting
    /// a server. Takes the settings of `carrack server`
    Recover(Box<RecoverArguments>),
}

impl SnapshotCommand {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Save { file, stale } => save(file, *stale, client, output).await,
            Self::Inspect(_) | Self::Recover(_) => {
                unreachable!("commands that need no server are dispatched before the client is created")
            }
            Self::Restore { file, plan } => restore(file, *plan, client, output).await,
        }
    }
}

/// Returns `path`, or the newest scheduled backup in it if it is a directory. `cluster_id` selects one datacenter's
/// backups in a directory that several datacenters share.
fn find_backup(path: &Path, cluster_id: Option<&str>, output: &mut Output<'_>) -> Result<PathBuf, CliError> {
    if path == Path::new(files::STANDARD_INPUT) || !path.is_dir() {
        return Ok(path.into());
    }

    let file = newest_backup(path, cluster_id).map_err(|error| CliError::File {
        action: "find a backup in",
        path: path.into(),
        source: io::Error::other(error),
    })?;
    output.note(&format!("using the newest backup, {}", file.display()));
    Ok(file)
}

/// Reads a backup. Of any other file it returns only the first bytes, which the verification then rejects.
fn read_archive(path: &Path) -> Result<Vec<u8>, CliError> {
    files::read_with(path, ARCHIVE_BYTES_MAX, |source| {
        let mut start = Vec::new();
        source.take(START_BYTES as u64).read_to_end(&mut start)?;
        if !may_be_archive(&start) {
            return Ok(start);
        }
        read_bytes_from(start.chain(source), ARCHIVE_BYTES_MAX).map(|mut bytes| std::mem::take(&mut *bytes))
    })
}

fn unusable(path: &Path) -> impl Fn(BackupError) -> CliError {
    move |source| CliError::failed(format!("cannot use {}", path.display()), source)
}

async fn save(path: &Path, is_stale: bool, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    // The backup is renamed into place, which would replace a device or a pipe instead of writing to it.
    let is_special =
        path == Path::new(files::STANDARD_INPUT) || path.metadata().is_ok_and(|metadata| !metadata.is_file());
    let name = path.file_name().and_then(|name| name.to_str());
    let Some(name) = name.filter(|name| !is_special && path.to_string_lossy().ends_with(name)) else {
        let message = format!("{} is not the name of a regular file", path.display());
        return Err(CliError::usage(message, "name the backup file, for example `carrack snapshot save backup.snap`"));
    };

    let request = SAVE_BACKUP.request().flag("stale", is_stale).timeout(BACKUP_TIMEOUT);
    let archive = client.send_raw(request.response_limit(ARCHIVE_BYTES_MAX)).await?.into_bytes();
    let what = format!("the response of the server at {}", client.address());
    let head = Backup::verify(&archive).map_err(|source| CliError::failed(format!("cannot use {what}"), source))?.head;

    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    files::write_all(directory, &[(name.to_owned(), &archive)])?;

    if output.format() == Format::Json {
        return output.json(&json!({
            "File": path.display().to_string(),
            "Datacenter": head.datacenter.as_str(),
            "Index": head.index,
            "TakenAt": head.taken_at.floor_to_second().to_string(),
            "Bytes": archive.len(),
        }));
    }
    output.line(&format!(
        "Saved and verified {}: datacenter {} at Raft index {}, {} bytes.",
        path.display(),
        head.datacenter,
        head.index,
        archive.len()
    ))
}

async fn restore(path: &Path, is_plan: bool, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let archive = read_archive(path)?;
    Backup::verify(&archive).map_err(unusable(path))?;

    let mut response = client.upload_backup(if is_plan { &PLAN_RESTORE } else { &RESTORE_BACKUP }, archive).await;
    if let Err(CliError::Refused { status: 413, text, .. }) = &mut response {
        let leader = client.send(READ_LEADER.request()).await.ok();
        let host = leader.as_ref().and_then(|leader| leader.rsplit_once(':')).map_or("SERVER", |(host, _)| host);
        text.push_str(&format!(
            ". An agent forwards only small backups, so send this one to a server, for example with `--http-addr \
             https://{host}:8501`"
        ));
    }
    let response = response?;

    if output.format() == Format::Json {
        return output.json(&response);
    }

    let RestoreResponse { datacenter, taken_at, secondary, created, updated, deleted, skipped, differences, .. } =
        response.value;
    let unlisted = (created + updated + deleted + skipped).saturating_sub(differences.len());
    if !differences.is_empty() {
        let rows = differences.into_iter().map(|difference| {
            [difference.action, difference.kind, difference.name, difference.note.unwrap_or_default()]
        });
        output.table(["Action", "Kind", "Name", "Note"], rows)?;
        output.line(&if unlisted > 0 { format!("... and {unlisted} more\n") } else { String::new() })?;
    }

    let backup = format!("the backup of {datacenter} from {taken_at}");
    output.line(&match (created + updated + deleted, is_plan) {
        (0, _) => format!("There is nothing to restore from {backup}."),
        (_, true) => format!(
            "Restoring {backup} would create {created}, update {updated} and delete {}. Nothing was changed.",
            counted(deleted as u64, "record")
        ),
        (_, false) => format!("Restored {backup}: {created} created, {updated} updated, {deleted} deleted."),
    })?;
    if secondary {
        output.note(
            "a secondary datacenter restores only its auth methods, binding rules and prepared queries; the primary \
             has the rest",
        );
    }
    Ok(())
}
