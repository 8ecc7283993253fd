//! Host-level building blocks for every carrack process: configuration, the data directory, keys, TLS, sockets, logging
//! and metrics.
//!
//! A server loads its settings with [`config`], locks its [`data_directory`], and reads its private keys through
//! [`keys`]. Its connections go through [`network`] and [`tls`], and it reports through [`telemetry`]. Start reading at
//! [`config`] and [`tls`].
//!
//! The agent and `carrack leaf get --renew` share [`leaf_files`], [`crl_subscriptions`] and [`loaded_trust`], which
//! deliver certificates and CRLs to other programs. Untrusted input is parsed by [`input_file`], [`json_body`], [`jwt`]
//! and [`expression`]. [`limits`] keeps one tenant from exhausting a shared resource.

pub mod address;
pub mod cgroup;
pub mod config;
pub mod crl_subscriptions;
pub mod data_directory;
pub mod expression;
pub mod file_worker;
pub mod grpc_client;
pub mod grpc_probe;
pub mod http_date;
pub mod http_probe;
pub mod http_proxy;
pub mod identifiers;
pub mod input_file;
pub mod jitter;
pub mod json_body;
pub mod jwt;
pub mod keys;
pub mod leaf_files;
pub mod limits;
pub mod live_traffic;
pub mod loaded_trust;
pub mod local_sockets;
pub mod log;
pub mod log_limiter;
pub mod network;
pub mod open_files;
mod os;
mod private_files;
pub mod system;
pub mod telemetry;
pub mod terminal_text;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod toml_limits;
pub mod transparent;
