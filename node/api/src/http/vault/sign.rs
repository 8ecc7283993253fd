//! The `sign/<service>` and `issue/<service>` routes of Vault's PKI API. They issue a certificate for the service in the
//! path. Errors about a CSR are explained in terms of cert-manager's `Certificate` resource.

use std::time::Duration;

use carrack_agent::issue_error::IssueError;
use carrack_authority::{
    issuance::HolderId,
    key::{Der, KeyKind},
    spiffe::{Identity, SpiffeId},
    text::redacted::Redacted,
    time::{Timestamp, format_go_duration},
    x509::{
        CertificateFacts, common_name,
        csr::{CSR_BYTES_MAX, CsrPreview},
        pem,
    },
};
use carrack_base::{
    config::duration,
    keys::{aws_lc::p256_to_sec1_pem, secret::SecretKey},
};
use carrack_client::{
    value::Secret,
    vault::{VaultResponse, VaultSignRequest, VaultSignResponse},
};
use carrack_http::{error::HttpError, leaf::map_issue_error, response::Reply};
use carrack_server::issuance::service::{
    DnsNameSelection, IssuanceCredential, IssueRequest, LeafSubject, RecordedLeaf,
};
use serde_json::Value;

use super::{
    super::request::context::RequestContext, advice::map_issue_error_with_advice, chain::chain_to_root,
    names::RequestedNames, respond,
};

/// Maximum size of a PEM-encoded CSR. Base64 adds a third to the DER size, and line breaks and labels add a little
/// more.
const CSR_PEM_BYTES_MAX: usize = CSR_BYTES_MAX * 3 / 2;

type CertificateReply = Reply<VaultResponse<VaultSignResponse, ()>>;

/// The options that both routes share.
struct SignOptions {
    ttl: Option<Duration>,
    names: RequestedNames,
    /// Whether to append the CA chain to the certificate's PEM (`format=pem_bundle`).
    is_bundle: bool,
    is_pkcs8: bool,
}

impl SignOptions {
    fn take_from(body: &mut VaultSignRequest) -> Result<Self, HttpError> {
        let ttl = ttl(body.ttl.take())?;
        let names = RequestedNames::take_from(body)?;
        let is_bundle = match body.format.as_deref() {
            None | Some("pem") => false,
            Some("pem_bundle") => true,
            Some(_) => return Err(HttpError::BadRequest("`format` must be pem or pem_bundle".into())),
        };

        Ok(Self { ttl, names, is_bundle, is_pkcs8: body.private_key_format == "pkcs8" })
    }

    fn encode_key(&self, key: &SecretKey) -> Result<Secret, HttpError> {
        let pem = if self.is_pkcs8 { Some(key.to_pem()) } else { p256_to_sec1_pem(key) };
        let pem = pem.ok_or_else(|| HttpError::Internal("the generated key cannot be encoded".into()))?;
        Ok(pem.trim_end().to_owned().into())
    }

    /// Returns warnings for requested properties that the certificate lacks, which the client might not notice.
    fn warnings(&self, issued: &RecordedLeaf, facts: &CertificateFacts, now: Timestamp) -> Vec<String> {
        let granted_ttl = issued.issuance.not_after.since(now) + Duration::from_secs(1);
        let shortened = self.ttl.filter(|ttl| *ttl > granted_ttl).map(|ttl| {
            let requested = format_go_duration(ttl);
            let expiry = issued.issuance.not_after;
            format!(
                "the requested ttl {requested} exceeds the maximum certificate lifetime (LeafCertTTL, or the service's \
                 limit); this certificate expires at {expiry}"
            )
        });

        let is_certified = |name: &String| {
            facts.uris.contains(name)
                || facts.dns_names.contains(&name.to_ascii_lowercase())
                || common_name(&facts.subject).as_ref() == Some(name)
                || name.parse().is_ok_and(|address| facts.ip_addresses.contains(&address))
        };
        let missing = self.names.all().find(|name| !is_certified(name)).map(|name| {
            format!(
                "the certificate contains only the names from the CSR, and does not include `{}`",
                Redacted::new(name)
            )
        });

        shortened.into_iter().chain(missing).collect()
    }
}

/// Parses a TTL as Vault does: whole seconds, or a number with a unit.
fn ttl(value: Value) -> Result<Option<Duration>, HttpError> {
    let parsed = match &value {
        Value::Null => return Ok(None),
        Value::String(text) if text.is_empty() => return Ok(None),
        Value::Number(seconds) => seconds.as_u64().map(Duration::from_secs),
        Value::String(text) => text.parse().map(Duration::from_secs).or_else(|_| duration::parse(text)).ok(),
        _ => None,
    };

    let invalid = || HttpError::BadBody("the field `ttl` of the request must be a duration such as 72h or 30m".into());
    Ok(Some(parsed.ok_or_else(invalid)?).filter(|ttl| !ttl.is_zero()))
}

/// `POST /v1/<mount>/sign/<service>`
pub(crate) async fn sign(request: RequestContext, mut body: VaultSignRequest) -> CertificateReply {
    let mut options = SignOptions::take_from(&mut body)?;
    let id = service_id(&request)?;
    let explain = |error| map_issue_error_with_advice(error, &id);

    let csr = body.csr.ok_or_else(|| {
        HttpError::BadRequest("`csr` is missing: set it to a PEM-encoded certificate signing request".into())
    })?;
    let csr = pem::decode_one(&csr, pem::CERTIFICATE_REQUEST, CSR_PEM_BYTES_MAX);
    let csr = csr.map_err(|error| HttpError::BadRequest(format!("the CSR is invalid: {error}")))?.as_bytes().to_vec();

    // The issuance service reports and counts a malformed CSR.
    let Some(plain) = CsrPreview::read(&csr).ok().filter(|preview| !preview.has_uri) else {
        return certify(&request, &options, LeafSubject::Csr(csr), DnsNameSelection::Requested, explain).await;
    };

    options.names.common_names.extend(plain.common_name);
    let names = options.names.resolve(request.local_view()?.state(), &id)?;
    certify(&request, &options, LeafSubject::PlainCsr(csr, id.clone()), DnsNameSelection::Additional(names), explain)
        .await
}

