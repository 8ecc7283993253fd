//! The client with which an empty server probes its peers and joins their datacenter, using the shared join secret.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    time::Duration,
};

use carrack_authority::{
    cluster::formation::{EmptyServer, Report},
    id::StoreId,
    spiffe::Name,
};
use carrack_base::{
    config::Config,
    grpc_client::{call_with_timeout, connect, failure_reason},
    network::Network,
    tls::{
        channel_binding::{ChannelBinding, dial_unauthenticated},
        clock::TlsClock,
    },
};
use carrack_ports::error_chain::describe;
use carrack_proto::server::{self as wire, JoinRequest, JoinResponse, formation_client::FormationClient};
use futures::future::{join_all, ready};
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::{Status, transport::Channel};

use super::join_secret::JoinSecret;

/// Timeout of a DNS lookup, and of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a join, which may include the removal of this server's former self.
const JOIN_TIMEOUT: Duration = Duration::from_secs(55);
/// Maximum number of addresses that one name may resolve to.
const ADDRESSES_PER_NAME_MAX: usize = 32;
/// Maximum length of an error message from a peer, which is not authenticated.
const ERROR_CHARACTERS_MAX: usize = 400;

/// A failed probe or join. It is only reported to the operator, because every step is retried.
#[derive(Debug, thiserror::Error)]
pub enum PeerClientError {
    #[error("{}", describe(.0))]
    Dial(io::Error),
    #[error("{}", describe(.0))]
    Connect(tonic::transport::Error),
    #[error("{}", describe_failure(.0))]
    Request(Status),
    #[error("the server did not prove that it knows the join secret")]
    Unauthenticated,
    #[error("the server's report is invalid")]
    InvalidReport,
    #[error("the server's response is empty")]
    EmptyResponse,
}

/// A client for the servers in `server_address`.
pub struct PeerClient<'a> {
    pub secret: &'a JoinSecret,
    pub config: &'a Config,
    pub network: &'a dyn Network,
    pub clock: &'a TlsClock,
}

impl PeerClient<'_> {
    /// Resolves the configured names, and returns a report for each address and for each name that does not resolve.
    pub async fn probe_all(&self) -> BTreeMap<String, Report> {
        let names = Vec::from_iter(self.config.server_addresses.iter().map(ToString::to_string));
        let lookups = join_all(names.iter().map(|name| resolve(self.network, self.config.listen.grpc, name))).await;

        let mut reports = BTreeMap::new();
        let mut addresses = BTreeSet::new();
        for (name, resolved) in names.iter().zip(lookups) {
            match resolved {
                Ok(resolved) => addresses.extend(resolved.iter().map(ToString::to_string)),
                Err(error) => drop(reports.insert(name.clone(), Report::Unknown(describe(&error)))),
            }
        }

        let probed = join_all(addresses.iter().map(|address| self.probe(address))).await;
        for (address, result) in addresses.into_iter().zip(probed) {
            reports.insert(address, result.unwrap_or_else(|error| Report::Unknown(error.to_string())));
        }
        reports
    }

    async fn probe(&self, address: &str) -> Result<Report, PeerClientError> {
        let (mut client, binding) = self.connect(address).await?;
        let proof = self.secret.request_proof(binding, &self.config.datacenter);
        let response = call_with_timeout(PROBE_TIMEOUT, proof, |request| client.probe(request)).await;
        let response = response.map_err(PeerClientError::Request)?;

        self.authenticate(binding, &response.mac)?;
        let Some(empty) = response.empty else { return Ok(Report::Member) };
        empty_server_from_wire(empty).map(Report::Empty).ok_or(PeerClientError::InvalidReport)
    }

    /// Requests admission from the member at `address`.
    pub async fn join(&self, address: &str, server: JoinRequest) -> Result<JoinResponse, PeerClientError> {
        let (mut client, binding) = self.connect(address).await?;
        let proof = Some(self.secret.request_proof(binding, &self.config.datacenter));
        let request = wire::SecretJoinRequest { proof, server: Some(server) };
        let response = call_with_timeout(JOIN_TIMEOUT, request, |request| client.join(request)).await;
        let response = response.map_err(PeerClientError::Request)?;

        self.authenticate(binding, &response.mac)?;
        response.admitted.ok_or(PeerClientError::EmptyResponse)
    }

    fn authenticate(&self, binding: ChannelBinding, mac: &[u8]) -> Result<(), PeerClientError> {
        let is_valid = self.secret.is_valid_response(binding, mac);
        is_valid.then_some(()).ok_or(PeerClientError::Unauthenticated)
    }

    /// Opens a channel that never reconnects, because a proof is valid for only one connection.
    async fn connect(&self, address: &str) -> Result<(FormationClient<Channel>, ChannelBinding), PeerClientError> {
        let dialed = dial_unauthenticated(self.network, self.clock, address).await;
        let (stream, binding) = dialed.map_err(PeerClientError::Dial)?;

        let stream = Mutex::new(Some(stream));
        let dial = move || ready(stream.lock().take().ok_or_else(|| io::ErrorKind::ConnectionReset.into()));
        let channel = connect(|endpoint| endpoint, dial).await.map_err(PeerClientError::Connect)?;
        Ok((FormationClient::new(channel), binding))
    }
}

/// Resolves the name of one or more servers, preferring the address family on which this server listens.
pub(super) async fn resolve(network: &dyn Network, listen: SocketAddr, name: &str) -> io::Result<Vec<SocketAddr>> {
    let mut addresses = timeout(PROBE_TIMEOUT, network.resolve(name)).await??;

    // A name may have an IPv4 and an IPv6 address for each server, while the servers listen on only one of them.
    let is_own_family = |address: &SocketAddr| address.is_ipv4() == listen.is_ipv4();
    if addresses.iter().any(is_own_family) {
        addresses.retain(is_own_family);
    }

    match addresses.len() {
        1..=ADDRESSES_PER_NAME_MAX => Ok(addresses),
        count => Err(io::Error::other(format!("the name resolves to {count} addresses"))),
    }
}

fn describe_failure(status: &Status) -> String {
    failure_reason(status).chars().filter(|character| !character.is_control()).take(ERROR_CHARACTERS_MAX).collect()
}

pub fn empty_server_to_wire(server: EmptyServer) -> wire::EmptyServer {
    wire::EmptyServer {
        node_name: server.name.to_string(),
        store_id: server.store.0.to_vec().into(),
        settings: server.settings,
        founder: server.founder.map(|founder| founder.0.to_vec().into()),
        refusal: server.refusal,
    }
}

fn empty_server_from_wire(server: wire::EmptyServer) -> Option<EmptyServer> {
    let store = |bytes: &[u8]| bytes.try_into().map(StoreId);
    Some(EmptyServer {
        name: Name::parse("node name", &server.node_name).ok()?,
        store: store(&server.store_id).ok()?,
        settings: server.settings,
        founder: server.founder.as_deref().map(store).transpose().ok()?,
        refusal: server.refusal,
    })
}
