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
use carrack_proto::{raft::Message, stored};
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
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

use super::{
    INCARNATION_KEY, WireEncoding,
    channels::{Client, PeerChannels},
    decode,
    messages::VoteMessage,
    transfers::{TransferProgress, Transfers},
    wire::Wire,
};
use crate::{
    applied::StatePublisher,
    incarnations::{IncarnationClaim, IncarnationTracker},
    snapshot::{Snapshot, SnapshotData, SnapshotError, Snapshots, StoredSnapshot},
    type_config::{SnapshotMeta, TypeConfig, Vote},
};

/// The factory that creates openraft's clients for other servers.
pub(crate) struct Network {
    pub(crate) links: Arc<PeerChannels>,
    pub(crate) snapshots: Snapshots,
    pub(crate) published: Arc<StatePublisher>,
    /// Outgoing snapshot transfers.
    pub(crate) sending: Arc<Transfers>,
    /// Last log index of a pending purge that is blocked because a follower is still streaming those entries.
    pub(crate) purging: Arc<AtomicU64>,
    pub(crate) starts: Arc<IncarnationTracker>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(target, node, self.links.connect(target, node.addr.clone()))
    }

    /// Creates a heartbeat client on the shared connection that is already open, because a new leader's first heartbeat
    /// must arrive before its voters start another election.
    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(target, node, self.links.control(target, &node.addr))
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(target, node, self.links.connect_for_snapshot(target, node.addr.clone()))
    }
}

impl Network {
    fn peer(&self, target: u64, node: &BasicNode, client: Client) -> Peer {
        Peer {
            node: NodeId(target),
            client,
            control: self.links.control(target, &node.addr),
            connect_timeout: self.links.connect_timeout(),
            silence_max: self.links.snapshot_stall_timeout(),
            snapshots: self.snapshots.clone(),
            published: self.published.clone(),
            sending: self.sending.clone(),
            purging: self.purging.clone(),
            starts: self.starts.clone(),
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
    silence_max: Duration,
    snapshots: Snapshots,
    published: Arc<StatePublisher>,
    sending: Arc<Transfers>,
    purging: Arc<AtomicU64>,
    starts: Arc<IncarnationTracker>,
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
    #[error("the snapshot transfer has made no progress for {}", carrack_authority::time::format_short_duration(*.silence_max))]
    SnapshotStalled {
        /// The stall timeout that was exceeded.
        silence_max: Duration,
    },
}

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

fn unreachable<E: Error + 'static>(error: E) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

/// Waits for a response until openraft's hard timeout, and decodes it.
async fn call<T: DeserializeOwned + Wire>(
    option: &RPCOption,
    answer: impl Future<Output = Result<Response<Message>, Status>>,
) -> RpcResult<T> {
    let answer = timeout(option.hard_ttl(), answer).await.map_err(unreachable)?.map_err(unreachable)?;
    decode(answer.into_inner()).map_err(unreachable)
}

/// Returns the responder's incarnation from the response metadata. Releases at feature level 1 do not send it.
pub(super) fn responder_incarnation<T>(answers: &Response<T>) -> Option<IncarnationClaim> {
    IncarnationClaim::from_text(answers.metadata().get(INCARNATION_KEY)?.to_str().ok()?)
}

/// Returns the message encoding that every server can read at the current feature level.
fn current_encoding(published: &StatePublisher) -> WireEncoding {
    WireEncoding::for_level(published.current().state.cluster().feature_level())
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
            let requests = stream::iter([first]).chain(input);
            // A request that cannot be encoded ends the stream, and openraft starts another.
            let published = self.published.clone();
            let messages = requests.map(move |request| current_encoding(&published).encode(&request));
            let messages = messages.take_while(is_ok).filter_map(ok);
            // Opening a stream includes the handshake. openraft never cancels an open stream, so only the channel's
            // keepalive ends a stream to a peer that has stopped responding.
            let answers = timeout(self.connect_timeout, self.client.stream_append(messages)).await;
            let answers = answers.map_err(unreachable)?.map_err(unreachable)?;
            let shown = responder_incarnation(&answers);
            self.starts.check_peer(self.node, shown, None).await.map_err(unreachable)?;
            let (node, starts, purging) = (self.node.0, self.starts.clone(), self.purging.clone());
            let answers = answers.into_inner().map(move |answer| {
                // A leader that has been excluded from the cluster must not commit entries, so it ends the stream.
                starts.check_not_excluded().map_err(unreachable)?;
                let answer: StreamAppendResult<TypeConfig> = answer.and_then(decode).map_err(unreachable)?;
                if let (Ok(Some(last)), Some(shown)) = (&answer, shown) {
                    starts.record_acknowledgement(node, shown.start, last.index);
                }
                check_not_left_behind(&answer, purging.load(Ordering::Relaxed)).map_err(unreachable)?;
                Ok(answer.map_err(Into::into))
            });
            Ok(Box::pin(answers) as _)
        })
    }
}

