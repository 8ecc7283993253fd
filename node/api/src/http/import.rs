//! Handlers that plan, apply and finish an import from Consul.

use carrack_client::import::{ImportReport, MigrationStatus};
use carrack_http::response::Reply;
use carrack_server::{
    keys::{RootKeys, TokenSecretKeys},
    service::import,
};

use crate::http::{
    request::{context::RequestContext, session::RootRequest},
    routes::keys::KeyedRequest,
};

/// `POST /v1/carrack/import/consul/plan`
pub(crate) async fn plan(request: KeyedRequest<(RootKeys, TokenSecretKeys)>) -> Reply<ImportReport> {
    let (root_keys, token_keys) = &request.keys;
    request.json(&import::plan(&RootRequest(&request, root_keys), token_keys, request.body.clone()).await?)
}

/// `PUT /v1/carrack/import/consul`
pub(crate) async fn apply(request: KeyedRequest<(RootKeys, TokenSecretKeys)>) -> Reply<ImportReport> {
    let (root_keys, token_keys) = &request.keys;
    request.json(&import::apply(&RootRequest(&request, root_keys), token_keys, request.body.clone()).await?)
}

/// `GET /v1/carrack/import`
pub(crate) async fn status(request: RequestContext) -> Reply<MigrationStatus> {
    request.json(&import::finish::status(request.committed_view().await?.state()))
}
