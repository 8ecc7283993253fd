//! Auth methods: verifies the credentials with which workloads log in, and applies binding rules to the result.

pub mod binding_rules;
pub mod endpoint;
pub mod http_client;
pub mod jwt;
pub mod kubernetes;
pub mod selector_cache;
