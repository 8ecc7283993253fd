//! Handlers that list and revoke issuers of any datacenter. A revoked issuer can no longer sign, and its leaves are
//! rejected.

use axum::response::Response;
use carrack_authority::{
    Command, State, WatchKey,
    id::KeyId,
    levels::EXPOSURE,
    revocation::RevokedIssuer,
    root::{Root, RootPhase},
};
use carrack_base::{json_fields::Fields, log};
use serde::Serialize;

use crate::http::{error::HttpError, request::context::RequestContext};

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct RevokedIssuerEntry {
    #[serde(rename = "IssuerID")]
    issuer: String,
    #[serde(rename = "RootID")]
    root: String,
    until: String,
    reason: String,
    revoked_at: String,
}

/// `GET /v1/carrack/issuer-revocations`
pub(crate) async fn revocations(call: RequestContext) -> Result<Response, HttpError> {
    call.read(WatchKey::RevokedIssuers, |view| {
        let all = view.state().revoked_issuers().all();
        Ok(all.map(|revoked| entry(revoked)).collect::<Vec<_>>())
    })
    .await
}

fn entry(revoked: &RevokedIssuer) -> RevokedIssuerEntry {
    RevokedIssuerEntry {
        issuer: revoked.issuer.to_string(),
        root: revoked.root.to_string(),
        until: revoked.until.to_string(),
        reason: revoked.reason.clone(),
        revoked_at: revoked.revoked_at.to_string(),
    }
}

/// `PUT /v1/carrack/issuer-revocation`: revokes an issuer of any datacenter. Runs in the primary. The issuer's server
/// then requests a new issuer.
pub(crate) async fn revoke(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the revocation", &call.body)?;
    let issuer = fields.non_empty_text("IssuerID")?;
    let reason = fields.text("Reason")?.unwrap_or_default();
    let is_forced = fields.flag("Force")?.unwrap_or_default();
    fields.finish()?;
    let issuer = issuer.ok_or_else(|| {
        HttpError::BadRequest("IssuerID is missing: `carrack status` shows the ids of the issuers".into())
    })?;
    let issuer = key_id("IssuerID", &issuer)?;
    let view = call.committed_view().await?;
    log::warn!(%issuer, is_forced, accessor = view.caller.accessor().map(log::display), "an operator is revoking an issuer");
    call.propose(Command::RevokeIssuer { issuer, reason, is_forced }).await?;
    call.respond_true()
}

/// Explains the consequences of a revoked issuer under `root`, and the remaining steps. Returns `None` if there is
/// no such issuer.
pub(crate) fn revoked_issuer_advice(state: &State, root: &Root) -> Option<String> {
    let id = root.made.id;
    state.revoked_issuers().all().find(|revoked| revoked.root == id)?;
    let revoke = format!("`carrack ca revoke --root {id} --force`");
    let is_being_replaced = state.rotation().is_some_and(|rotation| rotation.former == id);
    let is_compromised = state.tainted(&id).is_some_and(|tainted| tainted.is_compromised);
    let steps = match root.phase {
        RootPhase::Active | RootPhase::Prepared if state.rotation().is_some_and(|rotation| rotation.is_paused) => {
            format!("Continue the paused rotation with `carrack ca resume`. Once this root is retired, run {revoke}")
        }
        RootPhase::Active if is_being_replaced => {
            format!("Wait for the running rotation (`carrack ca status` shows what it needs), then run {revoke}")
        }
        RootPhase::Active | RootPhase::Prepared => {
            format!("Rotate the root with `carrack ca rotate --watch`, then run {revoke}")
        }
        RootPhase::Retired if is_compromised => {
            format!(
                "The root is removed automatically once no certificate under it is in use. To remove the root \
                 now, run {revoke}"
            )
        }
        RootPhase::Retired => format!("The root is retired, so run {revoke}"),
    };
    let place = state.primary().map(|primary| format!(" in the primary datacenter {primary}")).unwrap_or_default();
    let envoy = if state.supports(EXPOSURE) { "" } else { ", as does Envoy in TCP mode" };
    Some(format!(
        "an issuer under root {id} is revoked. While that root is in the trust bundle, verifiers that do not ask \
         carrack still accept the issuer's certificates, and `authorize` denies every request without \
         ClientCert{envoy}. {steps}{place}"
    ))
}

/// Parses a key id: 20 pairs of hexadecimal digits, with or without colons.
pub(crate) fn key_id(field: &str, text: &str) -> Result<KeyId, HttpError> {
    text.parse().map_err(|_| {
        let text = format!(
            "{field} is not a valid id: expected 20 pairs of hexadecimal digits, as shown by `carrack status` and \
             `carrack ca status`"
        );
        HttpError::BadRequest(text)
    })
}
