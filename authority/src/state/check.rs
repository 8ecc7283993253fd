//! Validation helpers that several commands share. None of them modifies the state.

use crate::{
    id::{NodeId, Revision},
    key::Der,
    outcome::Rejection,
};

/// Compare-and-set check: fails if the record's revision differs from the one that the proposer read.
pub(super) fn unchanged(what: impl Into<String>, expected: Revision, found: Revision) -> Result<(), Rejection> {
    if expected == found { Ok(()) } else { Err(Rejection::Conflict { what: what.into(), expected, found }) }
}

/// Checks that a command about a server was proposed by that same server.
pub(super) fn proposed_by_self(node: NodeId, proposer: NodeId) -> Result<(), Rejection> {
    if node == proposer { Ok(()) } else { Err(Rejection::WrongProposer { node, proposer }) }
}

/// Checks that one more item fits within `limit`.
pub(super) fn has_capacity(what: &str, count: usize, limit: usize) -> Result<(), Rejection> {
    if count < limit { Ok(()) } else { Err(Rejection::LimitReached { what: what.into(), limit: limit as u64 }) }
}

/// Checks that `count` does not exceed `limit`.
pub(super) fn at_most(what: &str, count: usize, limit: usize) -> Result<(), Rejection> {
    if count <= limit { Ok(()) } else { Err(Rejection::LimitReached { what: what.into(), limit: limit as u64 }) }
}

/// Checks that a string is at most `bytes_max` bytes long.
pub(super) fn text(what: &str, value: &str, bytes_max: usize) -> Result<(), Rejection> {
    if value.len() <= bytes_max {
        return Ok(());
    }
    Err(invalid(what, format!("the value is {} bytes long, but at most {bytes_max} are allowed", value.len())))
}

/// Checks that a DER value is not empty and is at most `bytes_max` bytes long.
pub(super) fn der(what: &str, value: &Der, bytes_max: usize) -> Result<(), Rejection> {
    let bytes = value.as_bytes().len();
    let reason = || format!("the DER encoding is {bytes} bytes long, but must be 1 to {bytes_max} bytes");
    if (1..=bytes_max).contains(&bytes) { Ok(()) } else { Err(invalid(what, reason())) }
}

pub(super) fn not_found(what: impl Into<String>) -> Rejection {
    Rejection::NotFound { what: what.into() }
}

pub(super) fn invalid(what: impl Into<String>, reason: impl Into<String>) -> Rejection {
    Rejection::Invalid { what: what.into(), reason: reason.into() }
}
