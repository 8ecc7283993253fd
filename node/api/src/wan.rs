//! The gRPC services on the WAN port (8302), which servers of other datacenters call over mTLS.
//!
//! The client certificate identifies the caller. A request either concerns only the caller's own datacenter, or is
//! forwarded for a client and carries that client's ACL token.

mod callers;
mod crls;
mod forwarded_requests;
pub(crate) mod peer;
pub(crate) mod quotas;
mod reports;
mod revocations;
mod tables;

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, State,
    federation::DatacenterInfo,
    id::FeatureLevel,
    issuance::trust::JwtKey,
    levels::readers::{PeerTooOld, Reader},
    recovery::promotion::PromotionLimit,
    roots::{mesh::ProxyAnnouncement, partners::BundleHost},
    x509::ServerId,
};
use carrack_base::log;
use carrack_federation::{
    IssuerSigner, Log,
    ports::IssuerSigningRequest,
    primary::{self, PrimaryError},
};
use carrack_http::{
    forwarding::message::WAN_MESSAGE_BYTES_MAX,
    grpc::{PENDING_RESETS_MAX, STREAMS_PER_CONNECTION_MAX},
    rpcs::RpcStream,
};
use carrack_proto::{
    convert::{
        agent::namespaces_from_wire,
        wan::{
            MalformedMessage, cursor_from_wire, der_from_wire, der_to_wire, key_id_from_wire, name_from_wire,
            public_key_from_wire,
            rotation::{proxy_report_from_wire, rotation_progress_from_wire},
            servers_from_wire, table_from_wire,
        },
    },
    wan::{
        AnnounceRequest, AnnounceResponse, FetchCrlsRequest, FetchCrlsResponse, FindLeavesRequest, FindLeavesResponse,
        FollowRequest, FollowResponse, ForwardRevocationsRequest, ForwardRevocationsResponse, PublishJwtKeyRequest,
        PublishJwtKeyResponse, SignIssuerRequest, SignIssuerResponse, StandRequest, StandResponse, UploadCrlRequest,
        UploadCrlResponse, wan_server,
    },
};
use carrack_server::{cluster::rollback::PendingRollback, context::ServerContext, federation::wan::ReplicaLog};
use futures::StreamExt;
use tokio::sync::watch;
use tonic::{Request, Response, Status, service::interceptor::InterceptedService, transport::Server};

use self::{callers::wan_rpcs, quotas::DatacenterQuotas};
pub use self::{forwarded_requests::forwarded_request_service, reports::reports};
use crate::wan::peer::{PeerDatacenter, attach_peer_datacenter};

/// Maximum size of a request from another datacenter. It fits a forwarded client request with the largest body, path
/// and headers that the HTTP API accepts. This memory is allocated before any quota is checked.
pub(crate) const REQUEST_BYTES_MAX: usize = 256 * 1024;
/// Interval between HTTP/2 keepalive pings on an idle connection, and the timeout for each ping.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// A gRPC interceptor that attaches the caller's identity to each request.
type PeerInterceptor = fn(Request<()>) -> Result<Request<()>, Status>;

/// The dependencies of the WAN services.
pub struct WanParts {
    pub context: Arc<ServerContext>,
    pub log: Arc<ReplicaLog>,
    /// Signs issuer certificates with the root key.
    pub signer: Arc<dyn IssuerSigner>,
    /// The rate and concurrency limits of each calling datacenter.
    pub shares: Arc<DatacenterQuotas>,
    pub rollback: Arc<PendingRollback>,
    /// Becomes true when the server shuts down, which closes streams and blocking queries.
    pub stopped: watch::Receiver<bool>,
}

/// The `Wan` gRPC service: signs issuers for other datacenters, streams tables to them, and records their reports.
pub struct WanService {
    parts: WanParts,
}

impl WanService {
    pub const fn new(parts: WanParts) -> Self {
        Self { parts }
    }

    /// Returns the dependencies that all gRPC services on the WAN port share, such as the Raft log and the quotas.
    pub const fn parts(&self) -> &WanParts {
        &self.parts
    }

