//! The roots of the mesh CA and the server CA: their configuration, rotation and cross-signatures, and the reports on
//! which parties trust them.
//!
//! # Invariants
//!
//! - Each CA has at most one active root. Its activation number never decreases, unless the datacenter attaches to an
//!   unrelated primary.
//! - At most one rotation is in progress. It activates its root only if it is not paused and has the cross-signature
//!   that it requested.
//! - A mesh CA root gets a fence when issuance leaves it, which bounds the expiry of its leaves.
//! - From feature level 3, the key of a tainted or revoked root is banned, and cannot be published again.
//! - From feature level 4, every cross-signature is recorded, and the record outlives the root.

mod acknowledgements;
mod activation;
pub(super) mod banned_keys;
mod configuration;
mod cross_signatures;
mod fences;
mod inherited;
mod meshes;
mod partners;
mod progress;
mod providers;
pub(super) mod refusal;
mod replication;
mod rollback;
pub(super) mod root_sets;
mod rotation;
mod succession;
mod warnings;
