//! The progress of a takeover, a switchover or a restore. A takeover begins with a recovery or a promotion.
//!
//! # Invariants
//!
//! - A takeover expires only after every secondary has handed back its records, and once its lost servers cannot sign
//!   under a root in the trust bundle or an operator has dismissed them.
//! - From feature level 4, the lost servers of recent takeovers are remembered, so that they are fenced if they return.
//! - The handback hold exists only during a takeover, or after a rollback.
//! - A primary that a switchover has fenced stays fenced until it reattaches, the target declines, or an operator
//!   removes the target.
//! - Only a promotion, a switchover or a reattachment appends an epoch to a primary's history. A rollback does not.
//! - At most one restore is staged, and its chunks have no gap.

mod handback;
pub(super) mod history;
mod lifecycle;
mod lost_changes;
mod records;
mod rollback;
mod staged_restore;
mod switchover;
mod takeover;

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::{
    id::Digest,
    key::Der,
    recovery::{
        history::{LogPosition, PrimaryHistory},
        lost_changes::{LossyResync, LostChange, UnverifiedCopy},
        promotion::PromotionCertificate,
        restore::StagedChunk,
        switchover::{Switchover, SwitchoverId},
        takeover::{ReplicaPosition, Rollback, Takeover},
    },
    spiffe::Name,
    time::Timestamp,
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
    declined_switchover: Option<SwitchoverId>,
    history: Arc<PrimaryHistory>,
    /// A promoted datacenter keeps its former primary's key, to verify the certificate of its own promotion.
    primary_succession_key: Option<Der>,
    promotion_certificate: Option<Arc<PromotionCertificate>>,
    /// The digests of the latest federation tokens that this datacenter has used, oldest first.
    spent_tokens: Arc<Vec<Digest>>,
    rollback: Option<Arc<Rollback>>,
    /// The time of the latest rollback or recovery of this secondary's primary.
    primary_rollback: Option<Timestamp>,
    /// Like `former_position`, for every table, and with the cluster whose log it refers to.
    former_copy: Option<Arc<LogPosition>>,
    /// Whether this datacenter has reattached to another primary with a token, and waits for the handback request.
    has_replication_hold: bool,
    lossy_resync: Option<Arc<LossyResync>>,
    unverified_copy: Option<Arc<UnverifiedCopy>>,
    lost_changes: OrdSet<LostChange>,
    unlisted_lost_changes: u64,
}
