//! The agent of a host: it answers its workloads from memory, follows its servers in the background, and goes on without them. A server
//! plays the agent for its own machine with the same cache.

pub mod certificate_renewal;
pub mod data_directory;
pub mod file_feed;
pub mod join;
pub mod leaf_cache;
pub mod leaf_source;
pub mod log_limiter;
pub mod registration;
pub mod remote_leaf_source;
pub mod server_connection;
pub mod state_cache;
pub mod traffic_report;
