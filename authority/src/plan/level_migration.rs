//! Decides how a datacenter whose data is below [`FeatureLevel::OLDEST`] raises its level. The level rises through the
//! Raft log, so all servers change their rules at the same index.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    Command, State,
    cluster::member::Addresses,
    id::{FeatureLevel, NodeId},
};

/// How long the leader waits for a missing voter before it forces the level. Servers that are started together need a
/// few seconds to find each other.
pub const MISSING_VOTER_GRACE: Duration = Duration::from_secs(30);
/// How long a responding voter may take to announce this release before it counts as an older one.
const ANNOUNCEMENT_GRACE: Duration = Duration::from_secs(5);

/// The Raft membership, as one server observes it.
#[derive(Clone, Debug)]
pub struct Voters {
    pub leader: NodeId,
    pub all: BTreeSet<NodeId>,
    /// The voters that have just responded to this server, including itself.
    pub reachable: BTreeSet<NodeId>,
    /// Whether a membership change is unfinished. `all` is then the union of two configurations.
    pub is_joint: bool,
}

/// A server's next step in the migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationStep {
    /// Record this server's addresses and the level that it supports.
    Announce,
    /// Propose [`raise_command`].
    Raise,
    FinishJoint,
    /// Transfer leadership to a voter with an older release, which can still run the leader's tasks.
    TransferLeadership(NodeId),
    /// Propose [`Command::ForceFeatureLevel`].
    Force {
        is_voter_missing: bool,
    },
    Wait,
}

impl MigrationStep {
    /// Returns how long every plan must result in this step before the server performs it.
    pub const fn delay(self) -> Duration {
        match self {
            Self::TransferLeadership(_) => ANNOUNCEMENT_GRACE,
            Self::Force { is_voter_missing: true } => MISSING_VOTER_GRACE,
            _ => Duration::ZERO,
        }
    }
}

/// Returns whether a server that supports the level `supports` must migrate a datacenter at `level` before it serves.
/// Only the simulator's older releases support less than [`FeatureLevel::OLDEST`].
pub fn is_needed(level: FeatureLevel, supports: FeatureLevel) -> bool {
    level < FeatureLevel::OLDEST && supports == FeatureLevel::SUPPORTED
}

/// Returns the command that raises the level without ending downgrades to the previous release.
pub fn raise_command(state: &State) -> Command {
    Command::RaiseFeatureLevel { expected: state.cluster().feature_level(), level: FeatureLevel::OLDEST }
}

/// Returns whether an unfinished switchover refuses [`raise_command`], because the raise would add global records.
pub fn is_frozen(state: &State, node: NodeId) -> bool {
    state.recovery().frozen_by().is_some() && state.writes_global_data(node, &raise_command(state))
}

/// Returns the next step of the server `node`, which is configured with `addresses`. `state` must be current.
pub fn plan(state: &State, node: NodeId, addresses: &Addresses, voters: &Voters) -> MigrationStep {
    let cluster = state.cluster();
    let Some(own) = cluster.member(node) else { return MigrationStep::Wait };
    if own.supports != FeatureLevel::SUPPORTED || own.addresses != *addresses {
        return MigrationStep::Announce;
    }

    // A leader with this release chooses alone between raising and forcing. Otherwise both could commit, and the
    // forced entry would end the downgrades that the raise has kept possible.
    let is_upgraded =
        |node: &NodeId| cluster.member(*node).is_some_and(|member| member.supports == FeatureLevel::SUPPORTED);
    if voters.leader != node && is_upgraded(&voters.leader) {
        return MigrationStep::Wait;
    }

    if cluster.members().all(|member| member.supports >= FeatureLevel::OLDEST) && !is_frozen(state, node) {
        return MigrationStep::Raise;
    }
    if voters.leader != node {
        return MigrationStep::Wait;
    }
    if voters.is_joint {
        return MigrationStep::FinishJoint;
    }

    // An older server stores and acknowledges a forced entry, and then exits. The others must have a quorum without it.
    // An announcement alone does not prove that, because its server may have been stopped for a downgrade.
    if let Some(older) = voters.reachable.iter().find(|voter| !is_upgraded(voter)) {
        return MigrationStep::TransferLeadership(*older);
    }
    if 2 * voters.reachable.len() <= voters.all.len() {
        return MigrationStep::Wait;
    }

    MigrationStep::Force { is_voter_missing: voters.reachable != voters.all }
}
