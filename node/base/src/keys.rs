//! Generates, stores and seals (encrypts) private keys, and signs with them. No other module holds private key bytes,
//! and this module never transmits them.

pub mod aws_lc;
pub mod pool;
pub mod public;
pub mod sealed_text;
pub mod sealing;
pub mod secret;
pub mod serial;
pub mod server_keys;
pub mod signer;
pub mod store;
pub mod token_secrets;