    fn state(&self) -> State {
        self.parts.log.state()
    }

    /// Refuses a secondary while another one may still hand back its revocation.
    fn check_not_on_hold(&self, state: &State) -> Result<(), Status> {
        self.parts.rollback.hold_reason(state).map_or(Ok(()), |reason| Err(Status::unavailable(reason)))
    }

    /// Refuses a secondary whose feature level is too low. The level is recorded first, so that `carrack status` reports
    /// the secondary, and the requests that carry no level are refused too.
    async fn check_level(&self, state: &State, peer: &ServerId, level: FeatureLevel) -> Result<(), Status> {
        if level >= FeatureLevel::OLDEST {
            return Ok(());
        }

        if !callers::is_revoked(state, peer)
            && let Err(status) = self.record_level(peer, level).await
        {
            log::info!(datacenter = %peer.datacenter, %level, reason = status.message(), "cannot record the feature \
                level of another datacenter");
        }
        Err(Status::failed_precondition(PeerTooOld::datacenter(&peer.datacenter, level).to_string()))
    }

    async fn record_level(&self, peer: &ServerId, level: FeatureLevel) -> Result<(), Status> {
        let reader = Reader::Datacenter(peer.datacenter.clone(), peer.cluster);
        let update = self.state().cluster().reader_level_update(reader, level);
        match update {
            Some(command) => self.record(command).await,
            None => Ok(()),
        }
    }

    async fn record(&self, command: Command) -> Result<(), Status> {
        record(&self.parts.log, command).await
    }
}

/// Commits a command to the Raft log, to record information that another datacenter reported about itself.
async fn record(log: &ReplicaLog, command: Command) -> Result<(), Status> {
    let outcome = log.propose(command, carrack_server::reconciler::PROPOSE_TIMEOUT).await;
    let outcome = outcome.map_err(|error| Status::unavailable(error.to_string()))?;
    outcome.into_result().map(drop).map_err(|rejection| Status::failed_precondition(rejection.to_string()))
}

/// Returns a gRPC server builder with the WAN port's limits. There is no request timeout, because streams and blocking
/// queries are long-lived.
pub fn limited_server() -> Server {
    Server::builder()
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
}

/// Wraps the service in the interceptor that identifies the caller's datacenter.
pub fn service(service: WanService) -> InterceptedService<wan_server::WanServer<WanService>, PeerInterceptor> {
    let server = wan_server::WanServer::new(service);
    let server = server.max_decoding_message_size(REQUEST_BYTES_MAX).max_encoding_message_size(WAN_MESSAGE_BYTES_MAX);
    InterceptedService::new(server, attach_peer_datacenter)
}

/// Returns the identity of the server that sent the request.
fn peer<T>(request: &Request<T>) -> Result<ServerId, Status> {
    let peer = request.extensions().get::<PeerDatacenter>();
    peer.map(|peer| peer.server.clone())
        .ok_or_else(|| Status::unauthenticated("the request has no authenticated peer identity"))
}

impl wan_server::Wan for WanService {
    type FollowStream = RpcStream<FollowResponse>;

    wan_rpcs! {
        WanService:
        sign_issuer(SignIssuerRequest) -> SignIssuerResponse;
        announce(AnnounceRequest) -> AnnounceResponse;
        stand(StandRequest) -> StandResponse;
        publish_jwt_key(PublishJwtKeyRequest) -> PublishJwtKeyResponse;
        forward_revocations(ForwardRevocationsRequest) -> ForwardRevocationsResponse;
        find_leaves(FindLeavesRequest) -> FindLeavesResponse;
        upload_crl(UploadCrlRequest) -> UploadCrlResponse;

        @open_to_revoked:
        // `check_may_read` limits the tables.
        follow(FollowRequest) -> RpcStream<FollowResponse>;
        // CRLs are public, and the datacenter's verifiers need them.
        fetch_crls(FetchCrlsRequest) -> FetchCrlsResponse;
    }
}

