//! Handlers that serve the CRLs and manage their subscribers. The CRLs need a token, because the empty CRL of
//! an imported root would also satisfy the verifiers of that CA's other certificates.

use std::time::Duration;

use carrack_authority::{
    Command, WatchKey,
    id::Revision,
    plan::crl::gap,
    revocation::crl::{
        Crl, CrlCommand,
        subscriber::{Subscriber, SubscriberId},
    },
    roots::party::ProgramToken,
    time::Timestamp,
    x509::pem,
};
use carrack_base::crl_subscriptions::encode_crls;
use carrack_client::{
    ca::{
        CrlChanges, CrlEnforcement, CrlEntry, CrlSubscriberEntry, CrlSubscriptionRequest, CrlSubscriptionResponse,
        ENFORCEMENT_SERIALS_MAX,
    },
    value::Text,
};
use carrack_http::{
    error::HttpError,
    response::{Reply, ResponseBuilder},
    serial_number::serial,
};
use carrack_server::service::{Session, client_hosts, crl};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::time::{Instant, sleep};

use super::roots::check_not_on_hold;
use crate::http::request::context::{RequestContext, StateView};

/// How long a request waits for a complete set. Without subscribers, a new issuer is usable a moment before its CRL.
const COMPLETION_WAIT: Duration = Duration::from_secs(3);
const COMPLETION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// `GET /v1/carrack/crl`
pub(crate) async fn read(request: RequestContext) -> Reply<Text> {
    let (mut view, _) = request.watched(WatchKey::Crls).await?;
    check_not_on_hold(&request.api_state.context, view.state())?;

    crl::wait_for_signing(request.server(), view.state()).await;
    view.applied = request.local_view()?.applied;

    let deadline = Instant::now() + COMPLETION_WAIT;
    while let Some(gap) = gap(view.state()) {
        if Instant::now() >= deadline {
            return Err(HttpError::Unavailable(format!("the set of CRLs is incomplete: {gap}")));
        }
        sleep(COMPLETION_POLL_INTERVAL).await;
        view.applied = request.local_view()?.applied;
    }

    let body = encode_crls(view.state().revocation().crls().modified_after(Revision::default()));
    Ok(ResponseBuilder::new("text/plain", body)
        .with_index(view.state().revisions().crl_revision().0)
        .with_freshness(view.freshness))
}

/// `GET /v1/carrack/crl/changes`
pub(crate) async fn changes(request: RequestContext) -> Reply<CrlChanges> {
    let changes = request.read(WatchKey::Crls, |view| {
        let state = view.state();
        let trusted = view.state().revocation().trusted_signers(view.state().cluster(), view.state().roots());
        check_not_on_hold(&request.api_state.context, state)?;

        // A later index comes from log entries that a restore has lost.
        let known = Some(Revision(request.parameters.index)).filter(|known| *known <= state.revisions().crl_revision());
        Ok(CrlChanges {
            revision: state.revisions().crl_revision().0,
            changed: state.revocation().crls().modified_after(known.unwrap_or_default()).map(entry).collect(),
            roots: trusted.roots.iter().map(ToString::to_string).collect(),
            revoked_issuers: trusted.revoked_issuers.iter().map(ToString::to_string).collect(),
            expiry_cutoff: trusted.expiry_cutoff.to_string(),
        })
    });
    changes.await
}

fn entry(crl: &Crl) -> CrlEntry {
    CrlEntry {
        signer: crl.signer.to_string(),
        root: crl.root.to_string(),
        number: crl.number,
        this_update: crl.this_update.to_string(),
        not_after: crl.not_after.to_string(),
        pem: pem::encode(pem::CRL, &crl.der),
    }
}

/// `PUT /v1/carrack/crl/subscription/<service>`
pub(crate) async fn subscribe(request: RequestContext, body: CrlSubscriptionRequest) -> Reply<CrlSubscriptionResponse> {
    if body.name.is_empty() {
        return Err(HttpError::BadRequest("Name is missing: choose one that identifies the verifier".into()));
    }
    let expires_at = parse_expiry(&body.expires_at)?;
    let service = request.service()?;

    let view = request.committed_view().await?;
    view.state().access().check_namespace(service.namespace())?;

    let id = client_hosts::identify_program(request.server(), service, &body.name, body.host.as_ref()).await?;
    let subscriber = Subscriber::new(id, Revision(body.acknowledged), expires_at);
    let session: &dyn Session = &request;
    let commit = |command| async { Ok(session.propose(command).await?.index) };
    let revision = crl::subscribe(session.server(), subscriber, program_token(&view), commit).await?;
    request.json(&CrlSubscriptionResponse { revision: revision.0 })
}

/// Returns `None` for an anonymous caller.
pub(super) fn program_token(view: &StateView) -> Option<ProgramToken> {
    view.token().ok().map(|token| ProgramToken::from(token.as_ref()))
}

pub(super) fn parse_expiry(text: &str) -> Result<Timestamp, HttpError> {
    OffsetDateTime::parse(text, &Rfc3339)
        .map(Timestamp::from_date_time)
        .map_err(|_| HttpError::BadRequest("ExpiresAt must be an RFC 3339 time, such as 2027-01-31T12:00:00Z".into()))
}

/// `GET /v1/carrack/crl/subscribers`
pub(crate) async fn subscribers(request: RequestContext) -> Reply<Vec<CrlSubscriberEntry>> {
    request.json(&crl::subscribers(request.view().await?.state(), request.parameters.text("after")))
}

/// `DELETE /v1/carrack/crl/subscribers?id=<ID>`
pub(crate) async fn remove(request: RequestContext) -> Reply<bool> {
    let id = request.parameters.text("id").ok_or_else(|| {
        HttpError::BadRequest("the query parameter `id` is missing: `carrack ca crl-subscribers` shows the IDs".into())
    })?;
    let id = client_hosts::complete_program_id(request.local_view()?.state(), SubscriberId(id.into()))?;

    request.propose(Command::Crl(CrlCommand::Unsubscribe(id))).await?;
    request.respond_true()
}

/// `GET /v1/carrack/crl/enforcement`
pub(crate) async fn enforcement(request: RequestContext) -> Reply<CrlEnforcement> {
    let serials = request.parameters.text("serials").into_iter().flat_map(|list| list.split_terminator(','));
    let serials = serials.map(serial).collect::<Result<Vec<_>, _>>()?;
    if serials.len() > ENFORCEMENT_SERIALS_MAX {
        return Err(HttpError::BadRequest(format!(
            "`serials` may list at most {ENFORCEMENT_SERIALS_MAX} serial numbers"
        )));
    }

    request.json(&crl::enforcement(request.server(), request.view().await?.state(), &serials))
}
