//! The WAN port (8302): what servers of other datacenters may ask for. Who they are, their certificate has shown; what they may ask for
//! is about their own datacenter alone, or carries a client's own token.

mod forwarded_requests;
pub(crate) mod quotas;
mod reports;
mod tables;

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command,
    federation::DatacenterFacts,
    levels::readers::{Reader, level_from_wire},
    partners::BundleHost,
    trust::JwtKey,
    x509::ServerId,
};
use carrack_base::{
    log,
    tls::wan_port::{PeerDatacenter, name_datacenter},
};
use carrack_daemon::server::federation::wan::{ReplicaLog, WAN_MESSAGE_BYTES_MAX};
use carrack_federation::{
    IssuerSigner, Log,
    ports::IssuerAsked,
    primary::{self, PrimaryError},
};
use carrack_proto::{
    convert::{
        agent::namespaces_from_wire,
        wan::{
            BadMessage, cursor_from_wire, der_from_wire, der_to_wire, key_id_from_wire, name_from_wire,
            public_key_from_wire, rotation::standing_from_wire, servers_from_wire, table_from_wire,
        },
    },
    wan::{
        AnnounceRequest, AnnounceResponse, FollowRequest, FollowResponse, PublishJwtKeyRequest, PublishJwtKeyResponse,
        SignIssuerRequest, SignIssuerResponse, StandRequest, StandResponse, wan_server,
    },
};
use tokio::sync::watch;
use tonic::{Request, Response, Status, service::interceptor::InterceptedService, transport::Server};

use self::quotas::Shares;
pub use self::{forwarded_requests::calls, reports::reports};
use crate::{
    grpc::{PENDING_RESETS_MAX, STREAMS_PER_CONNECTION_MAX},
    rpcs::{Answers, rpcs},
};

/// The largest request of another datacenter: one of its clients' with the largest body, path and headers that the edge reads. Memory for
/// it is taken before anybody's share is asked.
pub(crate) const REQUEST_BYTES_MAX: usize = 256 * 1024;
/// How often an idle connection is probed, and how long it has to answer.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// Tells a service who sends each request.
type Named = fn(Request<()>) -> Result<Request<()>, Status>;

/// What the service needs.
pub struct WanParts {
    /// The replicated log.
    pub log: Arc<ReplicaLog>,
    /// Whoever keeps the roots' keys.
    pub signer: Arc<dyn IssuerSigner>,
    /// What each datacenter may do at once.
    pub shares: Arc<Shares>,
    /// Turns true when the server stops: what lasts ends then.
    pub stopped: watch::Receiver<bool>,
}

/// The service on one server.
pub struct WanService {
    parts: WanParts,
}

impl WanService {
    pub const fn new(parts: WanParts) -> Self {
        Self { parts }
    }

    /// What the other service of the port needs.
    pub const fn parts(&self) -> &WanParts {
        &self.parts
    }

    /// Commits what a datacenter says of itself.
    async fn record(&self, command: Command) -> Result<(), Status> {
        let outcome = self.parts.log.propose(command, carrack_daemon::server::reconciler::PROPOSE_WITHIN).await;
        let outcome = outcome.map_err(|error| Status::unavailable(error.to_string()))?;
        outcome.accepted().map(drop).map_err(|rejection| Status::failed_precondition(rejection.to_string()))
    }
}

/// A gRPC server with this port's limits. It has no limit on the time of a request: streams last, and blocking queries wait.
pub fn limited_server() -> Server {
    Server::builder()
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
}

/// The service, told who sends each request.
pub fn service(service: WanService) -> InterceptedService<wan_server::WanServer<WanService>, Named> {
    let server = wan_server::WanServer::new(service);
    let server = server.max_decoding_message_size(REQUEST_BYTES_MAX).max_encoding_message_size(WAN_MESSAGE_BYTES_MAX);
    InterceptedService::new(server, name_datacenter)
}

/// Who sends the request.
fn peer<T>(request: &Request<T>) -> Result<ServerId, Status> {
    let peer = request.extensions().get::<PeerDatacenter>();
    peer.map(|peer| peer.server.clone()).ok_or_else(|| Status::unauthenticated("the sender is not known"))
}

impl wan_server::Wan for WanService {
    type FollowStream = Answers<FollowResponse>;

    rpcs! {
        WanService:
        sign_issuer(SignIssuerRequest) -> SignIssuerResponse;
        follow(FollowRequest) -> Answers<FollowResponse>;
        announce(AnnounceRequest) -> AnnounceResponse;
        stand(StandRequest) -> StandResponse;
        publish_jwt_key(PublishJwtKeyRequest) -> PublishJwtKeyResponse;
    }
}

impl WanService {
    async fn sign_issuer(&self, request: Request<SignIssuerRequest>) -> Result<Response<SignIssuerResponse>, Status> {
        let peer = peer(&request)?;
        let message = request.into_inner();
        let asked = IssuerAsked {
            node: carrack_authority::id::NodeId(message.node_id),
            node_name: name_from_wire("node name", &message.node_name).map_err(malformed)?,
            root: key_id_from_wire("root", &message.root).map_err(malformed)?,
            csr: der_from_wire(&message.csr),
        };
        let share = self.parts.shares.of(&peer.datacenter);
        let _place = share.signature()?;
        let (log, signer) = (&*self.parts.log, &*self.parts.signer);
        let signed = primary::sign_issuer(log, signer, &peer.datacenter, asked).await;
        let certificate = signed.map_err(|error| {
            log::info!(datacenter = %peer.datacenter, server = %peer.node, %error, "no issuer was signed");
            status(error)
        })?;
        log::info!(datacenter = %peer.datacenter, server = %peer.node, "an issuer was signed");
        Ok(Response::new(SignIssuerResponse { certificate: der_to_wire(&certificate) }))
    }

