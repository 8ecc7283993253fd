//! Checks the datacenter's feature level.

use super::State;
use crate::{Command, id::FeatureLevel, outcome::Rejection};

impl State {
    /// Returns whether the datacenter's feature level is at least `level`.
    pub fn supports(&self, level: FeatureLevel) -> bool {
        self.feature_level() >= level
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

    /// Rejects a command that some server in this datacenter might not be able to decode. The check runs before the
    /// command enters the log, and again on every replica. It is skipped before the bootstrap, which sets the level.
    pub fn check_level(&self, command: &Command) -> Result<(), Rejection> {
        if self.cluster().is_none() {
            return Ok(());
        }
        self.require(command.level())
    }
}
