//! The record of a compromised server. It is kept until the server's issuers are revoked, its membership is removed,
//! and the roots whose keys it could unseal are replaced.

use serde::{Deserialize, Serialize};

use crate::{
    id::{NodeId, Revision},
    spiffe::Name,
    time::Timestamp,
};

/// Maximum number of compromised servers that are tracked at a time. One root rotation covers all of them.
pub const COMPROMISED_MAX: usize = 32;

/// A server that an operator has reported as compromised.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompromisedServer {
    pub datacenter: Name,
    /// The server's node ID within its datacenter.
    pub node: NodeId,
    /// The server's name, if it belonged to the primary datacenter.
    pub name: Option<Name>,
    /// A human-readable reason.
    pub reason: String,
    /// The time of the operator's report. Set by the state machine.
    pub reported_at: Timestamp,
    pub created: Revision,
}
