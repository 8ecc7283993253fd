//! Conversions between openraft's message types and protobuf. With protobuf, a release can skip fields that a newer
//! release has added.

use bytes::Bytes;
use carrack_proto::{
    raft::{self as wire, Message, entry, message::Form, stream_append_response, transfer_response},
    stored::v1,
};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, StreamAppendError, StreamAppendResult, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteResponse,
};
use tonic::Status;

use super::messages::VoteMessage;
use crate::type_config::{
    Commands, Entry, LeaderId, LogId, Membership, SnapshotMeta, StoredMembership, TypeConfig, Vote,
    membership_from_stored, membership_to_stored,
};

/// A type that can be sent as a Raft protobuf message.
pub(super) trait Wire: Sized {
    /// Converts the value to its protobuf form.
    fn to_form(&self) -> Form;
    /// Converts from the protobuf form. Returns `None` if the message has a different type or lacks a required field.
    fn from_form(form: Form) -> Option<Self>;
}

/// The refusal of a message without a form. Only an older release sends one, while its datacenter is at feature level 1.
pub(super) const UNKNOWN_ENCODING: &str = "the Raft message uses the encoding of feature level 1, which this release \
    cannot read: run `carrack upgrade finish` on a server with 0.6.0, or upgrade every server to this release";

/// Wraps `value` in a protobuf Raft message.
pub(super) fn encode<T: Wire>(value: &T) -> Message {
    Message { form: Some(value.to_form()) }
}

/// Decodes a protobuf Raft message, or returns an `InvalidArgument` status.
pub(super) fn decode<T: Wire>(message: Message) -> Result<T, Status> {
    let form = message.form.ok_or_else(|| Status::invalid_argument(UNKNOWN_ENCODING))?;

    T::from_form(form)
        .ok_or_else(|| Status::invalid_argument("the Raft message has an unexpected type or lacks a required field"))
}

