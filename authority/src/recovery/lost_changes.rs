//! The changes that a datacenter loses when it adopts the tables of a primary that lacks them. They cannot be merged,
//! because even the deletion of a policy or an intention can grant access.

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::history::LogPosition;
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
    /// The cluster whose log it has taken over, if that takeover has not expired. It can interpret the position of a
    /// handback only in this log or in its own.
    pub takeover_log: Option<Uuid>,
}

/// A resynchronization that may overwrite changes which only this datacenter has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossyResync {
    /// The tables that may have such changes, until each is resynchronized.
    pub tables: BTreeSet<Table>,
    /// See [`Inheritance::rewritten`].
    pub rewritten: BTreeSet<Uuid>,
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
