//! `POST /v1/agent/connect/authorize`: decides from the node's local state whether a connection is allowed. Servers and
//! agents accept the same request body and return the same response format.

use std::{num::NonZeroU16, time::Duration};

use carrack_authority::{
    State,
    access::intention::{
        AuthorizationContext, ClientId, Connection, Party, PresentedCertificate, Request, Target, authorize as decide,
    },
    id::{KeyId, Serial},
    key::Der,
    spiffe::{DEFAULT_NAMESPACE, Name, SpiffeError, TrustDomain},
    text::redacted::Redacted,
    x509::{CertificateFacts, pem},
};
use carrack_base::jwt::document;
use carrack_client::intention::{AuthorizeResponse, ConnectionRequest};
use carrack_server::service::parse_service;
use tokio::time::Instant;

use crate::http::{
    ca::leaves::serial,
    error::HttpError,
    request::{
        authorization::RequiredPermission,
        context::{RequestContext, map_read_error},
    },
    response::Reply,
};

/// A request to authorize a connection from a client to a target service.
pub(crate) struct AuthorizeRequest {
    pub(crate) target: Name,
    /// The application's port, if the caller has passed it.
    pub(crate) port: Option<NonZeroU16>,
    destination: Party,
    pub(crate) client: ClientId,
    pub(crate) serial: Option<Serial>,
    certificate: Option<PresentedCertificate>,
}

