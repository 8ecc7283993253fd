//! Finalizes ACME orders through the issuance service. A server without an issuer passes the work to another server.

use std::{collections::BTreeSet, time::Duration};

use base64::Engine;
use carrack_authority::{
    Command, State,
    access::acme::AcmeOrder,
    issuance::{HolderId, issuer::IssuerPhase},
    key::KeyKind,
    x509::{CertificateFacts, VerifiedCsr, csr::verify_stub, leaf_name::LeafName},
};
use carrack_base::{
    jwt::{flattened::account_key, token::BASE64_URL},
    log,
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};
use uuid::Uuid;

use super::{
    AcmeResponse, PEER_FINALIZE_PATH, REQUEST_TIMEOUT,
    nonces::peer_request,
    orders::{included_common_name, missing_order, respond, spiffe_id},
    problem::{Problem, ProblemType},
    request::{AcmeRequest, parse_json},
    slots,
};
use crate::{
    cluster::peer_calls,
    context::ServerContext,
    issuance::service::{DnsNameSelection, IssuanceCredential, IssueRequest, LeafSubject},
};

const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Deserialize)]
struct FinalizeFields {
    csr: String,
}

/// An authenticated request to finalize an order.
#[derive(Deserialize, Serialize)]
struct FinalizeJob {
    order: Uuid,
    /// DER in base64url.
    csr: String,
}

/// Finalizes an order. A retry with the same key returns the order unchanged.
pub(super) async fn finalize(request: &AcmeRequest<'_>, id: &str) -> Result<AcmeResponse, Problem> {
    let signed = request.authenticate().await?;
    let context = request.context;
    let order = signed.order(id)?;
    if order.leaf.is_none() {
        signed.check_ready(context, order).map_err(|problem| ProblemType::OrderNotReady.with(problem.detail))?;
    }

    let job = FinalizeJob { order: order.id, csr: parse_json::<FinalizeFields>("payload", &signed.payload)?.csr };
    let mut applied = signed.applied.clone();
    let index = loop {
        let attempt = timeout_at(request.deadline, issue_on_any_server(context, &applied.state, &job)).await;
        match attempt.unwrap_or_else(|_| Err(Problem::unavailable("the certificate was not recorded in time"))) {
            // The next attempt also finds the certificate of an earlier or a concurrent one.
            Err(problem) if problem.is_transient() && Instant::now() + 5 * RETRY_DELAY < request.deadline => {
                sleep(RETRY_DELAY).await;
                applied = request.read().await?;
            }
            result => break result?,
        }
    };

    let applied = request.state_after(index).await?;
    let order = applied.state.access().acme().order(job.order).ok_or_else(missing_order)?;
    let key = certified_key(order, &job.csr).ok_or_else(|| {
        ProblemType::OrderNotReady
            .with("the order is already finalized with another key; create a new order for this CSR")
    })?;

    // The client needs its certificate even if the old one stays in use, which is the safe state.
    if let Err(problem) = release_replaced(request, &applied.state, order, key).await {
        log::warn!(reason = problem.detail, "cannot record that an ACME certificate was replaced");
    }
    Ok(respond(request, &signed, order))
}

/// Returns the type of the CSR's key, if the order's certificate is for that key.
fn certified_key(order: &AcmeOrder, csr: &str) -> Option<KeyKind> {
    let (_, certificate) = order.leaf.as_ref()?;
    let certified = CertificateFacts::read(certificate.as_bytes()).ok()?.public_key;
    let requested = verify_stub(&BASE64_URL.decode(csr).ok()?).ok()?;

    (requested.digest() == certified.digest()).then_some(requested.kind)
}

async fn release_replaced(
    request: &AcmeRequest<'_>,
    state: &State,
    order: &AcmeOrder,
    key: KeyKind,
) -> Result<(), Problem> {
    let leaves = slots::replaced_leaves(state, order, key);
    if !leaves.is_empty() {
        request.commit_command(Command::Release { logins: Vec::new(), leaves }).await?;
    }
    Ok(())
}

