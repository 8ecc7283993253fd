//! `/v1/snapshot`: saves a backup of the datacenter, or restores one into it.

use std::cmp::Reverse;

use carrack_authority::{
    Command, Rejection, State,
    levels::BACKUPS,
    plan::restore::{Difference, RestoreAction},
};
use carrack_base::log;
use carrack_client::{
    backup::{DifferenceEntry, RestoreResponse},
    value::Archive,
};
use carrack_proto::stored::backup::BackupHead;
use carrack_server::{
    backup::{self, error::BackupError},
    service::{ServiceError, random_uuid},
};

use crate::http::{
    error::HttpError,
    request::context::RequestContext,
    response::{Reply, ResponseBuilder},
};

/// Maximum number of differences that a response lists.
const DIFFERENCES_LISTED_MAX: usize = 10_000;
/// How often a restore is planned again because other clients changed the same tables while it was staged.
const ATTEMPTS_MAX: usize = 5;

/// `GET /v1/snapshot`
pub(crate) async fn save(request: RequestContext) -> Reply<Archive> {
    let view = request.view().await?;
    let index = view.state().index();
    let archive = backup::save(&request.api_state.context, view.state().clone()).await?;
    log::info!(accessor = view.caller.accessor().map(log::display), index, "an operator downloaded a backup");
    let response = ResponseBuilder::new("application/x-gzip", archive);
    Ok(response.with_index(index).with_freshness(view.freshness).with_no_store())
}

/// `POST /v1/carrack/snapshot/plan`
pub(crate) async fn plan(request: RequestContext) -> Reply<RestoreResponse> {
    let (head, saved) = load(&request).await?;
    let (response, _) = plan_from_committed_state(&request, &head, &saved).await?;
    request.json(&response)
}

/// `PUT /v1/snapshot`
pub(crate) async fn restore(request: RequestContext) -> Reply<RestoreResponse> {
    let (head, saved) = load(&request).await?;
    let accessor = request.local_view()?.caller.accessor();
    for _ in 0..ATTEMPTS_MAX {
        let (response, commands) = plan_from_committed_state(&request, &head, &saved).await?;
        match propose_all(&request, commands).await {
            Err(HttpError::Rejected(Rejection::Conflict { .. })) => {}
            Err(error) => return Err(error),
            Ok(index) => {
                let RestoreResponse { created, updated, deleted, .. } = response;
                let (accessor, taken_at) = (accessor.map(log::display), log::display(head.taken_at));
                log::warn!(accessor, taken_at, index, created, updated, deleted, "an operator restored a backup");
                return request.json(&RestoreResponse { index, ..response });
            }
        }
    }
    Err(HttpError::Conflict(
        "nothing was restored, because other clients kept changing policies, roles, intentions or auth methods during \
         the restore; stop those clients and restore again"
            .into(),
    ))
}

/// Verifies and decodes the backup in the request body.
async fn load(request: &RequestContext) -> Result<(BackupHead, State), HttpError> {
    let (current, archive) = (request.committed_view().await?.state().clone(), request.body.clone());
    current.require(BACKUPS)?;
    Ok(request.api_state.context.backups.exclusively(move || backup::restore::load(&archive, &current)).await?)
}

async fn plan_from_committed_state(
    request: &RequestContext,
    head: &BackupHead,
    saved: &State,
) -> Result<(RestoreResponse, Vec<Command>), HttpError> {
    let context = &request.api_state.context;
    let (current, head, saved) = (request.committed_view().await?.state().clone(), head.clone(), saved.clone());
    let (kubernetes, id) = (context.kubernetes.clone(), random_uuid(&request.api_state.context));
    let planned = context.backups.exclusively(move || {
        let plan = backup::restore::plan(&current, &saved, &kubernetes);
        Ok((describe(&head, &current, plan.differences), backup::restore::commands(&current, id, plan.changes)?))
    });
    Ok(planned.await?)
}

/// Proposes the commands in order. Returns the Raft index of the last one, once this server has applied it.
async fn propose_all(request: &RequestContext, commands: Vec<Command>) -> Result<Option<u64>, HttpError> {
    let mut index = None;
    for command in commands {
        index = Some(request.propose(command).await?.index);
    }
    if let Some(index) = index {
        request.state_after(index).await;
    }
    Ok(index)
}

fn describe(head: &BackupHead, current: &State, mut differences: Vec<Difference>) -> RestoreResponse {
    let count = |action| differences.iter().filter(|difference| difference.action == action).count();
    let [created, updated, deleted, skipped] =
        [RestoreAction::Create, RestoreAction::Update, RestoreAction::Delete, RestoreAction::Skip].map(count);
    differences.sort_by(|one, other| {
        (Reverse(one.action), one.kind, &one.name).cmp(&(Reverse(other.action), other.kind, &other.name))
    });
    let entry = |Difference { action, kind, name, note }| {
        let action = match action {
            RestoreAction::Create => "create",
            RestoreAction::Update => "update",
            RestoreAction::Delete => "delete",
            RestoreAction::Skip => "skip",
        };
        DifferenceEntry { action: action.into(), kind: kind.into(), name, note }
    };
    RestoreResponse {
        datacenter: head.datacenter.to_string(),
        taken_at: head.taken_at.floor_to_second().to_string(),
        secondary: current.primary().is_some(),
        index: None,
        created,
        updated,
        deleted,
        skipped,
        differences: differences.into_iter().take(DIFFERENCES_LISTED_MAX).map(entry).collect(),
    }
}

impl From<BackupError> for HttpError {
    fn from(error: BackupError) -> Self {
        ServiceError::from(error).into()
    }
}
