//! Handlers that issue JWT-SVIDs, and that publish and revoke their verification keys.

use carrack_authority::{
    Command, WatchKey,
    id::KeyId,
    issuance::trust::{JwtKey, can_sign_jwts},
};
use carrack_base::{
    jwt::{AUDIENCE_BYTES_MAX, AUDIENCES_MAX, jwk},
    log,
};
use carrack_client::ca::{JwtKeyEntry, JwtSvidRequest, JwtSvidResponse};
use carrack_http::{error::HttpError, leaf::map_issue_error, response::Reply};
use carrack_server::{issuance::service::jwt_svid::SvidRequest, service::parse_service};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::http::{
    intention::authorize::CATCH_UP_TIMEOUT,
    request::context::{RequestContext, StateView, map_read_error},
};

/// The path of the OpenID Connect discovery document.
pub(crate) const OPENID_CONFIGURATION_PATH: &str = "/.well-known/openid-configuration";
/// The path of the JSON Web Key Set, which the discovery document links to.
pub(crate) const JWKS_PATH: &str = "/.well-known/jwks.json";

/// `PUT /v1/carrack/jwt-svid`. The request is authorized like a request for a leaf.
pub(crate) async fn sign(request: RequestContext, body: JwtSvidRequest) -> Reply<JwtSvidResponse> {
    let bad_request = |text: String| HttpError::BadRequest(text);
    let service_name = body.service;
    let audiences = body.audience;
    let ttl = body.ttl.non_zero();
    let service_name = service_name
        .ok_or_else(|| bad_request("Service is missing: set it to the service that the JWT-SVID is for".into()))?;
    let service = parse_service("Service", &service_name, &request.namespace()?)?;

    if audiences.is_empty() || audiences.iter().any(String::is_empty) {
        return Err(bad_request(
            "Audience is missing: set it to a list of the intended recipients of the JWT-SVID".into(),
        ));
    }
    if audiences.len() > AUDIENCES_MAX || audiences.iter().any(|audience| audience.len() > AUDIENCE_BYTES_MAX) {
        let limits = format!("at most {AUDIENCES_MAX} audiences of up to {AUDIENCE_BYTES_MAX} bytes each are allowed");
        return Err(bad_request(format!("Audience is invalid: {limits}")));
    }

    // Unlike a leaf, a JWT-SVID is not checked again by a commit, so the local state must have caught up.
    let context = &request.api_state.context;
    context.catch_up(Instant::now() + CATCH_UP_TIMEOUT).await.map_err(map_read_error)?;
    let accessor = request.local_view()?.token()?.accessor;
    let svid_request = SvidRequest { accessor, service, audiences, ttl };
    let svid =
        context.issuance.service.sign_svid(&context.issuance.jwt_svids, svid_request).await.map_err(map_issue_error)?;

    let spiffe_id = svid.subject.to_string();
    let expires_at = svid.expires_at.to_string();
    Ok(request.json(&JwtSvidResponse { svid: svid.text, spiffe_id, expires_at })?.with_no_store())
}

fn entry(key: &JwtKey) -> JwtKeyEntry {
    JwtKeyEntry {
        id: jwk::key_id(&key.public_key.id),
        datacenter: key.datacenter.to_string(),
        server_id: key.node.0,
        algorithm: jwk::algorithm(key.public_key.kind).into(),
        signs_until: key.signs_until.to_string(),
        published_until: key.not_after.to_string(),
        unconfirmed: key.unconfirmed.iter().map(ToString::to_string).collect(),
        create_index: key.created.0,
        modify_index: key.modified.0,
    }
}

/// `GET /v1/carrack/jwt-keys`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<JwtKeyEntry>> {
    let read = |view: &StateView| Ok(view.state().issuance().jwt_keys().map(|key| entry(key)).collect::<Vec<_>>());
    request.read(WatchKey::JwtKeys, read).await
}

/// `DELETE /v1/carrack/jwt-keys/<id>`: revokes a key, so that the JWT-SVIDs that it signed are rejected.
pub(crate) async fn revoke(request: RequestContext) -> Reply<bool> {
    let key: KeyId = request.text().parse().map_err(|_| {
        HttpError::BadRequest("a key id must have 40 hexadecimal digits: run `carrack jwt keys` to list the ids".into())
    })?;

    let view = request.committed_view().await?;
    view.state().cluster().require_primary("a JWT signing key")?;
    if view.state().issuance().jwt_key(&key).is_none() {
        return Err(HttpError::NotFound(format!("there is no JWT signing key {}", jwk::key_id(&key))));
    }

    request.propose(Command::DeleteJwtKey { key }).await?;
    log::warn!(%key, accessor = view.caller.accessor().map(log::display), "a JWT signing key was revoked");
    request.respond_true()
}

/// `GET /.well-known/openid-configuration` (OpenID Connect Discovery 1.0, section 4)
pub(crate) async fn configuration(request: RequestContext) -> Reply<Value> {
    let issuer = request.api_state.context.issuance.jwt_svids.issuer.as_ref().ok_or_else(|| {
        HttpError::NotFound(
            "`jwt.issuer` is not set on this server: set it to the https:// URL that OpenID Connect clients use \
             for discovery, without /.well-known/openid-configuration"
                .into(),
        )
    })?;

    let view = request.local_view()?;
    let mut algorithms: Vec<&str> =
        view.state().issuance().jwt_keys().map(|key| jwk::algorithm(key.public_key.kind)).collect();
    algorithms.push(jwk::algorithm(request.api_state.context.issuance.jwt_svids.keys.kind()));
    algorithms.sort_unstable();
    algorithms.dedup();

    let document = json!({
        "issuer": issuer,
        "jwks_uri": format!("{}{JWKS_PATH}", issuer.trim_end_matches('/')),
        "authorization_endpoint": "",
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": algorithms,
    });
    request.json(&document)
}

/// `GET /.well-known/jwks.json`
pub(crate) async fn keys(request: RequestContext) -> Reply<Value> {
    let view = request.local_view()?;
    super::roots::check_not_on_hold(&request.api_state.context, view.state())?;

    let keys = view.state().issuance().jwt_keys().filter(|key| can_sign_jwts(key.public_key.kind));
    let keys: Vec<Value> = keys.map(|key| jwk::for_oidc(&key.public_key)).collect();
    request.json(&json!({ "keys": keys }))
}
