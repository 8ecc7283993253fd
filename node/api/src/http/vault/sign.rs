//! The `sign/<service>` route of Vault's PKI API. It issues a certificate for the service in the path, from the
//! caller's CSR. The CSR passes the same validation as any other, and errors are explained in terms of cert-manager's
//! `Certificate` resource.

use std::time::Duration;

use carrack_authority::{
    issuance::Keeper,
    key::Der,
    redacted::Redacted,
    spiffe::{Identity, SpiffeId},
    time::{Timestamp, format_go_duration},
    x509::{CertificateFacts, common_name, csr::CSR_BYTES_MAX, pem},
};
use carrack_base::config::duration;
use carrack_client::vault::{VaultResponse, VaultSignRequest, VaultSignResponse};
use carrack_server::issuance::service::{
    DnsNameSelection, IssuanceCredential, IssueRequest, LeafSubject, RecordedLeaf,
};
use serde_json::Value;

use super::{
    super::{error::HttpError, request::context::RequestContext},
    advice::map_issue_error_with_advice,
    chain::chain_to_root,
    respond,
};
use crate::http::response::Reply;

/// Maximum size of a PEM-encoded CSR. Base64 adds a third to the DER size, and line breaks and labels add a little
/// more.
const CSR_PEM_BYTES_MAX: usize = CSR_BYTES_MAX * 3 / 2;

/// The parsed body of a Vault sign request.
struct SignOptions {
    csr: Der,
    ttl: Option<Duration>,
    /// The subject names from the request body, as opposed to those in the CSR.
    names: Vec<String>,
    /// Whether to append the CA chain to the certificate's PEM (`format=pem_bundle`).
    is_bundle: bool,
}

impl SignOptions {
    fn new(body: VaultSignRequest) -> Result<Self, HttpError> {
        let (csr, ttl) = (body.csr, ttl(body.ttl)?);
        let names = [
            ("common_name", body.common_name),
            ("alt_names", body.alt_names),
            ("ip_sans", body.ip_sans),
            ("uri_sans", body.uri_sans),
            ("other_sans", body.other_sans),
        ];
        let names =
            names.into_iter().map(|(field, value)| parse_names(field, value)).collect::<Result<Vec<_>, _>>()?.concat();
        let is_bundle = match body.format.as_deref() {
            None | Some("pem") => false,
            Some("pem_bundle") => true,
            Some(_) => return Err(HttpError::BadRequest("`format` must be pem or pem_bundle".into())),
        };
        let csr = csr.ok_or_else(|| {
            HttpError::BadRequest("`csr` is missing: set it to a PEM-encoded certificate signing request".into())
        })?;
        let csr = pem::decode_one(&csr, pem::CERTIFICATE_REQUEST, CSR_PEM_BYTES_MAX);
        let csr = csr.map_err(|error| HttpError::BadRequest(format!("the CSR is invalid: {error}")))?;
        Ok(Self { csr, ttl, names, is_bundle })
    }

