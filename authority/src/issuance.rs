//! The issuance log: a hash chain over every leaf ever issued, and indexes over the records of unexpired leaves.

mod chain;
mod index;
mod keys;
mod log;
mod pages;
mod positions;
mod record;
#[cfg(test)]
mod tests;

pub use chain::{EMPTY_HEAD, link};
pub(crate) use log::InternedKeys;
pub use log::{BadIssuance, IssuanceLog, IssuerCounts};
pub use record::{
    BACKDATING, DEADLINE_MAX, Grant, Holder, HolderId, ISSUANCES_MAX, ISSUANCES_PER_TOKEN_MAX, Issuance,
    IssuanceRecord, RELEASE_BATCH_MAX, Review, SLOT_BYTES_MAX, ServedPod, ServiceAccount,
};
