//! Restores a backup into the running datacenter, or previews the changes that a restore would make.

use std::cmp::Reverse;

use bytes::Bytes;
use carrack_authority::{
    Command, Rejection, State,
    plan::restore::{Difference, RestoreAction},
    time::Timestamp,
};
use carrack_client::backup::{DifferenceEntry, RestoreResponse};
use carrack_keys::server_keys::MethodSecrets;
use carrack_proto::stored::backup::BackupHead;

use super::{ServiceError, Session, random_uuid};
use crate::backup;

/// Maximum number of differences that a response lists.
const DIFFERENCES_LISTED_MAX: usize = 10_000;
/// How often a restore is planned again because other clients changed the same tables while it was staged.
const ATTEMPTS_MAX: usize = 5;

/// A decoded backup that this datacenter has signed.
pub struct VerifiedBackup {
    head: BackupHead,
    state: State,
}

/// The commands that restore a backup into one version of the state, and a summary of their changes.
struct PlannedRestore {
    summary: RestoreResponse,
    commands: Vec<Command>,
}

impl VerifiedBackup {
    /// Verifies and decodes the content of a backup file.
    pub async fn load(session: &dyn Session, archive: Bytes) -> Result<Self, ServiceError> {
        let current = session.committed_view().await?.state().clone();

        let decode = move || backup::restore::load(&archive, &current);
        let (head, state) = session.server().backups.exclusively(decode).await?;
        Ok(Self { head, state })
    }

    pub fn taken_at(&self) -> Timestamp {
        self.head.taken_at
    }

    /// Returns the changes that [`Self::restore`] would make, and writes nothing.
    pub async fn preview(&self, session: &dyn Session, keys: &MethodSecrets) -> Result<RestoreResponse, ServiceError> {
        Ok(self.plan(session, keys).await?.summary)
    }

    /// Restores the backup, and returns the changes once this server has applied them.
    pub async fn restore(&self, session: &dyn Session, keys: &MethodSecrets) -> Result<RestoreResponse, ServiceError> {
        for _ in 0..ATTEMPTS_MAX {
            let planned = self.plan(session, keys).await?;
            match propose_all(session, planned.commands).await {
                Ok(index) => return Ok(RestoreResponse { index, ..planned.summary }),
                Err(ServiceError::Rejected(Rejection::Conflict { .. })) => {}
                Err(error) => return Err(error),
            }
        }

        Err(ServiceError::Conflict(
            "nothing was restored, because other clients kept changing policies, roles, intentions, auth methods or \
             prepared queries during the restore; stop those clients and restore again"
                .into(),
        ))
    }

    /// Compares the backup with the committed state, on a worker thread.
    async fn plan(&self, session: &dyn Session, keys: &MethodSecrets) -> Result<PlannedRestore, ServiceError> {
        let server = session.server();
        let current = session.committed_view().await?.state().clone();
        let restore_id = random_uuid(server);

        let head = self.head.clone();
        let saved = self.state.clone();
        let keys = keys.clone();
        let compare = move || {
            let plan = backup::restore::plan(&current, &saved, &keys);
            let summary = summarize(&head, &current, plan.differences);
            let commands = backup::restore::commands(&current, restore_id, plan.changes)?;
            Ok(PlannedRestore { summary, commands })
        };

        Ok(server.backups.exclusively(compare).await?)
    }
}

/// Proposes the commands in order. Returns the Raft index of the last one, once this server has applied it.
async fn propose_all(session: &dyn Session, commands: Vec<Command>) -> Result<Option<u64>, ServiceError> {
    let mut last_index = None;
    for command in commands {
        last_index = Some(session.propose(command).await?.index);
    }

    if let Some(index) = last_index {
        session.latest_state_after(index).await;
    }

    Ok(last_index)
}

fn summarize(head: &BackupHead, current: &State, mut differences: Vec<Difference>) -> RestoreResponse {
    differences.sort_by(|one, other| {
        (Reverse(one.action), one.kind, &one.name).cmp(&(Reverse(other.action), other.kind, &other.name))
    });

    let count = |action| differences.iter().filter(|difference| difference.action == action).count();
    RestoreResponse {
        datacenter: head.datacenter.to_string(),
        taken_at: head.taken_at.floor_to_second().to_string(),
        secondary: current.cluster().primary().is_some(),
        index: None,
        created: count(RestoreAction::Create),
        updated: count(RestoreAction::Update),
        deleted: count(RestoreAction::Delete),
        skipped: count(RestoreAction::Skip),
        differences: differences.into_iter().take(DIFFERENCES_LISTED_MAX).map(describe_difference).collect(),
    }
}

fn describe_difference(difference: Difference) -> DifferenceEntry {
    let Difference { action, kind, name, note } = difference;
    let action = match action {
        RestoreAction::Create => "create",
        RestoreAction::Update => "update",
        RestoreAction::Delete => "delete",
        RestoreAction::Skip => "skip",
    };

    DifferenceEntry { action: action.into(), kind: kind.into(), name, note }
}
