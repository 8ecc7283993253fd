//! The changes to a node's instances that a server proposes for an agent.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{CheckOutputs, CheckStatus, Instance, InstanceKey};
use crate::{
    id::{Digest, Revision},
    outcome::Rejection,
    spiffe::Name,
};

/// The differences between an agent's report and the stored instances of its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeUpdate {
    pub node: Name,
    /// The key of the reporting agent. The update has no effect if that agent was removed or replaced.
    pub agent_key: Digest,
    /// The node's revision that the changes were computed from. The update has no effect at any other revision.
    pub based_on: Revision,
    pub address: IpAddr,
    pub changes: Vec<InstanceChange>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InstanceChange {
    Put(Box<Instance>),
    /// Sets the status of each check, in the order of the stored checks.
    SetStatuses(InstanceKey, Vec<CheckStatus>),
    Remove(InstanceKey),
    /// Sets the outputs of a stored instance's checks. Any other change to the instance deletes them.
    SetOutputs(InstanceKey, CheckOutputs),
}

impl InstanceChange {
    pub fn key(&self) -> InstanceKey {
        match self {
            Self::Put(instance) => instance.definition.key(),
            Self::SetStatuses(key, _) | Self::Remove(key) | Self::SetOutputs(key, _) => key.clone(),
        }
    }
}

/// The result of one [`NodeUpdate`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeResult {
    /// The update had no effect, because the node's instances or its agent have changed.
    Outdated,
    Applied {
        /// The node's revision after the update, or zero if it has no instances.
        revision: Revision,
        /// The changes that had no effect. A refused replacement leaves the previous instance in the catalog.
        refused: Vec<(InstanceKey, Rejection)>,
    },
}
