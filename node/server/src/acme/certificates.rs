//! Downloads and revokes the certificates of ACME orders, and suggests when to renew them (RFC 9773).

use std::time::Duration;

use base64::Engine;
use carrack_authority::{
    State,
    access::acme::{AcmeCommand, KEY_COMPROMISE},
    audit::Actor,
    id::{KeyId, Serial},
    issuance::Issuance,
    key::Der,
    plan::reissue::needs_early_renewal,
    time::Timestamp,
    x509::{CertificateFacts, pem, served_chain::ParentCertificates},
};
use carrack_base::jwt::{flattened::account_key, token::BASE64_URL};
use serde::Deserialize;
use serde_json::json;

use super::{
    AcmeBody, AcmeResponse,
    orders::spiffe_id,
    problem::{Problem, ProblemType},
    request::{AccountRequest, AcmeRequest, parse_json},
};

const HOUR: Duration = Duration::from_secs(3600);
/// How often a client should poll during a certificate's lifetime: hourly for the default of 72 hours.
const POLLS_PER_LIFETIME: u32 = 72;

pub(super) async fn download(request: &AcmeRequest<'_>, id: &str) -> Result<AcmeResponse, Problem> {
    let signed = request.authenticate().await?;
    let not_finalized = || Problem::not_found("the order has no certificate; finalize it first");
    let (serial, leaf) = signed.order(id)?.leaf.as_ref().ok_or_else(not_finalized)?;

    let unusable = || Problem::not_found("the certificate has expired, or its CA was revoked; create a new order");
    let chain = chain(&signed.applied.state, serial).ok_or_else(unusable)?;
    Ok(AcmeResponse::new(
        200,
        AcmeBody::CertificateChain(pem::encode_certificates(std::iter::once(leaf).chain(&chain))),
    ))
}

fn chain(state: &State, serial: &Serial) -> Option<Vec<Der>> {
    let issuance = &state.issuance().log().find(serial)?.issuance;
    let roots = state.roots().mesh();
    let issuer = state.issuance().issuer(&issuance.issuer)?;
    let parents = ParentCertificates::among(roots, roots.find(&issuer.root)?).ok()?;
    Some(parents.chain_for_leaf(&issuer.certificate, issuance.not_after))
}

#[derive(Deserialize)]
struct RevocationFields {
    certificate: String,
    reason: Option<i64>,
}

/// Returns the name of a reason code (RFC 5280 section 5.3.1) that applies to a leaf.
fn reason_name(code: i64) -> Result<&'static str, Problem> {
    Ok(match code {
        0 => "unspecified",
        1 => KEY_COMPROMISE,
        3 => "affiliationChanged",
        4 => "superseded",
        5 => "cessationOfOperation",
        9 => "privilegeWithdrawn",
        _ => return Err(ProblemType::BadRevocationReason.with("the reason must be 0, 1, 3, 4, 5 or 9")),
    })
}

/// Revokes a leaf for an account of its service, or for the holder of its key.
pub(super) async fn revoke(request: &AcmeRequest<'_>) -> Result<AcmeResponse, Problem> {
    let jws = request.jws()?;
    let (applied, service, key, payload) = if jws.header("kid").is_null() {
        let (key, payload) = AcmeRequest::verify_self_signed(&jws)?;
        request.trail.set_actor(Actor::Unknown);
        (request.read().await?, None, Some(key), payload)
    } else {
        let signed = request.authenticate_account(&jws).await?;
        check_permission(request, &signed)?;
        (signed.applied, Some(signed.credential.service.clone()), None, signed.payload)
    };

    let state = &applied.state;
    let fields = parse_json::<RevocationFields>("payload", &payload)?;
    let der = BASE64_URL.decode(&fields.certificate).ok().map(Der::from);
    let der = der.ok_or_else(|| ProblemType::Malformed.with("`certificate` must be DER in base64url, not PEM"))?;
    let facts = CertificateFacts::read(der.as_bytes()).map_err(|error| ProblemType::Malformed.with(error))?;

    let record =
        state.issuance().log().find(&facts.serial).filter(|record| record.issuance.certificate == der.digest());
    let (_, owner) = record.and_then(|record| record.issuance.acme_owner()).ok_or_else(|| {
        Problem::not_found(
            "this datacenter has no ACME record of the certificate: it has expired, was issued in another way, or was \
             lost in a recovery; an operator can revoke any certificate with `carrack leaf revoke`",
        )
    })?;

    if service.as_ref() != Some(owner) && key != Some(account_key(&facts.public_key)) {
        let detail = "sign the request with the certificate's key, or with an account of the certificate's service";
        return Err(ProblemType::Unauthorized.with(detail));
    }
    if key.is_some() {
        request.redeem_nonce(&jws, state).await?;
    }

    let reason = reason_name(fields.reason.unwrap_or(0))?;
    let bans_key = reason == KEY_COMPROMISE && !state.access().acme().is_compromised(facts.public_key.digest());
    if !bans_key && state.revocation().revoked_leaves().find_by_serial(&facts.serial).is_some() {
        return Err(ProblemType::AlreadyRevoked.with("the certificate is already revoked"));
    }

    request.commit(AcmeCommand::Revoke { serial: facts.serial, reason: format!("{reason} (ACME)") }).await?;
    Ok(AcmeResponse::new(200, AcmeBody::Empty))
}

