//! Agents, which run next to the workloads on each host. An agent joins with a one-time token, and is identified
//! afterward by the public key that it presented.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    id::{Digest, NodeId, Revision},
    spiffe::Name,
    time::Timestamp,
};

/// Maximum number of agents in a datacenter: ten times the number of agent streams that one server accepts.
pub const AGENTS_MAX: usize = 100_000;
/// Maximum number of unused, unexpired agent tokens. It is sized for provisioning a rack of hosts at a time.
pub const AGENT_TOKENS_MAX: usize = 1_024;
/// A login for a node name with this many unused agent tokens cannot use the second half of the table.
pub const AGENT_TOKENS_PER_NODE_RESERVED: usize = 8;
/// Maximum TTL of an agent token, which limits the exposure of an unused secret.
pub const AGENT_TOKEN_TTL_MAX: Duration = Duration::from_secs(7 * 86_400);

/// Maximum number of pod agents in one Kubernetes namespace.
pub const POD_AGENTS_PER_NAMESPACE_MAX: usize = 5_000;
/// Maximum number of unused agent tokens for the pods of one Kubernetes namespace.
pub const AGENT_TOKENS_PER_NAMESPACE_MAX: usize = 256;
/// A Kubernetes namespace with this many unused agent tokens cannot use the second half of the table.
pub const AGENT_TOKENS_PER_NAMESPACE_RESERVED: usize = 8;
/// Number of unused agent tokens that a pod keeps. With only one, a delayed login would invalidate its own retry.
pub const AGENT_TOKENS_PER_POD_MAX: usize = 2;
/// The `Meta` key that marks a pod agent's login for its workload. Servers refuse the login if the pod has no agent.
pub const SIDECAR_META_KEY: &str = "carrack-sidecar";

/// Maximum number of names in one report of lagging agents. Each report is a Raft log entry, and an operator needs only
/// a few examples.
pub const LAGGING_NAMED_MAX: usize = 16;

/// A one-time token with which an agent joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentToken {
    /// The digest of the token's secret.
    pub secret: Digest,
    /// The node name that the joining agent gets.
    pub node: Name,
    pub expires_at: Timestamp,
    /// The key digest of the agent that used the token. A repeated join with the same key gets the same response.
    pub consumed: Option<Digest>,
    pub created: Revision,
}

/// The Kubernetes node on which an agent runs, according to the TokenReview at the agent's login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProvenNode {
    /// The auth method of the login. It identifies the cluster.
    pub method: Name,
    /// The agent's service account, as `namespace/name`.
    pub account: String,
    pub node: String,
}

/// The only pod that an agent may serve, according to the TokenReview at the agent's login.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProvenPod {
    /// The auth method of the login. It identifies the cluster.
    pub method: Name,
    /// The Kubernetes namespace.
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl fmt::Display for ProvenPod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Returns the node name of a pod's agent, or `None` if the pod's UID is empty or cannot be part of a name.
pub fn pod_agent_name(uid: &str) -> Option<Name> {
    Name::parse("node name", &format!("pod-{uid}")).ok().filter(|_| !uid.is_empty())
}

/// The record of an agent that has joined the datacenter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Agent {
    /// The agent's node name, unique in the datacenter.
    pub node: Name,
    /// SHA-256 of the agent's SubjectPublicKeyInfo. This digest identifies the agent, regardless of the names in its
    /// certificate.
    pub public_key: Digest,
    /// The time of the agent's most recent join.
    pub joined_at: Timestamp,
    /// The revision at which an agent with this name first joined.
    pub created: Revision,
    pub modified: Revision,
}

/// The agents of one server that are not using the latest trust bundle yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaggingAgents {
    pub count: u64,
    /// The first few names of lagging agents, in ascending order.
    pub named: Vec<Name>,
}

/// A server's recorded report of which trust bundle its agents are using.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledgement {
    /// The reporting server.
    pub node: NodeId,
    /// The revision of the latest trust bundle that all of the server's agents had.
    pub bundle: Revision,
    /// The server's agents that did not have the latest trust bundle at the time of the report.
    pub lagging: LaggingAgents,
    /// The time of the report.
    pub reported_at: Timestamp,
    pub modified: Revision,
}
