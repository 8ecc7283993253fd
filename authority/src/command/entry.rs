//! The Raft log entry that carries commands.

use serde::{Deserialize, Serialize};

use super::Command;
use crate::{id::NodeId, time::Timestamp};

/// One Raft log entry: a batch of proposals that are applied in order, each with its own outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The leader's time when it accepted the entry.
    pub stamp: Timestamp,
    /// The proposals. An entry without proposals only advances cluster time.
    pub proposals: Vec<Proposal>,
}

/// A command and the server that proposed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// The proposing server. For a forwarded command, the receiver sets this to the authenticated TLS peer.
    pub proposer: NodeId,
    pub command: Command,
}