    /// Returns warnings for requested properties that the certificate lacks, which the client might not notice.
    fn warnings(&self, issued: &RecordedLeaf, facts: &CertificateFacts, now: Timestamp) -> Vec<String> {
        let given = issued.issuance.not_after.since(now) + Duration::from_secs(1);
        let shortened = self.ttl.filter(|ttl| *ttl > given).map(|ttl| {
            let (requested, end) = (format_go_duration(ttl), issued.issuance.not_after);
            format!(
                "the requested ttl {requested} exceeds the maximum certificate lifetime (LeafCertTTL); this certificate \
                 expires at {end}"
            )
        });
        let is_given = |name: &String| {
            let mut addresses = facts.ip_addresses.iter().map(ToString::to_string);
            facts.uris.contains(name)
                || facts.dns_names.contains(name)
                || common_name(&facts.subject).as_ref() == Some(name)
                || addresses.any(|own| own == *name)
        };
        let missing = self.names.iter().find(|name| !is_given(name)).map(|name| {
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
    let read = match &value {
        Value::Null => return Ok(None),
        Value::String(text) if text.is_empty() => return Ok(None),
        Value::Number(seconds) => seconds.as_u64().map(Duration::from_secs),
        Value::String(text) => text.parse().map(Duration::from_secs).or_else(|_| duration::parse(text)).ok(),
        _ => None,
    };
    let wrong = || HttpError::BadBody("the field `ttl` of the request must be a duration such as 72h or 30m".into());
    Ok(Some(read.ok_or_else(wrong)?).filter(|ttl| !ttl.is_zero()))
}

/// Parses a list of names from a JSON array or a comma-separated string.
fn parse_names(name: &str, value: Value) -> Result<Vec<String>, HttpError> {
    let wrong =
        || HttpError::BadBody(format!("the field `{name}` of the request must be a comma-separated list of names"));
    let list = match value {
        Value::Null => Vec::new(),
        Value::String(text) => text.split(',').map(|name| name.trim().to_owned()).collect(),
        Value::Array(list) => {
            let texts = list.iter().map(|value| value.as_str().map(str::to_owned));
            texts.collect::<Option<Vec<_>>>().ok_or_else(wrong)?
        }
        _ => return Err(wrong()),
    };
    Ok(list.into_iter().filter(|name| !name.is_empty()).collect())
}

/// `POST /v1/<mount>/sign/<service>`
pub(crate) async fn sign(
    request: RequestContext,
    body: VaultSignRequest,
) -> Reply<VaultResponse<VaultSignResponse, ()>> {
    let options = SignOptions::new(body)?;
    let (own, context) = (&request.api_state.context.identity, &request.api_state.context);
    let id = SpiffeId::service(own.trust_domain.clone(), own.datacenter.clone(), request.service()?.clone());
    let token = request.local_view()?.token()?.clone();
    let issuance = IssueRequest {
        subject: LeafSubject::Csr(options.csr.as_bytes().to_vec()),
        keeper: Keeper::Login(token.accessor),
        granted: IssuanceCredential::TokenFor(token, Identity::Spiffe(id.clone())),
        slot: None,
        ttl: options.ttl,
        dns_names: DnsNameSelection::Requested,
    };
    let now = request.now();
    let issued =
        context.issuance_service.issue(issuance).await.map_err(|error| map_issue_error_with_advice(error, &id))?;
    let unread = |error| HttpError::Internal(format!("a certificate of this CA cannot be read: {error}"));
    let facts = CertificateFacts::read(issued.certificate.as_bytes()).map_err(unread)?;
    let applied = context.replica.state();
    let chain = chain_to_root(&issued.chain, &applied.state.roots().mesh().bundle()).map_err(unread)?;
    let chain = chain.ok_or_else(|| {
        HttpError::Unavailable("the root was replaced while the certificate was being issued; retry the request".into())
    })?;
    let warnings = options.warnings(&issued, &facts, now);
    respond(&request, sign_response(&options, &issued, &facts, &chain), (), warnings)
}

fn sign_response(
    options: &SignOptions,
    issued: &RecordedLeaf,
    facts: &CertificateFacts,
    chain: &[Der],
) -> VaultSignResponse {
    let ca_chain: Vec<String> = chain.iter().map(certificate_pem).collect();
    let certificate = certificate_pem(&issued.certificate);
    let bundle = || std::iter::once(&certificate).chain(&ca_chain).map(String::as_str).collect::<Vec<_>>().join("\n");
    VaultSignResponse {
        certificate: if options.is_bundle { bundle() } else { certificate.clone() },
        issuing_ca: ca_chain.first().cloned().unwrap_or_default(),
        serial_number: issued.issuance.serial.to_string(),
        authority_key_id: facts.authority_key_id.map(|id| id.to_string()).unwrap_or_default(),
        expiration: issued.issuance.not_after.seconds(),
        ca_chain,
    }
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
    fn a_time_to_live_is_read_as_vault_and_its_clients_write_it() {
        let hours = |hours: u64| Some(Duration::from_secs(hours * 3600));
        for (value, read) in [
            (json!("2160h0m0s"), hours(2160)),
            (json!("7200"), hours(2)),
            (json!(3600), hours(1)),
            (json!("3d"), hours(72)),
            (json!(""), None),
            (json!(0), None),
            (Value::Null, None),
        ] {
            assert_eq!(ttl(value.clone()), Ok(read), "{value}");
        }
        for value in [json!("-5h"), json!("soon"), json!(-1), json!(["1h"]), json!("99999999999999999999d")] {
            assert!(ttl(value.clone()).is_err(), "{value}");
        }
    }

    #[test]
    fn names_come_parted_by_commas_or_as_a_list() {
        assert_eq!(parse_names("alt_names", json!("a, b,")), Ok(vec!["a".into(), "b".into()]));
        assert_eq!(parse_names("alt_names", json!(["a"])), Ok(vec!["a".into()]));
        assert!(parse_names("alt_names", json!([1])).is_err() && parse_names("alt_names", json!(1)).is_err());
    }
}
