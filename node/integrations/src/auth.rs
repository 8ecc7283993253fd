//! The platforms that say who a workload is, as this server asks them.

pub mod endpoint;
pub mod http_client;
pub mod kubernetes;
