//! Returns the trust bundle in Consul's format.

use carrack_authority::{
    roots::root::{Root, RootPhase},
    x509::{CertificateFacts, pem},
};
use carrack_client::ca::{RootEntry, RootsResponse};

use crate::{
    error::HttpError,
    request::parameters::Parameters,
    response::{Freshness, ResponseBuilder, content_hash},
};

pub const PEM_CHAIN: &str = "application/pem-certificate-chain";

/// The data for the roots response of an agent, or of a server that acts as one.
pub struct AgentBundle<'a> {
    pub trust_domain: String,
    pub cluster: String,
    pub roots: Vec<&'a Root>,
    pub index: u64,
    /// How stale the bundle may be.
    pub freshness: Freshness,
}

impl AgentBundle<'_> {
    /// Returns the response, or `None` if the blocking query should keep waiting for a change.
    pub fn respond(
        self,
        parameters: &Parameters,
        has_timed_out: bool,
    ) -> Result<Option<ResponseBuilder<RootsResponse>>, HttpError> {
        if !has_timed_out && !parameters.is_newer(self.index) {
            return Ok(None);
        }
        if self.roots.is_empty() {
            return Err(no_root());
        }

        let roots = roots_response(self.trust_domain, &self.cluster, self.roots.iter().copied())?;
        let json = serde_json::to_vec(&roots).map_err(|error| HttpError::Internal(error.to_string()))?;
        let hash = content_hash([json.as_slice()]);
        if !has_timed_out && !parameters.hash_differs(&hash) {
            return Ok(None);
        }

        let response = if parameters.flag("pem")? {
            let certificates = self.roots.iter().map(|root| &root.material.certificate);
            ResponseBuilder::new(PEM_CHAIN, pem::encode_certificates(certificates))
        } else {
            ResponseBuilder::json(&roots, parameters.is_pretty)?
        };
        let response = response.with_index(self.index).with_hash(&hash).with_freshness(self.freshness);
        Ok(Some(response.with_cache(Some(self.freshness.staleness()))))
    }
}

pub fn no_root() -> HttpError {
    HttpError::Unavailable("CA is uninitialized and unable to sign certificates yet: there is no root".into())
}

/// Builds the response body for these roots.
pub fn roots_response<'a>(
    trust_domain: String,
    cluster: &str,
    roots: impl Iterator<Item = &'a Root> + Clone,
) -> Result<RootsResponse, HttpError> {
    let active = roots.clone().find(|root| root.phase == RootPhase::Active);
    Ok(RootsResponse {
        active_root_id: active.map(|root| root.material.id.to_string()).unwrap_or_default(),
        trust_domain,
        roots: roots.map(|root| entry(cluster, root)).collect::<Result<_, _>>()?,
    })
}

fn entry(cluster: &str, root: &Root) -> Result<RootEntry, HttpError> {
    let stored = &root.material;
    let facts = CertificateFacts::read(stored.certificate.as_bytes());
    let facts = facts.map_err(|error| HttpError::Internal(format!("root {} cannot be read: {error}", stored.id)))?;
    let cross_certs =
        root.cross_cert.as_ref().map(|cross_cert| vec![pem::encode(pem::CERTIFICATE, &cross_cert.certificate)]);

    Ok(RootEntry {
        id: stored.id.to_string(),
        name: "carrack CA root".into(),
        serial_number: facts.serial.low_64_bits(),
        signing_key_id: facts.key_identifier.iter().map(|octet| format!("{octet:02x}")).collect::<Vec<_>>().join(":"),
        external_trust_domain: cluster.to_owned(),
        not_before: stored.not_before.to_string(),
        not_after: stored.not_after.to_string(),
        root_cert: pem::encode(pem::CERTIFICATE, &stored.certificate),
        intermediate_certs: cross_certs,
        active: root.phase == RootPhase::Active,
        private_key_type: stored.key_kind.consul_type().into(),
        private_key_bits: stored.key_kind.consul_bits(),
        create_index: root.created.0,
        modify_index: root.modified.0,
    })
}
