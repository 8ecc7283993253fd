//! The client side of openraft's network layer. Every RPC has a timeout. Every failure is reported as `Unreachable`, so
//! that openraft backs off immediately.

use std::{
    error::Error,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use carrack_authority::id::NodeId;
use carrack_proto::raft::Message;
use futures::{Stream, StreamExt, stream};
use openraft::{
    BasicNode, OptionalSend,
    base::{BoxFuture, BoxStream},
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{
        Backoff, NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption, RaftNetworkFactory,
    },
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use super::{
    INCARNATION_KEY,
    announcements::omit_superseded,
    channels::{Client, PeerChannels},
    messages::VoteMessage,
    missing_incarnation,
    transfers::{TransferProgress, Transfers},
    wire::{Wire, decode, encode},
};
use crate::{
    incarnations::{IncarnationClaim, IncarnationTracker},
    snapshot::{Snapshot, SnapshotData, SnapshotError, Snapshots, StoredSnapshot},
    type_config::{SnapshotMeta, TypeConfig, Vote},
};

/// The factory that creates openraft's clients for other servers.
pub(crate) struct Network {
    pub(crate) channels: Arc<PeerChannels>,
    pub(crate) snapshots: Snapshots,
    /// Outgoing snapshot transfers.
    pub(crate) sending: Arc<Transfers>,
    /// Last log index of a pending purge that is blocked because a follower is still streaming those entries.
    pub(crate) purging: Arc<AtomicU64>,
    pub(crate) incarnations: Arc<IncarnationTracker>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(target, node, self.channels.connect(target, node.addr.clone()))
    }

    /// Creates a heartbeat client on the shared connection that is already open, because a new leader's first heartbeat
    /// must arrive before its voters start another election.
    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(target, node, self.channels.control(target, &node.addr))
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(target, node, self.channels.connect_for_snapshot(target, node.addr.clone()))
    }
}

impl Network {
    fn peer(&self, target: u64, node: &BasicNode, client: Client) -> Peer {
        Peer {
            node: NodeId(target),
            client,
            control: self.channels.control(target, &node.addr),
            connect_timeout: self.channels.connect_timeout(),
            stall_timeout: self.channels.snapshot_stall_timeout(),
            snapshots: self.snapshots.clone(),
            sending: self.sending.clone(),
            purging: self.purging.clone(),
            incarnations: self.incarnations.clone(),
        }
    }
}

/// openraft's client for one other server.
pub(crate) struct Peer {
    node: NodeId,
    client: Client,
    /// The shared connection to this peer, used for vote requests. openraft creates a new client for each vote, and a
    /// new connection would take two more round trips.
    control: Client,
    connect_timeout: Duration,
    stall_timeout: Duration,
    snapshots: Snapshots,
    sending: Arc<Transfers>,
    purging: Arc<AtomicU64>,
    incarnations: Arc<IncarnationTracker>,
}

/// The reason why this server aborted a log stream or a snapshot transfer to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum ReplicationAbort {
    /// The follower cannot keep up with the log and needs a snapshot.
    #[error(
        "the follower needs a snapshot: it has entries up to {matched}, but the log is being purged up to entry \
         {purging}"
    )]
    FollowerTooFarBehind {
        /// Index of the follower's last entry.
        matched: u64,
        /// Index up to which the log is being purged.
        purging: u64,
    },
    /// The snapshot transfer has stalled.
    #[error("the snapshot transfer has made no progress for {}", carrack_authority::time::format_short_duration(*.stall_timeout))]
    SnapshotStalled {
        /// The stall timeout that was exceeded.
        stall_timeout: Duration,
    },
}

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

fn unreachable<E: Error + 'static>(error: E) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

/// Waits for a response until openraft's hard timeout, and decodes it.
async fn call<T: Wire>(
    option: &RPCOption,
    response: impl Future<Output = Result<Response<Message>, Status>>,
) -> RpcResult<T> {
    let response = timeout(option.hard_ttl(), response).await.map_err(unreachable)?.map_err(unreachable)?;
    decode(response.into_inner()).map_err(unreachable)
}

/// Returns the responder's incarnation from the response metadata.
pub(super) fn responder_incarnation<T>(response: &Response<T>) -> Result<IncarnationClaim, Status> {
    let text = response.metadata().get(INCARNATION_KEY).and_then(|value| value.to_str().ok());
    text.and_then(IncarnationClaim::from_text).ok_or_else(missing_incarnation)
}

impl NetBackoff<TypeConfig> for Peer {
    /// Selects the backoff of openraft's configuration.
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

impl NetStreamAppend<TypeConfig> for Peer {
    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            // Wait for the first request before connecting, because openraft implements its backoff inside the request
            // stream.
            let Some(first) = input.next().await else { return Ok(Box::pin(stream::empty()) as _) };
            let messages = stream::iter([first]).chain(omit_superseded(input)).map(|request| encode(&request));

