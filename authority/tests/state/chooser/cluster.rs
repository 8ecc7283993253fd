//! Generates the commands for cluster-wide state: bootstrap, feature level, halt, cluster time and recovery recipients.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    id::{FeatureLevel, NodeId},
    levels::FORCED_LEVEL,
    time::Timestamp,
};
use uuid::Uuid;

use super::Chooser;
use crate::world::*;

impl Chooser<'_> {
    pub(super) fn cluster_command(&mut self, state: &State) -> Command {
        if !state.cluster().clock().ahead.is_zero() && self.once_in(2) {
            let mut clocks = state.cluster().clock().to_wall_time(self.now);
            self.spoil(&mut clocks, &[Timestamp(0), self.now]);
            return Command::SetTimeBack { clocks };
        }

        match self.below(10) {
            0..2 => Command::SetHalt { halted: self.once_in(2) },
            2 => self.bootstrap(),
            3..6 => self.upgrade(state),
            6..9 => Command::RecordClocks { ahead: self.of(&[Duration::ZERO, HOUR / 2, HOUR, DAY * 2]) },
            _ => {
                let recipients = (0..self.below(3)).map(|_| self.of(&["age1recovery", "age1spare", "age1a"]).into());
                Command::SetRecoveryRecipients { recipients: recipients.collect() }
            }
        }
    }

    pub(super) fn bootstrap(&mut self) -> Command {
        let mut bootstrap = bootstrap();

        self.spoil(&mut bootstrap.member.node, &[NodeId(0), NodeId(u64::MAX), NodeId(1 << 32)]);
        self.spoil(&mut bootstrap.member.supports, &[FeatureLevel(0), FeatureLevel(u32::MAX)]);
        self.spoil(&mut bootstrap.feature_level, &[FeatureLevel(0), FeatureLevel(u32::MAX)]);
        self.spoil(&mut bootstrap.recovery, &[None, Some("x".repeat(1 << 12))]);
        self.spoil(&mut bootstrap.server_root.not_after, &[Timestamp(0), Timestamp(u64::MAX)]);
        self.spoil(&mut bootstrap.cluster, &[Uuid::from_u128(8)]);
        self.spoil(&mut bootstrap.config.leaf_ttl, &[Duration::MAX, Duration::ZERO]);

        Command::Bootstrap(Box::new(bootstrap))
    }

    fn upgrade(&mut self, state: &State) -> Command {
        if self.level_max >= FORCED_LEVEL && self.once_in(16) {
            return Command::ForceFeatureLevel;
        }
        if state.cluster().member(self.leader).is_some_and(|leader| leader.supports < self.level_max)
            && !self.once_in(4)
        {
            return Command::AnnounceServer { node: self.leader, addresses: addresses("a"), supports: self.level_max };
        }

        let mut expected = state.cluster().feature_level();
        let mut level = FeatureLevel(expected.0.saturating_add(1)).min(self.level_max);
        self.spoil(&mut expected, &[FeatureLevel(0)]);
        self.spoil(&mut level, &[FeatureLevel(0), self.level_max]);

        Command::RaiseFeatureLevel { expected, level }
    }
}
