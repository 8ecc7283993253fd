//! Handlers that list this datacenter's unexpired leaves from its issuance log, and the revoked leaves of all
//! datacenters.

mod filter;

use carrack_authority::{
    State, WatchKey,
    issuance::IssuanceRecord,
    plan::reissue::is_drained_and_retired,
    revocation::{Revocation, RevocationKey},
};
use carrack_client::ca::{LeafEntry, LeavesResponse, RevocationEntry, RevocationStatus};
use carrack_http::{error::HttpError, response::Reply, serial_number::serial};

use self::filter::LeafFilter;
use crate::http::request::context::RequestContext;

/// The maximum number of leaves in one response, which is then about 400 KiB.
const LEAVES_PER_RESPONSE_MAX: usize = 1000;

fn root_of(state: &State, record: &IssuanceRecord) -> Option<String> {
    state.issuance().issuer(&record.issuance.issuer).map(|issuer| issuer.root.to_string())
}

/// `GET /v1/carrack/leaves`. Lists the newest leaves first.
pub(crate) async fn list(request: RequestContext) -> Reply<LeavesResponse> {
    let filter = LeafFilter::read(&request)?;
    let limit = request.parameters.parsed("limit", |text| {
        let limit = text.parse().ok().filter(|limit| (1..=LEAVES_PER_RESPONSE_MAX).contains(limit));
        limit.ok_or("expected a number from 1 to 1000")
    })?;

    let view = request.view().await?;
    let state = view.state();
    let filter = filter.confined_to(view.caller.administered_namespace(&request.parameters, state)?);

    let mut records = filter.search(state, request.now());
    let leaves = Vec::from_iter(
        records.by_ref().take(limit.unwrap_or(LEAVES_PER_RESPONSE_MAX)).map(|record| entry(state, record)),
    );
    let is_truncated = records.next().is_some();

    let index = state.modified(&WatchKey::Issuances).0;
    Ok(request.json(&LeavesResponse { leaves, is_truncated })?.with_index(index).with_freshness(view.freshness))
}

fn entry(state: &State, record: &IssuanceRecord) -> LeafEntry {
    let issuance = &record.issuance;
    LeafEntry {
        serial_number: issuance.serial.to_string(),
        identity: issuance.identity.to_string(),
        grant: issuance.grant.to_string(),
        holder: issuance.holder.to_string(),
        issuer: issuance.issuer.to_string(),
        root: root_of(state, record),
        not_before: issuance.not_before.to_string(),
        not_after: issuance.not_after.to_string(),
        sequence: record.sequence,
        superseded: record.successor().is_some(),
        released: record.is_released(),
        revoked: state.revocation().revoked_leaves().find_by_serial(&issuance.serial).is_some()
            || state.revocation().is_issuer_withdrawn(&issuance.issuer),
    }
}

/// `GET /v1/carrack/revocations?after=<serial>`
pub(crate) async fn revocations(request: RequestContext) -> Reply<Vec<RevocationEntry>> {
    let after = request.parameters.text("after").map(serial).transpose()?.map(|serial| RevocationKey::new(&serial));
    request
        .read(WatchKey::Revocations, |view| {
            let page = view.state().revocation().revoked_leaves().after(after).take(LEAVES_PER_RESPONSE_MAX);
            Ok(page.map(|revoked| revocation(revoked)).collect::<Vec<_>>())
        })
        .await
}

fn revocation(revoked: &Revocation) -> RevocationEntry {
    RevocationEntry {
        serial_number: revoked.serial.to_string(),
        until: revoked.until.to_string(),
        reason: revoked.reason.clone(),
        revoked_at: revoked.revoked_at.to_string(),
    }
}

/// `GET /v1/carrack/revocation?serial=<serial>`: lets the holder of a leaf check whether it is revoked. Verifiers
/// receive the same information.
pub(crate) async fn revocation_status(request: RequestContext) -> Reply<RevocationStatus> {
    let number = request.parameters.text("serial");
    let serial =
        serial(number.ok_or_else(|| HttpError::BadRequest("the query parameter `serial` is missing".into()))?)?;
    let (view, index) = request.watched_any(&[WatchKey::Revocations, WatchKey::RevokedIssuers]).await?;
    let state = view.state();

    let leaf = state.issuance().log().find(&serial).map(|record| &record.issuance);
    let issuer = leaf.map(|leaf| leaf.issuer);
    let revoked = state.revocation().revoked_leaves().find_by_serial(&serial).is_some()
        || issuer.is_some_and(|issuer| state.revocation().rejects_issuer(&issuer));
    let renewal_due = issuer.is_some_and(|issuer| is_drained_and_retired(state, &issuer))
        || leaf.is_some_and(|leaf| state.cluster().clock().is_postdated(leaf.not_before, request.now()));

    let response = request.json(&RevocationStatus { serial_number: serial.to_string(), revoked, renewal_due })?;
    Ok(response.with_index(index).with_freshness(view.freshness))
}
