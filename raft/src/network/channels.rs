//! Channels to the other servers, over connections of the dial port. A channel dials when it is used, again and again, and asks
//! for the address each time.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use carrack_authority::id::NodeId;
use carrack_proto::{
    raft::{AgentsHere, Introduction, ReadClockRequest, ReadIndexRequest, raft_client::RaftClient},
    stored::v1::KnownStart,
};
use hyper_util::rt::TokioIo;
use tonic::{
    Code, ConnectError, GrpcMethod, Status,
    metadata::{Ascii, MetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint, Uri},
};

use super::{CLUSTER_KEY, Identity, KNOWN_KEY, MESSAGE_BYTES_MAX, NODE_KEY, START_KEY, STORE_KEY};
use crate::{
    incarnations::{Starts, known_from_text, known_to_text},
    ports::{Dialer, PeerDirectory},
};

/// The one call that a server makes which runs from an old copy: the others say so in their status.
const INTRODUCE: &str = "Introduce";
/// The window of one HTTP/2 stream: a batch of entries of one MiB does not wait for a round trip.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The window of one connection: some streams of that size.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

/// A client whose calls say who makes them.
pub(crate) type Client = RaftClient<InterceptedService<Channel, Credentials>>;

/// How long connections and calls may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkTimings {
    /// To connect, TLS included.
    pub(crate) connect: Duration,
    /// Between pings, and until one is answered.
    pub(crate) keep_alive: Duration,
    /// For a short call.
    pub(crate) call: Duration,
    /// The longest that nothing of a snapshot moves.
    pub(crate) snapshot_silence: Duration,
}

/// The way to the other servers.
pub(crate) struct Links {
    me: Identity,
    starts: Arc<Starts>,
    dialer: Arc<dyn Dialer>,
    directory: Arc<dyn PeerDirectory>,
    timings: LinkTimings,
    /// The channels for short calls, votes and heartbeats. Log entries and snapshots use separate channels, so they never delay these.
    control: Mutex<BTreeMap<u64, (String, Client)>>,
}

impl Links {
    pub(crate) fn new(
        me: Identity,
        starts: Arc<Starts>,
        dialer: Arc<dyn Dialer>,
        directory: Arc<dyn PeerDirectory>,
        timings: LinkTimings,
    ) -> Self {
        Self { me, starts, dialer, directory, timings, control: Mutex::default() }
    }

    /// A new channel to `node`. `address` is what the Raft membership says; the directory may know better.
    pub(crate) fn connect(self: &Arc<Self>, node: u64, address: String) -> Client {
        self.channel(node, address, self.timings.connect, self.timings.keep_alive)
    }

    /// A new channel for a snapshot. On a slow link a ping waits behind all that was sent before it.
    pub(crate) fn connect_for_snapshot(self: &Arc<Self>, node: u64, address: String) -> Client {
        self.channel(node, address, self.timings.connect, self.timings.snapshot_silence / 2)
    }

    /// A new channel that tolerates any latency up to `timeout`, whatever the election timeouts are.
    pub(crate) fn connect_for_probe(self: &Arc<Self>, node: u64, address: String, timeout: Duration) -> Client {
        self.channel(node, address, timeout, timeout)
    }

    /// The timeout for opening a connection, including the TLS handshake.
    pub(crate) fn connect_timeout(&self) -> Duration {
        self.timings.connect
    }

    /// The longest that nothing of a snapshot moves.
    pub(crate) fn snapshot_silence(&self) -> Duration {
        self.timings.snapshot_silence
    }

