//! gRPC channels to the other servers, over connections from the `Dialer`. A channel connects lazily, reconnects as
//! needed, and looks up the peer's address for each connection attempt.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use carrack_authority::id::NodeId;
use carrack_proto::{
    raft::{AgentsHere, Introduction, ReadClockRequest, ReadIndexRequest, raft_client::RaftClient},
    stored::v1::KnownIncarnation,
};
use futures::future::select_ok;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tonic::{
    Code, ConnectError, GrpcMethod, Status,
    metadata::{Ascii, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint, Uri},
};

use super::{
    CLUSTER_KEY, INCARNATION_KEY, Identity, KNOWN_INCARNATION_KEY, MESSAGE_BYTES_MAX, NODE_KEY, STORE_KEY,
    client::responder_incarnation,
};
use crate::{
    incarnations::{IncarnationClaim, IncarnationTracker, known_from_text, known_to_text},
    ports::{Dialer, PeerDirectory},
};

/// The only RPC that a server excluded from the cluster still sends, so that its peers can report the exclusion in
/// their status.
const INTRODUCE: &str = "Introduce";
/// HTTP/2 flow-control window per stream. It is large enough to send a 1 MiB batch of entries without waiting for a
/// round trip.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// HTTP/2 flow-control window per connection, enough for several full streams.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// A Raft gRPC client that adds this server's identity to every request.
pub(crate) type Client = RaftClient<InterceptedService<Channel, Credentials>>;

/// Timeouts for connections and RPCs to other servers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerTimeouts {
    /// Timeout for connecting, including the TLS handshake.
    pub(crate) connect: Duration,
    /// Interval between HTTP/2 keepalive pings, and the timeout of each ping.
    pub(crate) keep_alive: Duration,
    /// Timeout for a short RPC.
    pub(crate) call: Duration,
    /// Maximum time that a snapshot transfer may make no progress.
    pub(crate) snapshot_silence: Duration,
}

/// Creates and caches gRPC channels to the other servers.
pub(crate) struct PeerChannels {
    me: Identity,
    incarnations: Arc<IncarnationTracker>,
    dialer: Arc<dyn Dialer>,
    directory: Arc<dyn PeerDirectory>,
    timeouts: PeerTimeouts,
    /// The channels for short RPCs, votes and heartbeats. Log entries and snapshots use separate channels, so they
    /// never delay these.
    control: Mutex<BTreeMap<u64, (String, Client)>>,
}

impl PeerChannels {
    pub(crate) fn new(
        me: Identity,
        incarnations: Arc<IncarnationTracker>,
        dialer: Arc<dyn Dialer>,
        directory: Arc<dyn PeerDirectory>,
        timeouts: PeerTimeouts,
    ) -> Self {
        Self { me, incarnations, dialer, directory, timeouts, control: Mutex::default() }
    }

    /// Creates a channel to `node`. `address` comes from the Raft membership. If the peer directory has another
    /// address, the channel dials both, because either can be outdated until the next commit.
    pub(crate) fn connect(self: &Arc<Self>, node: u64, address: String) -> Client {
        self.channel(node, address, self.timeouts.connect, self.timeouts.keep_alive)
    }

    /// Creates a channel for a snapshot transfer. It has a longer keepalive timeout, because on a slow link a ping
    /// queues behind the snapshot data.
    pub(crate) fn connect_for_snapshot(self: &Arc<Self>, node: u64, address: String) -> Client {
        self.channel(node, address, self.timeouts.connect, self.timeouts.snapshot_silence / 2)
    }

    /// Creates a channel that tolerates any latency up to `timeout`, regardless of the election timeouts.
    pub(crate) fn connect_for_probe(self: &Arc<Self>, node: u64, address: String, timeout: Duration) -> Client {
        self.channel(node, address, timeout, timeout)
    }

    /// Returns the timeout for opening a connection, including the TLS handshake.
    pub(crate) fn connect_timeout(&self) -> Duration {
        self.timeouts.connect
    }

    /// Returns the maximum time that a snapshot transfer may make no progress.
    pub(crate) fn snapshot_stall_timeout(&self) -> Duration {
        self.timeouts.snapshot_silence
    }

    fn channel(self: &Arc<Self>, node: u64, address: String, connect: Duration, keep_alive: Duration) -> Client {
        let channels = self.clone();
        let dial = tower::service_fn(move |_: Uri| {
            let node = NodeId(node);
            let recorded = channels.directory.address(node).filter(|recorded| *recorded != address);
            let connecting =
                select_ok(recorded.iter().chain([&address]).map(|candidate| channels.dialer.dial(node, candidate)));
            async move { Ok::<_, io::Error>(TokioIo::new(connecting.await?.0)) }
        });

        let endpoint = Endpoint::from_static("http://server")
            .connect_timeout(connect)
            .http2_keep_alive_interval(keep_alive)
            .keep_alive_timeout(keep_alive)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);

