//! TLS 1.3 between servers and towards clients. Between servers the certificate must name a server of this cluster and
//! datacenter, or on the WAN port one of another datacenter that is trusted; clients see a server certificate and show
//! none. Certificates and bundles are swapped under live listeners.
//!
//! Architecture Invariant: rustls types do not leave this module; no setting switches verification off.

pub mod acceptor;
mod agent_key;
pub mod any_server;
pub mod bundle_endpoint;
pub mod client;
pub mod clock;
mod config;
pub mod connection;
mod connection_limits;
pub mod dialer;
pub mod error;
pub mod identity;
pub mod mesh;
pub mod peer;
mod peer_policy;
pub mod raft_port;
pub mod revocable_connection;
pub mod tap;
#[cfg(test)]
mod testing;
pub mod trust;
mod verifier;
pub mod wan_dialer;
pub mod wan_port;
pub mod wan_trust;
mod wan_verifier;
pub mod workload;

use std::time::Duration;

/// How long a TLS handshake may take: Consul's.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long connecting to another server may take before its handshake: a lost SYN is sent again after 1 and 3 s.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The same for the Raft port, where the next one is tried at once: a handshake that a busy machine has begun is not given up with it.
pub const RAFT_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
