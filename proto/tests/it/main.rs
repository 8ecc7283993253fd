//! Tests of the wire and storage formats through the crate's public API.

mod commands;
mod nesting;
mod state_digest;
mod stored;
mod wan;
