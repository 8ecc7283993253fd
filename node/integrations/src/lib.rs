//! Integrations with external systems: the CA providers that hold root keys, the backends of wrapping keys, and the
//! identity platforms that authenticate workloads.

pub mod auth;
pub mod key_wrapping;
pub mod provider;