impl WanService {
    async fn sign_issuer(&self, request: Request<SignIssuerRequest>) -> Result<Response<SignIssuerResponse>, Status> {
        let peer = peer(&request)?;
        self.check_not_on_hold(&self.state())?;

        let message = request.into_inner();
        let signing_request = IssuerSigningRequest {
            node: carrack_authority::id::NodeId(message.node_id),
            node_name: name_from_wire("node name", &message.node_name).map_err(malformed)?,
            root: key_id_from_wire("root", &message.root).map_err(malformed)?,
            csr: der_from_wire(&message.csr),
        };

        let quota = self.parts.shares.for_datacenter(&peer.datacenter);
        let _permit = quota.try_acquire_signature()?;
        let log = &*self.parts.log;
        let signer = &*self.parts.signer;
        let signed = primary::sign_issuer(log, signer, &peer.datacenter, signing_request).await;
        let certificate = signed.map_err(|error| {
            log::info!(datacenter = %peer.datacenter, server = %peer.node, %error, "failed to sign an issuer \
                (intermediate CA) certificate for another datacenter");
            status(error)
        })?;

        log::info!(datacenter = %peer.datacenter, server = %peer.node, "signed an issuer (intermediate CA) certificate for another datacenter");
        Ok(Response::new(SignIssuerResponse { certificate: der_to_wire(&certificate) }))
    }

    async fn follow(&self, request: Request<FollowRequest>) -> Result<Response<RpcStream<FollowResponse>>, Status> {
        let peer = peer(&request)?;
        let message = request.into_inner();
        let table = table_from_wire(message.table).map_err(malformed)?;
        let from = cursor_from_wire(message.from).map_err(malformed)?;

        let state = self.state();
        callers::check_may_read(&state, &peer, table)?;
        self.check_level(&state, &peer, FeatureLevel(message.reads)).await?;
        primary::check_may_replicate(&state, &peer.datacenter).map_err(status)?;
        self.check_not_on_hold(&state)?;

        let permit = self.parts.shares.for_caller(&state, &peer).try_acquire_stream()?;
        log::debug!(datacenter = %peer.datacenter, server = %peer.node, %table, revision = %from.revision, "another \
            datacenter started replicating a state table from this datacenter");

        // The caller can be revoked while the stream is open.
        let log = self.parts.log.clone();
        let updates = primary::stream_table(log.clone(), table, from);
        let responses = tables::responses(updates, permit, self.parts.stopped.clone());
        let permitted =
            responses.map(move |response| callers::check_may_read(&log.state(), &peer, table).and(response));
        Ok(Response::new(permitted.boxed()))
    }

    async fn announce(&self, request: Request<AnnounceRequest>) -> Result<Response<AnnounceResponse>, Status> {
        let peer = peer(&request)?;
        self.parts.shares.for_datacenter(&peer.datacenter).admit_announcement()?;

        let message = request.into_inner();
        let servers = message.servers.as_ref().map(servers_from_wire);
        if let Some(servers) = servers.as_ref().filter(|servers| !servers.present.contains(&peer.node)) {
            let node = peer.node;
            let count = servers.present.len();
            let reason = format!(
                "rejected a datacenter's announcement of its servers: the sender, server {node}, is not among the \
                 {count} servers listed"
            );
            return Err(Status::failed_precondition(reason));
        }

        let facts = DatacenterInfo {
            name: peer.datacenter.clone(),
            cluster: peer.cluster,
            server_roots: message.server_roots.iter().map(|der| der_from_wire(der)).collect(),
            wan_addresses: message.wan_addresses,
        };
        self.record(Command::AnnounceDatacenter(Box::new(facts))).await?;
        if let Some(servers) = servers {
            let datacenter = peer.datacenter.clone();
            let cluster = peer.cluster;
            self.record(Command::AnnounceServersOf { datacenter, cluster, servers }).await?;
        }
        self.confirm_server_ca(&peer, &message.revoked_servers_without_ca_key).await?;

        for namespace in namespaces_from_wire(&message.deleted_namespaces).map_err(malformed)? {
            if let Some(confirmed) = self.parts.log.state().access().deletion_confirmation(&namespace, &peer.datacenter)
            {
                self.record(confirmed).await?;
            }
        }

        for key in &message.jwt_keys {
            let key = key_id_from_wire("JWT signing key", key).map_err(malformed)?;
            if let Some(confirmed) = self.parts.log.state().issuance().jwt_key_confirmation(&key, &peer.datacenter) {
                self.record(confirmed).await?;
            }
        }

        let host = BundleHost::Datacenter(peer.datacenter.clone(), peer.cluster);
        let refresh_hint = Some(Duration::from_secs(message.refresh_hint_seconds)).filter(|hint| !hint.is_zero());
        if let Some(update) = self.parts.log.state().refresh_hint_update(host, refresh_hint) {
            self.record(update).await?;
        }

        self.record_level(&peer, FeatureLevel(message.reads)).await?;
        Ok(Response::new(AnnounceResponse {}))
    }

