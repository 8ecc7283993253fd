//! An agent's first contact: it trusts the pinned server CA and nothing else, shows its token, and keeps what it is answered. Every step
//! may be repeated: the key is kept from the first try on, and the same token with the same key is answered again.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    key::Der,
    x509::{
        CertificateFacts, pem,
        request::{RequestedName, build_csr},
    },
};
use carrack_base::{
    keys::secret::{KeyError, KeyMaker, SecretKey},
    network::Network,
    tls::clock::TlsClock,
};
use carrack_proto::agent::{JoinRequest, OwnCertificate, agents_client::AgentsClient};
use carrack_raft::error_chain::chain_of;

use super::data_directory::{AgentDirectory, AgentDirectoryError, AgentIdentity, Contacts};
use crate::server::{
    enroll::{
        agent_token::AgentTokenText,
        first_contact::{FirstContact, FirstContactError},
    },
    grpc_client::within,
};

/// How long one server may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// A join failed.
#[derive(Debug, thiserror::Error)]
pub enum AgentJoinError {
    /// A server refused for good.
    #[error("the server {address} refused the join: {reason}")]
    Refused {
        /// Who.
        address: String,
        /// Why.
        reason: String,
    },
    /// No server answered.
    #[error("no server answered the join; tried were {tried}; the same command may be repeated")]
    Unreachable {
        /// Each with what happened.
        tried: String,
    },
    /// A server was reachable, and its certificate was rejected.
    #[error("no server could be verified: {tried}")]
    Untrusted {
        /// The address and error of each server that was tried.
        tried: String,
    },
    /// A server answered what cannot be.
    #[error("the server {address} answered the join with a wrong {what}")]
    BadAnswer {
        /// Who.
        address: String,
        /// What is wrong.
        what: &'static str,
    },
    /// The agent's own directory.
    #[error(transparent)]
    Directory(#[from] AgentDirectoryError),
    /// The agent's own key.
    #[error("the agent's own key cannot be used: {0}")]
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

/// Joins with the token, keeps the certificate, and answers who the agent is and where its servers are.
pub async fn join(
    token: &AgentTokenText,
    directory: &AgentDirectory,
    maker: &dyn KeyMaker,
    network: &Arc<dyn Network>,
    clock: &TlsClock,
) -> Result<(AgentIdentity, Contacts), AgentJoinError> {
    let identity = AgentIdentity {
        datacenter: token.datacenter.clone(),
        trust_domain: token.trust_domain.clone(),
        node: token.node.clone(),
    };
    let key = directory.own_key(maker)?;
    let csr = own_request(&identity, &key, maker)?;
    let request = JoinRequest {
        secret: token.secret.to_vec().into(),
        node_name: token.node.to_string(),
        csr: csr.as_bytes().to_vec().into(),
    };
    let servers = FirstContact { addresses: &token.addresses, pin: token.pin, network, clock };
    let joined = servers.ask(|channel| {
        let mut client = AgentsClient::new(channel);
        within(ANSWER_WITHIN, request.clone(), |request| async move { client.join(request).await })
    });
    let (address, answer) = joined.await?;
    let bad = |what| AgentJoinError::BadAnswer { address: address.clone(), what };
    let contacts = contacts(&answer);
    // The pinned root has vouched for the server that answered; it may be a retired one.
    if contacts.server_roots.is_empty() {
        return Err(bad("server CA: it has no root"));
    }
    let chain = own_chain(&answer, &key, maker)?.ok_or_else(|| bad("certificate: it is not of this agent's key"))?;
    directory.keep_certificate(&chain)?;
    directory.keep(&identity, &contacts)?;
    Ok((identity, contacts))
}

/// The request for the agent's own certificate.
pub(super) fn own_request(
    identity: &AgentIdentity,
    key: &SecretKey,
    maker: &dyn KeyMaker,
) -> Result<Der, AgentJoinError> {
    let bad = |error: &dyn std::error::Error| AgentJoinError::Key(chain_of(error));
    let signer = maker.signer(key).map_err(|error: KeyError| bad(&error))?;
    build_csr(&*signer, &RequestedName::Leaf(&identity.spiffe())).map_err(|error| bad(&error))
}

/// What the agent shows of an answer; `None` if it is not of its key.
pub(super) fn own_chain(
    answer: &OwnCertificate,
    key: &SecretKey,
    maker: &dyn KeyMaker,
) -> Result<Option<String>, AgentJoinError> {
    let signer = maker.signer(key).map_err(|error| AgentJoinError::Key(chain_of(&error)))?;
    let facts = CertificateFacts::read(&answer.certificate).ok();
    let is_own = facts.is_some_and(|facts| facts.public_key.digest() == signer.public_key().digest());
    let all = std::iter::once(&answer.certificate).chain(&answer.chain).map(|der| Der::from(der.as_ref()));
    let all: Vec<Der> = all.collect();
    Ok(is_own.then(|| pem::encode_certificates(all.iter())))
}

/// Where the servers are, as one of them told.
pub(super) fn contacts(answer: &OwnCertificate) -> Contacts {
    let server_roots = answer.server_roots.iter().map(|der| Der::from(der.as_ref())).collect();
    Contacts { servers: answer.servers.clone(), server_roots }
}
