//! Returns a leaf certificate in the format of Consul's agent API.

use std::time::Duration;

use carrack_agent::{issue_error::IssueError, leaf_source::CachedLeaf};
use carrack_authority::{
    key::Der,
    spiffe::{DEFAULT_NAMESPACE, Identity, Name},
    text::stable_text::without_denied_prefix,
    x509::pem,
};
use carrack_client::{ca::AgentLeaf, error_reason::ErrorReason};

use crate::{
    error::HttpError,
    request::parameters::Parameters,
    response::{Reply, ResponseBuilder, content_hash},
};

/// A leaf certificate and its private key, to be returned in the format of Consul's agent API.
pub struct LeafResponse<'a> {
    service: &'a Name,
    leaf: &'a CachedLeaf,
    /// Hash of the leaf certificate and its chain.
    hash: String,
}

impl<'a> LeafResponse<'a> {
    pub fn new(service: &'a Name, leaf: &'a CachedLeaf) -> Self {
        let certificates = std::iter::once(&leaf.certificate).chain(&leaf.chain);
        Self { service, leaf, hash: content_hash(certificates.map(Der::as_bytes)) }
    }

    /// Returns whether this certificate differs from the one that the blocking query's index or hash refers to.
    pub fn has_changed(&self, parameters: &Parameters) -> bool {
        parameters.is_newer(self.leaf.index) && parameters.hash_differs(&self.hash)
    }

    /// Builds the response. `age` is the maximum staleness of a cached certificate, or `None` if the certificate was
    /// issued for this request.
    pub fn respond(&self, parameters: &Parameters, age: Option<Duration>) -> Reply<AgentLeaf> {
        let leaf = self.leaf;
        let certificates = std::iter::once(&leaf.certificate).chain(&leaf.chain);
        let body = AgentLeaf {
            serial_number: leaf.serial.to_string(),
            cert_pem: pem::encode_certificates(certificates),
            private_key_pem: leaf.key.to_pem().into(),
            service: self.service.local().into(),
            namespace: Some(self.service.namespace())
                .filter(|namespace| *namespace != DEFAULT_NAMESPACE)
                .map(Into::into),
            service_uri: uri(&leaf.identity),
            valid_after: leaf.not_before.to_string(),
            valid_before: leaf.not_after.to_string(),
            create_index: leaf.index,
            modify_index: leaf.index,
        };

        let response = ResponseBuilder::json(&body, parameters.is_pretty)?;
        Ok(response.with_index(leaf.index).with_hash(&self.hash).with_cache(age).with_no_store())
    }
}

fn uri(identity: &Identity) -> String {
    match identity {
        Identity::Spiffe(id) => id.to_string(),
        Identity::LinkerdDns(_) => String::new(),
    }
}

/// Converts an issuance error to an HTTP error.
pub fn map_issue_error(error: IssueError) -> HttpError {
    let text = error.to_string();
    match error {
        IssueError::InvalidRequest(_)
        | IssueError::CsrRefused(_)
        | IssueError::IdentityMismatch { .. }
        | IssueError::ForeignDnsName(_) => HttpError::BadRequest(text),
        IssueError::PermissionDenied { reason: Some(ErrorReason::TokenNotFound), .. } => HttpError::TokenGone,
        IssueError::PermissionDenied { reason: Some(ErrorReason::NamespaceNotFound), .. } => {
            HttpError::NotFound(format!("{}: create it with `carrack namespace create`", without_denied_prefix(&text)))
        }
        IssueError::PermissionDenied { .. } => HttpError::PermissionDenied(without_denied_prefix(&text).into()),
        IssueError::RateLimited { retry_after, .. } => HttpError::RateLimited { retry_after },
        IssueError::QuotaExceeded(_) => HttpError::QuotaExceeded(text),
        IssueError::Halted => HttpError::Halted,
        IssueError::Fenced(_) => HttpError::Fenced(text),
        IssueError::HaltUnknown(_) => HttpError::HaltUnknown(text),
        IssueError::NoDiskSpace(_) => HttpError::NoDiskSpace(text),
        IssueError::Unavailable(_) | IssueError::IssuerRefused(_) => HttpError::Unavailable(text),
        IssueError::OutcomeUnknown => HttpError::OutcomeUnknown(text),
    }
}
