//! A request to authorize a connection. Servers and agents accept the same body.

use std::num::NonZeroU16;

use carrack_authority::{
    access::intention::{ClientId, Connection, Party, PresentedCertificate, Request, Target},
    id::{KeyId, Serial},
    key::Der,
    spiffe::{DEFAULT_NAMESPACE, Name, SpiffeError, TrustDomain},
    text::redacted::Redacted,
    x509::{CertificateFacts, pem},
};
use carrack_base::{identifiers::parse_service, jwt::document};
use carrack_client::intention::ConnectionRequest;

use crate::{error::HttpError, request::permission::RequiredPermission, serial_number::serial};

/// A request to authorize a connection from a client to a target service.
pub struct AuthorizeRequest {
    pub target: Name,
    /// The application's port, if the caller has passed it.
    pub port: Option<NonZeroU16>,
    destination: Party,
    pub client: ClientId,
    pub serial: Option<Serial>,
    pub certificate: Option<PresentedCertificate>,
}

impl AuthorizeRequest {
    /// Creates a request for a connection that a proxy has accepted. `chain` is the client's certificate chain in PEM,
    /// to the extent that the proxy forwards it.
    pub fn for_connection(
        target: Name,
        client: ClientId,
        chain: Option<&str>,
        is_whole_chain: bool,
    ) -> Result<Self, HttpError> {
        let certificate = chain.map(client_certificate).transpose()?;
        let certificate = certificate.map(|presented| PresentedCertificate { is_whole_chain, ..presented });
        Ok(Self::with_certificate(target, client, certificate))
    }

    /// Creates a request from the client's whole chain. Returns `None` unless it starts with a certificate.
    pub fn for_chain(target: Name, client: ClientId, chain: Vec<Der>) -> Option<Self> {
        let certificate = PresentedCertificate { is_whole_chain: true, ..presented_certificate(chain)? };
        Some(Self::with_certificate(target, client, Some(certificate)))
    }

    fn with_certificate(target: Name, client: ClientId, certificate: Option<PresentedCertificate>) -> Self {
        let serial = certificate.as_ref().map(|presented| presented.facts.serial);
        Self { destination: Party::Service(target.clone()), target, port: None, client, serial, certificate }
    }

    pub fn on_port(self, port: Option<NonZeroU16>) -> Self {
        Self { port, ..self }
    }

    /// Validates the request body. The target belongs to `namespace` unless the body names another one.
    pub fn new(body: ConnectionRequest, namespace: &Name, own_domain: &TrustDomain) -> Result<Self, HttpError> {
        let bad_request = |text: String| HttpError::BadRequest(text);
        let ConnectionRequest {
            target, client_id: client, client_cert_serial: number, client_cert: certificate, ..
        } = body;

        if body.partition.is_some_and(|value| value != "default") {
            return Err(bad_request("Partition must be `default`: carrack does not support admin partitions".into()));
        }
        let body_namespace = body.namespace.map(|text| Name::parse_namespace(&text.to_ascii_lowercase()));
        let body_namespace = body_namespace.transpose().map_err(|error| bad_request(error.to_string()))?;

        let target = target.ok_or_else(|| bad_request("Target service must be specified".into()))?;
        let client = client.ok_or_else(|| bad_request("ClientCertURI must be specified".into()))?;
        let certificate = certificate.as_deref().map(client_certificate).transpose()?;
        // Fall back to the certificate's serial number if the request does not supply one.
        let explicit_serial = number.map(|text| serial(&text)).transpose()?;
        let target = parse_service("Target", &target, body_namespace.as_ref().unwrap_or(namespace));
        let target = target.map_err(|error| bad_request(error.to_string()))?;

        Ok(Self {
            destination: Party::Service(target.clone()),
            target,
            port: body.port,
            client: client_id(&client, own_domain)
                .map_err(|error| bad_request(format!("ClientCertURI is not a valid identity: {error}")))?,
            serial: explicit_serial.or_else(|| certificate.as_ref().map(|presented| presented.facts.serial)),
            certificate,
        })
    }

    /// Rejects a SPIFFE ID whose path is not in a format that carrack issues, as Consul does. The ID is accepted anyway
    /// if `is_expected` returns true, which means that its trust domain is federated or an intention names it.
    pub fn check_client_path(&self, is_expected: impl FnOnce(&TrustDomain) -> bool) -> Result<(), HttpError> {
        match &self.client {
            ClientId::Foreign(id) if id.to_spiffe_id().is_none() && !is_expected(id.trust_domain()) => {
                let error = SpiffeError::UnknownPath(Redacted::new(id.as_str()).to_string());
                Err(HttpError::BadRequest(format!("ClientCertURI is not a valid identity: {error}")))
            }
            ClientId::Foreign(_) | ClientId::Local(_) => Ok(()),
        }
    }

