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
pub(super) mod members;
mod one_time_tokens;
mod readers;
pub(super) mod recipients;
mod role;
mod server_certificates;
