//! The gRPC service that the other servers of the datacenter call.
//!
//! The TLS layer has already authenticated the peer. In addition, each request must come from the store recorded for
//! that peer, and each Raft message must name that peer as its sender.

use std::{
    pin::Pin,
    sync::{Arc, Once},
    time::Duration,
};

use bytes::Bytes;
use carrack_authority::{
    audit::Origin,
    command::Command,
    id::{NodeId, StoreId},
};
use carrack_proto::{
    raft::{
        AgentsHere, ForwardRequest, ForwardResponse, Introduction, Message, ReadClockRequest, ReadClockResponse,
        ReadIndexRequest, ReadIndexResponse,
        raft_server::{Raft, RaftServer},
    },
    stored::{self, Kind, Schema, v1::KnownIncarnation},
};
use futures::{Stream, StreamExt, future::join_all};
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, StreamAppendResult, TransferLeaderRequest, VoteRequest};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tonic::{Request, Response, Status, Streaming};
use uuid::Uuid;

use super::{
    CLUSTER_KEY, FORWARD_COMMANDS_MAX, ForwardResult, INCARNATION_KEY, KNOWN_INCARNATION_KEY, MESSAGE_BYTES_MAX,
    NODE_KEY, STORE_KEY,
    channels::metadata_value,
    messages::VoteMessage,
    missing_incarnation,
    transfers::TransferProgress,
    wire::{UNKNOWN_ENCODING, Wire, decode, encode},
};
use crate::{
    incarnations::{IncarnationCheckError, IncarnationClaim, known_from_text, known_to_text},
    ports::PeerDirectory,
    proposer::{ProposalResult, ProposeError},
    replica::Core,
    snapshot::{ReceivedSnapshot, SnapshotData},
    type_config::{SnapshotMeta, TypeConfig, Vote},
};

/// Maximum time that this server waits for the outcome of a forwarded command.
const FORWARD_WAIT_MAX: Duration = Duration::from_secs(30);

/// The authenticated server at the other end of a connection. The TLS layer inserts it into each request's extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerServer {
    /// The node ID in the peer's certificate.
    pub node: NodeId,
}

/// The Raft gRPC service of one replica.
pub struct RpcService {
    core: Arc<Core>,
    directory: Arc<dyn PeerDirectory>,
}

type GrpcResult<T> = Result<Response<T>, Status>;
type ResponseStream = Pin<Box<dyn Stream<Item = Result<Message, Status>> + Send>>;

impl RpcService {
    pub(crate) fn server(core: Arc<Core>, directory: Arc<dyn PeerDirectory>) -> RaftServer<Self> {
        RaftServer::new(Self { core, directory })
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }

