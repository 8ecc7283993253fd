//! Joins an agent to a datacenter. The agent trusts only the pinned server CA, presents its join token, and saves the
//! response. Every step is idempotent: the key is saved before the first attempt, and the servers accept the same token
//! again with the same key.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    key::Der,
    x509::{
        CertificateFacts, pem,
        request::{RequestedName, build_csr},
    },
};
use carrack_base::{
    grpc_client::call_with_timeout,
    keys::secret::{KeyError, KeyFactory, SecretKey},
    network::Network,
    tls::clock::TlsClock,
};
use carrack_ports::error_chain::format_chain;
use carrack_proto::agent::{JoinRequest, OwnCertificate, agents_client::AgentsClient};

use crate::{
    data_directory::{AgentDirectory, AgentDirectoryError, AgentIdentity, ServerContacts},
    enroll::{
        agent_token::AgentTokenText,
        first_contact::{FirstContact, FirstContactError},
    },
};

/// Timeout of the join request to one server.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// An error while joining an agent.
#[derive(Debug, thiserror::Error)]
pub enum AgentJoinError {
    /// A server rejected the join permanently.
    #[error("the server {address} refused the join: {reason}")]
    Refused { address: String, reason: String },
    /// No server responded.
    #[error("no server responded to the join request; tried {tried}; it is safe to run the same command again")]
    Unreachable {
        /// The address and error of each server that was tried.
        tried: String,
    },
    /// A server was reachable, but its certificate was rejected.
    #[error("no server could be verified over TLS: {tried}")]
    Untrusted {
        /// The address and error of each server that was tried.
        tried: String,
    },
    /// A server returned an invalid response.
    #[error("the join response from the server {address} contains an invalid {what}")]
    InvalidResponse {
        address: String,
        /// The invalid part of the response, and what is wrong with it.
        what: &'static str,
    },
    #[error(transparent)]
    Directory(#[from] AgentDirectoryError),
    #[error("the agent's private key cannot be used: {0}")]
    Key(String),
}

impl From<FirstContactError> for AgentJoinError {
    fn from(error: FirstContactError) -> Self {
        match error {
            FirstContactError::Refused { address, reason } => Self::Refused { address, reason },
            FirstContactError::Unreachable { tried } => Self::Unreachable { tried },
            FirstContactError::Untrusted { tried } => Self::Untrusted { tried },
        }
    }
}

/// Joins with the token and saves the certificate. Returns the agent's identity and its servers.
pub async fn join(
    token: &AgentTokenText,
    directory: &AgentDirectory,
    key_factory: &dyn KeyFactory,
    network: &Arc<dyn Network>,
    clock: &TlsClock,
) -> Result<(AgentIdentity, ServerContacts), AgentJoinError> {
    let identity = AgentIdentity {
        datacenter: token.datacenter.clone(),
        trust_domain: token.trust_domain.clone(),
        node: token.node.clone(),
    };
    let key = directory.load_or_generate_key(key_factory)?;
    let csr = build_agent_csr(&RequestedName::Leaf(&identity.spiffe()), &key, key_factory)?;
    let request = JoinRequest {
        secret: token.secret.to_vec().into(),
        node_name: token.node.to_string(),
        csr: csr.as_bytes().to_vec().into(),
    };

    let servers = FirstContact { addresses: &token.addresses, pin: token.pin, network, clock };
    let joined = servers.try_servers(|channel| {
        let mut client = AgentsClient::new(channel);
        call_with_timeout(JOIN_TIMEOUT, request.clone(), |request| async move { client.join(request).await })
    });
    let (address, response) = joined.await?;

    let invalid = |what| AgentJoinError::InvalidResponse { address: address.clone(), what };
    let contacts = contacts(&response);
    // The response need not contain the pinned root: that root authenticated the server, but may have been retired
    // since.
    if contacts.server_roots.is_empty() {
        return Err(invalid("server CA: the bundle has no root certificates"));
    }
    let chain = chain_from_response(&response, &key, key_factory)?
        .ok_or_else(|| invalid("certificate: the public key does not match this agent's key"))?;

    directory.save_certificate(&chain)?;
    directory.save(&identity, &contacts)?;
    Ok((identity, contacts))
}

/// Builds the CSR for the agent's client certificate.
pub(super) fn build_agent_csr(
    name: &RequestedName<'_>,
    key: &SecretKey,
    key_factory: &dyn KeyFactory,
) -> Result<Der, AgentJoinError> {
    let key_error = |error: &dyn std::error::Error| AgentJoinError::Key(format_chain(error));
    let signer = key_factory.signer(key).map_err(|error: KeyError| key_error(&error))?;
    build_csr(&*signer, name).map_err(|error| key_error(&error))
}

/// Returns the certificate chain from a response as PEM, or `None` if the certificate does not match the agent's key.
pub(super) fn chain_from_response(
    response: &OwnCertificate,
    key: &SecretKey,
    key_factory: &dyn KeyFactory,
) -> Result<Option<String>, AgentJoinError> {
    let signer = key_factory.signer(key).map_err(|error| AgentJoinError::Key(format_chain(&error)))?;
    let facts = CertificateFacts::read(&response.certificate).ok();
    let matches_key = facts.is_some_and(|facts| facts.public_key.digest() == signer.public_key().digest());

    let chain = std::iter::once(&response.certificate).chain(&response.chain).map(|der| Der::from(der.as_ref()));
    let chain: Vec<Der> = chain.collect();
    Ok(matches_key.then(|| pem::encode_certificates(chain.iter())))
}

/// Extracts the servers' addresses and roots from a response.
pub(super) fn contacts(response: &OwnCertificate) -> ServerContacts {
    let server_roots = response.server_roots.iter().map(|der| Der::from(der.as_ref())).collect();
    ServerContacts { servers: response.servers.clone(), server_roots }
}
