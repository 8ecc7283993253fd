//! Handlers that revoke issuers of any datacenter, and list the revoked and withdrawn ones. Such an issuer can no longer
//! sign, and its leaves are rejected.

use carrack_authority::{
    Command, WatchKey, issuance::issuer::IssuerReference, revocation::RevokedIssuer, time::Timestamp,
};
use carrack_base::log;
use carrack_client::ca::{IssuerRevocationRequest, RevokedIssuerEntry};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::service::compromise::exposure::key_id;

use crate::http::request::context::RequestContext;

/// `GET /v1/carrack/issuer-revocations`
pub(crate) async fn revocations(request: RequestContext) -> Reply<Vec<RevokedIssuerEntry>> {
    request
        .read(WatchKey::RevokedIssuers, |view| {
            let revocation = view.state().revocation();
            let revoked = revocation.revoked_issuers().all().map(|revoked| entry(revoked));
            let withdrawn = revocation
                .withdrawn_issuers()
                .filter(|(issuer, _)| revocation.revoked_issuers().find(&issuer.id).is_none());

            Ok(revoked.chain(withdrawn.map(withdrawn_entry)).collect::<Vec<_>>())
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
        withdrawn: false,
    }
}

fn withdrawn_entry((issuer, withdrawn_at): (IssuerReference, Timestamp)) -> RevokedIssuerEntry {
    RevokedIssuerEntry {
        issuer: issuer.id.to_string(),
        root: issuer.root.to_string(),
        until: issuer.not_after.to_string(),
        reason: "withdrawn; the key is not compromised".into(),
        revoked_at: withdrawn_at.to_string(),
        withdrawn: true,
    }
}

/// `PUT /v1/carrack/issuer-revocation`: revokes an issuer of any datacenter. Runs in the primary. The issuer's server
/// then requests a new issuer.
pub(crate) async fn revoke(request: RequestContext, body: IssuerRevocationRequest) -> Reply<bool> {
    let IssuerRevocationRequest { issuer_id: issuer, reason, force: is_forced } = body;
    let issuer = issuer.ok_or_else(|| {
        HttpError::BadRequest("IssuerID is missing: `carrack status` shows the ids of the issuers".into())
    })?;
    let issuer = key_id("IssuerID", &issuer)?;

    let view = request.committed_view().await?;
    log::warn!(%issuer, is_forced, accessor = view.caller.accessor().map(log::display), "an operator is revoking an issuer");
    request.propose(Command::RevokeIssuer { issuer, reason, is_forced }).await?;
    request.respond_true()
}