        let channel = endpoint.connect_with_connector_lazy(dial);
        RaftClient::with_interceptor(channel, Credentials::new(&self.me, node, self.incarnations.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Returns the shared channel for short RPCs to `node`.
    pub(crate) fn control(self: &Arc<Self>, node: u64, address: &str) -> Client {
        let mut control = self.control.lock();
        match control.get(&node) {
            Some((known, client)) if known == address => client.clone(),
            _ => {
                let client = self.connect(node, address.to_owned());
                control.insert(node, (address.to_owned(), client.clone()));
                client
            }
        }
    }

    /// Requests a read index from the leader, for a linearizable read.
    pub(crate) async fn read_index(self: &Arc<Self>, node: u64, address: &str) -> Result<u64, Status> {
        let mut client = self.control(node, address);
        let call = client.read_index(ReadIndexRequest {});
        let response = tokio::time::timeout(self.timeouts.call, call).await;
        Ok(response.map_err(|_| Status::deadline_exceeded("the request timed out"))??.into_inner().index)
    }

    /// Reads a server's wall clock, in milliseconds since the Unix epoch.
    pub(crate) async fn read_clock(self: &Arc<Self>, node: u64, address: &str) -> Result<u64, Status> {
        let mut client = self.control(node, address);
        let call = client.read_clock(ReadClockRequest {});
        let response = tokio::time::timeout(self.timeouts.call, call).await;
        Ok(response.map_err(|_| Status::deadline_exceeded("the request timed out"))??.into_inner().unix_ms)
    }

    /// Returns the incarnation of the server at `address`. Returns `None` if it is unreachable.
    pub(crate) async fn read_incarnation(self: &Arc<Self>, node: u64, address: &str) -> Option<IncarnationClaim> {
        responder_incarnation(&self.control(node, address).read_clock(ReadClockRequest {}).await.ok()?).ok()
    }

    /// Sends the list of agents connected to this server to a peer. Returns those that are also connected to the peer.
    pub(crate) async fn exchange_agents(
        self: &Arc<Self>,
        node: u64,
        address: &str,
        local_agents: AgentsHere,
    ) -> Result<AgentsHere, Status> {
        let mut client = self.control(node, address);
        let response = tokio::time::timeout(self.timeouts.call, client.meet_agents(local_agents)).await;
        Ok(response.map_err(|_| Status::deadline_exceeded("the request timed out"))??.into_inner())
    }

    /// Sends this server's incarnation announcement to a peer and returns the peer's announcement.
    pub(crate) async fn exchange_announcements(
        self: &Arc<Self>,
        node: u64,
        address: &str,
        announcement: Introduction,
    ) -> Result<Introduction, Status> {
        let mut client = self.control(node, address);
        let response = tokio::time::timeout(self.timeouts.call, client.introduce(announcement)).await;
        Ok(response.map_err(|_| Status::deadline_exceeded("the request timed out"))??.into_inner())
    }
}

/// Returns the incarnation that a peer has recorded for this server. It is present in `status` if the peer rejected
/// this server as a stale copy.
pub(crate) fn known_incarnation_from_status(status: &Status) -> Option<KnownIncarnation> {
    known_from_text(status.metadata().get(KNOWN_INCARNATION_KEY)?.to_str().ok()?)
}

/// Returns `true` if the failed RPC certainly had no effect: it never reached the peer, or the peer rejected it before
/// processing it.
pub(crate) fn was_not_processed(status: &Status) -> bool {
    if matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated | Code::InvalidArgument) {
        return true;
    }

    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if error.is::<ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// A gRPC interceptor that adds this server's identity and incarnation to every request.
#[derive(Clone)]
pub(crate) struct Credentials {
    node: MetadataValue<Ascii>,
    store: MetadataValue<Ascii>,
    cluster: MetadataValue<Ascii>,
    /// Node ID of the receiver.
    to: u64,
    incarnations: Arc<IncarnationTracker>,
}

impl Credentials {
    fn new(me: &Identity, to: u64, incarnations: Arc<IncarnationTracker>) -> Self {
        Self {
            node: metadata_value(me.node.to_string()),
            store: metadata_value(me.store.to_string()),
            cluster: metadata_value(me.cluster.to_string()),
            to,
            incarnations,
        }
    }
}

/// Converts `text` to a gRPC metadata value. It must contain only decimal digits, hexadecimal digits and hyphens.
pub(super) fn metadata_value(text: String) -> MetadataValue<Ascii> {
    text.parse().expect("digits, hexadecimal digits and hyphens are ASCII")
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        let method = request.extensions().get::<GrpcMethod<'static>>().map(GrpcMethod::method);
        if let Some(refusal) = self.incarnations.exclusion_reason().filter(|_| method != Some(INTRODUCE)) {
            return Err(Status::failed_precondition(refusal));
        }

        let metadata = request.metadata_mut();
        metadata.insert(INCARNATION_KEY, metadata_value(self.incarnations.local_claim().to_text()));
        if let Some(known) = self.incarnations.known(self.to) {
            metadata.insert(KNOWN_INCARNATION_KEY, metadata_value(known_to_text(&known)));
        }
        metadata.insert(NODE_KEY, self.node.clone());
        metadata.insert(STORE_KEY, self.store.clone());
        metadata.insert(CLUSTER_KEY, self.cluster.clone());
        Ok(request)
    }
}
