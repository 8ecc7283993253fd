//! Which field of cert-manager's `Certificate` asks for what a CSR does not get. The CSR is judged elsewhere; this only names fields.

use carrack_authority::{
    spiffe::{Identity, SpiffeId},
    x509::{csr::CsrError, extension::AlternativeName},
};
use carrack_daemon::server::issuance::service::IssueError;

use super::super::{embedded_agent::of_issue, error::HttpError};

/// What the desk refused, with what to change in the `Certificate`. `id` is what the path names.
pub(super) fn refused(error: IssueError, id: &SpiffeId) -> HttpError {
    let advice = match &error {
        IssueError::CsrRefused(refusal) => of_csr(refusal, id),
        IssueError::OtherIdentity { asked: Identity::LinkerdDns(_), .. } => only(id),
        IssueError::ForeignDnsName(_) => "or leave it out of `dnsNames` in the Certificate".into(),
        IssueError::OtherIdentity { asked: Identity::Spiffe(_), .. } => format!(
            "write `uris: [{id}]` in the Certificate, or the service that it is for at the end of the Issuer's `path`"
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
            "leave `usages` out of the Certificate, or write `server auth` and `client auth`".into()
        }
        CsrError::Key(_) => {
            "choose another `privateKey` in the Certificate, such as `{algorithm: ECDSA, size: 256}`".into()
        }
        CsrError::UnknownExtension { .. } | CsrError::UnexpectedAttribute { .. } => {
            "leave what it is for out of the Certificate".into()
        }
        CsrError::TooLarge { .. }
        | CsrError::Pem(_)
        | CsrError::Malformed(_)
        | CsrError::Signature(_)
        | CsrError::Version => "make the request anew".into(),
    }
}

fn leave_out(field: &str, id: &SpiffeId) -> String {
    format!("leave `{field}` out of the Certificate, whose names are `uris: [{id}]` and DNS names of the service")
}

fn only(id: &SpiffeId) -> String {
    format!("write `uris: [{id}]` in the Certificate")
}
