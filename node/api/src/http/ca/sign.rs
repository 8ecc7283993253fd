//! Handlers that sign certificate signing requests (CSRs), and that halt or resume certificate issuance.

use carrack_authority::{
    Command, State,
    issuance::HolderId,
    key::Der,
    x509::{csr::CSR_BYTES_MAX, pem},
};
use carrack_base::log;
use carrack_client::ca::{HaltRequest, SignRequest, SignedCertificate};
use carrack_http::{error::HttpError, leaf::map_issue_error, response::Reply};
use carrack_server::{
    context::ServerContext,
    issuance::service::{DnsNameSelection, IssuanceCredential, IssueRequest, LeafSubject, RecordedLeaf},
    service::{client_hosts::Host, switchover},
};

use super::roots::bundle_pem;
use crate::http::request::context::RequestContext;

/// Maximum size of a PEM-encoded CSR. Base64 adds a third to the DER size, and line breaks and labels add a little
/// more.
const CSR_PEM_BYTES_MAX: usize = CSR_BYTES_MAX * 3 / 2;

/// `PUT /v1/carrack/sign`: signs a CSR. The token is authorized against the identity in the CSR, both here and again
/// when the Raft log applies the issuance record.
pub(crate) async fn sign(request: RequestContext, body: SignRequest) -> Reply<SignedCertificate> {
    let csr = body.csr.ok_or_else(|| {
        HttpError::BadRequest("Csr is missing: set it to a PEM-encoded certificate signing request".into())
    })?;
    let csr = pem::decode_one(&csr, pem::CERTIFICATE_REQUEST, CSR_PEM_BYTES_MAX);
    let csr = csr.map_err(|error| HttpError::BadRequest(format!("the CSR is invalid: {error}")))?;

    let view = request.local_view()?;
    // Without a slot, the public key already distinguishes the hosts.
    let slot_on_host = body.slot.as_deref().zip(body.host.as_ref().map(Host::parse).transpose()?);
    let slot = match &slot_on_host {
        Some((requested, host)) => Some(host.slot(requested)),
        None => body.slot.clone(),
    };

    let token = view.token()?.clone();
    let holder = HolderId::Login(token.accessor);
    let issue_request = IssueRequest {
        subject: LeafSubject::Csr(csr.as_bytes().to_vec()),
        granted: IssuanceCredential::Token(token),
        holder,
        slot,
        ttl: body.ttl.non_zero(),
        dns_names: DnsNameSelection::All,
    };
    let issued = request.api_state.context.issuance.service.issue(issue_request).await.map_err(map_issue_error)?;
    if let Some((requested, host)) = &slot_on_host {
        host.release_previous_leaf(&request.api_state.context, requested, &issued.issuance).await;
    }

    // The state machine has already authorized the token. This read only fetches the trusted roots for the response.
    let applied = request.api_state.context.replica.state();
    Ok(request.json(&sign_response(&request.api_state.context, &issued, &applied.state)?)?.with_index(issued.index))
}

fn sign_response(
    context: &ServerContext,
    issued: &RecordedLeaf,
    state: &State,
) -> Result<SignedCertificate, HttpError> {
    let issuance = &issued.issuance;
    Ok(SignedCertificate {
        serial_number: issuance.serial.to_string(),
        cert_pem: certificate_pem(&issued.certificate),
        chain_pem: pem::encode_certificates(&issued.chain),
        roots_pem: bundle_pem(context, state)?,
        spiffe_id: issuance.identity.to_string(),
        valid_after: issuance.not_before.to_string(),
        valid_before: issuance.not_after.to_string(),
    })
}

/// Encodes a certificate as PEM.
fn certificate_pem(certificate: &Der) -> String {
    pem::encode(pem::CERTIFICATE, certificate)
}

/// `PUT /v1/carrack/halt`
pub(crate) async fn halt(request: RequestContext, body: HaltRequest) -> Reply<bool> {
    let halted =
        body.halted.ok_or_else(|| HttpError::BadRequest("Halted is missing: set it to true or false".into()))?;

    let view = request.committed_view().await?;
    log::warn!(
        halted,
        accessor = view.caller.accessor().map(log::display),
        "an operator requested to halt or resume certificate issuance"
    );

    // An incident takes precedence over a switchover, whose freeze would reject the halt.
    if halted && view.state().recovery().frozen_by().is_some() {
        switchover::primary::abandon(&request, view.state()).await?;
        log::warn!("the halt has ended an unfinished switchover");
        request.committed_view().await?;
    }

    request.propose(Command::SetHalt { halted }).await?;
    request.respond_true()
}
