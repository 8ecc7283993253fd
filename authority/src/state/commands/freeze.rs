//! Rejects writes to global data during a switchover. Many commands write either local or global data, depending on the
//! state. The freeze therefore applies each command to a copy, and examines its effects.

use crate::{
    command::Command,
    id::NodeId,
    outcome::{Outcome, Rejection, WatchKey},
    recovery::switchover::SwitchoverPhase,
    roots::root::Ca,
    spiffe::Name,
    state::{ApplyContext, State, replay::PRIMARY_HISTORY},
};

/// The tables that contain only global data, and that have no change history.
const FROZEN_KEYS: [WatchKey; 3] = [WatchKey::Roots(Ca::Mesh), WatchKey::CaConfig, WatchKey::RevokedIssuers];

impl State {
    pub(in crate::state) fn decide_unless_frozen(
        &mut self,
        change: &mut ApplyContext,
        proposer: NodeId,
        command: &Command,
    ) -> Result<Outcome, Rejection> {
        let Some(switchover) = self.recovery.frozen_by().filter(|switchover| !is_exempt(command, &switchover.to))
        else {
            return self.decide(change, proposer, command);
        };

        if !self.is_reseal_after_fencing(command) && self.has_global_effects(change, proposer, command) {
            return Err(Rejection::WritesFrozen { to: switchover.to.clone() });
        }

        self.decide(change, proposer, command)
    }

    /// A recovery of a fenced primary must seal the root keys to its new server. The target already has every write,
    /// and sealed keys are not replicated.
    fn is_reseal_after_fencing(&self, command: &Command) -> bool {
        matches!(command, Command::ResealRoot { .. })
            && self.cluster.supports(PRIMARY_HISTORY)
            && self.recovery.switchover_in(SwitchoverPhase::Fenced).is_some()
    }

    /// Returns whether the command would change global data if it were applied next.
    pub fn writes_global_data(&self, proposer: NodeId, command: &Command) -> bool {
        let change = ApplyContext::new(self.index + 1, self.now(), self.cluster.expiry_cutoff());
        self.has_global_effects(&change, proposer, command)
    }

    fn has_global_effects(&self, change: &ApplyContext, proposer: NodeId, command: &Command) -> bool {
        let mut trial = self.clone();
        let mut effects = change.clone();
        effects.touched.clear();

        let is_accepted = trial.decide(&mut effects, proposer, command).is_ok();
        let writes_table = effects.has_replicated_changes() || FROZEN_KEYS.iter().any(|key| effects.has_touched(key));
        is_accepted && (writes_table || self.has_other_decisions(&trial))
    }

    /// Compares the primary's decisions that share their watch key with local data or with the secondaries' reports.
    fn has_other_decisions(&self, other: &Self) -> bool {
        let is_halted = |state: &Self| state.cluster.identity().is_some_and(|identity| identity.is_halted);

        is_halted(self) != is_halted(other)
            || self.roots.rotation() != other.roots.rotation()
            || self.roots.requested_root() != other.roots.requested_root()
            || self.roots.rotation_settings(&self.cluster) != other.roots.rotation_settings(&other.cluster)
            || self.roots.external_providers().ne(other.roots.external_providers())
            || self.revocation.compromised_servers().ne(other.revocation.compromised_servers())
            || self.federation.forbidden_promotions() != other.federation.forbidden_promotions()
            || self.federation.datacenter_names().ne(other.federation.datacenter_names())
            || self.federation.federation_tokens().ne(other.federation.federation_tokens())
    }
}

/// Returns whether an operator needs the command to complete the switchover, or to recover from the loss of its target.
fn is_exempt(command: &Command, target: &Name) -> bool {
    match command {
        Command::Switchover(_) | Command::Recovery(_) | Command::Reattach { .. } | Command::BootstrapAcl { .. } => true,
        // No server with this release serves before the level is raised.
        Command::ForceFeatureLevel => true,
        Command::RemoveDatacenter { name } | Command::RevokeDatacenter { name, includes_member: true, .. } => {
            name == target
        }
        _ => false,
    }
}
