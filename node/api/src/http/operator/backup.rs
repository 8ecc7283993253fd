//! `/v1/snapshot`: saves a backup of the datacenter, or restores one into it.

use carrack_base::log;
use carrack_client::{backup::RestoreResponse, value::Archive};
use carrack_http::{
    request::body::StartCheck,
    response::{Reply, ResponseBuilder},
};
use carrack_keys::server_keys::MethodSecrets;
use carrack_server::{
    backup::{self, error::BackupError},
    keys::BackupSigner,
    service::restore::VerifiedBackup,
};

use crate::http::routes::keys::KeyedRequest;

/// Rejects an upload that is not gzip.
pub(crate) const ARCHIVE_START: StartCheck = StartCheck {
    bytes: backup::START_BYTES,
    check: |start| if backup::may_be_archive(start) { Ok(()) } else { Err(BackupError::NotGzip.into()) },
};

/// `GET /v1/snapshot`
pub(crate) async fn save(request: KeyedRequest<BackupSigner>) -> Reply<Archive> {
    let view = request.view().await?;
    let index = view.state().index();
    let archive = backup::save(&request.api_state.context, &request.keys, view.state().clone()).await?;
    log::info!(accessor = view.caller.accessor().map(log::display), index, "an operator downloaded a backup");

    let response = ResponseBuilder::new("application/x-gzip", archive);
    Ok(response.with_index(index).with_freshness(view.freshness).with_no_store())
}

/// `POST /v1/carrack/snapshot/plan`
pub(crate) async fn plan(request: KeyedRequest<MethodSecrets>) -> Reply<RestoreResponse> {
    let backup = VerifiedBackup::load(&*request, request.body.clone()).await?;
    request.json(&backup.preview(&*request, &request.keys).await?)
}

/// `PUT /v1/snapshot`
pub(crate) async fn restore(request: KeyedRequest<MethodSecrets>) -> Reply<RestoreResponse> {
    let backup = VerifiedBackup::load(&*request, request.body.clone()).await?;
    let accessor = request.local_view()?.caller.accessor().map(log::display);
    let response = backup.restore(&*request, &request.keys).await?;

    let RestoreResponse { index, created, updated, deleted, .. } = response;
    let taken_at = log::display(backup.taken_at());
    log::warn!(accessor, taken_at, index, created, updated, deleted, "an operator restored a backup");

    request.json(&response)
}

#[cfg(test)]
mod tests {
    use axum::{
        body::{Body, Bytes},
        http::HeaderMap,
    };
    use carrack_http::request::body::read_checked;
    use futures::{StreamExt, stream};

    use super::*;

    #[tokio::test]
    async fn backup_upload_that_is_not_gzip_is_rejected_after_its_first_bytes() {
        let start = stream::iter([Ok::<_, std::io::Error>(Bytes::from_static(&[b'a'; 1024]))]);
        let refused = read_checked(
            Body::from_stream(start.chain(stream::pending())),
            &HeaderMap::new(),
            backup::ARCHIVE_BYTES_MAX,
            Some(ARCHIVE_START),
        )
        .await;
        assert_eq!(refused, Err(BackupError::NotGzip.into()));
    }
}
