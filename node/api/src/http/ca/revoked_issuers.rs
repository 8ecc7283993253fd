//! Handlers that list and revoke issuers of any datacenter. A revoked issuer can no longer sign, and its leaves are
//! rejected.

use carrack_authority::{Command, WatchKey, revocation::RevokedIssuer};
use carrack_base::log;
use carrack_client::ca::{IssuerRevocationRequest, RevokedIssuerEntry};
use carrack_server::service::compromise::exposure::key_id;

use crate::http::{error::HttpError, request::context::RequestContext, response::Reply};

/// `GET /v1/carrack/issuer-revocations`
pub(crate) async fn revocations(request: RequestContext) -> Reply<Vec<RevokedIssuerEntry>> {
    request
        .read(WatchKey::RevokedIssuers, |view| {
            let all = view.state().revocation().revoked_issuers().all();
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
