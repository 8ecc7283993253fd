//! Auth methods: verifies the credentials with which workloads log in, and applies binding rules to the result.
//!
//! A login has two steps. First, [`jwt`] or [`kubernetes`] verifies the client's token. Then [`binding_rules`] matches
//! each rule's selector against the verified fields, and returns the identity, role or policy that the rule grants.
//! For a person, [`oidc`] performs the first step.

pub mod binding_rules;
pub mod endpoint;
pub mod http_client;
pub mod jwt;
pub mod kubernetes;
pub mod oidc;
pub mod provider_client;
pub mod selector_cache;