impl AuthorizeRequest {
    /// Creates a request for a connection that a proxy has accepted. `chain` is the client's certificate chain in PEM,
    /// to the extent that the proxy forwards it.
    pub(crate) fn for_connection(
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
    pub(crate) fn for_chain(target: Name, client: ClientId, chain: Vec<Der>) -> Option<Self> {
        let certificate = PresentedCertificate { is_whole_chain: true, ..presented_certificate(chain)? };
        Some(Self::with_certificate(target, client, Some(certificate)))
    }

    fn with_certificate(target: Name, client: ClientId, certificate: Option<PresentedCertificate>) -> Self {
        let serial = certificate.as_ref().map(|presented| presented.facts.serial);
        Self { destination: Party::Service(target.clone()), target, port: None, client, serial, certificate }
    }

    pub(crate) fn on_port(self, port: Option<NonZeroU16>) -> Self {
        Self { port, ..self }
    }

    /// Validates the request body. The target belongs to `namespace` unless the body names another one.
    pub(crate) fn new(body: ConnectionRequest, namespace: &Name, own_domain: &TrustDomain) -> Result<Self, HttpError> {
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
        let target = parse_service("Target", &target, body_namespace.as_ref().unwrap_or(namespace))?;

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
    pub(crate) fn check_client_path(&self, is_expected: impl FnOnce(&TrustDomain) -> bool) -> Result<(), HttpError> {
        match &self.client {
            ClientId::Foreign(id) if id.to_spiffe_id().is_none() && !is_expected(id.trust_domain()) => {
                let error = SpiffeError::UnknownPath(Redacted::new(id.as_str()).to_string());
                Err(HttpError::BadRequest(format!("ClientCertURI is not a valid identity: {error}")))
            }
            ClientId::Foreign(_) | ClientId::Local(_) => Ok(()),
        }
    }

    /// Returns the namespace of the client or the target, if that namespace has been deleted.
    pub(crate) fn deleted_namespace(&self, is_deleted: impl Fn(&str) -> bool) -> Option<&str> {
        let mut namespaces = self.client.service().into_iter().chain([&self.target]).map(Name::namespace);
        namespaces.find(|name| *name != DEFAULT_NAMESPACE && is_deleted(name))
    }

    /// Converts this request to the input of the authorization decision.
    pub(crate) fn connection<'a>(&'a self, request: Option<&'a Request>) -> Connection<'a> {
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
    pub(crate) fn depends_on_issuer(&self, is_any_revoked: bool) -> bool {
        self.certificate.as_ref().is_some_and(|presented| is_any_revoked || !presented.intermediates.is_empty())
    }

    /// Returns the known issuers that match the client certificate's authority key identifier. Returns nothing if the
    /// client presented its own CA chain.
    pub(crate) fn issuers<'a, I: Iterator<Item = (KeyId, &'a Der)>>(&self, all: impl Fn() -> I) -> Vec<Der> {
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
    pub(crate) fn required_permissions(&self) -> [RequiredPermission<'_>; 2] {
        [RequiredPermission::ServiceWrite(&self.target), RequiredPermission::IntentionRead(&self.destination)]
    }
}

/// Returns the roots in a federated bundle. A bundle that is missing, not fetched yet or unreadable has no roots, so
/// its clients are denied.
pub(crate) fn federated_roots(document: Option<&str>) -> Vec<Der> {
    document.and_then(|document| document::read(document).ok()).map(|bundle| bundle.roots).unwrap_or_default()
}

/// Returns the roots that this server trusts for a federated trust domain.
pub(crate) fn partner_roots(state: &State, partner: &TrustDomain) -> Vec<Der> {
    federated_roots(state.federation().federated_bundle(partner).map(|bundle| bundle.document.as_str()))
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

/// How long a newly started server waits to catch up with the Raft log before it makes an authorization decision.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Handles the request on a server. Once the server has caught up after startup, it decides from its applied state and
/// needs no quorum.
pub(crate) async fn handle(request: RequestContext, body: ConnectionRequest) -> Reply<AuthorizeResponse> {
    let trust_domain = &request.api_state.context.identity.trust_domain;
    let query = AuthorizeRequest::new(body, &request.namespace()?, trust_domain)?;

    request.api_state.context.catch_up(Instant::now() + CATCH_UP_TIMEOUT).await.map_err(map_read_error)?;
    let view = request.local_view()?;
    query.required_permissions().into_iter().try_for_each(|need| view.caller.require(need, view.state()))?;
    let state = view.state();
    crate::http::ca::roots::check_not_on_hold(&request.api_state.context, state)?;

    let revoked_issuers = state.revocation().revoked_issuers();
    let is_any_revoked = revoked_issuers.count() > 0 || state.shares_issuer_certificates();
    let roots = match &query.client {
        ClientId::Foreign(id) => partner_roots(state, id.trust_domain()),
        ClientId::Local(_) if query.depends_on_issuer(is_any_revoked) => {
            state.roots().mesh().bundle().iter().map(|root| root.material.certificate.clone()).collect()
        }
        ClientId::Local(_) => Vec::new(),
    };

    let context = AuthorizationContext {
        trust_domain,
        default: request.api_state.context.settings.default_policy,
        revocation: query
            .serial
            .and_then(|serial| state.revocation().revoked_leaves().find_by_serial(&serial))
            .map(|found| &**found),
        revoked_issuers,
        revoked_keys: &query.certificate.as_ref().map(|_| state.rejected_keys()).unwrap_or_default(),
        requires_known_issuer: is_any_revoked,
        deleted_namespace: query.deleted_namespace(|name| state.access().is_namespace_deleted(name)),
        roots: &roots,
        issuers: &if is_any_revoked { query.issuers(|| state.issuer_certificates()) } else { Vec::new() },
        signatures: &request.api_state.signatures,
        now: request.now(),
    };

    let rows: Vec<_> = match query.client.source() {
        Some(source) => state.access().intentions().matching(&source, &query.target).collect(),
        None => Vec::new(),
    };
    query.check_client_path(|partner| !rows.is_empty() || state.federation().federated_bundle(partner).is_some())?;

    let decision = decide(rows.iter().map(|row| &***row), &query.connection(None), &context);
    request.api_state.context.metrics.count_decisions(decision.is_allowed, decision.basis, 1);
    Ok(request.json(&AuthorizeResponse::from(decision))?.with_freshness(view.freshness))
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
