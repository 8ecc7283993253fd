//! Finds, generates and signs with private keys in an HSM over PKCS#11, and encrypts with its AES keys. The keys never
//! leave the HSM.
//!
//! Start reading at [`Hsm`]. Opening it loads the vendor's library (`module`) and logs in to a token (`token`). It
//! finds key pairs with `search`, and returns each as an [`HsmKey`], which signs.
//!
//! Every call may block for as long as the HSM takes, and PKCS#11 has no way to cancel a call. Call from threads that
//! may block, and apply a timeout there. Calls to one token are serialized.

mod cipher;
mod code;
mod error;
mod hsm;
mod key;
mod module;
mod pin;
mod public;
mod search;
mod signature;
mod template;
mod token;
mod token_config;

pub use cipher::IV_BYTES;
pub use error::HsmError;
pub use hsm::Hsm;
pub use key::HsmKey;
pub use pin::PinDefect;
pub use token_config::HsmTokenConfig;