fn id_to_wire(id: &LogId) -> wire::LogId {
    wire::LogId { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

fn id_from_wire(id: wire::LogId) -> LogId {
    LogId { leader_id: LeaderId { term: id.term, node_id: id.leader }, index: id.index }
}

fn vote_to_wire(vote: &Vote) -> wire::Vote {
    wire::Vote { term: vote.leader_id.term, candidate: vote.leader_id.node_id, is_committed: vote.committed }
}

fn vote_from_wire(vote: wire::Vote) -> Vote {
    Vote { leader_id: LeaderId { term: vote.term, node_id: vote.candidate }, committed: vote.is_committed }
}

fn membership_to_wire(membership: &Membership) -> wire::Membership {
    let v1::Membership { voters, members } = membership_to_stored(membership);
    let voters = voters.into_iter().map(|nodes| wire::Voters { nodes: nodes.into_iter().collect() });
    let members = members.into_iter().map(|(node, address)| wire::Member { node, address });
    wire::Membership { voters: voters.collect(), members: members.collect() }
}

fn membership_from_wire(membership: wire::Membership) -> Option<Membership> {
    let voters = membership.voters.into_iter().map(|voters| voters.nodes.into_iter().collect());
    let members = membership.members.into_iter().map(|member| (member.node, member.address));
    membership_from_stored(v1::Membership { voters: voters.collect(), members: members.collect() }).ok()
}

fn entry_to_wire(entry: &Entry) -> wire::Entry {
    let payload = match &entry.payload {
        openraft::EntryPayload::Blank => entry::Payload::Blank(wire::Nothing {}),
        openraft::EntryPayload::Normal(commands) => entry::Payload::Commands(commands.0.clone()),
        openraft::EntryPayload::Membership(membership) => entry::Payload::Membership(membership_to_wire(membership)),
    };
    wire::Entry { id: Some(id_to_wire(&entry.log_id)), payload: Some(payload) }
}

fn entry_from_wire(entry: wire::Entry) -> Option<Entry> {
    let payload = match entry.payload? {
        entry::Payload::Blank(_) => openraft::EntryPayload::Blank,
        // Without the copy, the entry would keep the whole receive buffer alive until the log is purged.
        entry::Payload::Commands(commands) => {
            openraft::EntryPayload::Normal(Commands(Bytes::copy_from_slice(&commands)))
        }
        entry::Payload::Membership(membership) => openraft::EntryPayload::Membership(membership_from_wire(membership)?),
    };
    Some(Entry { log_id: id_from_wire(entry.id?), payload })
}

fn matched(last: Option<LogId>) -> wire::Matched {
    wire::Matched { last: last.as_ref().map(id_to_wire) }
}

impl Wire for AppendEntriesRequest<TypeConfig> {
    fn to_form(&self) -> Form {
        Form::Append(wire::AppendRequest {
            vote: Some(vote_to_wire(&self.vote)),
            previous: self.prev_log_id.as_ref().map(id_to_wire),
            entries: self.entries.iter().map(entry_to_wire).collect(),
            committed: self.leader_commit.as_ref().map(id_to_wire),
        })
    }

    fn from_form(form: Form) -> Option<Self> {
        let Form::Append(request) = form else { return None };
        Some(Self {
            vote: vote_from_wire(request.vote?),
            prev_log_id: request.previous.map(id_from_wire),
            entries: request.entries.into_iter().map(entry_from_wire).collect::<Option<_>>()?,
            leader_commit: request.committed.map(id_from_wire),
        })
    }
}

impl Wire for StreamAppendResult<TypeConfig> {
    fn to_form(&self) -> Form {
        let result = match self {
            Ok(last) => stream_append_response::Result::Matched(matched(*last)),
            Err(StreamAppendError::Conflict(id)) => stream_append_response::Result::Conflict(id_to_wire(id)),
            Err(StreamAppendError::HigherVote(vote)) => stream_append_response::Result::HigherVote(vote_to_wire(vote)),
        };
        Form::StreamAppended(wire::StreamAppendResponse { result: Some(result) })
    }

    fn from_form(form: Form) -> Option<Self> {
        let Form::StreamAppended(response) = form else { return None };
        Some(match response.result? {
            stream_append_response::Result::Matched(matched) => Ok(matched.last.map(id_from_wire)),
            stream_append_response::Result::Conflict(id) => Err(StreamAppendError::Conflict(id_from_wire(id))),
            stream_append_response::Result::HigherVote(vote) => {
                Err(StreamAppendError::HigherVote(vote_from_wire(vote)))
            }
        })
    }
}

impl Wire for VoteMessage {
    fn to_form(&self) -> Form {
        Form::Vote(wire::VoteRequest {
            vote: Some(vote_to_wire(&self.vote)),
            last: self.last_log_id.as_ref().map(id_to_wire),
            is_transfer: self.is_transfer,
        })
    }

    fn from_form(form: Form) -> Option<Self> {
        let Form::Vote(request) = form else { return None };
        let vote = vote_from_wire(request.vote?);
        let last_log_id = request.last.map(id_from_wire);
        Some(Self { vote, last_log_id, is_transfer: request.is_transfer })
    }
}

impl Wire for VoteResponse<TypeConfig> {
    fn to_form(&self) -> Form {
        Form::Voted(wire::VoteResponse {
            vote: Some(vote_to_wire(&self.vote)),
            is_granted: self.vote_granted,
            last: self.last_log_id.as_ref().map(id_to_wire),
        })
    }

    fn from_form(form: Form) -> Option<Self> {
        let Form::Voted(response) = form else { return None };
        let vote = vote_from_wire(response.vote?);
        let last_log_id = response.last.map(id_from_wire);
        Some(Self { vote, vote_granted: response.is_granted, last_log_id })
    }
}

/// The first message of a snapshot transfer: the sender's vote and the snapshot metadata.
impl Wire for (Vote, SnapshotMeta) {
    fn to_form(&self) -> Form {
        let (vote, meta) = self;
        Form::SnapshotHead(wire::SnapshotHead {
            vote: Some(vote_to_wire(vote)),
            last: meta.last_log_id.as_ref().map(id_to_wire),
            membership_at: meta.last_membership.log_id().as_ref().map(id_to_wire),
            membership: Some(membership_to_wire(meta.last_membership.membership())),
        })
    }

    fn from_form(form: Form) -> Option<Self> {
        let Form::SnapshotHead(head) = form else { return None };
        let membership = membership_from_wire(head.membership?)?;
        let meta = SnapshotMeta {
            last_log_id: head.last.map(id_from_wire),
            last_membership: StoredMembership::new(head.membership_at.map(id_from_wire), membership),
        };
        Some((vote_from_wire(head.vote?), meta))
    }
}

/// A chunk of a snapshot file.
impl Wire for Bytes {
    fn to_form(&self) -> Form {
        Form::SnapshotPiece(self.clone())
    }

    fn from_form(form: Form) -> Option<Self> {
        let Form::SnapshotPiece(piece) = form else { return None };
        Some(piece)
    }
}

impl Wire for SnapshotResponse<TypeConfig> {
    fn to_form(&self) -> Form {
        Form::SnapshotInstalled(wire::SnapshotResponse { vote: Some(vote_to_wire(&self.vote)) })
    }

    fn from_form(form: Form) -> Option<Self> {
        let Form::SnapshotInstalled(response) = form else { return None };
        Some(Self::new(vote_from_wire(response.vote?)))
    }
}

impl Wire for TransferLeaderRequest<TypeConfig> {
    fn to_form(&self) -> Form {
        Form::Transfer(wire::TransferRequest {
            from: Some(vote_to_wire(self.from_leader())),
            to: *self.to_node_id(),
            last: self.last_log_id().map(id_to_wire),
        })
    }

    fn from_form(form: Form) -> Option<Self> {
        let Form::Transfer(request) = form else { return None };
        Some(Self::new(vote_from_wire(request.from?), request.to, request.last.map(id_from_wire)))
    }
}

impl Wire for TransferLeaderResponse<TypeConfig> {
    fn to_form(&self) -> Form {
        let result = match self {
            Ok(()) => transfer_response::Result::Accepted(wire::Nothing {}),
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                let expected = Some(vote_to_wire(expected));
                let found = Some(vote_to_wire(actual));
                transfer_response::Result::VoteChanged(wire::VoteChanged { expected, found })
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                let expected = expected.as_ref().map(id_to_wire);
                let found = actual.as_ref().map(id_to_wire);
                transfer_response::Result::LogNotFlushed(wire::LogNotFlushed { expected, found })
            }
        };
        Form::Transferred(wire::TransferResponse { result: Some(result) })
    }

    fn from_form(form: Form) -> Option<Self> {
        let Form::Transferred(response) = form else { return None };
        Some(match response.result? {
            transfer_response::Result::Accepted(_) => Ok(()),
            transfer_response::Result::VoteChanged(votes) => {
                let expected = vote_from_wire(votes.expected?);
                let actual = vote_from_wire(votes.found?);
                Err(TransferLeaderError::VoteChanged { expected, actual })
            }
            transfer_response::Result::LogNotFlushed(ids) => {
                let expected = ids.expected.map(id_from_wire);
                let actual = ids.found.map(id_from_wire);
                Err(TransferLeaderError::LogNotFlushed { expected, actual })
            }
        })
    }
}

#[cfg(test)]
mod tests;
