//! TLS 1.3 between servers and for clients. Servers use mTLS: the peer must be a server of the same cluster and
//! datacenter or, on the WAN port, of another trusted datacenter. Ordinary clients verify the server and present no
//! certificate. Certificates and trust bundles are replaced without restarting listeners.
//!
//! Start reading at [`acceptor`] for incoming connections, and at [`dialer`] or [`client`] for outgoing ones. A server
//! presents its [`identity`], and verifies its peers against [`trust`] or [`wan_trust`].
//!
//! Architecture Invariant: rustls types leave this module only for the proxy's `tls` module, and no setting disables
//! verification of a carrack peer.

pub mod acceptor;
mod agent_key;
pub mod any_server;
pub mod bundle_endpoint;
pub mod channel_binding;
pub mod client;
pub mod clock;
pub mod config;
pub mod connection;
mod connection_limits;
pub mod dialer;
pub mod error;
pub mod health_check;
pub mod identity;
pub mod peer;
pub mod peer_policy;
pub mod revocable_connection;
pub mod tap;
#[cfg(test)]
mod testing;
pub mod trust;
mod verifier;
pub mod wan_dialer;
pub mod wan_trust;
mod wan_verifier;
pub mod workload;

use std::time::Duration;

/// Timeout for a TLS handshake. Consul uses the same value.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the TCP connection to another server. It allows for the retransmissions of a lost SYN after 1 s and 3 s.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the TCP connection to a Raft port. It is short because Raft retries immediately. It does not cover the
/// TLS handshake, so a busy peer still has time to complete that.
pub const RAFT_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
