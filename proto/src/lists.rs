//! Transfers revocation lists to agents as deltas. A list is either one CRL or the revoked leaves.
//!
//! `document` encodes each kind of list as a byte string, and [`delta`] compares two versions of it. A server encodes
//! each version once as a [`SharedList`], and an agent rebuilds it in a [`ListReceiver`]. docs/internals/crls.md
//! describes the protocol.

pub mod delta;
mod document;
mod receiver;
mod shared;

use carrack_authority::{id::KeyId, x509::crl::CrlError};

pub use self::{
    receiver::{ListReceiver, ReceivedList},
    shared::{ListCursor, ListFormat, SharedList},
};
use crate::convert::wan::MalformedMessage;

/// Maximum number of deltas in one update. A stream that is further behind receives the complete list.
const DELTAS_MAX: usize = 128;

/// The reason why an agent cannot rebuild a list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListError {
    #[error("the server sent a delta for a list that this agent does not have")]
    MissingBase,
    #[error("a delta copies bytes from outside of the previous version")]
    OutOfRange,
    #[error("the update exceeds the limit of {limit} {unit}")]
    TooLarge { limit: usize, unit: &'static str },
    #[error("the list's digest differs from the server's")]
    DigestMismatch,
    #[error("the CRL belongs to root {0}, which is not in the server's trust bundle")]
    UnknownRoot(KeyId),
    #[error(transparent)]
    Crl(#[from] CrlError),
    #[error(transparent)]
    Malformed(#[from] MalformedMessage),
}

#[cfg(test)]
mod tests;
