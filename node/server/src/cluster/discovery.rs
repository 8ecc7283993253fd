//! Lets servers find each other when their recorded addresses are outdated. A server queries the agent port at every
//! recorded, configured (`--server-address`) and learned address, and each peer responds with the addresses of the
//! others. The responder is authenticated by its certificate. A server's claim about its own address is accepted only
//! if it presents the key that is recorded for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use carrack_authority::{
    Command, State,
    cluster::member::Addresses,
    id::{Digest, NodeId},
    spiffe::Name,
    time::{Timestamp, format_short_duration},
    x509::ServerId,
};
use carrack_base::{
    config::HostPort,
    data_directory::NodeIdentity,
    grpc_client::{connect, failure_reason},
    tls::any_server::AnyServerDialer,
};
use carrack_ports::error_chain::format_chain;
use carrack_proto::server::{FindRequest, FindResponse, Peer, cluster_client::ClusterClient};
use futures::future::join_all;
use tokio::time::timeout;
use tonic::Status;
use uuid::Uuid;

use super::{
    peers::{PeerAddresses, Peers},
    transport::recorded_keys,
};
use crate::federation::wan::nat::with_hosts_of;

/// Timeout for connecting to one server and receiving its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The client and server sides of peer discovery.
pub struct PeerDiscovery {
    pub own: NodeIdentity,
    /// This server's configured addresses.
    pub addresses: Addresses,
    /// The configured addresses of other servers.
    pub configured: Vec<String>,
    pub dialer: AnyServerDialer,
    pub peers: Arc<Peers>,
}

/// A server's response to a discovery request.
#[derive(Clone, Debug)]
pub struct DiscoveryResponse {
    /// The responder's identity, from its certificate.
    pub server: ServerId,
    /// The time at which the requesting server was removed, if it was.
    pub(crate) removed_at: Option<Timestamp>,
    servers: Vec<(NodeId, PeerAddresses)>,
    wan_addresses: Vec<String>,
}

/// How the certificate of a responding server is verified.
#[derive(Clone, Copy)]
enum Verification {
    ServerCa,
    None,
}

/// A failed discovery request to one address.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    #[error("{}", format_chain(.0))]
    Connect(tonic::transport::Error),
    #[error("{}", failure_reason(.0))]
    Request(Status),
    #[error("no response within {}", format_short_duration(REQUEST_TIMEOUT))]
    Timeout,
    #[error("received a response to a discovery request, but the responding server was not authenticated")]
    Unauthenticated,
}

/// The result of the discovery request to each address.
pub(crate) type DiscoveryResults = BTreeMap<String, Result<DiscoveryResponse, DiscoveryError>>;

impl PeerDiscovery {
    /// Queries every address at which a server of this datacenter may be, and records the addresses that they report.
    /// The Raft log's unapplied commands are searched for addresses too: after all servers have crashed, their new
    /// addresses may be in the log but not yet in the state.
    pub async fn discover(&self, state: &State, unapplied: Vec<Command>) -> DiscoveryResults {
        let announced = unapplied.into_iter().filter_map(|command| match command {
            Command::AnnounceServer { addresses, .. } => Some(addresses.grpc),
            _ => None,
        });
        let recorded = state.cluster().members().map(|member| member.addresses.grpc.clone());
        let learned = self.peers.learned_peers().into_iter().flat_map(|node| self.peers.learned_addresses(node));
        let learned = learned.map(|addresses| addresses.grpc);
        let addresses = self.configured.iter().cloned().chain(recorded).chain(announced).chain(learned);

        let results = self.query_all(addresses, Verification::ServerCa).await;
        for response in results.values().flatten().filter(|response| response.server.cluster == self.own.cluster) {
            for (node, addresses) in &response.servers {
                self.peers.learn_address(*node, addresses.clone(), *node == response.server.node);
            }
        }
        results
    }

    /// Queries the configured addresses for the WAN addresses of another datacenter's servers. Also returns the error
    /// of each address that failed.
    pub(crate) async fn wan_addresses_of(&self, datacenter: &Name) -> (Vec<String>, Vec<String>) {
        let mut found = Vec::new();
        let mut failures = Vec::new();
        for (address, response) in self.query_all(self.configured.iter().cloned(), Verification::ServerCa).await {
            match response {
                Ok(response) if response.server.datacenter == *datacenter => found.extend(response.wan_addresses),
                Ok(_) => {}
                Err(reason) => failures.push(format!("{address}: {reason}")),
            }
        }

        found.sort();
        found.dedup();
        (found, failures)
    }

    /// Returns the WAN addresses of the configured servers that claim to belong to `cluster`, whose server CA is no
    /// longer trusted. A response contributes only ports, so it cannot direct this server to another host.
    pub(crate) async fn unverified_wan_addresses_of(&self, cluster: Uuid) -> Vec<String> {
        let responses = self.query_all(self.configured.iter().cloned(), Verification::None).await.into_iter();
        let found = responses.filter_map(|(address, response)| {
            let response = response.ok().filter(|response| response.server.cluster == cluster)?;
            Some(with_hosts_of(&[address], &response.wan_addresses))
        });
        found.flatten().collect()
    }

