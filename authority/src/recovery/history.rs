//! The history that orders the primaries of a federation. docs/internals/takeover.md describes its use.
//!
//! Histories are compared by ancestry. A counter could be inflated, and two promotions would give it the same value.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{federation::Table, id::Revision, issuance::trust::key_of, key::Der, spiffe::Name, time::Timestamp};

/// Maximum number of epochs in a history. The oldest are dropped.
pub const EPOCHS_MAX: usize = 256;

/// For each replicated table, the revision in one primary's log up to which a copy is complete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// The cluster whose log has these revisions.
    pub cluster: Uuid,
    pub revisions: BTreeMap<Table, Revision>,
    pub branch: LogBranch,
}

/// Identifies the part of a primary's log that a position refers to. A datacenter can be the primary more than once,
/// and it reuses revisions after a rollback, so the revisions of two branches are not comparable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogBranch {
    /// The epoch in which the datacenter became the primary, or `None` if that is unknown.
    pub epoch: Option<Uuid>,
    /// The time of the primary's latest rollback or recovery.
    pub rolled_back_at: Option<Timestamp>,
}

impl LogPosition {
    pub fn new(cluster: Uuid, revision_of: impl Fn(Table) -> Revision) -> Self {
        let revisions = Table::ALL.map(|table| (table, revision_of(table))).into();
        Self { cluster, revisions, branch: LogBranch::default() }
    }

    /// Returns the position of a copy that has every write of `cluster`.
    pub fn at_end(cluster: Uuid) -> Self {
        Self::new(cluster, |_| Revision(u64::MAX))
    }

    pub fn revision(&self, table: Table) -> Revision {
        self.revisions.get(&table).copied().unwrap_or_default()
    }
}

/// The event that began an epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EpochCause {
    /// Every datacenter has reached feature level 6, or the real cause is lost.
    Start,
    Switchover,
    Promotion,
    /// A secondary was promoted while its primary was its own secondary, which a rollback can cause.
    MutualPromotion,
    /// The primary has admitted this cluster again with a token, which overrules any promotion of that cluster.
    Reattachment(Uuid),
}

/// A period in which one datacenter is the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epoch {
    pub id: Uuid,
    pub primary: Name,
    pub cluster: Uuid,
    pub cause: EpochCause,
    /// The start of the epoch in its primary's log.
    pub revision: Revision,
    /// How much of the previous primary's log the primary had, if the epoch changed the primary.
    pub inherited: Option<LogPosition>,
}

impl Epoch {
    /// Creates an epoch with a derived ID, because the state machine has no randomness. The time keeps the ID unique
    /// after a rollback, which reuses revisions.
    pub(crate) fn new((primary, cluster): (Name, Uuid), cause: EpochCause, revision: Revision, now: Timestamp) -> Self {
        let start = [&cluster.as_bytes()[..], &revision.0.to_be_bytes(), &now.0.to_be_bytes()].concat();
        Self { id: key_of(b"carrack epoch v1\0", &start), primary, cluster, cause, revision, inherited: None }
    }
}

/// The latest epochs of a federation, oldest first. It is empty until every datacenter has feature level 6.
///
/// Any member can forge a history. It therefore orders honest claims, and proves nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrimaryHistory {
    pub epochs: Vec<Epoch>,
}

impl PrimaryHistory {
    pub const fn is_empty(&self) -> bool {
        self.epochs.is_empty()
    }

    pub fn latest(&self) -> Option<&Epoch> {
        self.epochs.last()
    }

    /// Returns whether `cluster` is the primary of the latest epoch.
    pub fn ends_with(&self, cluster: Uuid) -> bool {
        self.latest().is_some_and(|epoch| epoch.cluster == cluster)
    }

    /// Returns whether `cluster` is the primary of any epoch.
    pub fn names(&self, cluster: Uuid) -> bool {
        self.epochs.iter().any(|epoch| epoch.cluster == cluster)
    }

    /// Returns the last epoch of the previous primary, and the epoch in which the current one replaced it.
    pub fn last_handover(&self) -> Option<(&Epoch, &Epoch)> {
        let pair = self.epochs.windows(2).rfind(|pair| pair[0].cluster != pair[1].cluster)?;
        Some((&pair[0], &pair[1]))
    }

    /// Returns the epoch in which `cluster` became the primary, if it still is the primary.
    pub(crate) fn accession_of(&self, cluster: Uuid) -> Option<&Epoch> {
        self.epochs.iter().rev().take_while(|epoch| epoch.cluster == cluster).last()
    }

    /// Returns how much of each former primary's log its successor had, starting with the latest.
    pub(crate) fn inherited_positions(&self) -> impl Iterator<Item = &LogPosition> {
        self.epochs.iter().rev().filter_map(|epoch| epoch.inherited.as_ref())
    }

