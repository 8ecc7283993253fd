//! Consul's routes for prepared queries. Each datacenter stores its own queries.

pub(crate) mod definitions;
pub(crate) mod execute;
mod failover;
