//! The records of issuance: issuers, JWT-SVID signing keys, the names of services and the issuance log.
//! `state/issuance` stores them.
//!
//! The issuance log is a hash chain over every leaf ever issued, with indexes over the records of unexpired leaves.

mod chain;
mod index;
pub mod issuer;
mod keys;
pub mod leaf;
mod log;
mod pages;
mod positions;
mod record;
pub mod service_names;
#[cfg(test)]
mod tests;
pub mod trust;

pub use chain::{EMPTY_HEAD, link};
pub(crate) use log::InternedKeys;
pub use log::{BadIssuance, IssuanceLog, IssuerCounts, RestoreJob, RestoreJobResult};
pub use record::{
    BACKDATING, DEADLINE_MAX, Grant, Holder, HolderId, ISSUANCES_MAX, ISSUANCES_PER_TOKEN_MAX, Issuance,
    IssuanceRecord, RELEASE_BATCH_MAX, Review, SLOT_BYTES_MAX, ServedPod, ServiceAccount,
};