    fn channel(self: &Arc<Self>, node: u64, address: String, connect: Duration, keep_alive: Duration) -> Client {
        let links = self.clone();
        let dial = tower::service_fn(move |_: Uri| {
            let node = NodeId(node);
            let address = links.directory.address(node).unwrap_or_else(|| address.clone());
            let connecting = links.dialer.dial(node, &address);
            async move { Ok::<_, io::Error>(TokioIo::new(connecting.await?)) }
        });
        let endpoint = Endpoint::from_static("http://server")
            .connect_timeout(connect)
            .http2_keep_alive_interval(keep_alive)
            .keep_alive_timeout(keep_alive)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let channel = endpoint.connect_with_connector_lazy(dial);
        RaftClient::with_interceptor(channel, Credentials::new(&self.me, node, self.starts.clone()))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// The shared channel for short calls to `node`.
    pub(crate) fn control(self: &Arc<Self>, node: u64, address: &str) -> Client {
        let mut control = self.control.lock().unwrap_or_else(PoisonError::into_inner);
        match control.get(&node) {
            Some((known, client)) if known == address => client.clone(),
            _ => {
                let client = self.connect(node, address.to_owned());
                control.insert(node, (address.to_owned(), client.clone()));
                client
            }
        }
    }

    /// Asks the leader for an index to read at.
    pub(crate) async fn read_index(self: &Arc<Self>, node: u64, address: &str) -> Result<u64, Status> {
        let mut client = self.control(node, address);
        let call = client.read_index(ReadIndexRequest {});
        let answered = tokio::time::timeout(self.timings.call, call).await;
        Ok(answered.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner().index)
    }

    /// Asks a server for its clock, in milliseconds since 1970.
    pub(crate) async fn read_clock(self: &Arc<Self>, node: u64, address: &str) -> Result<u64, Status> {
        let mut client = self.control(node, address);
        let call = client.read_clock(ReadClockRequest {});
        let answered = tokio::time::timeout(self.timings.call, call).await;
        Ok(answered.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner().unix_ms)
    }

    /// Tells a server of agents, and hears of the same ones.
    pub(crate) async fn meet_agents(
        self: &Arc<Self>,
        node: u64,
        address: &str,
        here: AgentsHere,
    ) -> Result<AgentsHere, Status> {
        let mut client = self.control(node, address);
        let answered = tokio::time::timeout(self.timings.call, client.meet_agents(here)).await;
        Ok(answered.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner())
    }

    /// Tells a server which others this one knows, and hears the same.
    pub(crate) async fn introduce(
        self: &Arc<Self>,
        node: u64,
        address: &str,
        told: Introduction,
    ) -> Result<Introduction, Status> {
        let mut client = self.control(node, address);
        let answered = tokio::time::timeout(self.timings.call, client.introduce(told)).await;
        Ok(answered.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner())
    }
}

/// What the other server knew of this one, when it refused this one for an old copy.
pub(crate) fn known_of(status: &Status) -> Option<KnownStart> {
    known_from_text(status.metadata().get(KNOWN_KEY)?.to_str().ok()?)
}

/// Whether a call that ended with this status never reached the other server, or was turned away there before it did anything.
pub(crate) fn was_turned_away(status: &Status) -> bool {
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

/// The metadata that every call carries.
#[derive(Clone)]
pub(crate) struct Credentials {
    node: MetadataValue<Ascii>,
    store: MetadataValue<Ascii>,
    cluster: MetadataValue<Ascii>,
    /// Who is called.
    to: u64,
    starts: Arc<Starts>,
}

impl Credentials {
    fn new(me: &Identity, to: u64, starts: Arc<Starts>) -> Self {
        Self {
            node: value(me.node.to_string()),
            store: value(me.store.to_string()),
            cluster: value(me.cluster.to_string()),
            to,
            starts,
        }
    }
}

/// Metadata of digits, hexadecimal digits and hyphens.
pub(super) fn value(text: String) -> MetadataValue<Ascii> {
    text.parse().expect("digits, hexadecimal digits and hyphens are ASCII")
}

impl Interceptor for Credentials {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        let method = request.extensions().get::<GrpcMethod<'static>>().map(GrpcMethod::method);
        if let Some(refusal) = self.starts.refusal().filter(|_| method != Some(INTRODUCE)) {
            return Err(Status::failed_precondition(refusal));
        }
        let metadata = request.metadata_mut();
        metadata.insert(START_KEY, value(self.starts.own().to_text()));
        if let Some(known) = self.starts.known(self.to) {
            metadata.insert(KNOWN_KEY, value(known_to_text(&known)));
        }
        metadata.insert(NODE_KEY, self.node.clone());
        metadata.insert(STORE_KEY, self.store.clone());
        metadata.insert(CLUSTER_KEY, self.cluster.clone());
        Ok(request)
    }
}
