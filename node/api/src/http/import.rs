//! `/v1/carrack/import`: plans and applies an import from Consul.
//!
//! Consul's objects pass through the same parsers as API requests, and are then applied to a copy of the state. The plan
//! therefore fails wherever the import would.

mod acl;
mod deletions;
pub(crate) mod finish;
mod intentions;
mod logins;
mod partitions;
mod planner;
mod re2;
mod root;
mod tokens;
mod unknown_fields;

use std::sync::Arc;

use axum::response::Response;
use carrack_authority::{
    Command,
    import::{ImportChange, ImportStep, Migration},
    levels::IMPORT,
};
use carrack_client::import::ImportReport;
use carrack_daemon::consul::ConsulExport;
use carrack_proto::stored::encoded_length;

use self::{planner::Planner, root::RootPlan};
use super::{
    error::HttpError,
    request::{context::RequestContext, uuids::random_uuid},
};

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

/// `POST /v1/carrack/import/consul/plan`
pub(crate) async fn plan(call: RequestContext) -> Result<Response, HttpError> {
    Ok(call.json(&prepare(&call).await?.report)?.into_response())
}

/// `PUT /v1/carrack/import/consul`
pub(crate) async fn apply(call: RequestContext) -> Result<Response, HttpError> {
    let ImportPlan { report, changes, root, consul_index } = prepare(&call).await?;
    if let Some(first) = report.conflicts.first() {
        return Err(HttpError::Conflict(format!(
            "nothing was imported: {} {}: {}",
            first.kind, first.name, first.reason
        )));
    }
    let run = random_uuid(&call);
    let migration = Migration {
        run,
        consul_index,
        roots: root.key.into_iter().collect(),
        leaf_ttl: root.leaf_ttl,
        finished_at: None,
    };
    call.propose(Command::Import(ImportStep::Begin(Arc::new(migration)))).await?;
    for changes in into_batches(changes)? {
        call.propose(Command::Import(ImportStep::Apply { run, changes })).await?;
    }
    Ok(call.json(&ImportReport { applied: true, root: root.apply(&call).await?, ..report })?.into_response())
}

async fn prepare(call: &RequestContext) -> Result<ImportPlan, HttpError> {
    let view = call.committed_view().await?;
    view.state().require(IMPORT)?;
    let (context, state, body) = (call.api_state.context.clone(), view.state().clone(), call.body.clone());
    let plan = move || {
        // The parser's own message can quote a secret.
        let export: ConsulExport = serde_json::from_slice(&body).map_err(|error| {
            let (line, column) = (error.line(), error.column());
            HttpError::BadBody(format!("the body is not a Consul export: error at line {line}, column {column}"))
        })?;
        let matches = export.check_target(&context.identity.datacenter, &context.identity.trust_domain);
        matches.map_err(|error| HttpError::Conflict(error.to_string()))?;
        Ok::<_, HttpError>((Planner::plan(&context, &state, &export)?, export))
    };
    // Like a restore, an import needs too much CPU time and memory to run concurrently or on a request thread.
    let ((mut report, changes), export) = call.api_state.context.backups.exclusively(move || Ok(plan())).await??;
    let root = RootPlan::new(call, view.state(), &export, &mut report).await;
    Ok(ImportPlan { report, changes, root, consul_index: export.index })
}

fn into_batches(changes: Vec<ImportChange>) -> Result<Vec<Vec<ImportChange>>, HttpError> {
    let (mut batches, mut bytes) = (Vec::<Vec<_>>::new(), 0);
    for change in changes {
        let length = encoded_length(&change).map_err(|error| HttpError::Internal(error.to_string()))?;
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
