//! Handles a secondary that must reject the primary's roots. The secondary still replicates the halt flag and the
//! tainted roots, so a global halt also stops issuance there.

use super::RootsState;
use crate::{
    federation::{CaTable, Change, EmergencyControls},
    outcome::Rejection,
    roots::{
        root::{Root, RootPhase},
        rotation::TaintedRoot,
    },
    spiffe::TrustDomain,
    state::ClusterState,
};

/// The reason why a secondary rejects the primary's roots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedRoots {
    pub reason: Rejection,
    /// Whether the primary has lost a root activation (switch to a new signing root) that this datacenter has already
    /// received, for example after a restore from backup.
    pub is_forgotten: bool,
}

impl RootsState {
    /// Returns why this secondary would reject the primary's roots, or `None` if it would accept them.
    pub fn root_refusal(&self, cluster: &ClusterState, ca: &CaTable) -> Option<RefusedRoots> {
        let reason = self.check_ca(cluster, ca).err()?;
        Some(RefusedRoots { reason, is_forgotten: ca.activation < self.received_activation() })
    }

    /// Returns the sequence number of the last root activation that this secondary has received from the primary,
    /// whether or not it issues under that root yet.
    pub(super) fn received_activation(&self) -> u64 {
        self.pending_activation.map_or(self.mesh.activation, |pending| pending.activation)
    }

    /// Builds a change that applies only the primary's halt flag and tainted roots. The rejected roots and
    /// configuration are replaced with the local ones.
    pub fn switches_only_change(
        &self,
        cluster: &ClusterState,
        refused: &CaTable,
        controls: &EmergencyControls,
    ) -> Change {
        let ca =
            self.received_ca_table(cluster.identity().map_or(&refused.trust_domain, |own| &own.trust_domain).clone());

        // Keep the local taint on any root that the primary does not have, because the primary cannot know that the
        // root is safe.
        let is_known = |tainted: &&TaintedRoot| refused.roots.iter().any(|root| root.material.id == tainted.root);
        let own = self.tainted_roots().filter(|tainted| !is_known(tainted)).cloned();
        let tainted = controls.tainted.iter().cloned().chain(own).collect();

        Change::ca(ca, EmergencyControls { tainted, ..controls.clone() }, self.rotation_settings(cluster))
    }

    /// Returns the CA table that this secondary last accepted from the primary.
    pub(in crate::state) fn received_ca_table(&self, trust_domain: TrustDomain) -> CaTable {
        let roots = self.mesh.bundle().iter().map(|root| self.as_received(root)).collect();
        CaTable { trust_domain, config: self.ca_config().config, roots, activation: self.received_activation() }
    }

    /// Returns a copy of `root` with the lifecycle phase that the primary reported. That phase can differ from the
    /// local one while this secondary has yet to switch to the primary's active root.
    fn as_received(&self, root: &Root) -> Root {
        let phase = match (&self.pending_activation, root.phase) {
            (Some(pending), _) if pending.root == root.material.id => RootPhase::Active,
            (Some(_), RootPhase::Active) => RootPhase::Retired,
            (_, phase) => phase,
        };
        Root { phase, ..root.clone() }
    }
}