impl NetVote<TypeConfig> for Peer {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        call(&option, self.control.vote(self.message(&VoteMessage::from(request))?)).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        call(&option, self.control.pre_vote(self.message(&VoteMessage::from(request))?)).await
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
        let (server, bytes) = (self.node, stored.bytes);
        let last = snapshot.meta.last_log_id.map_or(0, |last| last.index);
        let under_way = self.sending.begin(server, last, Some(bytes));
        let messages =
            self.snapshot_messages(vote, snapshot.meta, stored, under_way.progress()).map_err(to_streaming_error)?;
        tracing::info!(%server, last, bytes, "sending a snapshot to a server that is too far behind to catch up from the log");
        let silence_max = self.silence_max;
        let answer = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            // The transfer has no overall deadline. It is aborted only if it stalls.
            () = under_way.wait_for_stall(silence_max) => Err(unreachable(ReplicationAbort::SnapshotStalled { silence_max })),
            answer = self.client.install_snapshot(messages) => {
                answer.map_err(unreachable).and_then(|answer| decode(answer.into_inner()).map_err(unreachable))
            }
        };
        match &answer {
            Ok(_) => {
                under_way.mark_completed();
                tracing::info!(%server, last, bytes, "snapshot transfer completed");
            }
            Err(error) => tracing::warn!(%server, last, bytes, %error, "snapshot transfer failed and will be retried"),
        }
        answer.map_err(|error| match error {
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
        call(&option, self.control.transfer_leader(self.message(&request)?)).await
    }
}

impl Peer {
    fn message<T: Serialize + Wire>(&self, value: &T) -> RpcResult<Message> {
        current_encoding(&self.published).encode(value).map_err(unreachable)
    }

    /// Returns the snapshot as a stream of messages: first the vote and the snapshot metadata, then the file in chunks.
    fn snapshot_messages(
        &self,
        vote: Vote,
        meta: SnapshotMeta,
        stored: StoredSnapshot,
        moving: Arc<TransferProgress>,
    ) -> Result<impl Stream<Item = Message> + Send + 'static, SnapshotError> {
        let spoken = current_encoding(&self.published);
        let head = spoken.encode(&(vote, meta))?;
        let pieces = ReceiverStream::new(self.snapshots.stream_chunks(stored)?);
        // A read error ends the stream early. The receiver detects that the snapshot is truncated.
        let pieces = pieces.map(move |piece| {
            let piece =
                piece.inspect_err(|error| tracing::error!(%error, "cannot read the snapshot file to send it")).ok()?;
            moving.add(piece.len());
            spoken.encode(&bytes::Bytes::from(piece)).ok()
        });
        let pieces = pieces.take_while(|piece| std::future::ready(piece.is_some())).filter_map(std::future::ready);
        Ok(stream::iter([head]).chain(pieces))
    }
}

fn check_not_left_behind(answer: &StreamAppendResult<TypeConfig>, purging: u64) -> Result<(), ReplicationAbort> {
    match answer {
        Ok(Some(matched)) if matched.index < purging => {
            Err(ReplicationAbort::FollowerTooFarBehind { matched: matched.index, purging })
        }
        _ => Ok(()),
    }
}

fn is_ok(message: &Result<Message, stored::EncodeError>) -> std::future::Ready<bool> {
    if let Err(error) = message {
        tracing::error!(%error, "cannot encode log entries for a follower");
    }
    std::future::ready(message.is_ok())
}

fn ok(message: Result<Message, stored::EncodeError>) -> std::future::Ready<Option<Message>> {
    std::future::ready(message.ok())
}

fn to_streaming_error(error: SnapshotError) -> StreamingError<TypeConfig> {
    StreamingError::Unreachable(Unreachable::new(&error))
}
