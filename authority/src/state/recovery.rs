//! The progress of a takeover, a switchover or a restore. A takeover begins with a recovery or a promotion.
//!
//! # Invariants
//!
//! - A takeover expires only after every secondary has handed back its records, and once its lost servers cannot sign
//!   under a root in the trust bundle or an operator has dismissed them.
//! - From feature level 4, the lost servers of recent takeovers are remembered, so that they are fenced if they return.
//! - The handback hold exists only during a takeover.
//! - A primary that a switchover has fenced stays fenced until it reattaches, or an operator removes the target.
//! - At most one restore is staged, and its chunks have no gap.

mod handback;
mod lifecycle;
mod records;
mod staged_restore;
mod switchover;
mod takeover;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::{
    recovery::{
        restore::StagedChunk,
        switchover::Switchover,
        takeover::{ReplicaPosition, Takeover},
    },
    spiffe::Name,
};

/// The takeover or restore in progress.
#[derive(Clone, Debug, Default)]
pub struct RecoveryState {
    /// The chunks of the restore in progress, by number.
    staged_restore: OrdMap<u64, StagedChunk>,
    takeover: Option<Arc<Takeover>>,
    /// The most recent takeovers that are over, whose lost servers are still fenced if they return.
    former_takeovers: Arc<Vec<Arc<Takeover>>>,
    /// The secondaries that have not handed back their records yet. Set only in the primary.
    awaited_handbacks: OrdSet<Name>,
    /// Whether this recovered datacenter serves nothing yet, because other datacenters may know of later revocations.
    has_handback_hold: bool,
    /// In a reattached secondary, its position in the former primary's log.
    former_position: Option<ReplicaPosition>,
    /// A finished switchover stays recorded, because an unreachable secondary learns of it later.
    switchover: Option<Arc<Switchover>>,
}
