//! A client for AWS Private CA, used when AWS holds the root key. It finds or creates the CA, issues certificates from
//! it, and deletes it. The caller decides what to sign and validates the root. The crate is empty without the `sdk`
//! feature.
//!
//! Start reading at `PrivateCa` in `private_ca`. The modules `create_root`, `issue` and `delete` each add an operation
//! to it. AWS creates CAs and certificates asynchronously, so those operations poll for their result.

#[cfg(feature = "sdk")]
mod create_root;
#[cfg(feature = "sdk")]
mod delete;
#[cfg(feature = "sdk")]
mod error;
#[cfg(feature = "sdk")]
mod http_client;
#[cfg(feature = "sdk")]
mod issue;
#[cfg(feature = "sdk")]
mod key_algorithm;
#[cfg(feature = "sdk")]
mod poll_backoff;
#[cfg(feature = "sdk")]
mod private_ca;
#[cfg(feature = "sdk")]
mod settings;

#[cfg(feature = "sdk")]
pub use self::{
    error::AwsError,
    issue::PathLength,
    key_algorithm::KeyAlgorithm,
    private_ca::{Certificate, PrivateCa},
    settings::Settings,
};
