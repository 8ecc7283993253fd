//! The joiner's side: it trusts the pinned server CA and nothing else, shows its token, and keeps what it is answered.
//!
//! Every step may be repeated: the keys and the store id are kept from the first try on, and the same token with the same key is
//! answered with the same node id.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    id::{FeatureLevel, NodeId, StoreId},
    key::Der,
    member::Addresses,
    spiffe::{Name, SpiffeError},
};
use carrack_base::{
    data_directory::NodeIdentity, keys::server_keys::ServerKeys, network::Network, tls::clock::TlsClock,
};
use carrack_proto::server::{JoinRequest, JoinResponse, cluster_client::ClusterClient};
use uuid::Uuid;

use super::{
    first_contact::{FirstContact, FirstContactError},
    join_token::JoinTokenText,
};
use crate::server::{
    cluster::{member_record::joining_request, transport::chain_pem},
    grpc_client::within,
    reconciler::StepError,
};

/// How long one server may take to answer a join: it waits for the leader's signature.
const ANSWER_WITHIN: Duration = Duration::from_secs(40);

/// A join failed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The token is for another server.
    #[error(
        "the join token is for the server `{token}` of `{token_datacenter}`, but this server is `{name}` of `{datacenter}`: set node_name and datacenter, or make another token"
    )]
    OtherServer {
        /// The token's name.
        token: Name,
        /// The token's datacenter.
        token_datacenter: Name,
        /// This server's name.
        name: Name,
        /// This server's datacenter.
        datacenter: Name,
    },
    /// A server refused.
    #[error("the server {address} refuses the join: {reason}")]
    Refused {
        /// Who.
        address: String,
        /// Why.
        reason: String,
    },
    /// No server of the token could be asked.
    #[error(
        "no server of the join token could be asked ({tried}); check that they run and that their gRPC port is reachable, then repeat the same command"
    )]
    Unreachable {
        /// Each server and what happened.
        tried: String,
    },
    /// A server was reachable, and its certificate was rejected.
    #[error("no server could be verified: {tried}")]
    Untrusted {
        /// Each server and what happened.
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
    /// This server's own keys.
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

/// What a joiner tells about itself beside its name and key.
pub struct Joiner {
    /// Where it will be reached.
    pub addresses: Addresses,
    /// Its store.
    pub store: StoreId,
    /// The highest feature level that it supports.
    pub supports: FeatureLevel,
}

/// Joins with the token, stores the certificate, and answers who this server is now.
pub async fn join(
    token: &JoinTokenText,
    joiner: &Joiner,
    keys: &ServerKeys,
    network: &Arc<dyn Network>,
    clock: &TlsClock,
) -> Result<NodeIdentity, JoinError> {
    let request = request(token, joiner, keys).map_err(JoinError::OwnKeys)?;
    let contact = FirstContact { addresses: &token.addresses, pin: token.pin, network, clock };
    let joined = contact.ask(|channel| {
        let mut client = ClusterClient::new(channel);
        within(ANSWER_WITHIN, request.clone(), |request| async move { client.join(request).await })
    });
    let (address, response) = joined.await?;
    accept(token, &address, joiner.store, keys, &response)
}

fn request(token: &JoinTokenText, joiner: &Joiner, keys: &ServerKeys) -> Result<JoinRequest, StepError> {
    let addresses = &joiner.addresses;
    let csr = joining_request(keys)?;
    Ok(JoinRequest {
        secret: token.secret.to_vec().into(),
        node_name: token.node_name.to_string(),
        store_id: joiner.store.0.to_vec().into(),
        raft_address: addresses.raft.clone(),
        grpc_address: addresses.grpc.clone(),
        sealing_recipient: keys.sealing()?.recipient().to_string(),
        feature_level: joiner.supports.0,
        csr: csr.as_bytes().to_vec().into(),
        wan_address: addresses.wan.clone(),
    })
}

fn accept(
    token: &JoinTokenText,
    address: &str,
    store: StoreId,
    keys: &ServerKeys,
    response: &JoinResponse,
) -> Result<NodeIdentity, JoinError> {
    let bad = |what| JoinError::BadAnswer { address: address.to_owned(), what };
    let datacenter = Name::parse("datacenter", &response.datacenter).map_err(|_: SpiffeError| bad("datacenter"))?;
    if datacenter != token.datacenter {
        return Err(bad("datacenter"));
    }
    let roots: Vec<Der> = response.server_roots.iter().map(|der| Der::from(der.as_ref())).collect();
    // The pinned root has vouched for whom this was asked; it may be a former one.
    if roots.is_empty() {
        return Err(bad("server CA: it has no root"));
    }
    let chain = chain_pem(&Der::from(response.certificate.as_ref()), &roots);
    keys.activate_server(&chain).map_err(|error| JoinError::OwnKeys(error.into()))?;
    Ok(NodeIdentity {
        cluster: Uuid::from_slice(&response.cluster_id).map_err(|_| bad("cluster id"))?,
        datacenter,
        trust_domain: response.trust_domain.parse().map_err(|_: SpiffeError| bad("trust domain"))?,
        node: NodeId(response.node_id),
        name: token.node_name.clone(),
        store,
    })
}
