//! An agent's interfaces for the workloads on its host, and the assembly of an agent.
//!
//! - [`agent`] starts an agent from the components in `carrack_agent`, and stops it.
//! - [`http`] serves Consul's agent routes, and forwards other requests to a server.
//! - [`socket`] is the Unix socket, with the SPIFFE Workload API, Envoy's APIs and those of `carrack proxy`.

pub mod agent;
pub mod configured_files;
pub mod http;
pub mod socket;
