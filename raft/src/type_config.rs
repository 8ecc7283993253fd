//! carrack's type configuration for openraft, and conversions to and from the stored forms. These types are private to
//! this crate.

use std::{collections::BTreeMap, fmt};

use bytes::Bytes;
use carrack_authority::outcome::Outcome;
use carrack_proto::stored::v1;
use openraft::{BasicNode, OptionalSend, alias, errors::NodeNotFound, impls, raft::responder::Responder};

use crate::runtime::Runtime;

/// openraft's type parameters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Commands;
    type R = EntryOutcomes;
    type NodeId = u64;
    type Node = BasicNode;
    type Term = u64;
    type LeaderId = impls::leader_id_adv::LeaderId<u64, u64>;
    type Vote = impls::Vote<Self::LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<u64, BasicNode>;
    type Payload = openraft::EntryPayload<Self::D, Membership>;
    type Entry = openraft::Entry<Self::LeaderId, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Completion<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = impls::BoxedErrorSource;
}

/// The ID of a Raft log entry.
pub(crate) type LogId = alias::LogIdOf<TypeConfig>;
/// A Raft log entry.
pub(crate) type Entry = alias::EntryOf<TypeConfig>;
/// A Raft vote.
pub(crate) type Vote = alias::VoteOf<TypeConfig>;
/// A term and the node ID of its leader.
pub(crate) type LeaderId = alias::LeaderIdOf<TypeConfig>;
/// A membership and the ID of the log entry that set it.
pub(crate) type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
/// The voters and learners of the cluster.
pub(crate) type Membership = openraft::Membership<u64, BasicNode>;
/// openraft's snapshot metadata.
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;

/// The commands of a log entry, as an envelope of kind `Commands`. They are encoded once, and the same bytes are
/// written to disk and sent to peers.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Commands(pub(crate) Bytes);

impl fmt::Debug for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Commands({} bytes)", self.0.len())
    }
}

impl fmt::Display for Commands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes of commands", self.0.len())
    }
}

/// The result of applying a log entry: one outcome per command, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryOutcomes {
    pub(crate) outcomes: Vec<Outcome>,
}

/// A responder that passes the result of a write to a closure, so that no task has to wait for the entry.
pub(crate) struct Completion<T>(Box<dyn FnOnce(T) + Send>);

impl<T> Completion<T> {
    /// Creates a responder that calls `then`. If openraft stops first, `then` is dropped without being called.
    pub(crate) fn new(then: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(then))
    }
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for Completion<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

pub(crate) fn log_id_to_stored(id: &LogId) -> v1::LogId {
    v1::LogId { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

pub(crate) fn log_id_from_stored(id: v1::LogId) -> LogId {
    LogId { leader_id: LeaderId { term: id.term, node_id: id.leader }, index: id.index }
}

pub(crate) fn vote_to_stored(vote: &Vote) -> v1::Vote {
    v1::Vote { term: vote.leader_id.term, candidate: vote.leader_id.node_id, is_committed: vote.committed }
}

pub(crate) fn vote_from_stored(vote: v1::Vote) -> Vote {
    Vote { leader_id: LeaderId { term: vote.term, node_id: vote.candidate }, committed: vote.is_committed }
}

pub(crate) fn entry_to_stored(entry: &Entry) -> v1::LogEntry {
    let payload = match &entry.payload {
        openraft::EntryPayload::Blank => v1::Payload::Blank,
        openraft::EntryPayload::Normal(commands) => v1::Payload::Commands(commands.0.clone()),
        openraft::EntryPayload::Membership(membership) => v1::Payload::Membership(membership_to_stored(membership)),
    };
    v1::LogEntry { id: log_id_to_stored(&entry.log_id), payload }
}

/// Converts a stored entry to openraft's type. Fails if it contains an invalid membership.
pub(crate) fn entry_from_stored(entry: v1::LogEntry) -> Result<Entry, NodeNotFound<u64>> {
    let payload = match entry.payload {
        v1::Payload::Blank => openraft::EntryPayload::Blank,
        v1::Payload::Commands(bytes) => openraft::EntryPayload::Normal(Commands(bytes)),
        v1::Payload::Membership(membership) => openraft::EntryPayload::Membership(membership_from_stored(membership)?),
    };
    Ok(Entry { log_id: log_id_from_stored(entry.id), payload })
}

pub(crate) fn membership_to_stored(membership: &Membership) -> v1::Membership {
    v1::Membership {
        voters: membership.get_joint_config().clone(),
        members: membership.nodes().map(|(id, node)| (*id, node.addr.clone())).collect(),
    }
}

/// Converts a stored membership to openraft's type. Fails if it is invalid.
pub(crate) fn membership_from_stored(membership: v1::Membership) -> Result<Membership, NodeNotFound<u64>> {
    let members: BTreeMap<u64, BasicNode> =
        membership.members.into_iter().map(|(id, address)| (id, BasicNode { addr: address })).collect();
    Membership::new(membership.voters, members)
}

/// Returns the size of an entry's commands in bytes.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        openraft::EntryPayload::Normal(commands) => commands.0.len(),
        openraft::EntryPayload::Blank | openraft::EntryPayload::Membership(_) => 0,
    }
}