    /// Checks the caller's identity and incarnation, and returns its node ID. Checks that need the message body come
    /// later.
    fn peer<'a, T>(&'a self, request: &Request<T>) -> impl Future<Output = Result<NodeId, Status>> + Send + use<'a, T> {
        let caller = self.caller(request);
        let claim = metadata_text(request, INCARNATION_KEY).and_then(IncarnationClaim::from_text);
        let record_of_self = metadata_text(request, KNOWN_INCARNATION_KEY).and_then(known_from_text);

        async move {
            let peer = caller?;
            let claim = claim.ok_or_else(missing_incarnation)?;
            if let Some(known) = self.core.incarnations.predecessor_of(peer, &claim) {
                Box::pin(self.refuse_clone(peer, known)).await?;
            }
            self.core
                .incarnations
                .check_peer(peer, Some(claim), record_of_self)
                .await
                .map_err(incarnation_error_to_status)?;
            Ok(peer)
        }
    }

    /// Fails if the incarnation `known` of `peer` is still running. The caller is then a clone, and recording its
    /// incarnation would exclude the original. The clone excludes itself once the log has grown.
    async fn refuse_clone(&self, peer: NodeId, known: KnownIncarnation) -> Result<(), Status> {
        let address = self.core.leadership.borrow().membership.addresses.get(&peer).cloned().unwrap_or_default();
        // The caller's request must not time out while the previous address of a moved server is probed.
        let running = timeout(self.core.tuning.round_trip_max(), self.core.channels.read_incarnation(peer.0, &address));
        if running.await.ok().flatten().is_none_or(|running| running.start != known.start) {
            return Ok(());
        }

        let text = format!("server {peer} is already running, so the caller runs from a copy of its data directory");
        Err(incarnation_error_to_status(IncarnationCheckError::PeerStale { text, known }))
    }

    /// Returns the caller's node ID. Fails unless the request metadata matches the client certificate and the caller is
    /// a member with the recorded store.
    fn caller<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let peer = request.extensions().get::<PeerServer>();
        let peer = peer
            .ok_or_else(|| Status::unauthenticated("the connection was not authenticated with a server certificate"))?
            .node;

        let node: u64 = parse_metadata(request, NODE_KEY)?;
        if NodeId(node) != peer {
            let text = format!(
                "the connection is authenticated as server {peer}, but the request claims to come from server {node}"
            );
            return Err(Status::permission_denied(text));
        }

        let store: StoreId = parse_metadata(request, STORE_KEY)?;
        let cluster: Uuid = parse_metadata(request, CLUSTER_KEY)?;
        self.directory.check(peer, store, cluster).map_err(|refusal| Status::permission_denied(refusal.to_string()))?;
        Ok(peer)
    }

    async fn receive(
        &self,
        meta: SnapshotMeta,
        mut messages: Streaming<Message>,
        progress: &TransferProgress,
    ) -> Result<ReceivedSnapshot, Status> {
        let permit = self.core.receive_permits.try_acquire();
        let _permit = permit.map_err(|_| {
            Status::resource_exhausted("this server is already receiving the maximum number of snapshots")
        })?;

        let (chunks, received) = self.core.snapshots.receive(meta).map_err(internal)?;
        while let Some(message) = self.next_snapshot_message(&mut messages).await? {
            let chunk: Bytes = decode(message)?;
            progress.add(chunk.len());
            if chunks.send(chunk.into()).await.is_err() {
                break;
            }
        }
        drop(chunks);

        let received = received.await.map_err(internal)?;
        received.map_err(|error| {
            if error.is_from_newer_build() {
                (self.core.fatal)(&format!("the leader's snapshot cannot be read: {error}"));
            }
            Status::data_loss(error.to_string())
        })
    }

    /// Receives the next message of a snapshot transfer. The transfer has no overall deadline, but fails if it stalls.
    async fn next_snapshot_message(&self, messages: &mut Streaming<Message>) -> Result<Option<Message>, Status> {
        let stall_timeout = self.core.snapshot_silence;
        timeout(stall_timeout, messages.message()).await.unwrap_or_else(|_| {
            Err(Status::deadline_exceeded(format!(
                "no snapshot data has arrived for {}",
                carrack_authority::time::format_short_duration(stall_timeout)
            )))
        })
    }

    async fn forward_all(
        &self,
        peer: NodeId,
        commands: Vec<Command>,
        origins: Vec<Option<Origin>>,
        wait: Duration,
    ) -> Vec<ForwardResult> {
        let deadline = Instant::now() + wait.min(FORWARD_WAIT_MAX);
        let mut origins = origins.into_iter();
        let proposed = commands
            .into_iter()
            .map(|command| self.core.propose_forwarded(peer, command, origins.next().flatten(), deadline));
        join_all(proposed).await.into_iter().map(to_forward_result).collect()
    }
}

fn to_forward_result(proposed: Result<ProposalResult, ProposeError>) -> ForwardResult {
    match proposed {
        Ok(proposed) => ForwardResult::Applied(proposed.index, proposed.outcome),
        Err(ProposeError::OutcomeUnknown) => ForwardResult::Unknown,
        Err(_) => ForwardResult::NotProposed,
    }
}

fn metadata_text<'a, T>(request: &'a Request<T>, key: &'static str) -> Option<&'a str> {
    request.metadata().get(key).and_then(|value| value.to_str().ok())
}

/// Converts a failed incarnation check to a gRPC status. A caller that runs from a stale copy also receives the
/// incarnation recorded for it.
fn incarnation_error_to_status(reason: IncarnationCheckError) -> Status {
    let text = reason.to_string();
    match reason {
        IncarnationCheckError::LocalExcluded(_) => Status::failed_precondition(text),
        IncarnationCheckError::PeerStale { known, .. } => {
            let mut status = Status::permission_denied(text);
            status.metadata_mut().insert(KNOWN_INCARNATION_KEY, metadata_value(known_to_text(&known)));
            status
        }
        IncarnationCheckError::PersistFailed(error) => {
            tracing::warn!(error = &error as &dyn std::error::Error, "{text}");
            Status::unavailable(text)
        }
    }
}

