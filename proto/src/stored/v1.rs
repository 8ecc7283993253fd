//! The persisted types of schema version 1. Until they change, the domain types in `carrack_authority` are also part of
//! schema 1.
//!
//! Existing data directories depend on this encoding. Before you change one of these types, freeze a copy of it here,
//! including the domain types that it contains, and convert from that copy.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use carrack_authority::id::StoreId;
use serde::{Deserialize, Serialize};

/// The ID of a Raft log entry: the leader that appended it and its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogId {
    /// The leader's term.
    pub term: u64,
    /// The leader's node ID.
    pub leader: u64,
    pub index: u64,
}

/// A server's Raft vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    pub term: u64,
    /// The candidate's node ID.
    pub candidate: u64,
    /// Whether a quorum has granted the vote, which makes the candidate the leader.
    pub is_committed: bool,
}

/// The Raft membership: one set of voters, or two during joint consensus.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub voters: Vec<BTreeSet<u64>>,
    /// The address of every member, including learners, by node ID.
    pub members: BTreeMap<u64, String>,
}

/// The content of a Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// A no-op, which a new leader appends as its first entry.
    Blank,
    /// The entry's state machine commands, encoded as an envelope of kind `Commands` or `AttributedCommands`.
    Commands(Bytes),
    /// A membership change.
    Membership(Membership),
}

/// A Raft log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    pub id: LogId,
    pub payload: Payload,
}

/// The content of the high-water file: the server's last vote, and how far its log is known to have been durable. A log
/// that ends earlier has lost acknowledged entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HighWater {
    /// The ID of the Raft log store that this high-water file belongs to.
    pub store: StoreId,
    /// The server's last Raft vote.
    pub vote: Option<Vote>,
    /// The last log index that was durable when the file was written.
    pub last_index: Option<u64>,
}

/// An incarnation of a server, which identifies one run of its process. Peers record it to detect a server that was
/// restored from a backup, because such a server presents a different incarnation than the one they last saw.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "ServerStart")]
pub struct Incarnation {
    /// Sequence number, starting at 1. It is incremented on restart only if another server has recorded this
    /// incarnation.
    pub number: u64,
    /// Random ID, generated when the incarnation begins.
    pub id: u64,
}

/// The latest known incarnation and log position of another server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "KnownStart")]
pub struct KnownIncarnation {
    /// The server's latest known incarnation.
    pub start: Incarnation,
    /// A committed index up to which that server's log is known to have been durable.
    pub durable_index: u64,
}

/// The content of the incarnations file (`starts`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Starts")]
pub struct StoredIncarnations {
    /// This server's latest incarnation.
    pub own: Incarnation,
    /// Whether another server has recorded this server's latest incarnation.
    pub is_announced: bool,
    /// The reason why this server is excluded from the cluster, if it is. The exclusion lasts until the server rejoins.
    pub refusal: Option<String>,
    /// The known incarnations of the other servers, by node ID.
    pub others: BTreeMap<u64, KnownIncarnation>,
}

/// The identity of a Raft log store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreIdentity {
    /// Random ID, generated when the store was created.
    pub store: StoreId,
    /// Node ID of the server that owns the store.
    pub node: u64,
}

/// The header of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHead {
    /// The last log entry that the snapshot includes.
    pub last: Option<LogId>,
    /// The log entry that set `membership`.
    pub membership_at: Option<LogId>,
    /// The Raft membership as of the snapshot.
    pub membership: Membership,
}

/// The trailer of a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotEnd {
    /// Number of records in the file.
    pub records: u64,
    /// CRC-32C of all bytes before this envelope.
    pub checksum: u32,
}
