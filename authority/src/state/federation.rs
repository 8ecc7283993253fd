//! The other datacenters and trust domains, and a secondary's progress in replicating the primary.
//!
//! # Invariants
//!
//! - Names and cluster IDs are unique among the datacenters, including this one.
//! - A federation token admits one cluster. A report is accepted only with the cluster ID that was admitted.
//! - A server list exists only for a known datacenter.
//! - An update is applied only if it comes from the primary and continues at the cursor of its table.
//! - The deletion of a federated bundle leaves a tombstone.

mod admission;
pub(super) mod bundles;
pub(super) mod datacenters;
mod progress;
mod replication;
