//! Applies the primary's roots and taints in a secondary.

use super::{RootsState, root_sets::check_root_form};
use crate::{
    federation::{CaTable, EmergencyControls},
    id::KeyId,
    outcome::Rejection,
    roots::{
        root::{Ca, ROOTS_MAX, Root, RootPhase},
        rotation::PendingActivation,
    },
    state::{ApplyContext, ClusterState, IssuanceState, check},
};

impl RootsState {
    pub(in crate::state) fn check_ca(&self, cluster: &ClusterState, ca: &CaTable) -> Result<(), Rejection> {
        if let Some(identity) = cluster.identity()
            && identity.trust_domain != ca.trust_domain
        {
            let reason = format!("this datacenter's trust domain is `{}` and cannot be changed", identity.trust_domain);
            return Err(check::invalid(format!("the primary's trust domain `{}`", ca.trust_domain), reason));
        }
        ca.config.validate().map_err(Rejection::BadCaConfig)?;
        check::at_most("roots", ca.roots.len(), ROOTS_MAX)?;

        let activation = self.received_activation();
        if ca.activation < activation {
            let reason = format!("this datacenter has already received a later root activation (number {activation})");
            return Err(check::invalid(format!("the primary's root activation {}", ca.activation), reason));
        }

        let active = ca.roots.iter().filter(|root| root.phase == RootPhase::Active).count();
        if active > 1 {
            return Err(check::invalid("the primary's root list", "more than one root is active"));
        }

        for root in &ca.roots {
            if root.material.sealed_key.is_some() || root.activation > ca.activation {
                let reason = "it includes a sealed key, or its activation number is higher than the primary's latest";
                return Err(check::invalid(format!("root {}", root.material.id), reason));
            }
            // Do not check expiry: the primary keeps an expired root until nothing depends on it.
            check_root_form(&root.material)?;
        }
        Ok(())
    }

    /// Returns whether this secondary must defer the primary's root activation until its agents have the new root and
    /// its servers have issuers under it.
    ///
    /// The first root is activated immediately, because no agent trusts an earlier one. A new root is also activated
    /// immediately if the locally active root has left the trust bundle, because no other root could issue.
    fn must_defer_activation(&self, ca: &CaTable) -> bool {
        let is_newer = ca.activation > self.mesh.activation && self.mesh.activation > 0;
        let active = ca.roots.iter().find(|root| root.phase == RootPhase::Active).map(|root| root.material.id);
        let is_other = self.mesh.active().is_some_and(|root| Some(root.material.id) != active);
        is_newer && is_other
    }

    fn replicate_root(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        received: &Root,
    ) {
        let found = self.mesh.find(&received.material.id).cloned();
        let mut root = Root { created: change.revision(), phase_since: change.now, ..received.clone() };

        if self.pending_activation.is_some() {
            // Until this datacenter switches issuance, its active root stays active and the new root stays prepared.
            let local = found.as_ref().map(|found| (found.phase, found.activation));
            (root.phase, root.activation) = match (received.phase, local) {
                (RootPhase::Retired | RootPhase::Prepared, Some((RootPhase::Active, activation))) => {
                    (RootPhase::Active, activation)
                }
                (RootPhase::Active, Some((_, activation))) => (RootPhase::Prepared, activation),
                (RootPhase::Active, None) => (RootPhase::Prepared, 0),
                (phase, local) => (phase, local.map_or(0, |(_, activation)| activation)),
            };
        } else if root.phase == RootPhase::Retired
            && let Some(found) = found.as_ref().filter(|found| found.phase == RootPhase::Active)
        {
            self.record_fence(cluster, issuance, found, self.mesh.activation);
        }

        if let Some(found) = &found {
            root.created = found.created;
            root.modified = found.modified;
            if found.phase == root.phase {
                root.phase_since = found.phase_since;
            }
        }

        if found.as_deref() != Some(&root) {
            self.put_root(change, cluster, Ca::Mesh, root);
        }
    }

    pub(in crate::state) fn replicate_taints(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        controls: &EmergencyControls,
    ) {
        let is_cleared = |id: &KeyId| controls.tainted.iter().all(|tainted| tainted.root != *id);
        let cleared: Vec<KeyId> = self.tainted.keys().copied().filter(is_cleared).collect();
        for id in &cleared {
            self.untaint(change, id);
        }

        for tainted in &controls.tainted {
            if self.mesh.find(&tainted.root).is_some() && self.tainted.get(&tainted.root) != Some(tainted) {
                self.put_tainted(change, cluster, tainted.clone());
            }
        }
    }

    /// Stores the primary's roots, and applies or defers its latest activation.
    pub(in crate::state) fn replicate_roots(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        ca: &CaTable,
    ) {
        let active = ca.roots.iter().find(|root| root.phase == RootPhase::Active);
        let deferred = active.filter(|_| self.must_defer_activation(ca));

        self.pending_activation =
            deferred.map(|root| PendingActivation { activation: ca.activation, root: root.material.id });
        if self.pending_activation.is_none() {
            self.mesh.activation = ca.activation;
        }

        for root in &ca.roots {
            self.replicate_root(change, cluster, issuance, root);
        }
    }
}
