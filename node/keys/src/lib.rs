//! A server's private keys, and the encryption of secrets to servers and recovery keys. No agent or proxy links this
//! crate.
//!
//! [`server_keys`] stores the keys, and hands out one handle for each purpose. [`sealing`] encrypts with age.

pub mod pool;
pub mod sealed_text;
pub mod sealing;
pub mod serial;
pub mod server_keys;
