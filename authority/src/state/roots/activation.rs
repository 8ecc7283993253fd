//! Switches a CA to another root.

use super::RootsState;
use crate::{
    id::{KeyId, Revision},
    outcome::{Outcome, Rejection},
    revocation::exposure::RootWarning,
    roots::{
        root::{Ca, NewRoot, Root, RootPhase},
        rotation::{PendingActivation, Rotation, RotationCause, TaintedRoot},
    },
    state::{ApplyContext, ClusterState, IssuanceState, RevocationState, check, replay::EXPIRED_SERVER_CA},
    x509::public_key::names_itself_as_issuer,
};

impl RootsState {
    /// Returns the root activation (switch to a new signing root) that this secondary has received from the primary but
    /// has not applied yet.
    pub const fn pending_activation(&self) -> Option<&PendingActivation> {
        self.pending_activation.as_ref()
    }

    /// Returns the sequence number for the next root activation, which is higher than any that a datacenter has
    /// reported.
    fn next_activation(&self, ca: Ca) -> u64 {
        let reported =
            self.progress_reports.values().map(|report| report.progress.activation).filter(|_| ca == Ca::Mesh);
        reported.fold(self.for_ca(ca).activation, u64::max) + 1
    }

    /// Switches issuance from the active root to `to`, and records the activation number. For the mesh CA, the command
    /// must then release the issuers under `to` that wait for CRL subscribers.
    pub(in crate::state) fn switch_active_root(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        ca: Ca,
        to: &Root,
        activation: u64,
    ) {
        if let Some(active) = self.for_ca(ca).active().cloned() {
            if ca == Ca::Mesh {
                self.record_fence(cluster, issuance, &active, activation);
            }
            let retired = Root { phase: RootPhase::Retired, phase_since: change.now, ..Root::clone(&active) };
            self.put_root(change, cluster, ca, retired);
        }

        self.for_ca_mut(ca).activation = activation;
        if ca == Ca::Mesh {
            self.fences.remove(&to.material.id);
        }
        let activated = Root { phase: RootPhase::Active, phase_since: change.now, activation, ..to.clone() };
        self.put_root(change, cluster, ca, activated);
    }

    /// Switches a secondary to the root that the primary has activated. The leader proposes this once the local agents
    /// and servers are ready. Returns the root, or `None` if the activation was already applied.
    pub(in crate::state) fn activate_pending_root(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        activation: u64,
    ) -> Result<Option<KeyId>, Rejection> {
        if self.mesh.activation == activation && self.pending_activation.is_none() {
            return Ok(None);
        }

        let pending = self.pending_activation.filter(|pending| pending.activation == activation);
        let Some(pending) = pending else {
            let found = Revision(self.pending_activation.map_or(self.mesh.activation, |pending| pending.activation));
            return Err(Rejection::Conflict {
                what: "the pending root activation".into(),
                expected: Revision(activation),
                found,
            });
        };

        let root = self.require_root(Ca::Mesh, &pending.root)?;
        self.switch_active_root(change, cluster, issuance, Ca::Mesh, &root, activation);
        self.pending_activation = None;
        Ok(Some(root.material.id))
    }

    /// Returns `false` if the root is already active.
    pub(in crate::state) fn activate_prepared_root(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        (ca, id): (Ca, &KeyId),
        expected: Revision,
        expected_active: Option<&KeyId>,
    ) -> Result<bool, Rejection> {
        let root = self.require_root(ca, id)?;
        if root.phase == RootPhase::Active {
            return Ok(false);
        }

        self.require_root_ownership(cluster, ca)?;
        check::unchanged(format!("root {id}"), expected, root.modified)?;
        let active = self.for_ca(ca).active().cloned();
        if active.as_ref().map(|active| &active.material.id) != expected_active {
            let found = active.map_or_else(Revision::default, |active| active.modified);
            return Err(Rejection::Conflict { what: "the active root".into(), expected, found });
        }
        if root.phase != RootPhase::Prepared {
            let reason = "only a prepared root can be activated".into();
            return Err(Rejection::WrongPhase { root: *id, phase: root.phase.as_str().into(), reason });
        }

        if ca == Ca::Mesh {
            self.check_rotation_activates(&root)?;
            self.carry_over_linkerd_anchors(cluster, issuance);
        }

        let activation = self.next_activation(ca);
        self.switch_active_root(change, cluster, issuance, ca, &root, activation);
        if ca == Ca::Mesh {
            self.note_activation(change, cluster, id);
        }
        Ok(true)
    }

