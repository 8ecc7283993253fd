//! Integrations with external systems: the CA providers that hold root keys, and the identity platforms that
//! authenticate workloads.

pub mod auth;
pub mod provider;
