//! A client of AWS Private CA, for a root whose key AWS keeps: finds or makes the CA, has certificates signed by it, deletes it.
//! Whom to sign, and what a root must be, is decided by who calls. Empty without the feature `sdk`.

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
mod make_root;
#[cfg(feature = "sdk")]
mod patience;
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
