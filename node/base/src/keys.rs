//! Generates and stores private keys, and signs with them. This module never transmits them. `carrack_keys` builds a
//! server's keys on it.

pub mod aws_lc;
pub mod public;
pub mod recipient;
pub mod secret;
pub mod signer;
pub mod store;
pub mod token_secrets;