    /// Replaces the server CA's root with a new one and activates it immediately.
    pub(in crate::state) fn replace_server_root(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        revocation: &RevocationState,
        expected_active: &KeyId,
        material: &NewRoot,
    ) -> Result<Outcome, Rejection> {
        let active = self.server.active().cloned().ok_or_else(|| check::not_found("an active server CA root"))?;
        if active.material.id == material.id && active.material.certificate == material.certificate {
            return Ok(Outcome::Done);
        }
        if active.material.id != *expected_active {
            let what = "the server CA root".into();
            return Err(Rejection::Conflict { what, expected: Revision::default(), found: active.modified });
        }

        // A server CA expires only if the servers are down for years. A time jump is therefore expected just before an
        // operator replaces an expired one.
        let is_expired = cluster.supports(EXPIRED_SERVER_CA)
            && active.material.not_after <= change.now
            && !cluster.clock().is_too_far_ahead();
        if cluster.clock().is_unreliable(change.now) && !is_expired {
            let reason = "cluster time has jumped forward by more than a day, so other datacenters might not trust a root \
                 created now; run `carrack clock status` to see whether the time is wrong and how to set it back, or \
                 wait an hour if it is correct";
            return Err(Rejection::WrongPhase {
                root: active.material.id,
                phase: "active".into(),
                reason: reason.into(),
            });
        }

        self.add_prepared_root(change, cluster, Ca::Server, material)?;
        let root = self.require_root(Ca::Server, &material.id)?;
        self.switch_active_root(change, cluster, issuance, Ca::Server, &root, self.server.activation + 1);

        // A compromised server could have installed a succession key of its own.
        if revocation.has_own_compromised_server(cluster) {
            self.discard_succession_key(change);
        }
        Ok(Outcome::Done)
    }

    /// Checks that the current rotation allows a mesh CA root to be activated, independently of the proposer's own
    /// checks.
    fn check_rotation_activates(&self, root: &Root) -> Result<(), Rejection> {
        if self.mesh.active().is_none() {
            return Ok(());
        }

        let id = root.material.id;
        let refused = |reason: String| {
            let phase = root.phase.as_str().into();
            Err(Rejection::WrongPhase { root: id, phase, reason })
        };

        let Some(rotation) = self.rotation.as_ref().filter(|rotation| rotation.root == Some(id)) else {
            return refused("the root is not the target of a rotation in progress".into());
        };
        if rotation.is_paused {
            return refused(format!("rotation {} is paused", rotation.id));
        }
        if rotation.is_cross_signed && root.cross_cert.is_none() {
            return refused("the root has not been cross-signed yet".into());
        }
        Ok(())
    }

    fn note_activation(&mut self, change: &mut ApplyContext, cluster: &ClusterState, root: &KeyId) {
        let Some(rotation) = self.rotation.clone().filter(|rotation| rotation.root == Some(*root)) else { return };
        self.put_rotation(change, Rotation { activated_at: Some(change.now), ..Rotation::clone(&rotation) });
        if rotation.cause != RotationCause::Compromise {
            return;
        }

        if self.has_parent_ca(&rotation.former) && !self.has_parent_ca(root) {
            self.warn(cluster, *root, RootWarning::ReplacedCompanyRoot);
        }

        let reason = rotation.cause.as_str().to_owned();
        let tainted = TaintedRoot { root: rotation.former, reason, tainted_at: change.now, is_compromised: true };
        self.put_tainted(change, cluster, tainted);
    }

    /// Returns whether another CA has issued the certificate of a root in the trust bundle.
    fn has_parent_ca(&self, id: &KeyId) -> bool {
        let Some(root) = self.mesh.find(id) else { return false };
        !root.material.chain.is_empty() || !names_itself_as_issuer(root.material.certificate.as_bytes())
    }
}
