//! Maps a CSR rejection to the field of cert-manager's `Certificate` resource that caused it. The CSR is validated
//! elsewhere; this module only adds advice.

use carrack_authority::{
    spiffe::{Identity, SpiffeId},
    x509::{csr::CsrError, extension::AlternativeName},
};
use carrack_daemon::server::issuance::service::IssueError;

use super::super::{embedded_agent::of_issue, error::HttpError};

/// Converts an issuance error to an HTTP error that says what to change in the `Certificate`. `id` is the SPIFFE ID of
/// the service in the request path.
pub(super) fn refused(error: IssueError, id: &SpiffeId) -> HttpError {
    let advice = match &error {
        IssueError::CsrRefused(refusal) => of_csr(refusal, id),
        IssueError::OtherIdentity { asked: Identity::LinkerdDns(_), .. } => only(id),
        IssueError::ForeignDnsName(_) => "or leave it out of `dnsNames` in the Certificate".into(),
        IssueError::OtherIdentity { asked: Identity::Spiffe(_), .. } => format!(
            "write `uris: [{id}]` in the Certificate, or end the Issuer's `path` with the name of the service that the Certificate is for"
        ),
        _ => return of_issue(error),
    };
    HttpError::BadRequest(format!("{error}: {advice}"))
}

fn of_csr(refusal: &CsrError, id: &SpiffeId) -> String {
    match refusal {
        CsrError::UnexpectedName { name, .. } => match name {
            AlternativeName::Dns(_) => leave_out("dnsNames", id),
            AlternativeName::Ip(_) => leave_out("ipAddresses", id),
            AlternativeName::Email(_) => leave_out("emailAddresses", id),
            AlternativeName::Other(_) => leave_out("otherNames", id),
            AlternativeName::Uri(_) => only(id),
        },
        CsrError::Dns(_) => "leave it out of `dnsNames` in the Certificate".into(),
        CsrError::UriMissing { .. } | CsrError::UriCount { .. } | CsrError::Spiffe(_) => only(id),
        CsrError::CaRequested | CsrError::PathLength { .. } => "leave `isCA` out of the Certificate".into(),
        CsrError::KeyUsages { .. } | CsrError::Purpose { .. } => {
            "leave `usages` out of the Certificate, or set it to `server auth` and `client auth`".into()
        }
        CsrError::Key(_) => {
            "choose another `privateKey` in the Certificate, such as `{algorithm: ECDSA, size: 256}`".into()
        }
        CsrError::UnknownExtension { .. } | CsrError::UnexpectedAttribute { .. } => {
            "remove the field that requests this from the Certificate".into()
        }
        CsrError::TooLarge { .. }
        | CsrError::Pem(_)
        | CsrError::Malformed(_)
        | CsrError::Signature(_)
        | CsrError::Version => "generate a new CSR".into(),
    }
}

fn leave_out(field: &str, id: &SpiffeId) -> String {
    format!("leave `{field}` out of the Certificate; the only allowed names are `uris: [{id}]` and the service's DNS names")
}

fn only(id: &SpiffeId) -> String {
    format!("write `uris: [{id}]` in the Certificate")
}