fn parse_metadata<T, V: std::str::FromStr>(request: &Request<T>, key: &'static str) -> Result<V, Status> {
    let value = metadata_text(request, key).and_then(|text| text.parse().ok());
    value.ok_or_else(|| Status::unauthenticated(format!("the gRPC metadata {key} is missing or malformed")))
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

/// Decodes the request of `peer`. A peer that uses an unknown encoding retries without end, so only the first is logged.
fn read<T: Wire>(peer: NodeId, message: Message) -> Result<T, Status> {
    static WARNING: Once = Once::new();

    if message.form.is_none() {
        WARNING.call_once(|| tracing::warn!(from = %peer, "{UNKNOWN_ENCODING}"));
    }
    decode(message)
}

impl Core {
    /// Rejects an append if the leader's log conflicts with a committed entry, or if this server is excluded from the
    /// cluster. It runs for every message, because a stream can outlive the check made when it opened.
    async fn check_history(&self, leader: NodeId, append: &AppendEntriesRequest<TypeConfig>) -> Result<(), Status> {
        self.incarnations.check_not_excluded().map_err(incarnation_error_to_status)?;
        let Some(index) = self.find_committed_conflict(append) else { return Ok(()) };
        self.incarnations.exclude_for_log_conflict(leader, index).await;
        Err(Status::failed_precondition(format!(
            "the leader's log entry {index} conflicts with the entry that the follower has committed"
        )))
    }
}

/// Returns `message` if `vote` names the authenticated peer. This prevents a peer from impersonating another server.
fn check_sender<T>(peer: NodeId, vote: &Vote, message: T) -> Result<T, Status> {
    let sender = NodeId(vote.leader_id.node_id);
    if sender == peer {
        return Ok(message);
    }
    Err(Status::permission_denied(format!("server {peer} sent a message that claims to come from server {sender}")))
}

#[tonic::async_trait]
impl Raft for RpcService {
    type StreamAppendStream = ResponseStream;

    async fn stream_append(&self, request: Request<Streaming<Message>>) -> GrpcResult<ResponseStream> {
        let peer = self.peer(&request).await?;
        let mut messages = request.into_inner();

        let refused = Arc::new(Mutex::new(None));
        let refusal = refused.clone();
        let core = self.core.clone();

        let requests = async_stream::stream! {
            while let Some(message) = messages.next().await {
                let append = message.and_then(|message| read::<AppendEntriesRequest<TypeConfig>>(peer, message));
                let append = append.and_then(|append| {
                    let vote = append.vote;
                    check_sender(peer, &vote, append)
                });
                let append = match append {
                    Ok(append) => core.check_history(peer, &append).await.map(|()| append),
                    refused => refused,
                };
                match append {
                    Ok(append) => {
                        core.leader_contact.record(peer);
                        yield append;
                    }
                    Err(status) => {
                        *refusal.lock() = Some(status);
                        return;
                    }
                }
            }
        };

        // End the streams on shutdown. openraft notices its own shutdown only on the next message, and the leader may
        // have none to send.
        let requests = requests.take_until(self.core.stopped());
        let responses = self.core.raft.stream_append(Box::pin(requests)).take_until(self.core.stopped());

        let responses = async_stream::stream! {
            let mut responses = std::pin::pin!(responses);
            while let Some(response) = responses.next().await {
                // The released message has no conflict hint, so the leader finds the matching entry by binary search.
                let response = response.map(|response| -> StreamAppendResult<TypeConfig> { response.map_err(Into::into) });
                yield response.map_err(internal).map(|response| encode(&response));
            }
            let refused = refused.lock().take();
            if let Some(status) = refused {
                yield Err(status);
            }
        };

        let mut response: Response<ResponseStream> = Response::new(Box::pin(responses));
        response.metadata_mut().insert(INCARNATION_KEY, metadata_value(self.core.incarnations.local_claim().to_text()));
        Ok(response)
    }

    async fn vote(&self, request: Request<Message>) -> GrpcResult<Message> {
        let peer = self.peer(&request).await?;
        let vote = read::<VoteMessage>(peer, request.into_inner())?;
        let vote = check_sender(peer, &vote.vote, vote)?;

        let _no_campaign_in_between = self.core.vote_lock.lock().await;
        let current = self.core.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(internal)?;
        let response = self.core.raft.vote(vote.into_request(current)).await.map_err(internal)?;
        Ok(Response::new(encode(&response)))
    }

    async fn pre_vote(&self, request: Request<Message>) -> GrpcResult<Message> {
        let peer = self.peer(&request).await?;
        let VoteMessage { vote, last_log_id, .. } = read(peer, request.into_inner())?;
        let request = check_sender(peer, &vote, VoteRequest::new(vote, last_log_id))?;

        let mut response = self.core.raft.pre_vote(request).await.map_err(internal)?;
        response.vote_granted &= !self.core.leader_contact.is_lease_renewed(self.core.tuning.election_max);
        Ok(Response::new(encode(&response)))
    }

    async fn install_snapshot(&self, request: Request<Streaming<Message>>) -> GrpcResult<Message> {
        let peer = self.peer(&request).await?;
        let mut messages = request.into_inner();
        let head = self.next_snapshot_message(&mut messages).await?;
        let head = head.ok_or_else(|| Status::invalid_argument("the snapshot stream is empty"))?;
        let (vote, meta) = read::<(Vote, SnapshotMeta)>(peer, head)?;
        check_sender(peer, &vote, ())?;

        let last = meta.last_log_id.map_or(0, |last| last.index);
        let transfer = self.core.receiving.begin(peer, last, None);
        let received = self.receive(meta.clone(), messages, &transfer.progress()).await;
        let received = received.inspect_err(|status| {
            tracing::warn!(from = %peer, last, reason = status.message(), "received an incomplete snapshot; the leader will send it again");
        })?;

        let snapshot = openraft::Snapshot { meta, snapshot: SnapshotData::Received(Box::new(received)) };
        let response: SnapshotResponse<TypeConfig> =
            self.core.raft.install_full_snapshot(vote, snapshot).await.map_err(internal)?;
        Ok(Response::new(encode(&response)))
    }

    async fn transfer_leader(&self, request: Request<Message>) -> GrpcResult<Message> {
        let peer = self.peer(&request).await?;
        let transfer = read::<TransferLeaderRequest<TypeConfig>>(peer, request.into_inner())?;
        let from = *transfer.from_leader();
        let transfer = check_sender(peer, &from, transfer)?;

        let response = self.core.raft.handle_transfer_leader(transfer).await.map_err(internal)?;
        Ok(Response::new(encode(&response)))
    }

    async fn forward(&self, request: Request<ForwardRequest>) -> GrpcResult<ForwardResponse> {
        let peer = self.peer(&request).await?;
        let ForwardRequest { commands, wait_ms, origins } = request.into_inner();

        let commands: Vec<Command> =
            stored::decode(Kind::Forward, &commands).map_err(|error| Status::invalid_argument(error.to_string()))?;
        if commands.len() > FORWARD_COMMANDS_MAX {
            let text =
                format!("the request forwards {} commands, but the limit is {FORWARD_COMMANDS_MAX}", commands.len());
            return Err(Status::invalid_argument(text));
        }
        if !commands.iter().all(Command::is_forwardable) {
            return Err(Status::permission_denied(
                "the request contains a command that only the leader may propose, and that cannot be forwarded",
            ));
        }

        let origins = if origins.is_empty() { Ok(Vec::new()) } else { stored::decode(Kind::Origins, &origins) };
        let origins = origins.map_err(|error| Status::invalid_argument(error.to_string()))?;

        let results = self.forward_all(peer, commands, origins, Duration::from_millis(wait_ms.into())).await;
        let outcomes = stored::encode(Kind::Outcomes, Schema::FIRST, &results).map_err(internal)?;
        Ok(Response::new(ForwardResponse { outcomes: outcomes.into() }))
    }

    async fn read_index(&self, request: Request<ReadIndexRequest>) -> GrpcResult<ReadIndexResponse> {
        self.peer(&request).await?;
        let index = self.core.local_read_index().await;
        let index = index.ok_or_else(|| Status::failed_precondition("this server is not the leader"))?;
        Ok(Response::new(ReadIndexResponse { index }))
    }

    async fn read_clock(&self, request: Request<ReadClockRequest>) -> GrpcResult<ReadClockResponse> {
        // `refuse_clone` sends this RPC, so it must not start another probe. It records no new incarnation either.
        let peer = self.caller(&request)?;
        let incarnations = &self.core.incarnations;
        let claim = metadata_text(&request, INCARNATION_KEY).and_then(IncarnationClaim::from_text);
        let claim = claim.filter(|claim| incarnations.predecessor_of(peer, claim).is_none());
        let record_of_self = metadata_text(&request, KNOWN_INCARNATION_KEY).and_then(known_from_text);
        incarnations.check_peer(peer, claim, record_of_self).await.map_err(incarnation_error_to_status)?;

        let mut response = Response::new(ReadClockResponse { unix_ms: self.core.wall_clock.now().0 });
        response.metadata_mut().insert(INCARNATION_KEY, metadata_value(incarnations.local_claim().to_text()));
        Ok(response)
    }

    async fn meet_agents(&self, request: Request<AgentsHere>) -> GrpcResult<AgentsHere> {
        self.peer(&request).await?;
        let registry = self.core.agents.get();
        let registry = registry.ok_or_else(|| Status::unavailable("this server is still starting"))?;
        Ok(Response::new(registry.find_cloned_agents(request.into_inner())))
    }

    async fn introduce(&self, request: Request<Introduction>) -> GrpcResult<Introduction> {
        let peer = self.peer(&request).await?;
        self.core
            .incarnations
            .receive_announcement(peer, request.into_inner())
            .await
            .map_err(|error| incarnation_error_to_status(error.into()))?;
        Ok(Response::new(self.core.incarnations.announcement()))
    }
}
