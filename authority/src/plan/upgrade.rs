//! Reports the progress of a rolling upgrade. Servers on a newer release run alongside older ones, and the feature
//! level stays unchanged until an operator finishes the upgrade.

use crate::{State, id::FeatureLevel, spiffe::Name};

/// The progress of an upgrade, derived from the servers' member records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpgradeProgress {
    /// The datacenter's current feature level.
    pub level: FeatureLevel,
    /// The highest level that any server supports.
    pub newest: FeatureLevel,
    /// The servers that do not support the newest feature level, with the levels that they do support. They must be
    /// upgraded or removed before the level can be raised.
    pub older: Vec<(Name, FeatureLevel)>,
}

impl UpgradeProgress {
    /// Returns whether any server supports a higher level than the current one.
    pub fn is_in_progress(&self) -> bool {
        self.newest > self.level
    }

    /// Returns whether the level can be raised now.
    pub fn can_finish(&self) -> bool {
        self.is_in_progress() && self.older.is_empty()
    }
}

/// Returns the progress of the upgrade.
pub fn upgrade(state: &State) -> UpgradeProgress {
    let level = state.cluster().feature_level();
    let newest = state.cluster().members().map(|member| member.supports).max().unwrap_or(level);
    let older = state.cluster().members().filter(|member| member.supports < newest);
    UpgradeProgress { level, newest, older: older.map(|member| (member.name.clone(), member.supports)).collect() }
}
