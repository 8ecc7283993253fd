//! Private keys in an HSM, over PKCS#11: finds them, makes them, and signs with them. They never leave it.
//!
//! Every call may block for as long as the HSM takes, and PKCS#11 cannot interrupt one: call from threads that may block, and limit the wait
//! there. The calls for one token run one after the other.

mod code;
mod error;
mod hsm;
mod key;
mod module;
mod pin;
mod place;
mod public;
mod search;
mod signature;
mod template;
mod token;

pub use error::HsmError;
pub use hsm::Hsm;
pub use key::HsmKey;
pub use pin::PinDefect;
pub use place::Place;
