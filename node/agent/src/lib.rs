//! The per-host agent. It serves local workloads from memory, receives updates from its servers in the background, and
//! keeps serving while they are unreachable. A server uses the same leaf cache to act as the agent for its own host.
//!
//! Read the modules in this order:
//!
//! 1. [`join`] exchanges a one-time token for the agent's client certificate, which [`data_directory`] stores.
//! 2. [`server_connection`] keeps one stream open to a server, and applies its updates to the [`state_cache`].
//! 3. [`leaf_cache`] serves and renews the workloads' leaves, which [`remote_leaf_source`] has a server sign.
//! 4. [`certificate_renewal`] renews the agent's own certificate.
//! 5. [`catalog`] holds the service instances on this host, and reports them to the servers.
//! 6. [`services`] stores the registrations from the HTTP API, and runs their health checks.

pub mod catalog;
pub mod certificate_renewal;
pub mod crl_report;
pub mod data_directory;
pub mod enroll;
pub mod file_feed;
pub mod issue_error;
pub mod join;
pub mod known_revocations;
pub mod leaf_cache;
pub mod leaf_source;
pub mod live_traffic;
pub mod registration;
pub mod remote_leaf_source;
pub mod server_connection;
pub mod services;
pub mod state_cache;
pub mod stored_login;
pub mod stored_pod_state;
pub mod traffic_report;
pub mod trust_report;
