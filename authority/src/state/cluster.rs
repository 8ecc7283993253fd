//! This datacenter: its identity, role, feature level and time, and its servers and agents.
//!
//! # Invariants
//!
//! - The cluster ID, the datacenter's name and the trust domain never change after the bootstrap.
//! - The feature level never decreases, and every server supports it.
//! - Cluster time decreases only when an operator sets it back.
//! - A node ID is never assigned twice. No two servers share a name or a Raft store.
//! - A one-time token admits one key. No two agents share a key.
//! - An agent's proven node and reported feature level are deleted with its key.

mod agents;
mod clock;
pub(super) mod identity;
mod join_secrets;
mod join_tokens;
mod levels;
mod lifecycle;
pub(super) mod members;
mod one_time_tokens;
mod readers;
pub(super) mod recipients;
mod records;
mod role;
mod server_certificates;

use std::sync::Arc;

use imbl::OrdMap;

use self::identity::Cluster;
use crate::{
    acl::AccessorId,
    agent::{Agent, AgentToken, ProvenNode},
    clock::ClusterClock,
    id::{Digest, FeatureLevel, NodeId, Revision},
    join_secret::JoinSecrets,
    levels::readers::Reader,
    member::{JoinToken, Member, RemovedMember},
    spiffe::Name,
    time::Timestamp,
};

/// This datacenter's identity, role, time, servers and agents.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// `None` before the bootstrap.
    pub(super) identity: Option<Arc<Cluster>>,
    /// The name of the primary datacenter. Set only in a secondary.
    pub(super) primary: Option<Name>,
    /// The promoted datacenter that has replaced this primary.
    pub(super) superseded_by: Option<Name>,
    /// In a secondary, whether the primary has halted issuance in every datacenter.
    pub(super) is_primary_halted: bool,
    /// The cluster time of the last applied entry.
    pub(super) now: Timestamp,
    pub(super) clock: Arc<ClusterClock>,
    pub(super) next_node: u64,
    pub(super) members: OrdMap<NodeId, Arc<Member>>,
    pub(super) removed: OrdMap<NodeId, RemovedMember>,
    /// The revision at which each server was removed, if it was recorded.
    pub(super) removed_by: OrdMap<NodeId, Revision>,
    pub(super) join_tokens: OrdMap<Digest, JoinToken>,
    /// The ACL token that created each join token, if it was recorded.
    pub(super) join_token_makers: OrdMap<Digest, AccessorId>,
    /// For each server, the ACL token that created its join token.
    pub(super) admitted_by: OrdMap<NodeId, AccessorId>,
    pub(super) join_secrets: Arc<JoinSecrets>,
    pub(super) agents: OrdMap<Name, Arc<Agent>>,
    /// Agent names, indexed by public key digest.
    pub(super) agent_keys: OrdMap<Digest, Name>,
    /// The Kubernetes nodes of agents, by the digest of the agent token's secret until the agent joins, and then by
    /// its key digest.
    pub(super) proven_nodes: OrdMap<Digest, Arc<ProvenNode>>,
    pub(super) agent_tokens: OrdMap<Digest, AgentToken>,
    /// The version of `agent_tokens` that was last scanned for expired tokens, and its earliest expiry.
    pub(super) scanned_agent_tokens: Option<(OrdMap<Digest, AgentToken>, Timestamp)>,
    /// The feature level that each other datacenter or agent has reported.
    pub(super) readers: OrdMap<Reader, FeatureLevel>,
}
