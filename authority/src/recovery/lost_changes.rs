//! The changes that a datacenter loses when it adopts the tables of a primary that lacks them. They cannot be merged,
//! because even the deletion of a policy or an intention can grant access.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::history::{LogBranch, LogPosition};
use crate::federation::Table;

/// Maximum number of lost changes that are listed. Further ones are only counted.
pub const LOST_CHANGES_MAX: usize = 1_000;
/// Maximum number of keys in [`Inheritance::rewritten`].
pub const REWRITTEN_MAX: usize = 2_048;

/// A primary's description of the state from which it has continued.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inheritance {
    /// How much of each primary's log it has, including its own log. It may lack all of a branch that is not listed.
    pub positions: Vec<LogPosition>,
    /// The keys of the latest records that it has written or deleted since. Such a write is deliberate, and no loss.
    pub rewritten: BTreeSet<Uuid>,
    /// The cluster whose log it has taken over, if that takeover has not expired.
    pub takeover_log: Option<Uuid>,
    /// The branch of its own log that it is writing.
    pub branch: LogBranch,
}

impl Inheritance {
    /// Returns whether the primary may compare the position of `copy`, which is in its own log, with the state that it
    /// has inherited.
    pub(crate) fn can_rank_own_copy(&self, copy: &LogPosition) -> bool {
        // This copy was replicated after the takeover or the rollback, so it is never newer than the primary's state.
        // Without a history, the branches are unknown.
        if copy.branch == self.branch && self.branch.epoch.is_some() {
            return false;
        }

        // A promoted primary would compare a position from its earlier period with one in the lost primary's log.
        let is_promoted = self.takeover_log.is_some_and(|log| log != copy.cluster);
        !is_promoted || copy.branch.epoch == self.branch.epoch
    }
}

/// A resynchronization that may overwrite changes which only this datacenter has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossyResync {
    /// The tables that may have such changes, until each is resynchronized.
    pub tables: BTreeSet<Table>,
    /// See [`Inheritance::rewritten`].
    pub rewritten: BTreeSet<Uuid>,
}

/// A secondary's tables after its own rollback, a change of primary or a handback. Until the list of datacenters
/// arrives, it does not know whether its primary has continued from them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnverifiedCopy {
    pub position: LogPosition,
    /// The tables that replication has not brought up to date yet.
    pub tables: BTreeSet<Table>,
    /// What replication has changed so far. These are the primary's own writes, unless it lacks the copy.
    pub possible_losses: BTreeMap<LostChange, Table>,
    /// For each table, the number of changes that did not fit in `possible_losses`.
    pub unlisted_losses: BTreeMap<Table, u64>,
}

/// A record that a resynchronization has returned to an older version.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LostChange {
    pub kind: LostKind,
    /// The record's name. It is empty for a setting.
    pub name: String,
    pub effect: LostEffect,
}

/// The kind of record, starting with the operator's safeguards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LostKind {
    Halt,
    ForbiddenPromotion,
    Datacenter,
    /// A root that was activated after the state to which the primary has returned.
    Root,
    CaConfig,
    Intention,
    Policy,
    Role,
    Token,
    ServiceNames,
    FederatedBundle,
}

/// The effect of the resynchronization on the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LostEffect {
    Recreated,
    Overwritten,
    Deleted,
}

/// Names the change that was lost, which is the opposite of its [`LostEffect`].
impl fmt::Display for LostChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        let change = match self.effect {
            LostEffect::Recreated => "the deletion of",
            LostEffect::Overwritten => "a change to",
            LostEffect::Deleted => "the creation of",
        };

        match self.kind {
            LostKind::Halt => f.write_str("the halt"),
            LostKind::ForbiddenPromotion => write!(f, "the ban on the promotion of `{name}`"),
            LostKind::Datacenter => write!(f, "the removal of the datacenter `{name}`"),
            LostKind::Root => {
                write!(f, "the rotation to the root {name} (renew the certificates under it that no agent manages)")
            }
            LostKind::CaConfig => write!(f, "{change} the CA configuration"),
            LostKind::Intention => write!(f, "{change} the intention `{name}`"),
            LostKind::Policy => write!(f, "{change} the policy `{name}`"),
            LostKind::Role => write!(f, "{change} the role or namespace `{name}`"),
            LostKind::Token => write!(f, "{change} the token {name}"),
            LostKind::ServiceNames => write!(f, "{change} the names of `{name}`"),
            LostKind::FederatedBundle => write!(f, "{change} the bundle of `{name}`"),
        }
    }
}