            // Opening a stream includes the handshake. openraft never cancels an open stream, so only the channel's
            // keepalive ends a stream to a peer that has stopped responding.
            let responses = timeout(self.connect_timeout, self.client.stream_append(messages)).await;
            let responses = responses.map_err(unreachable)?.map_err(unreachable)?;

            let claim = responder_incarnation(&responses).map_err(unreachable)?;
            self.incarnations.check_peer(self.node, Some(claim), None).await.map_err(unreachable)?;

            let node = self.node.0;
            let incarnations = self.incarnations.clone();
            let purging = self.purging.clone();
            let responses = responses.into_inner().map(move |response| {
                // A leader that has been excluded from the cluster must not commit entries, so it ends the stream.
                incarnations.check_not_excluded().map_err(unreachable)?;

                let response: StreamAppendResult<TypeConfig> = response.and_then(decode).map_err(unreachable)?;
                if let Ok(Some(last)) = &response {
                    incarnations.record_acknowledgement(node, claim.start, last.index);
                }
                check_not_left_behind(&response, purging.load(Ordering::Relaxed)).map_err(unreachable)?;
                Ok(response.map_err(Into::into))
            });
            Ok(Box::pin(responses) as _)
        })
    }
}

impl NetVote<TypeConfig> for Peer {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        call(&option, self.control.vote(encode(&VoteMessage::from(request)))).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        call(&option, self.control.pre_vote(encode(&VoteMessage::from(request)))).await
    }
}

impl NetSnapshot<TypeConfig> for Peer {
    type SnapshotData = SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let SnapshotData::Stored(stored) = snapshot.snapshot else {
            return Err(to_streaming_error(SnapshotError::Empty));
        };

        let server = self.node;
        let bytes = stored.bytes;
        let last = snapshot.meta.last_log_id.map_or(0, |last| last.index);
        let transfer = self.sending.begin(server, last, Some(bytes));
        let messages =
            self.snapshot_messages(vote, snapshot.meta, stored, transfer.progress()).map_err(to_streaming_error)?;
        tracing::info!(%server, last, bytes, "sending a snapshot to a server that is too far behind to catch up from the log");

        let stall_timeout = self.stall_timeout;
        let response = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            // The transfer has no overall deadline. It is aborted only if it stalls.
            () = transfer.wait_for_stall(stall_timeout) => Err(unreachable(ReplicationAbort::SnapshotStalled { stall_timeout })),
            response = self.client.install_snapshot(messages) => {
                response.map_err(unreachable).and_then(|response| decode(response.into_inner()).map_err(unreachable))
            }
        };

        match &response {
            Ok(_) => {
                transfer.mark_completed();
                tracing::info!(%server, last, bytes, "snapshot transfer completed");
            }
            Err(error) => tracing::warn!(%server, last, bytes, %error, "snapshot transfer failed and will be retried"),
        }
        response.map_err(|error| match error {
            RPCError::Unreachable(error) => StreamingError::Unreachable(error),
            other => StreamingError::Unreachable(Unreachable::new(&other)),
        })
    }
}

impl NetTransferLeader<TypeConfig> for Peer {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        call(&option, self.control.transfer_leader(encode(&request))).await
    }
}

impl Peer {
    /// Returns the snapshot as a stream of messages: first the vote and the snapshot metadata, then the file in chunks.
    fn snapshot_messages(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        stored: StoredSnapshot,
        progress: Arc<TransferProgress>,
    ) -> Result<impl Stream<Item = Message> + Send + 'static, SnapshotError> {
        let head = encode(&(vote, meta));

        let chunks = ReceiverStream::new(self.snapshots.stream_chunks(stored)?);
        // A read error ends the stream early. The receiver detects that the snapshot is truncated.
        let chunks = chunks.map(move |chunk| {
            let chunk =
                chunk.inspect_err(|error| tracing::error!(%error, "cannot read the snapshot file to send it")).ok()?;
            progress.add(chunk.len());
            Some(encode(&bytes::Bytes::from(chunk)))
        });
        let chunks = chunks.take_while(|chunk| std::future::ready(chunk.is_some())).filter_map(std::future::ready);

        Ok(stream::iter([head]).chain(chunks))
    }
}

fn check_not_left_behind(response: &StreamAppendResult<TypeConfig>, purging: u64) -> Result<(), ReplicationAbort> {
    match response {
        Ok(Some(matched)) if matched.index < purging => {
            Err(ReplicationAbort::FollowerTooFarBehind { matched: matched.index, purging })
        }
        _ => Ok(()),
    }
}

fn to_streaming_error(error: SnapshotError) -> StreamingError<TypeConfig> {
    StreamingError::Unreachable(Unreachable::new(&error))
}
