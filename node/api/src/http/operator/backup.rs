//! `/v1/snapshot`: saves a backup of the datacenter, or restores one into it.

use carrack_base::log;
use carrack_client::{backup::RestoreResponse, value::Archive};
use carrack_server::{
    backup::{self, error::BackupError},
    service::{ServiceError, restore::VerifiedBackup},
};

use crate::http::{
    error::HttpError,
    request::context::RequestContext,
    response::{Reply, ResponseBuilder},
};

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
    let backup = VerifiedBackup::load(&request, request.body.clone()).await?;
    request.json(&backup.preview(&request).await?)
}

/// `PUT /v1/snapshot`
pub(crate) async fn restore(request: RequestContext) -> Reply<RestoreResponse> {
    let backup = VerifiedBackup::load(&request, request.body.clone()).await?;
    let accessor = request.local_view()?.caller.accessor().map(log::display);
    let response = backup.restore(&request).await?;

    let RestoreResponse { index, created, updated, deleted, .. } = response;
    let taken_at = log::display(backup.taken_at());
    log::warn!(accessor, taken_at, index, created, updated, deleted, "an operator restored a backup");

    request.json(&response)
}

impl From<BackupError> for HttpError {
    fn from(error: BackupError) -> Self {
        ServiceError::from(error).into()
    }
}
