//! Bootstraps a datacenter, and enrolls servers, agents and secondary datacenters with one-time tokens or the
//! shared join secret.

pub mod agent_token;
pub mod bootstrap;
pub mod federation_token;
pub mod formation_client;
pub mod formation_guards;
pub mod join;
pub mod join_primary;
pub mod join_secret;
pub mod join_token;
pub mod one_time_token;
pub mod reattach;
pub mod replacement;
