//! Handlers for root rotations and the CA status.

use axum::body::Bytes;
use carrack_authority::id::Revision;
use carrack_base::json_body;
use carrack_client::ca::{
    CaStatus, RootCsrRequest, RootCsrResponse, RootImportRequest, RootImportResponse, RotationControlRequest,
    RotationOptions, RotationPlan, RotationStartResponse, ServerCaRotationRequest, ServerCaRotationResponse,
};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::{
    keys::{RootKeys, ServerCaKey},
    service::{
        Session, ca_status,
        rotation::{self, post_quantum::CONFIRMATION, root_csr, server_ca},
    },
};

use crate::http::{request::context::RequestContext, routes::keys::KeyedRequest};

/// `GET /v1/carrack/ca`
pub(crate) async fn status(request: RequestContext) -> Reply<CaStatus> {
    let view = request.view().await?;
    let status = ca_status::read(request.server(), view.state())?;
    Ok(request.json(&status)?.with_index(view.state().index()).with_freshness(view.freshness))
}

/// `PUT /v1/carrack/ca/rotation`
pub(crate) async fn start(request: KeyedRequest<RootKeys>, body: RotationOptions) -> Reply<RotationStartResponse> {
    let started = rotation::start(&request.session(), body, request.parameters.flag(CONFIRMATION)?).await?;
    Ok(request.json(&started)?.with_index(started.id))
}

/// `GET /v1/carrack/ca/rotation`
pub(crate) async fn plan(request: KeyedRequest<RootKeys>) -> Reply<RotationPlan> {
    let options = RotationOptions {
        key_type: request.parameters.text("key-type").map(Into::into),
        force_without_cross_signing: request.parameters.flag("without-cross-signing")?,
        skip_partner_wait: request.parameters.flag("skip-partner-wait")?,
        allow_self_signed: request.parameters.flag("allow-self-signed")?,
        ..RotationOptions::default()
    };

    let view = request.view().await?;
    Ok(request.json(&rotation::plan(&request.session(), view.state(), options).await?)?.with_freshness(view.freshness))
}

/// `PUT /v1/carrack/ca/rotation/{id}`
pub(crate) async fn control(request: RequestContext, body: RotationControlRequest) -> Reply<bool> {
    let id = request.text().parse().ok().filter(|id| *id > 0).ok_or_else(|| {
        let text = "the rotation id in the path must be a positive integer: `carrack ca status` shows the id";
        HttpError::BadRequest(text.into())
    })?;

    rotation::control(&request, Revision(id), body).await?;
    request.respond_true()
}

/// `GET /v1/carrack/ca/root-request`
pub(crate) async fn read_root_csr(request: RequestContext) -> Reply<RootCsrResponse> {
    let view = request.view().await?;
    Ok(request.json(&root_csr::read(view.state())?)?.with_freshness(view.freshness))
}

/// `DELETE /v1/carrack/ca/root-request`
pub(crate) async fn discard_root_csr(request: RequestContext) -> Reply<bool> {
    root_csr::discard(&request).await?;
    request.respond_true()
}

/// `PUT /v1/carrack/ca/root-certificate`
pub(crate) async fn import_root(request: KeyedRequest<RootKeys>, body: RootImportRequest) -> Reply<RootImportResponse> {
    let imported = root_csr::import(&request.session(), body, request.parameters.flag(CONFIRMATION)?).await?;
    Ok(imported.id.into_iter().fold(request.json(&imported)?, |response, id| response.with_index(id)))
}

/// Returns the body to forward to another datacenter. Rejects a request with provider settings, because HSM credentials
/// must not leave the datacenter that received them.
pub(crate) fn forwardable_csr_request(body: &[u8]) -> Result<Bytes, HttpError> {
    if json_body::decode::<RootCsrRequest>(body)?.config.is_null() {
        return Ok(Bytes::copy_from_slice(body));
    }

    let text = "the settings of a CA provider are not forwarded to another datacenter: send the request to a server of \
                the primary";
    Err(HttpError::BadRequest(text.into()))
}

/// `PUT /v1/carrack/ca/root-request`
pub(crate) async fn create_root_csr(request: KeyedRequest<RootKeys>, body: RootCsrRequest) -> Reply<RootCsrResponse> {
    request.json(&root_csr::create(&request.session(), body).await?)
}

/// `PUT /v1/carrack/ca/server-ca-rotation`
pub(crate) async fn rotate_server_ca(
    request: KeyedRequest<ServerCaKey>,
    body: ServerCaRotationRequest,
) -> Reply<ServerCaRotationResponse> {
    request.json(&server_ca::rotate(&*request, &request.keys, body).await?)
}
