//! `POST /v1/agent/connect/authorize`: decides from the node's local state whether a connection is allowed. Servers and
//! agents accept the same request body and return the same response format.

use std::time::Duration;

use carrack_authority::{
    State,
    access::intention::{AuthorizationContext, ClientId, authorize as decide},
    key::Der,
    spiffe::TrustDomain,
};
use carrack_client::intention::{AuthorizeResponse, ConnectionRequest};
use carrack_http::{
    authorize::{AuthorizeRequest, federated_roots},
    response::Reply,
};
use tokio::time::Instant;

use crate::http::request::context::{RequestContext, map_read_error};

/// Returns the roots that this server trusts for a federated trust domain.
pub(crate) fn partner_roots(state: &State, partner: &TrustDomain) -> Vec<Der> {
    federated_roots(state.federation().federated_bundle(partner).map(|bundle| bundle.document.as_str()))
}

/// How long a newly started server waits to catch up with the Raft log before it makes an authorization decision.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Handles the request on a server. Once the server has caught up after startup, it decides from its applied state and
/// needs no quorum.
pub(crate) async fn handle(request: RequestContext, body: ConnectionRequest) -> Reply<AuthorizeResponse> {
    let trust_domain = &request.api_state.context.identity.trust_domain;
    let query = AuthorizeRequest::new(body, &request.namespace()?, trust_domain)?;

    request.api_state.context.catch_up(Instant::now() + CATCH_UP_TIMEOUT).await.map_err(map_read_error)?;
    let view = request.local_view()?;
    query.required_permissions().into_iter().try_for_each(|need| view.caller.require(need, view.state()))?;
    let state = view.state();
    crate::http::ca::roots::check_not_on_hold(&request.api_state.context, state)?;

    let revoked_issuers = state.revocation().revoked_issuers();
    let is_any_revoked = revoked_issuers.count() > 0 || state.shares_issuer_certificates();
    let roots = match &query.client {
        ClientId::Foreign(id) => partner_roots(state, id.trust_domain()),
        ClientId::Local(_) if query.depends_on_issuer(is_any_revoked) => {
            state.roots().mesh().bundle().iter().map(|root| root.material.certificate.clone()).collect()
        }
        ClientId::Local(_) => Vec::new(),
    };

    let context = AuthorizationContext {
        trust_domain,
        default: request.api_state.context.settings.default_policy,
        revocation: query
            .serial
            .and_then(|serial| state.revocation().revoked_leaves().find_by_serial(&serial))
            .map(|found| &**found),
        revoked_issuers,
        revoked_keys: &query.certificate.as_ref().map(|_| state.rejected_keys()).unwrap_or_default(),
        requires_known_issuer: is_any_revoked,
        deleted_namespace: query.deleted_namespace(|name| state.access().is_namespace_deleted(name)),
        roots: &roots,
        issuers: &if is_any_revoked { query.issuers(|| state.issuer_certificates()) } else { Vec::new() },
        signatures: &request.api_state.signatures,
        now: request.now(),
    };

    let rows: Vec<_> = match query.client.source() {
        Some(source) => state.access().intentions().matching(&source, &query.target).collect(),
        None => Vec::new(),
    };
    query.check_client_path(|partner| !rows.is_empty() || state.federation().federated_bundle(partner).is_some())?;

    let decision = decide(rows.iter().map(|row| &***row), &query.connection(None), &context);
    request.api_state.context.metrics.count_decisions(decision.is_allowed, decision.basis, 1);
    Ok(request.json(&AuthorizeResponse::from(decision))?.with_freshness(view.freshness))
}
