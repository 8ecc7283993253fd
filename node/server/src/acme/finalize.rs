//! Finalizes ACME orders through the issuance service. A server without an issuer passes the work to another server.

use std::time::Duration;

use base64::Engine;
use carrack_authority::{
    State, acme::AcmeOrder, issuance::Keeper, issuer::IssuerPhase, spiffe::Name, x509::VerifiedCsr,
};
use carrack_base::jwt::{flattened::account_key, token::BASE64_URL};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};
use uuid::Uuid;

use super::{
    AcmeResponse, PEER_FINALIZE_PATH, REQUEST_TIMEOUT,
    nonces::peer_request,
    orders::{missing_order, respond, spiffe_id},
    problem::{Problem, ProblemType},
    request::{AcmeRequest, parse_json},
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

/// Finalizes an order. An order that already has a certificate is returned unchanged.
pub(super) async fn finalize(request: &AcmeRequest<'_>, id: &str) -> Result<AcmeResponse, Problem> {
    let signed = request.authenticate().await?;
    let (context, order) = (request.context, signed.order(id)?);
    if order.leaf.is_none() {
        signed.check_names(context, &order.names).map_err(|reason| ProblemType::OrderNotReady.with(reason))?;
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
    Ok(respond(request, &signed, applied.state.access().acme().order(job.order).ok_or_else(missing_order)?))
}

async fn issue_on_any_server(context: &ServerContext, state: &State, job: &FinalizeJob) -> Result<u64, Problem> {
    let local = issue(context, state, job).await;
    if context.issuance_service.issuer().is_some() || !local.as_ref().is_err_and(Problem::is_transient) {
        return local;
    }
    let has_issuer =
        |node| state.issuance().issuers().any(|issuer| issuer.node == node && issuer.phase == IssuerPhase::Live);
    for peer in state.cluster().members().filter(|peer| peer.node != context.identity.node && has_issuer(peer.node)) {
        let response = peer_calls::call(context, peer, peer_request(PEER_FINALIZE_PATH, json!(job).to_string())).await;
        let result = response.ok().and_then(|it| serde_json::from_slice::<Result<u64, Problem>>(&it.body).ok());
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
    let credential =
        state.access().acme().account(order.account).and_then(|it| state.access().acme().credential(it.credential));
    let token = credential.and_then(|credential| state.access().acl().token(credential.id, state.now()));
    let (credential, token) = credential.zip(token).ok_or_else(missing_order)?;
    let der =
        BASE64_URL.decode(&job.csr).map_err(|_| ProblemType::BadCsr.with("`csr` must be DER in base64url, not PEM"))?;
    let csr = VerifiedCsr::verify_for_order(&der, &spiffe_id(context, credential), &order.names);
    let csr = csr.map_err(|error| ProblemType::BadCsr.with(error))?;
    check_csr(state, &credential.service, order, &csr).map_err(|reason| ProblemType::BadCsr.with(reason))?;
    let ttl = order.not_after.map(|end| end.since(context.now()));
    if ttl.is_some_and(|ttl| ttl < Duration::from_secs(1)) {
        return Err(ProblemType::OrderNotReady.with("the order's `notAfter` has passed; create a new order"));
    }
    let request = IssueRequest {
        subject: LeafSubject::AcmeOrder { csr, order: order.id },
        granted: IssuanceCredential::Token(token.clone()),
        keeper: Keeper::Login(token.accessor),
        slot: Some(order.slot()),
        ttl,
        dns_names: DnsNameSelection::Requested,
    };
    Ok(context.issuance_service.issue(request).await?.index)
}

fn check_csr(state: &State, service: &Name, order: &AcmeOrder, csr: &VerifiedCsr) -> Result<(), String> {
    let ordered = || Vec::from_iter(order.names.iter().map(|name| name.as_str())).join(", ");
    if *csr.dns_names() != order.names {
        return Err(format!("the CSR must request exactly the order's DNS names: {}", ordered()));
    }
    let assigned = state.issuance().named_services().for_service(service).and_then(|record| record.common_name());
    let is_allowed = |name: &str| {
        assigned.is_some_and(|own| own.host() == name)
            || order.names.iter().any(|it| it.as_str().eq_ignore_ascii_case(name))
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