    async fn query_all(&self, addresses: impl Iterator<Item = String>, verification: Verification) -> DiscoveryResults {
        let addresses: BTreeSet<String> = addresses.filter(|address| *address != self.addresses.grpc).collect();
        let queries = addresses.into_iter().map(|address| async move {
            let response = timeout(REQUEST_TIMEOUT, self.query(&address, verification)).await;
            let response = response.unwrap_or(Err(DiscoveryError::Timeout));
            (address, response)
        });
        join_all(queries).await.into_iter().collect()
    }

    async fn query(&self, address: &str, verification: Verification) -> Result<DiscoveryResponse, DiscoveryError> {
        let server = Arc::new(OnceLock::new());
        let dialer = self.dialer.clone();
        let address = address.to_owned();
        let responder = server.clone();
        let dial = move || {
            let dialer = dialer.clone();
            let address = address.clone();
            let responder = responder.clone();
            async move {
                let (stream, server) = match verification {
                    Verification::ServerCa => dialer.dial(&address).await?,
                    Verification::None => dialer.dial_unverified(&address).await?,
                };
                responder.get_or_init(|| server);
                Ok(stream)
            }
        };
        let channel = connect(|endpoint| endpoint, dial).await.map_err(DiscoveryError::Connect)?;

        let request = FindRequest {
            cluster_id: self.own.cluster.as_bytes().to_vec().into(),
            node_id: self.own.node.0,
            store_id: self.own.store.0.to_vec().into(),
            raft_address: self.addresses.raft.clone(),
            grpc_address: self.addresses.grpc.clone(),
        };
        let response = ClusterClient::new(channel).find(request).await.map_err(DiscoveryError::Request)?;

        let FindResponse { removed_at_ms, servers, wan_addresses } = response.into_inner();
        let server = server.get().cloned().ok_or(DiscoveryError::Unauthenticated)?;
        let parse_peer =
            |peer: Peer| (NodeId(peer.node_id), PeerAddresses { raft: peer.raft_address, grpc: peer.grpc_address });
        Ok(DiscoveryResponse {
            server,
            removed_at: removed_at_ms.map(Timestamp),
            servers: servers.into_iter().map(parse_peer).collect(),
            wan_addresses,
        })
    }

    /// Handles a discovery request from another server. `peer_key` is the digest of the key that the peer presented in
    /// the TLS handshake.
    pub fn handle_request(
        &self,
        state: &State,
        peer_key: Option<Digest>,
        request: FindRequest,
    ) -> Result<FindResponse, Status> {
        if *request.cluster_id != self.own.cluster.as_bytes()[..] {
            return self.handle_other_datacenter(state, &request.cluster_id);
        }

        let node = NodeId(request.node_id);
        let removed = state.cluster().removed_member(node).filter(|removed| removed.store.0[..] == *request.store_id);
        let keys = state.cluster().member(node).map(recorded_keys).unwrap_or_default();
        if peer_key.is_some_and(|key| keys.contains(&key)) {
            let addresses = PeerAddresses {
                raft: validate_address(request.raft_address)?,
                grpc: validate_address(request.grpc_address)?,
            };
            self.peers.learn_address(node, addresses, true);
        }

        Ok(FindResponse {
            removed_at_ms: removed.map(|removed| removed.removed_at.0),
            servers: state.cluster().members().map(|member| self.peer(member)).collect(),
            wan_addresses: Vec::new(),
        })
    }

    fn handle_other_datacenter(&self, state: &State, cluster: &[u8]) -> Result<FindResponse, Status> {
        if !state.federation().datacenters().any(|other| other.cluster.as_bytes()[..] == *cluster) {
            let text = format!(
                "datacenter {} does not know this server's datacenter, which never joined or was removed from the \
                 federation",
                self.own.datacenter
            );
            return Err(Status::permission_denied(text));
        }

        let recorded = state.own_datacenter().map(|own| own.wan_addresses).unwrap_or_default();
        let own = self.addresses.wan.clone().filter(|own| !recorded.contains(own));
        Ok(FindResponse { wan_addresses: own.into_iter().chain(recorded).collect(), ..FindResponse::default() })
    }

    /// Returns a server with its most recently learned addresses.
    fn peer(&self, member: &Arc<carrack_authority::cluster::member::Member>) -> Peer {
        let Addresses { raft, grpc, .. } =
            if member.node == self.own.node { &self.addresses } else { &member.addresses };
        let recorded = PeerAddresses { raft: raft.clone(), grpc: grpc.clone() };
        let addresses = self.peers.learned_addresses(member.node).into_iter().next().unwrap_or(recorded);
        Peer {
            node_id: member.node.0,
            node_name: member.name.to_string(),
            raft_address: addresses.raft,
            grpc_address: addresses.grpc,
        }
    }
}

fn validate_address(address: String) -> Result<String, Status> {
    match address.parse::<HostPort>() {
        Ok(_) => Ok(address),
        Err(reason) => {
            Err(Status::invalid_argument(format!("an address in the discovery request cannot be used: {reason}")))
        }
    }
}