    /// Returns the namespace of the client or the target, if that namespace has been deleted.
    pub fn deleted_namespace(&self, is_deleted: impl Fn(&str) -> bool) -> Option<&str> {
        let mut namespaces = self.client.service().into_iter().chain([&self.target]).map(Name::namespace);
        namespaces.find(|name| *name != DEFAULT_NAMESPACE && is_deleted(name))
    }

    /// Converts this request to the input of the authorization decision.
    pub fn connection<'a>(&'a self, request: Option<&'a Request>) -> Connection<'a> {
        Connection {
            request,
            target: Target { service: &self.target, port: self.port },
            client: &self.client,
            serial: self.serial,
            certificate: self.certificate.as_ref(),
        }
    }

    /// Returns whether the decision depends on the issuer of the client's certificate, and not only on the
    /// certificate's contents.
    pub fn depends_on_issuer(&self, is_any_revoked: bool) -> bool {
        self.certificate.as_ref().is_some_and(|presented| is_any_revoked || !presented.intermediates.is_empty())
    }

    /// Returns the known issuers that match the client certificate's authority key identifier. Returns nothing if the
    /// client presented its own CA chain.
    pub fn issuers<'a, I: Iterator<Item = (KeyId, &'a Der)>>(&self, all: impl Fn() -> I) -> Vec<Der> {
        let Some(presented) = self.certificate.as_ref().filter(|presented| presented.intermediates.is_empty()) else {
            return Vec::new();
        };

        let authority_key_id = presented.facts.authority_key_id;
        let found: Vec<Der> =
            all().filter(|(id, _)| Some(*id) == authority_key_id).map(|(_, der)| der.clone()).collect();
        if !found.is_empty() {
            return found;
        }

        // An external CA assigns its own key identifiers to issuers, so compare with the identifier in each issuer's
        // certificate.
        let key_id = |der: &Der| CertificateFacts::read(der.as_bytes()).ok().and_then(|facts| facts.key_id);
        all().filter(|(_, der)| key_id(der) == authority_key_id).map(|(_, der)| der.clone()).collect()
    }

    /// Returns the permissions that the caller needs, as in Consul: `service:write` and `intention:read` on the target.
    pub fn required_permissions(&self) -> [RequiredPermission<'_>; 2] {
        [RequiredPermission::ServiceWrite(&self.target), RequiredPermission::IntentionRead(&self.destination)]
    }
}

/// Returns the roots in a federated bundle. A bundle that is missing, not fetched yet or unreadable has no roots, so
/// its clients are denied.
pub fn federated_roots(document: Option<&str>) -> Vec<Der> {
    document.and_then(|document| document::read(document).ok()).map(|bundle| bundle.roots).unwrap_or_default()
}

/// Parses a client's SPIFFE ID. The scheme and trust domain are case-insensitive (SPIFFE-ID, section 2). The path is
/// case-sensitive and never percent-encoded.
fn client_id(text: &str, own_domain: &TrustDomain) -> Result<ClientId, SpiffeError> {
    let path = text.match_indices('/').nth(2).map_or(text.len(), |(position, _)| position);
    let (authority, path) = text.split_at(path);
    ClientId::parse(&(authority.to_ascii_lowercase() + path), own_domain)
}

fn client_certificate(text: &str) -> Result<PresentedCertificate, HttpError> {
    let presented = pem::decode_certificates(text).ok().and_then(presented_certificate);
    presented.ok_or_else(|| HttpError::BadRequest("ClientCert does not begin with a certificate in PEM format".into()))
}

fn presented_certificate(chain: Vec<Der>) -> Option<PresentedCertificate> {
    let mut chain = chain.into_iter();
    let der = chain.next()?;
    let facts = CertificateFacts::read(der.as_bytes()).ok()?;
    Some(PresentedCertificate { der, facts, intermediates: chain.collect(), is_whole_chain: false })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_id_is_case_insensitive_except_for_its_path() {
        let own_domain = "a.b".parse().unwrap();
        let id = client_id("SPIFFE://Test.Example/ns/default/dc/dc1/svc/Web", &own_domain).unwrap();
        assert_eq!(id.to_string(), "spiffe://test.example/ns/default/dc/dc1/svc/Web");

        for text in
            ["spiffe://a.b/ns/default/dc/dc1/svc/%61a", "spiffe://a.b/NS/default/dc/dc1/svc/a", "SPIFFE://", "", "//é"]
        {
            assert!(client_id(text, &own_domain).is_err(), "{text}");
        }
    }
}
