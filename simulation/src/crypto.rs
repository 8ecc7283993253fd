//! Deterministic implementations of carrack's cryptography traits: key generation, signing and sealing. The same seed
//! produces the same bytes. The formats are the production formats, so production code and operator tools can read the
//! output.

pub(crate) mod crl_fault;
pub mod entropy;
pub mod external_provider;
pub mod failing;
pub mod keys;
pub mod prefilter;
pub mod registry;
pub mod sealer;
pub mod verifiers;

mod age_file;
mod curves;
mod key_exchange;
mod ml_dsa;
mod rsa_pool;
mod search;