/// Checks that the account's credential could still obtain a certificate for its service.
fn check_permission(request: &AcmeRequest<'_>, signed: &AccountRequest) -> Result<(), Problem> {
    let state = &signed.applied.state;
    let token = state.access().acl().token(signed.credential.id, state.now());
    let token = token.ok_or_else(|| ProblemType::Unauthorized.with("the credential's token has expired"))?;

    let id = spiffe_id(request.context, &signed.credential);
    let permitted = state.authorizer(token).check_identity(&id.path);
    permitted.map_err(|missing| ProblemType::Unauthorized.with(missing.message_for(token.accessor)))
}

/// Parses a certificate ID (RFC 9773 section 4.1). The serial is `None` if it is too long to be one of carrack's.
pub(super) fn parse_certificate_id(id: &str) -> Option<(KeyId, Option<Serial>)> {
    let (issuer, serial) = id.split_once('.')?;
    let decode = |text| BASE64_URL.decode(text).ok().filter(|bytes| !bytes.is_empty());

    let digits = Vec::from_iter(decode(serial)?.into_iter().skip_while(|byte| *byte == 0));
    let padded = 20_usize.checked_sub(digits.len()).and_then(|zeros| [vec![0; zeros], digits].concat().try_into().ok());
    Some((KeyId::from_identifier(&decode(issuer)?), padded.map(Serial)))
}

/// Returns whether agents would replace this leaf early too.
fn needs_replacement(state: &State, leaf: &Issuance, now: Timestamp) -> bool {
    let issuer =
        state.issuance().issuer(&leaf.issuer).filter(|issuer| state.roots().mesh().find(&issuer.root).is_some());
    issuer.is_none_or(|issuer| needs_early_renewal(state, issuer))
        || state.cluster().clock().is_postdated(leaf.not_before, now)
        || state.revocation().revoked_leaves().find_by_serial(&leaf.serial).is_some()
        || state.revocation().revoked_issuers().find(&leaf.issuer).is_some()
}

/// Returns a renewal window that has ended. If possible, it starts after the leaf's `notBefore`, because cert-manager
/// ignores an earlier window.
fn past_window(leaf: Option<&Issuance>, wall_time: Timestamp) -> [Timestamp; 2] {
    let window = [2 * HOUR, HOUR].map(|age| wall_time.minus(age));
    let earliest = leaf.map(|leaf| [1, 2].map(|seconds| leaf.not_before.plus(Duration::from_secs(seconds))));

    earliest.filter(|[start, end]| *start > window[0] && *end < wall_time).unwrap_or(window)
}

pub(super) async fn renewal_information(request: &AcmeRequest<'_>, id: &str) -> Result<AcmeResponse, Problem> {
    let (issuer, serial) = parse_certificate_id(id).ok_or_else(|| {
        ProblemType::Malformed
            .with("expected the authority key identifier and the serial in base64url, joined by a dot")
    })?;

    let applied = request.read().await?;
    let state = &applied.state;
    let now = request.context.now();
    let leaf = serial.and_then(|serial| state.issuance().log().find(&serial)).map(|record| &record.issuance);
    let leaf = leaf.filter(|leaf| leaf.issuer == issuer);

    let lifetime = leaf.map_or(state.roots().default_leaf_ttl(), |leaf| leaf.not_after.since(leaf.not_before));
    let window = match leaf.filter(|leaf| !needs_replacement(state, leaf, now)) {
        Some(leaf) => [45, 55].map(|percent| leaf.not_before.plus(lifetime * percent / 100)),
        // An unknown serial may have been lost in a recovery, together with its revocation.
        None => past_window(leaf, state.cluster().clock().to_wall_time(now)),
    };

    let [start, end] = window.map(|at| at.floor_to_second().to_string());
    let retry_after = Some((lifetime / POLLS_PER_LIFETIME).min(HOUR));
    Ok(AcmeResponse { retry_after, ..AcmeResponse::json(json!({ "suggestedWindow": { "start": start, "end": end } })) })
}
