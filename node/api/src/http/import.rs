//! Handlers that plan, apply and finish an import from Consul.

use carrack_client::import::{ImportReport, MigrationStatus};
use carrack_server::service::import;

use crate::http::{request::context::RequestContext, response::Reply};

/// `POST /v1/carrack/import/consul/plan`
pub(crate) async fn plan(request: RequestContext) -> Reply<ImportReport> {
    request.json(&import::plan(&request, request.body.clone()).await?)
}

/// `PUT /v1/carrack/import/consul`
pub(crate) async fn apply(request: RequestContext) -> Reply<ImportReport> {
    request.json(&import::apply(&request, request.body.clone()).await?)
}

/// `GET /v1/carrack/import`
pub(crate) async fn status(request: RequestContext) -> Reply<MigrationStatus> {
    request.json(&import::finish::status(request.committed_view().await?.state()))
}