    /// Records that the `reported` revoked servers never had a key of the server CA that `peer` has just announced.
    async fn confirm_server_ca(&self, peer: &ServerId, reported: &[u64]) -> Result<(), Status> {
        let mut servers = self.state().servers_awaiting_new_ca(&peer.datacenter);
        servers.retain(|node| reported.contains(&node.0));
        if servers.is_empty() {
            return Ok(());
        }

        let confirmation =
            PromotionLimit::ConfirmServerCa { datacenter: peer.datacenter.clone(), cluster: peer.cluster, servers };
        self.record(Command::LimitPromotion(confirmation)).await
    }

    async fn stand(&self, request: Request<StandRequest>) -> Result<Response<StandResponse>, Status> {
        let peer = peer(&request)?;
        self.parts.shares.for_datacenter(&peer.datacenter).admit_rotation_progress()?;
        primary::check_reported_level(&self.state(), &peer.datacenter).map_err(status)?;

        let mut message = request.into_inner();
        let report = proxy_report_from_wire(message.proxies.take().unwrap_or_default()).map_err(malformed)?;
        let progress = Box::new(rotation_progress_from_wire(message).map_err(malformed)?);
        let datacenter = peer.datacenter;
        let cluster = peer.cluster;

        // The proxies come first, because the progress report can let a rotation activate its root.
        if self.parts.log.state().is_new_proxy_report(&datacenter, &report) {
            let announcement = ProxyAnnouncement { datacenter: datacenter.clone(), cluster, report };
            self.record(Command::AnnounceProxies(announcement.into())).await?;
        }
        self.record(Command::AnnounceProgress { datacenter, cluster, progress }).await?;
        Ok(Response::new(StandResponse {}))
    }

    async fn publish_jwt_key(
        &self,
        request: Request<PublishJwtKeyRequest>,
    ) -> Result<Response<PublishJwtKeyResponse>, Status> {
        let peer = peer(&request)?;
        let quota = self.parts.shares.for_datacenter(&peer.datacenter);
        let _permit = quota.try_acquire_signature()?;

        let key = public_key_from_wire(&request.into_inner().public_key).map_err(malformed)?;
        self.record(Command::PublishJwtKey(Box::new(JwtKey::new(peer.datacenter, peer.node, key)))).await?;
        Ok(Response::new(PublishJwtKeyResponse {}))
    }
}

/// Returns the error sent during shutdown, which makes the caller fail over to another server.
fn shutdown_status() -> Status {
    Status::unavailable("this server is shutting down")
}

async fn wait_for_shutdown(mut stopped: watch::Receiver<bool>) {
    // An error means that the server has been dropped, which also counts as a shutdown.
    drop(stopped.wait_for(|stopped| *stopped).await);
}

fn malformed(error: MalformedMessage) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Maps a [`PrimaryError`] to a gRPC status.
fn status(error: PrimaryError) -> Status {
    match error {
        PrimaryError::Unavailable(reason) => Status::unavailable(reason),
        PrimaryError::Refused(reason) => Status::failed_precondition(reason),
    }
}
