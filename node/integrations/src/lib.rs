//! Integrations with external systems: the CA providers that hold root keys, the backends of wrapping keys, and the
//! identity platforms that authenticate workloads.
//!
//! - [`provider`]: start at the `CaProvider` trait. `Providers` finds the implementation that holds a root's key.
//! - [`key_wrapping`]: start at the `KeyWrapper` trait, which encrypts and decrypts a server's data key.
//! - [`auth`]: the identity platforms.

pub mod auth;
pub mod key_wrapping;
pub mod provider;