    async fn follow(&self, request: Request<FollowRequest>) -> Result<Response<Answers<FollowResponse>>, Status> {
        let peer = peer(&request)?;
        let message = request.into_inner();
        let table = table_from_wire(message.table).map_err(malformed)?;
        let from = cursor_from_wire(message.from).map_err(malformed)?;
        let place = self.parts.shares.of(&peer.datacenter).stream()?;
        log::debug!(datacenter = %peer.datacenter, server = %peer.node, %table, revision = %from.revision, "a table is followed");
        let heard = primary::follow(self.parts.log.clone(), table, from, level_from_wire(message.reads));
        Ok(Response::new(tables::responses(heard, place, self.parts.stopped.clone())))
    }

    async fn announce(&self, request: Request<AnnounceRequest>) -> Result<Response<AnnounceResponse>, Status> {
        let peer = peer(&request)?;
        self.parts.shares.of(&peer.datacenter).announcement()?;
        let message = request.into_inner();
        let servers = message.servers.as_ref().map(servers_from_wire);
        if let Some(servers) = servers.as_ref().filter(|servers| !servers.present.contains(&peer.node)) {
            let (node, told) = (peer.node, servers.present.len());
            let reason = format!("server {node}, which sends this, is not among the {told} servers that it lists");
            return Err(Status::failed_precondition(reason));
        }
        let facts = DatacenterFacts {
            name: peer.datacenter.clone(),
            cluster: peer.cluster,
            server_roots: message.server_roots.iter().map(|der| der_from_wire(der)).collect(),
            wan_addresses: message.wan_addresses,
        };
        self.record(Command::AnnounceDatacenter(Box::new(facts))).await?;
        if let Some(servers) = servers {
            let (datacenter, cluster) = (peer.datacenter.clone(), peer.cluster);
            self.record(Command::AnnounceServersOf { datacenter, cluster, servers }).await?;
        }
        for namespace in namespaces_from_wire(&message.deleted_namespaces).map_err(malformed)? {
            if let Some(confirmed) = self.parts.log.state().news_of_deletion(&namespace, &peer.datacenter) {
                self.record(confirmed).await?;
            }
        }
        for key in &message.jwt_keys {
            let key = key_id_from_wire("key of JWT-SVIDs", key).map_err(malformed)?;
            if let Some(confirmed) = self.parts.log.state().news_of_jwt_key(&key, &peer.datacenter) {
                self.record(confirmed).await?;
            }
        }
        let host = BundleHost::Datacenter(peer.datacenter.clone(), peer.cluster);
        let refresh_hint = Some(Duration::from_secs(message.refresh_hint_seconds)).filter(|hint| !hint.is_zero());
        if let Some(update) = self.parts.log.state().refresh_hint_update(host, refresh_hint) {
            self.record(update).await?;
        }
        let reader = Reader::Datacenter(peer.datacenter, peer.cluster);
        if let Some(told) = self.parts.log.state().news_of_reader(reader, level_from_wire(message.reads)) {
            self.record(told).await?;
        }
        Ok(Response::new(AnnounceResponse {}))
    }

    async fn stand(&self, request: Request<StandRequest>) -> Result<Response<StandResponse>, Status> {
        let peer = peer(&request)?;
        self.parts.shares.of(&peer.datacenter).standing()?;
        let standing = Box::new(standing_from_wire(request.into_inner()).map_err(malformed)?);
        let (datacenter, cluster) = (peer.datacenter, peer.cluster);
        self.record(Command::AnnounceStanding { datacenter, cluster, standing }).await?;
        Ok(Response::new(StandResponse {}))
    }

    async fn publish_jwt_key(
        &self,
        request: Request<PublishJwtKeyRequest>,
    ) -> Result<Response<PublishJwtKeyResponse>, Status> {
        let peer = peer(&request)?;
        let share = self.parts.shares.of(&peer.datacenter);
        let _place = share.signature()?;
        let key = public_key_from_wire(&request.into_inner().public_key).map_err(malformed)?;
        // Below feature level 3 the state machine does not check this.
        let allowed = self.parts.log.state().check_may_publish_jwt_key(&peer.datacenter, peer.node);
        allowed.map_err(|rejection| Status::failed_precondition(rejection.to_string()))?;
        self.record(Command::PublishJwtKey(Box::new(JwtKey::new(peer.datacenter, peer.node, key)))).await?;
        Ok(Response::new(PublishJwtKeyResponse {}))
    }
}

/// What is said when the server stops: the other side goes to the next server.
fn stopping() -> Status {
    Status::unavailable("this server stops")
}

async fn ended(mut stopped: watch::Receiver<bool>) {
    // An error means that the server itself is gone: that is an end too.
    drop(stopped.wait_for(|stopped| *stopped).await);
}

fn malformed(error: BadMessage) -> Status {
    Status::invalid_argument(error.to_string())
}

/// The one place where the primary's refusals become gRPC's.
fn status(error: PrimaryError) -> Status {
    match error {
        PrimaryError::Unavailable(reason) => Status::unavailable(reason),
        PrimaryError::Refused(reason) => Status::failed_precondition(reason),
    }
}
