//! Prunes, taints and revokes retired roots.

use std::sync::Arc;

use crate::{
    id::{KeyId, Revision},
    outcome::{Outcome, Rejection},
    revocation::REASON_BYTES_MAX,
    roots::{
        root::{Ca, Root, RootPhase},
        rotation::TaintedRoot,
    },
    state::{ApplyContext, State, check, replay::EXPOSURE},
};

impl State {
    pub(super) fn prune_root(
        &mut self,
        change: &mut ApplyContext,
        id: &KeyId,
        expected: Revision,
    ) -> Result<Outcome, Rejection> {
        self.cluster.require_primary("the mesh CA's roots")?;
        let root = self.roots.require_root(Ca::Mesh, id)?;
        check::unchanged(format!("root {id}"), expected, root.modified)?;
        if !self.root_dependencies(&root, change.now).is_empty() {
            let reason = "certificates or datacenters still depend on it; see `carrack ca status`".into();
            return Err(Rejection::WrongPhase { root: *id, phase: root.phase.as_str().into(), reason });
        }

        self.drop_root(change, id);
        Ok(Outcome::Done)
    }

    /// Removes a root from the trust bundle, together with all records that belong only to that root.
    pub(super) fn drop_root(&mut self, change: &mut ApplyContext, id: &KeyId) {
        let was_trusted = self.roots.trusted_roots(&self.cluster);

        if let Some(root) = self.roots.mesh().find(id).cloned() {
            let is_compromised = self.is_root_compromised(&root);
            if self.cluster.supports(EXPOSURE) {
                let has_revoked_issuer = self.revocation.revoked_issuers().all().any(|revoked| revoked.root == *id);
                self.roots.record_departure(
                    change,
                    &self.cluster,
                    &self.issuance,
                    &root,
                    is_compromised || has_revoked_issuer,
                );
            }

            // A root whose rotation is rolled back before activation leaves the trust bundle without being tainted, so
            // ban its key here.
            if is_compromised {
                self.roots.ban_root_key(change, &self.cluster, id);
            }
        }

        self.roots.record_if_revoked(change, &self.cluster, id);
        self.store_pending(change);
        // A secondary can receive the root's tombstone before the roots.
        if self.revocation.was_root_revoked(id) {
            self.roots.note_revoked_root(change, &self.cluster);
        }

        self.roots.remove_mesh_root(change, id);
        self.roots.record_key_removal(change, &self.cluster, *id);
        self.issuance.remove_issuers_under(change, id);
        self.issuance.remove_remote_issuers_under(change, id);
        self.revocation.announce_crl_withdrawal(change);
        self.revocation.remove_needless_revoked_issuers(change, &self.cluster, &self.roots, id, &was_trusted);
    }

    pub(super) fn taint_root(
        &mut self,
        change: &mut ApplyContext,
        id: &KeyId,
        reason: &str,
    ) -> Result<Outcome, Rejection> {
        self.cluster.require_primary("the mesh CA's roots")?;
        check::text("the reason for tainting a root", reason, REASON_BYTES_MAX)?;

        let root = self.roots.require_root(Ca::Mesh, id)?;
        let is_compromised = self.is_root_compromised(&root);
        if self.roots.tainted(id).is_some_and(|tainted| tainted.is_compromised || !is_compromised) {
            return Ok(Outcome::Done);
        }

        if root.phase != RootPhase::Retired {
            let reason =
                "only a retired root can be tainted, because its certificates must be renewed under another root; \
                 run `carrack ca rotate` first"
                    .into();
            return Err(Rejection::WrongPhase { root: *id, phase: root.phase.as_str().into(), reason });
        }
        self.recovery.check_not_needed_by_handback(&self.roots, &root)?;

        let tainted_at = change.now;
        self.roots.put_tainted(
            change,
            &self.cluster,
            TaintedRoot { root: *id, reason: reason.into(), tainted_at, is_compromised },
        );
        Ok(Outcome::Done)
    }

    /// Removes a retired root from the trust bundle before its leaves expire, which makes them invalid. Leaves that are
    /// still in use block this unless `is_forced` is set, which also removes the retired roots that lead to this one.
    /// The leader drains the others.
    pub(super) fn revoke_root(
        &mut self,
        change: &mut ApplyContext,
        id: &KeyId,
        reason: &str,
        is_forced: bool,
    ) -> Result<Outcome, Rejection> {
        self.cluster.require_primary("the mesh CA's roots")?;
        check::text("the revocation reason", reason, REASON_BYTES_MAX)?;

        // A root that has been pruned may still be trusted through its signer.
        let is_pruned = self.cluster.supports(EXPOSURE)
            && self.roots.mesh().find(id).is_none()
            && self.roots.trusted_roots(&self.cluster).contains(id);
        if !is_pruned {
            self.check_may_revoke(&*self.roots.require_root(Ca::Mesh, id)?, is_forced)?;
        }

        let is_signer = |root: &&Arc<Root>| {
            let is_removable = self.cluster.supports(EXPOSURE) && self.check_may_revoke(root, true).is_ok();
            is_forced
                && is_removable
                && root.material.id != *id
                && self.roots.trusted_through(&self.cluster, &root.material.id).contains(id)
        };
        let signers = Vec::from_iter(self.roots.mesh().roots.values().filter(is_signer).map(|root| root.material.id));

        for id in std::iter::once(id).chain(&signers) {
            self.roots.ban_root_key(change, &self.cluster, id);
            self.roots.mark_root_revoked(change, id);
            let valid_from = self.roots.mesh().find(id).map_or(change.now, |root| root.material.not_before);
            self.roots.report_incomplete_histories(change, &self.cluster, valid_from);
            self.drop_root(change, id);
        }
        Ok(Outcome::Done)
    }

    /// Fails unless the root is retired, no handback needs it and, without `is_forced`, none of its leaves is in use.
    pub fn check_may_revoke(&self, root: &Root, is_forced: bool) -> Result<(), Rejection> {
        if root.phase != RootPhase::Retired {
            let reason = match root.phase {
                RootPhase::Active => "the root still issues certificates; run `carrack ca rotate` first",
                _ => "a rotation to this root is in progress; `carrack ca status` shows how to roll the rotation back",
            };
            let phase = root.phase.as_str().into();
            return Err(Rejection::WrongPhase { root: root.material.id, phase, reason: reason.into() });
        }

        self.recovery.check_not_needed_by_handback(&self.roots, root)?;
        if is_forced { Ok(()) } else { self.check_drained(root) }
    }
}