/// `POST /v1/<mount>/issue/<service>`
pub(crate) async fn issue(request: RequestContext, mut body: VaultSignRequest) -> CertificateReply {
    if body.csr.is_some() {
        return Err(HttpError::BadRequest("`issue` generates the key; send a CSR to `sign` instead".into()));
    }
    if !body.private_key_format.is_null()
        && !matches!(body.private_key_format.as_str(), Some("" | "der" | "pem" | "pkcs8"))
    {
        return Err(HttpError::BadRequest("`private_key_format` must be der, pem or pkcs8".into()));
    }

    let options = SignOptions::take_from(&mut body)?;
    let id = service_id(&request)?;
    let names = options.names.resolve(request.local_view()?.state(), &id)?;
    let selection = if names.is_empty() { DnsNameSelection::All } else { DnsNameSelection::Additional(names) };

    // Like `sign`, respond to an unassigned name with 400.
    let explain = |error| match error {
        IssueError::ForeignDnsName(reason) => HttpError::BadRequest(reason),
        error => map_issue_error(error),
    };
    let subject = LeafSubject::NewKey {
        factory: request.api_state.context.issuance.key_factory.clone(),
        kind: KeyKind::EcP256,
        id,
    };
    certify(&request, &options, subject, selection, explain).await
}

fn service_id(request: &RequestContext) -> Result<SpiffeId, HttpError> {
    let own = &request.api_state.context.identity;
    Ok(SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), request.service()?.clone()))
}

async fn certify(
    request: &RequestContext,
    options: &SignOptions,
    subject: LeafSubject,
    dns_names: DnsNameSelection,
    explain: impl FnOnce(IssueError) -> HttpError,
) -> CertificateReply {
    let context = &request.api_state.context;
    let token = request.local_view()?.token()?.clone();
    let issuance = IssueRequest {
        subject,
        holder: HolderId::Login(token.accessor),
        granted: IssuanceCredential::TokenFor(token, Identity::Spiffe(service_id(request)?)),
        slot: None,
        ttl: options.ttl,
        dns_names,
    };

    let now = request.now();
    let issued = context.issuance.service.issue(issuance).await.map_err(explain)?;

    let unreadable = |error| HttpError::Internal(format!("a certificate of this CA cannot be read: {error}"));
    let facts = CertificateFacts::read(issued.certificate.as_bytes()).map_err(unreadable)?;
    let applied = context.replica.state();
    let chain = chain_to_root(&issued.chain, &applied.state.roots().mesh().bundle()).map_err(unreadable)?;
    let chain = chain.ok_or_else(|| {
        HttpError::Unavailable("the root was replaced while the certificate was being issued; retry the request".into())
    })?;

    let warnings = options.warnings(&issued, &facts, now);
    respond(request, sign_response(options, &issued, &facts, &chain)?, (), warnings)
}

fn sign_response(
    options: &SignOptions,
    issued: &RecordedLeaf,
    facts: &CertificateFacts,
    chain: &[Der],
) -> Result<VaultSignResponse, HttpError> {
    let ca_chain: Vec<String> = chain.iter().map(certificate_pem).collect();
    let certificate = certificate_pem(&issued.certificate);
    let private_key = issued.key.as_ref().map(|key| options.encode_key(key)).transpose()?;

    let certificates = std::iter::once(&certificate).chain(&ca_chain).map(String::as_str);
    let bundle: Vec<&str> = private_key.iter().map(Secret::expose).chain(certificates).collect();

    Ok(VaultSignResponse {
        certificate: if options.is_bundle { bundle.join("\n") } else { certificate.clone() },
        issuing_ca: ca_chain.first().cloned().unwrap_or_default(),
        serial_number: issued.issuance.serial.to_string(),
        authority_key_id: facts.authority_key_id.map(|id| id.to_string()).unwrap_or_default(),
        expiration: issued.issuance.not_after.seconds(),
        ca_chain,
        private_key_type: private_key.as_ref().map(|_| "ec".into()),
        private_key,
    })
}

/// Encodes a certificate as PEM without a trailing newline, as Vault does.
fn certificate_pem(certificate: &Der) -> String {
    pem::encode(pem::CERTIFICATE, certificate).trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ttl_parser_accepts_vaults_duration_formats() {
        let hours = |hours: u64| Some(Duration::from_secs(hours * 3600));
        for (value, expected) in [
            (json!("2160h0m0s"), hours(2160)),
            (json!("7200"), hours(2)),
            (json!(3600), hours(1)),
            (json!("3d"), hours(72)),
            (json!(""), None),
            (json!(0), None),
            (Value::Null, None),
        ] {
            assert_eq!(ttl(value.clone()), Ok(expected), "{value}");
        }

        for value in [json!("-5h"), json!("soon"), json!(-1), json!(["1h"]), json!("99999999999999999999d")] {
            assert!(ttl(value.clone()).is_err(), "{value}");
        }
    }
}
