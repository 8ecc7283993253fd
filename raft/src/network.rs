//! The gRPC transport between the servers of one datacenter, for openraft's messages and carrack's own RPCs.
//! Connections are dialed, accepted and authenticated outside this crate.

mod announcements;
mod channels;
mod client;
mod leader_contact;
mod messages;
mod server;
mod transfers;
mod wire;

use bytes::Bytes;
use carrack_authority::{
    command::Command,
    id::{NodeId, StoreId},
    outcome::Outcome,
};
use carrack_proto::stored::{self, Kind, Schema};
use serde::{Deserialize, Serialize};
use tonic::Status;
use uuid::Uuid;

pub(crate) use self::{
    channels::{PeerChannels, PeerTimeouts, known_incarnation_from_status, was_not_processed},
    client::Network,
    leader_contact::LeaderContact,
    transfers::Transfers,
};
pub use self::{
    server::{PeerServer, RpcService},
    transfers::Transfer,
};

/// Maximum gRPC message size. It fits a 1 MiB batch of entries, or one entry with the largest command, with headroom.
pub(crate) const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// Maximum number of commands in one forwarded batch. It equals the limit for one log entry.
pub(crate) const FORWARD_COMMANDS_MAX: usize = crate::proposer::ENTRY_PROPOSALS_MAX;

/// gRPC metadata key for the sender's node ID, sent with every request.
const NODE_KEY: &str = "carrack-node";
/// gRPC metadata key for the sender's store ID, sent with every request.
const STORE_KEY: &str = "carrack-store";
/// gRPC metadata key for the sender's cluster ID, sent with every request.
const CLUSTER_KEY: &str = "carrack-cluster";
/// gRPC metadata key for the sender's incarnation, sent with every request.
const INCARNATION_KEY: &str = "carrack-start";
/// gRPC metadata key for the incarnation that the sender has recorded for the receiver. It is sent with requests, and
/// with the error that rejects a stale caller.
const KNOWN_INCARNATION_KEY: &str = "carrack-known";

/// The IDs that this server presents to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) node: NodeId,
    pub(crate) store: StoreId,
    pub(crate) cluster: Uuid,
}

/// The leader's result for one forwarded command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Forwarded")]
pub(crate) enum ForwardResult {
    /// The command was applied at this log index, with this outcome.
    #[serde(rename = "Decided")]
    Applied(u64, Outcome),
    /// The command was not proposed, because the receiver is not the leader or is overloaded.
    NotProposed,
    /// The command may or may not be applied.
    Unknown,
}

/// Returns the refusal of a peer that presents no incarnation, and could therefore run from an old copy of its data.
fn missing_incarnation() -> Status {
    Status::unauthenticated(format!(
        "the gRPC metadata {INCARNATION_KEY} is missing or malformed: upgrade the other server to 0.6.0 or newer"
    ))
}

/// Encodes commands for forwarding to the leader.
pub(crate) fn encode_commands(commands: &[&Command]) -> Result<Bytes, stored::EncodeError> {
    stored::encode(Kind::Forward, Schema::FIRST, commands).map(Bytes::from)
}
