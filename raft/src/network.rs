//! Between the servers of one datacenter: openraft's messages and our own calls over gRPC, on connections that somebody else
//! dialled, accepted and authenticated.

mod channels;
mod client;
mod leader_contact;
mod server;
mod transfers;
mod wire;

use bytes::Bytes;
use carrack_authority::{
    command::Command,
    id::{FeatureLevel, NodeId, StoreId},
    levels,
    outcome::Outcome,
};
use carrack_proto::{
    raft::Message,
    stored::{self, Kind, Schema},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tonic::Status;
use uuid::Uuid;

use self::wire::Wire;
pub(crate) use self::{
    channels::{LinkTimings, Links, known_of, was_turned_away},
    client::Network,
    leader_contact::Heard,
    transfers::Transfers,
};
pub use self::{
    server::{PeerServer, RpcService},
    transfers::Transfer,
};

/// The largest message: a batch of entries of one MiB, or one entry with the largest command, and room.
pub(crate) const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// The most commands in one forwarded batch; as many as an entry has.
pub(crate) const FORWARD_COMMANDS_MAX: usize = crate::proposer::ENTRY_PROPOSALS_MAX;

/// Metadata of every call: the sender's node id.
const NODE_KEY: &str = "carrack-node";
/// Metadata of every call: the sender's store.
const STORE_KEY: &str = "carrack-store";
/// Metadata of every call: the sender's cluster.
const CLUSTER_KEY: &str = "carrack-cluster";
/// Metadata of every call: the sender's start. Releases of the first feature level send and read none.
const START_KEY: &str = "carrack-start";
/// Metadata of every call: what the sender knows of the receiver. Metadata of a refusal: what was known of the caller.
const KNOWN_KEY: &str = "carrack-known";

/// Who this server is to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) node: NodeId,
    pub(crate) store: StoreId,
    pub(crate) cluster: Uuid,
}

/// The leader's answer to one forwarded command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Forwarded {
    /// It was applied in this entry.
    Decided(u64, Outcome),
    /// It was not proposed: that server does not lead, or is full.
    NotProposed,
    /// It may or may not be applied.
    Unknown,
}

impl Forwarded {
    /// The answer for a server that reads no more than `level`.
    fn readable_at(self, level: FeatureLevel) -> Self {
        match self {
            Self::Decided(index, outcome) => Self::Decided(index, outcome.readable_at(level)),
            answer => answer,
        }
    }
}

/// The forwarded commands.
pub(crate) fn encode_commands(commands: &[&Command]) -> Result<Bytes, stored::EncodeError> {
    stored::encode(Kind::Forward, Schema::FIRST, commands).map(Bytes::from)
}

/// The form of a message of the consensus protocol, the older one first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Spoken {
    /// openraft's own types in an envelope: what every server reads.
    Envelopes,
    /// Protobuf, since [`levels::OWN_MESSAGES`].
    Messages,
}

impl Spoken {
    /// What every server of a datacenter reads whose feature level this is.
    fn at(level: FeatureLevel) -> Self {
        if level >= levels::OWN_MESSAGES { Self::Messages } else { Self::Envelopes }
    }

    /// The form of this message, in which it is answered.
    fn of(message: &Message) -> Self {
        if message.form.is_some() { Self::Messages } else { Self::Envelopes }
    }

    fn encode<T: Serialize + Wire>(self, value: &T) -> Result<Message, stored::EncodeError> {
        match self {
            Self::Messages => Ok(wire::to_message(value)),
            Self::Envelopes => stored::encode(T::KIND, Schema::FIRST, value)
                .map(|bytes| Message { envelope: bytes.into(), form: None }),
        }
    }
}

/// The value of a message in either form.
fn decode<T: DeserializeOwned + Wire>(message: Message) -> Result<T, Status> {
    match message.form {
        Some(form) => wire::from_form(form),
        None => stored::decode(T::KIND, &message.envelope).map_err(|error| Status::invalid_argument(error.to_string())),
    }
}
