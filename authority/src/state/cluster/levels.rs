//! Checks and raises the datacenter's feature level.

use super::ClusterState;
use crate::{
    Command,
    id::{FeatureLevel, Revision},
    outcome::{Rejection, WatchKey},
    state::{ApplyContext, check, replay::UPGRADE_REVISIONS},
};

impl ClusterState {
    /// Returns whether the datacenter's feature level is at least `level`.
    pub fn supports(&self, level: FeatureLevel) -> bool {
        self.feature_level() >= level
    }

    /// Rejects a command that some server in this datacenter might not be able to decode. The check runs before the
    /// command enters the log, and again on every replica. It is skipped before the bootstrap, which sets the level.
    pub fn check_level(&self, command: &Command) -> Result<(), Rejection> {
        if self.identity().is_none() {
            return Ok(());
        }
        // Only data that this release cannot serve may be forced to a level.
        if matches!(command, Command::ForceFeatureLevel) && !self.supports(FeatureLevel::OLDEST) {
            return Ok(());
        }
        self.require(command.level())
    }

    /// Checks that the datacenter's feature level is at least `needs`. The error explains how to upgrade.
    pub fn require(&self, needs: FeatureLevel) -> Result<(), Rejection> {
        if self.supports(needs) {
            return Ok(());
        }

        let older = self.members().filter(|member| member.supports < needs);
        let older = older.map(|member| member.name.clone()).collect();
        Err(Rejection::LevelTooLow { needs, level: self.feature_level(), older })
    }

    /// Checks that the feature level is `expected`, and that every server supports the higher `level`.
    pub(in crate::state) fn check_raise(&self, expected: FeatureLevel, level: FeatureLevel) -> Result<(), Rejection> {
        let found = self.feature_level();
        if level < found {
            return Err(check::invalid(
                format!("feature level {level}"),
                format!("the current feature level is {found}, and a feature level cannot be lowered"),
            ));
        }
        check::unchanged("feature level", Revision(expected.0.into()), Revision(found.0.into()))?;
        if let Some(member) = self.members.values().find(|member| member.supports < level) {
            let server = format!("server {}", member.name);
            return Err(Rejection::TooOld { server, supports: member.supports, level });
        }
        Ok(())
    }

    pub(in crate::state) fn set_feature_level(&mut self, change: &mut ApplyContext, level: FeatureLevel) {
        let found = self.feature_level();
        self.change_cluster(change, |cluster| cluster.feature_level = level);

        let first_recorded = (found.0 + 1).max(UPGRADE_REVISIONS.0);
        for reached in first_recorded..=level.min(FeatureLevel::SUPPORTED).0 {
            change.touch(WatchKey::FeatureLevel(FeatureLevel(reached)));
        }
    }
}
