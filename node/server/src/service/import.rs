//! Plans and applies an import from Consul.
//!
//! Consul's objects pass through the same parsers as API requests, and are applied to a copy of the state. The plan
//! therefore fails wherever the import would.

mod acl;
mod deletions;
pub mod finish;
mod intentions;
mod logins;
mod partitions;
mod planner;
mod re2;
mod root;
mod tokens;
mod unknown_fields;

use std::sync::Arc;

use bytes::Bytes;
use carrack_authority::{
    Command,
    access::import::{ImportChange, ImportStep, Migration},
};
use carrack_base::json_body::BodyError;
use carrack_client::import::ImportReport;
use carrack_proto::stored::encoded_length;

use self::{planner::Planner, root::RootPlan};
use super::{ServiceError, random_uuid};
use crate::{consul::ConsulExport, keys::TokenSecretKeys, service::RootSession};

/// The size up to which a batch is filled. It is half of the limit for a Raft command.
const BATCH_BYTES: usize = 256 << 10;
/// Maximum number of changes in a batch, so that its audit record usually has room for all of them.
const BATCH_CHANGES_MAX: usize = 64;

struct ImportPlan {
    report: ImportReport,
    changes: Vec<ImportChange>,
    root: RootPlan,
    consul_index: u64,
}

/// Reports what importing `export` would change. `export` is a [`ConsulExport`] in JSON.
pub async fn plan(
    session: &dyn RootSession,
    keys: &TokenSecretKeys,
    export: Bytes,
) -> Result<ImportReport, ServiceError> {
    Ok(prepare(session, keys, export).await?.report)
}

/// Imports `export`, unless its plan has a conflict.
pub async fn apply(
    session: &dyn RootSession,
    keys: &TokenSecretKeys,
    export: Bytes,
) -> Result<ImportReport, ServiceError> {
    let ImportPlan { report, changes, root, consul_index } = prepare(session, keys, export).await?;
    if let Some(first) = report.conflicts.first() {
        return Err(ServiceError::Conflict(format!(
            "nothing was imported: {} {}: {}",
            first.kind, first.name, first.reason
        )));
    }

    let run = random_uuid(session.server());
    let migration = Migration {
        run,
        consul_index,
        roots: root.key.into_iter().collect(),
        leaf_ttl: root.leaf_ttl,
        finished_at: None,
    };
    session.propose(Command::Import(ImportStep::Begin(Arc::new(migration)))).await?;

    for changes in into_batches(changes)? {
        session.propose(Command::Import(ImportStep::Apply { run, changes })).await?;
    }
    Ok(ImportReport { applied: true, root: root.apply(session).await?, ..report })
}

async fn prepare(session: &dyn RootSession, keys: &TokenSecretKeys, body: Bytes) -> Result<ImportPlan, ServiceError> {
    session.server().replica.state().state.check_may_import()?;
    let view = session.committed_view().await?;

    let context = session.server().clone();
    let state = view.state().clone();
    let keys = keys.clone();
    let plan = move || {
        // The parser's own message can quote a secret.
        let export: ConsulExport = serde_json::from_slice(&body).map_err(|error| {
            let line = error.line();
            let column = error.column();
            BodyError::Malformed(format!("the body is not a Consul export: error at line {line}, column {column}"))
        })?;

        let matches = export.check_target(&context.identity.datacenter, &context.identity.trust_domain);
        matches.map_err(|error| ServiceError::Conflict(error.to_string()))?;
        Ok::<_, ServiceError>((Planner::plan(&context, &keys, &state, &export)?, export))
    };

    // Like a restore, an import needs too much CPU time and memory to run concurrently or on a request thread.
    let ((mut report, changes), export) = session.server().backups.exclusively(move || Ok(plan())).await??;
    let root = RootPlan::new(session, view.state(), &export, &mut report).await;
    Ok(ImportPlan { report, changes, root, consul_index: export.index })
}

fn into_batches(changes: Vec<ImportChange>) -> Result<Vec<Vec<ImportChange>>, ServiceError> {
    let mut batches = Vec::<Vec<_>>::new();
    let mut bytes = 0;
    for change in changes {
        let length = encoded_length(&change).map_err(|error| ServiceError::Internal(error.to_string()))?;
        bytes += length;
        match batches.last_mut().filter(|batch| bytes <= BATCH_BYTES && batch.len() < BATCH_CHANGES_MAX) {
            Some(batch) => batch.push(change),
            None => {
                bytes = length;
                batches.push(vec![change]);
            }
        }
    }
    Ok(batches)
}
