//! Invariants of replication between datacenters.

pub(crate) mod secondary_mirrors_primary;
pub(crate) mod switchover_is_safe;
