//! Handlers that plan, apply and finish an import from Consul.

use carrack_client::import::{ImportReport, MigrationStatus};
use carrack_daemon::service::import;

use crate::http::{request::context::RequestContext, response::Reply};

/// `POST /v1/carrack/import/consul/plan`
pub(crate) async fn plan(call: RequestContext) -> Reply<ImportReport> {
    call.json(&import::plan(&call, call.body.clone()).await?)
}

/// `PUT /v1/carrack/import/consul`
pub(crate) async fn apply(call: RequestContext) -> Reply<ImportReport> {
    call.json(&import::apply(&call, call.body.clone()).await?)
}

/// `GET /v1/carrack/import`
pub(crate) async fn status(call: RequestContext) -> Reply<MigrationStatus> {
    call.json(&import::finish::status(call.committed_view().await?.state()))
}