    /// Returns whether this history continues after the latest epoch of `earlier`. Nothing extends an empty history.
    pub fn extends(&self, earlier: &Self) -> bool {
        let (Some(end), Some((_, before_latest))) = (earlier.latest(), self.epochs.split_last()) else { return false };
        before_latest.iter().any(|epoch| epoch.id == end.id)
    }

    /// Returns whether the primary of `other` must give way to the primary of this history.
    pub fn outranks(&self, other: &Self) -> bool {
        if self.extends(other) {
            return true;
        }
        !other.extends(self) && self.overrules(other) && !other.overrules(self)
    }

    /// Returns whether the primary of `other` was reattached in an epoch that `other` lacks. That primary has then
    /// returned to a state from before the operator chose against it.
    fn overrules(&self, other: &Self) -> bool {
        let Some(end) = other.latest() else { return false };

        let mut reattachments = self.reattachments_of(end.cluster);
        reattachments.any(|reattachment| other.epochs.iter().all(|epoch| epoch.id != reattachment.id))
    }

    pub(crate) fn reattachments_of(&self, cluster: Uuid) -> impl Iterator<Item = &Epoch> {
        self.epochs.iter().filter(move |epoch| epoch.cause == EpochCause::Reattachment(cluster))
    }

    pub(crate) fn push(&mut self, epoch: Epoch) {
        self.epochs.push(epoch);
        self.keep_latest(EPOCHS_MAX);
    }

    pub(crate) fn keep_latest(&mut self, count: usize) {
        let excess = self.epochs.len().saturating_sub(count);
        self.epochs.drain(..excess);
    }
}

/// The records with which a secondary recognizes its primary's successor. They replicate with the datacenters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    pub history: PrimaryHistory,
    /// The certificate of the primary's succession key, or `None` if it has no recovery key.
    pub key: Option<Der>,
    /// See [`LogBranch::rolled_back_at`].
    pub rolled_back_at: Option<Timestamp>,
    /// How much of the primary's own log has survived that rollback or recovery.
    pub restored: Option<LogPosition>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a history from each epoch's ID, its primary's cluster, and the cluster that it reattaches.
    fn history(epochs: &[(u128, u128, Option<u128>)]) -> PrimaryHistory {
        let mut history = PrimaryHistory::default();
        for &(id, cluster, reattached) in epochs {
            history.push(Epoch {
                id: Uuid::from_u128(id),
                primary: Name::parse("datacenter", &format!("dc{cluster}")).unwrap(),
                cluster: Uuid::from_u128(cluster),
                cause: reattached.map(Uuid::from_u128).map_or(EpochCause::Promotion, EpochCause::Reattachment),
                revision: Revision(1),
                inherited: None,
            });
        }
        history
    }

    fn ranks(one: &PrimaryHistory, other: &PrimaryHistory) -> [bool; 2] {
        [one.outranks(other), other.outranks(one)]
    }

    #[test]
    fn only_a_descendant_outranks_a_history() {
        let first = history(&[(10, 1, None)]);
        let promoted = history(&[(10, 1, None), (11, 2, None)]);
        let longer_branch = history(&[(10, 1, None), (12, 3, None), (13, 1, None), (14, 3, None)]);

        assert_eq!(ranks(&promoted, &first), [true, false]);
        assert_eq!(ranks(&promoted, &promoted), [false, false]);
        assert_eq!(ranks(&promoted, &longer_branch), [false, false]);
        assert_eq!(ranks(&promoted, &PrimaryHistory::default()), [false, false]);
    }

    #[test]
    fn a_reattachment_overrules_an_earlier_promotion_but_not_a_later_one() {
        let kept = history(&[(10, 1, None), (12, 1, Some(2))]);
        let overruled = history(&[(10, 1, None), (11, 2, None)]);
        let promoted_later = history(&[(10, 1, None), (12, 1, Some(2)), (13, 2, None)]);
        let kept_the_other = history(&[(10, 1, None), (11, 2, None), (14, 2, Some(1))]);

        assert_eq!(ranks(&kept, &overruled), [true, false]);
        assert_eq!(ranks(&kept, &promoted_later), [false, true]);
        assert_eq!(ranks(&kept, &kept_the_other), [false, false]);
    }

    #[test]
    fn a_full_history_drops_its_oldest_epoch() {
        let epochs = Vec::from_iter((0..=EPOCHS_MAX as u128).map(|id| (id, id % 2, None)));
        let full = history(&epochs);

        assert_eq!(full.epochs.len(), EPOCHS_MAX);
        assert!(full.extends(&history(&epochs[..2])));
        assert!(!full.extends(&history(&epochs[..1])));
    }
}