async fn issue_on_any_server(context: &ServerContext, state: &State, job: &FinalizeJob) -> Result<u64, Problem> {
    let local = issue(context, state, job).await;
    if context.issuance.service.issuer().is_some() || !local.as_ref().is_err_and(Problem::is_transient) {
        return local;
    }

    let has_issuer =
        |node| state.issuance().issuers().any(|issuer| issuer.node == node && issuer.phase == IssuerPhase::Live);
    for peer in state.cluster().members().filter(|peer| peer.node != context.identity.node && has_issuer(peer.node)) {
        let response = peer_calls::call(context, peer, peer_request(PEER_FINALIZE_PATH, json!(job).to_string())).await;
        let result =
            response.ok().and_then(|response| serde_json::from_slice::<Result<u64, Problem>>(&response.body).ok());
        // If no other server can issue either, the client gets this server's reason.
        if let Some(result) = result.filter(|result| !result.as_ref().is_err_and(Problem::is_transient)) {
            return result;
        }
    }

    local
}

/// Finalizes an order for another server of the datacenter, which has authenticated the client.
pub async fn finalize_for_peer(context: &ServerContext, body: &[u8]) -> Result<u64, Problem> {
    let job = parse_json("forwarded request", body)?;
    issue(context, &context.replica.read_linearizable(Instant::now() + REQUEST_TIMEOUT).await?.state, &job).await
}

/// Issues the order's certificate unless it exists. Returns a Raft index at which the order has it.
async fn issue(context: &ServerContext, state: &State, job: &FinalizeJob) -> Result<u64, Problem> {
    let order = state.access().acme().order(job.order).ok_or_else(missing_order)?;
    if order.leaf.is_some() {
        return Ok(state.index());
    }

    let credential = state
        .access()
        .acme()
        .account(order.account)
        .and_then(|account| state.access().acme().credential(account.credential));
    let token = credential.and_then(|credential| state.access().acl().token(credential.id, state.now()));
    let (credential, token) = credential.zip(token).ok_or_else(missing_order)?;

    let names = state.access().acme().names_of(order);
    let record = state.issuance().named_services().for_service(&credential.service);
    let common_name = record.and_then(|record| record.common_name());

    let der =
        BASE64_URL.decode(&job.csr).map_err(|_| ProblemType::BadCsr.with("`csr` must be DER in base64url, not PEM"))?;
    let csr = VerifiedCsr::verify_for_order(&der, &spiffe_id(context, credential), &names);
    let csr = csr.map_err(|error| ProblemType::BadCsr.with(error))?;
    check_csr(state, &names, common_name, &csr).map_err(|reason| ProblemType::BadCsr.with(reason))?;

    let ttl = order.not_after.map(|end| end.since(context.now()));
    if ttl.is_some_and(|ttl| ttl < Duration::from_secs(1)) {
        return Err(ProblemType::OrderNotReady.with("the order's `notAfter` has passed; create a new order"));
    }

    let slot = slots::slot(state, order, csr.public_key().kind);
    let additional = included_common_name(state, credential);
    let request = IssueRequest {
        subject: LeafSubject::AcmeOrder { csr, order: order.id },
        granted: IssuanceCredential::Token(token.clone()),
        holder: HolderId::Login(token.accessor),
        slot: Some(slot),
        ttl,
        dns_names: DnsNameSelection::Additional(additional.into_iter().cloned().collect()),
    };
    Ok(context.issuance.service.issue(request).await?.index)
}

fn check_csr(
    state: &State,
    names: &BTreeSet<LeafName>,
    common_name: Option<&LeafName>,
    csr: &VerifiedCsr,
) -> Result<(), String> {
    let ordered = || Vec::from_iter(names.iter().map(LeafName::value)).join(", ");
    if csr.names() != names {
        return Err(format!("the CSR must request exactly the order's DNS names and IP addresses: {}", ordered()));
    }

    let is_allowed = |name: &str| {
        common_name.is_some_and(|own| own.host() == name)
            || LeafName::parse_host(name).is_ok_and(|name| names.contains(&name))
    };
    if !csr.common_name().is_none_or(is_allowed) {
        return Err(format!(
            "the CSR's common name must be absent, the service's common name, or one of: {}",
            ordered()
        ));
    }

    if state.access().acme().account_by_key(&account_key(csr.public_key())).is_some() {
        return Err("the CSR's key is an account key; generate a separate key for the certificate".into());
    }
    if state.access().acme().is_compromised(csr.public_key().digest()) {
        return Err(
            "the CSR's key was revoked as compromised; delete the client's stored certificate and its key, so \
                    that the client generates a new key"
                .into(),
        );
    }
    Ok(())
}
