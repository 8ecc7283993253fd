//! The client side of a server join. The joining server trusts only the pinned server CA, presents its token, and
//! stores the certificate from the response.
//!
//! Every step is idempotent. The keys and the store id persist from the first attempt, and the same token with the same
//! key gets the same node id.

use std::{sync::Arc, time::Duration};

use carrack_agent::enroll::first_contact::{FirstContact, FirstContactError};
use carrack_authority::{
    cluster::member::Addresses,
    id::{FeatureLevel, NodeId, StoreId},
    key::Der,
    spiffe::{Name, SpiffeError},
};
use carrack_base::{
    data_directory::NodeIdentity, grpc_client::call_with_timeout, network::Network, tls::clock::TlsClock,
};
use carrack_keys::server_keys::TlsKey;
use carrack_proto::server::{JoinRequest, JoinResponse, cluster_client::ClusterClient};
use uuid::Uuid;

use super::join_token::JoinTokenText;
use crate::{
    cluster::{member_record::joining_request, transport::chain_pem},
    reconciler::StepError,
};

/// Timeout of a join request to one server. It includes waiting for the leader to sign the certificate.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// The reason why this server could not join a datacenter.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The token was created for a different server name or datacenter.
    #[error(
        "the join token is for server `{token}` in datacenter `{token_datacenter}`, but this server is `{name}` in \
         `{datacenter}`: set node_name and datacenter to match the token, or create another token"
    )]
    OtherServer {
        /// The server name in the token.
        token: Name,
        /// The datacenter in the token.
        token_datacenter: Name,
        /// This server's name.
        name: Name,
        /// This server's datacenter.
        datacenter: Name,
    },
    /// A server rejected the join request.
    #[error("server {address} rejected the join request: {reason}")]
    Refused { address: String, reason: String },
    /// None of the servers listed in the token was reachable.
    #[error(
        "cannot reach any server listed in the join token ({tried}); check that the servers are running and that \
         their gRPC port is reachable, then repeat the same command"
    )]
    Unreachable {
        /// Each address with its error.
        tried: String,
    },
    /// A server was reachable, and its certificate was rejected.
    #[error("no server could be verified over TLS: {tried}")]
    Untrusted {
        /// Each address with its error.
        tried: String,
    },
    /// A server sent an invalid join response.
    #[error("the join response from server {address} has an invalid {what}")]
    InvalidResponse {
        address: String,
        /// The invalid field.
        what: &'static str,
    },
    /// This server's keys could not be generated, read or stored.
    #[error("this server's own keys cannot be used")]
    OwnKeys(#[source] StepError),
}

impl From<FirstContactError> for JoinError {
    fn from(error: FirstContactError) -> Self {
        match error {
            FirstContactError::Refused { address, reason } => Self::Refused { address, reason },
            FirstContactError::Unreachable { tried } => Self::Unreachable { tried },
            FirstContactError::Untrusted { tried } => Self::Untrusted { tried },
        }
    }
}

/// The details that a joining server sends in addition to its name and key.
pub struct JoiningServer {
    /// The addresses that the joining server advertises.
    pub addresses: Addresses,
    /// The id of the joining server's Raft store.
    pub store: StoreId,
    /// The highest feature level that the joining server supports.
    pub supports: FeatureLevel,
}

/// Joins the datacenter with `token`, stores the issued certificate, and returns this server's new identity.
pub async fn join(
    token: &JoinTokenText,
    joiner: &JoiningServer,
    keys: &TlsKey,
    network: &Arc<dyn Network>,
    clock: &TlsClock,
) -> Result<NodeIdentity, JoinError> {
    let request = joiner.request(&token.node_name, keys)?;
    let request = JoinRequest { secret: token.secret.to_vec().into(), ..request };

    let contact = FirstContact { addresses: &token.addresses, pin: token.pin, network, clock };
    let joined = contact.try_servers(|channel| {
        let mut client = ClusterClient::new(channel);
        call_with_timeout(RESPONSE_TIMEOUT, request.clone(), |request| async move { client.join(request).await })
    });
    let (address, response) = joined.await?;

    joiner.accept((&token.datacenter, &token.node_name), &address, keys, &response)
}

impl JoiningServer {
    /// Returns the join request, without a secret.
    pub fn request(&self, name: &Name, keys: &TlsKey) -> Result<JoinRequest, JoinError> {
        let csr = joining_request(keys).map_err(JoinError::OwnKeys)?;
        let recipient = keys.sealing_recipient().map_err(|error| JoinError::OwnKeys(error.into()))?;

        Ok(JoinRequest {
            secret: Default::default(),
            node_name: name.to_string(),
            store_id: self.store.0.to_vec().into(),
            raft_address: self.addresses.raft.clone(),
            grpc_address: self.addresses.grpc.clone(),
            sealing_recipient: recipient.to_string(),
            feature_level: self.supports.0,
            csr: csr.as_bytes().to_vec().into(),
            wan_address: self.addresses.wan.clone(),
        })
    }

    /// Stores the certificate from an authenticated response, and returns this server's new identity.
    pub fn accept(
        &self,
        (datacenter, name): (&Name, &Name),
        address: &str,
        keys: &TlsKey,
        response: &JoinResponse,
    ) -> Result<NodeIdentity, JoinError> {
        let invalid = |what| JoinError::InvalidResponse { address: address.to_owned(), what };
        if response.datacenter != datacenter.as_str() {
            return Err(invalid("datacenter"));
        }

        let roots: Vec<Der> = response.server_roots.iter().map(|der| Der::from(der.as_ref())).collect();
        // The root pinned in a token may be retired, so it need not be among the roots in the response.
        if roots.is_empty() {
            return Err(invalid("server CA: the bundle contains no root certificate"));
        }

        let chain = chain_pem(&Der::from(response.certificate.as_ref()), &roots);
        keys.activate_server(&chain).map_err(|error| JoinError::OwnKeys(error.into()))?;

        Ok(NodeIdentity {
            cluster: Uuid::from_slice(&response.cluster_id).map_err(|_| invalid("cluster id"))?,
            datacenter: datacenter.clone(),
            trust_domain: response.trust_domain.parse().map_err(|_: SpiffeError| invalid("trust domain"))?,
            node: NodeId(response.node_id),
            name: name.clone(),
            store: self.store,
        })
    }
}
