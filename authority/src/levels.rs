//! Feature levels, which limit what the Raft log, snapshots and messages between servers may contain. A server writes
//! nothing above its datacenter's level. Only `carrack upgrade finish` raises the level above
//! [`FeatureLevel::OLDEST`], and until then any server can be downgraded to the previous release.
//!
//! A server serves nothing below that level, so code outside the state machine needs no gate for it. The state machine
//! also replays old data, and keeps the released levels in its private module `replay`.

// Everything new that is stored or sent needs a level here:
// - Released types never change. Add a new command, record or nested variant at the END of its enum, because bincode
//   encodes variants by index, and list it in `NEW_VARIANTS`. A new field needs a new type.
// - Levels 1 to 6 are released and frozen. Give each new feature a constant that equals `SEVENTH`.
// - The behavior of `State::apply` is part of a level too, because every server, including older releases, must reach
//   the same result. Gate any new behavior of an existing command, and any new record written next to an existing one,
//   on `cluster.supports(LEVEL)` permanently.
// - Before a task proposes a new command, it must check `state.cluster().supports(LEVEL)`, and keep the old behavior
//   until that is true.

pub(crate) mod nested;
pub mod readers;

use crate::{id::FeatureLevel, state::StateRecord};

/// Feature level 7: the changes to data formats and state machine behavior after commit 68f42e40.
const SEVENTH: FeatureLevel = FeatureLevel(7);
/// A majority of the servers can raise the level of old data without the others.
pub const FORCED_LEVEL: FeatureLevel = SEVENTH;
/// The datacenter records the namespaces whose observed traffic a limit has dropped.
pub const DROPPED_TRAFFIC: FeatureLevel = SEVENTH;

impl FeatureLevel {
    /// The level of the previous release. This build serves no datacenter and no peer below it.
    pub const OLDEST: Self = Self(6);
    /// The highest level that this build supports.
    pub const SUPPORTED: Self = SEVENTH;
}

/// The variants that were added after [`FeatureLevel::OLDEST`] to `Command`, `StateRecord` and any other enum that is
/// stored or sent. A repository check reports a variant that is missing here.
const NEW_VARIANTS: VariantLevels = &[
    ("Command", "ForceFeatureLevel", FORCED_LEVEL),
    ("Command", "NoteDroppedTraffic", DROPPED_TRAFFIC),
    ("StateRecord", "DroppedTraffic", DROPPED_TRAFFIC),
];

/// A table of the feature level that introduced each enum variant: (enum name, variant name, feature level).
pub(crate) type VariantLevels = &'static [(&'static str, &'static str, FeatureLevel)];

impl StateRecord {
    /// Returns the feature level that a datacenter needs before its snapshots may contain this record. It is
    /// [`FeatureLevel::OLDEST`] for every record that the previous release can read.
    pub fn level(&self) -> FeatureLevel {
        nested::level(self).map_or(FeatureLevel::OLDEST, |level| level.max(FeatureLevel::OLDEST))
    }
}

#[cfg(test)]
mod tests;
