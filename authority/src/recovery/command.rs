//! The commands and records, from feature level 6, that keep one primary through any sequence of recoveries.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{
    history::{LogPosition, PrimaryHistory},
    lost_changes::{Inheritance, LossyResync, LostChange, UnverifiedCopy},
    promotion::PromotionCertificate,
    switchover::SwitchoverId,
    takeover::{Rollback, RootKeyLocation},
};
use crate::{
    federation::Datacenter,
    id::{Digest, KeyId, Revision},
    key::Der,
    roots::{external_ca::ProviderWrite, root::SealedKey},
    time::Timestamp,
};

/// Number of used federation tokens that a datacenter remembers. Each server's configuration can hold one.
pub const SPENT_TOKENS_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryCommand {
    /// Records an operator's declaration that a server has returned to an older log, which ended at `last_index`.
    RecordRollback { last_index: Revision },
    /// Switches this secondary from the cluster `former` to its successor, without a token.
    Follow {
        former: Uuid,
        primary: Datacenter,
        history: PrimaryHistory,
        /// Whether the former primary has named the successor, and is therefore still a member.
        is_former_member: bool,
    },
    /// Makes this primary a secondary of the datacenter whose token an operator has supplied.
    StepDown { primary: Datacenter },
    /// Promotes this secondary, whose primary has reported `history` and that it is this datacenter's secondary.
    PromoteMutual { root_key: Option<(KeyId, SealedKey)>, history: PrimaryHistory, pauses_before_activation: bool },
    /// Stores the certificate of this datacenter's promotion. The proposer has verified its signature.
    Certify(PromotionCertificate),
    /// Precedes a handback to the cluster `primary`. Every table is then replicated again in full.
    PrepareResync { primary: Uuid, inheritance: Inheritance },
    /// Deletes the list of lost changes, unless it has more than the `count` changes that the operator is shown.
    DismissLostChanges { count: u64 },
    /// Records that the federation token with this digest must not be presented again.
    SpendToken(Digest),
    /// Promotes the target of a switchover, and stores the keys of its roots.
    PromoteTarget { id: SwitchoverId, providers: Vec<ProviderWrite>, keys: Vec<(KeyId, RootKeyLocation)> },
    /// Records that the target of a switchover permanently refuses its promotion.
    DeclineSwitchover(SwitchoverId),
    /// Lifts the fencing of a primary whose target has declined.
    CancelSwitchover(SwitchoverId),
    /// Takes the place of [`Self::PrepareResync`] after a reattachment, if the new primary sends no inheritance.
    EndReplicationHold,
}

impl RecoveryCommand {
    pub(crate) const fn audit_action(&self) -> Option<&'static str> {
        Some(match self {
            Self::RecordRollback { .. } => "takeover.roll-back",
            Self::Follow { .. } | Self::StepDown { .. } => "primary.reattach",
            Self::PromoteMutual { .. } | Self::Certify(_) => "primary.promote",
            Self::DismissLostChanges { .. } => "lost-changes.dismiss",
            Self::PromoteTarget { .. } | Self::DeclineSwitchover(_) | Self::CancelSwitchover(_) => "primary.switchover",
            Self::PrepareResync { .. } | Self::SpendToken(_) | Self::EndReplicationHold => return None,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryRecord {
    History(Arc<PrimaryHistory>),
    /// The certificate of the succession key of this datacenter's primary, or of the primary that it replaced.
    PrimarySuccessionKey(Der),
    PromotionCertificate(Arc<PromotionCertificate>),
    Rollback(Arc<Rollback>),
    /// The position of the tables that await their resynchronization.
    FormerCopy(Arc<LogPosition>),
    LossyResync(Arc<LossyResync>),
    LostChange(LostChange),
    /// The number of lost changes that did not fit in the list.
    UnlistedLostChanges(u64),
    DeclinedSwitchover(SwitchoverId),
    SpentToken(Digest),
    /// This datacenter replicates nothing until its new primary requests the handback.
    ReplicationHold,
    /// The time of the latest rollback or recovery of this secondary's primary.
    PrimaryRollback(Timestamp),
    UnverifiedCopy(Arc<UnverifiedCopy>),
}
