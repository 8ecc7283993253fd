//! What carrack relies on outside of its log: the providers that hold root keys, and the platforms that vouch for workloads.

pub mod auth;
pub mod provider;
