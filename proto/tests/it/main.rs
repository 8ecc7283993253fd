//! The wire and the store, seen from outside of the crate.

mod commands;
mod nesting;
mod state_digest;
mod stored;
mod wan;
