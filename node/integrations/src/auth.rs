//! The platforms that say who a workload is, as this server asks them.

pub(crate) mod selector_cache;
pub(crate) mod jwt;
pub(crate) mod binding_rules;
pub mod endpoint;
pub mod http_client;
pub mod kubernetes;
