//! Forwards HTTP requests between datacenters, and from agents to servers.

pub(crate) mod inbound;
pub(crate) mod outbound;
pub(crate) mod remote;
