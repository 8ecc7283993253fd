//! The agent of a host: it answers its workloads from memory, follows its servers in the background, and goes on without them. A server
//! plays the agent for its own machine with the same cache.

pub mod agent_source;
pub mod directory;
pub mod file_feed;
pub mod followed;
pub mod join;
pub mod leaf_cache;
pub mod leaf_source;
pub mod link;
pub mod log_limiter;
pub mod own;
pub mod registration;
pub mod report;
