//! Maps a CSR rejection to the field of cert-manager's `Certificate` resource that caused it. The CSR is validated
//! elsewhere; this module only adds advice.

use carrack_agent::issue_error::IssueError;
use carrack_authority::{
    spiffe::{Identity, SpiffeId},
    x509::{
        csr::CsrError,
        extension::{AlternativeName, KeyUsages},
    },
};
use carrack_http::{error::HttpError, leaf::map_issue_error};

/// Converts an issuance error to an HTTP error that says what to change in the `Certificate`. `id` is the SPIFFE ID of
/// the service in the request path.
pub(super) fn map_issue_error_with_advice(error: IssueError, id: &SpiffeId) -> HttpError {
    let advice = match &error {
        IssueError::CsrRefused(refusal) => csr_advice(refusal, id),
        IssueError::IdentityMismatch { requested: Identity::LinkerdDns(_), .. } => uri_advice(id),
        IssueError::ForeignDnsName(_) => {
            "or, if the DNS name is not needed, leave it out of `dnsNames` and `commonName` in the Certificate".into()
        }
        IssueError::IdentityMismatch { requested: Identity::Spiffe(_), .. } => format!(
            "write `uris: [{id}]` in the Certificate, or end the Issuer's `path` with the name of the service that \
             the Certificate is for"
        ),
        _ => return map_issue_error(error),
    };
    HttpError::BadRequest(format!("{error}: {advice}"))
}

fn csr_advice(refusal: &CsrError, id: &SpiffeId) -> String {
    match refusal {
        CsrError::UnexpectedName { name, .. } => match name {
            AlternativeName::Dns(_) => omit_field_advice("dnsNames", id),
            AlternativeName::Ip(_) => omit_field_advice("ipAddresses", id),
            AlternativeName::Email(_) => omit_field_advice("emailAddresses", id),
            AlternativeName::Other(_) => omit_field_advice("otherNames", id),
            AlternativeName::Uri(_) => uri_advice(id),
        },
        CsrError::Dns(_) => "correct the DNS name, or leave it out of `dnsNames` in the Certificate".into(),
        CsrError::UriMissing { .. } | CsrError::UriCount { .. } | CsrError::Spiffe(_) => uri_advice(id),
        CsrError::CaRequested | CsrError::PathLength { .. } => "remove `isCA` from the cert-manager Certificate".into(),
        // By default, `isCA` adds only this key usage to the CSR, and no basic constraints.
        CsrError::KeyUsages { requested, .. } if requested.contains(KeyUsages::CERTIFICATE_SIGN) => {
            "remove `isCA` from the cert-manager Certificate, and `cert sign` from its `usages`".into()
        }
        CsrError::KeyUsages { .. } | CsrError::Purpose { .. } => {
            "leave `usages` out of the Certificate, or set it to `server auth` and `client auth`".into()
        }
        CsrError::Key(_) => {
            "choose another `privateKey` in the Certificate, such as `{algorithm: ECDSA, size: 256}`".into()
        }
        CsrError::UnknownExtension { .. } | CsrError::UnexpectedAttribute { .. } => {
            "remove the cert-manager Certificate field that adds this extension or attribute to the CSR".into()
        }
        CsrError::TooLarge { .. }
        | CsrError::Pem(_)
        | CsrError::Malformed(_)
        | CsrError::Signature(_)
        | CsrError::Version
        | CsrError::PostQuantumServerKey => "generate a new CSR".into(),
    }
}

fn omit_field_advice(field: &str, id: &SpiffeId) -> String {
    format!("leave `{field}` out of the Certificate; the only allowed names are `uris: [{id}]` and the service's own")
}

fn uri_advice(id: &SpiffeId) -> String {
    format!("write `uris: [{id}]` in the Certificate")
}
