//! Invariants of replication between datacenters.

pub(crate) mod secondary_mirrors_primary;
