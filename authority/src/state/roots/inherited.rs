//! Handles the roots that other servers have used: their leaves are not in the issuance log, and their keys may be
//! lost.

use std::sync::Arc;

use super::{RootsState, root_sets::check_root_form};
use crate::{
    federation::{CaTable, EmergencyControls},
    id::KeyId,
    outcome::{Outcome, Rejection, WatchKey},
    recovery::takeover::RootKeyLocation,
    revocation::REASON_BYTES_MAX,
    roots::{
        root::{BUILTIN, Ca, NewRoot, ROOTS_MAX, Root, RootPhase},
        rotation::{ACK_TIMEOUT, FORGOTTEN_ACTIVATIONS_MAX, RootSource, Rotation, RotationCause, RotationRequest},
    },
    state::{
        ApplyContext, ClusterState, IssuanceState, check, cluster::recipients::check_sealed_key, replay::UNLOGGED_ROOTS,
    },
    text::redacted::Redacted,
};

impl RootsState {
    pub(in crate::state) fn check_handed_back_ca(
        &self,
        table: &CaTable,
        controls: &EmergencyControls,
    ) -> Result<(), Rejection> {
        check::at_most("roots", table.roots.len().max(controls.tainted.len()), ROOTS_MAX)?;
        table.roots.iter().try_for_each(|root| check_root_form(&root.material))?;
        for tainted in &controls.tainted {
            check::text("the reason for tainting a root", &tainted.reason, REASON_BYTES_MAX)?;
        }

        if table.activation > self.mesh.activation.saturating_add(FORGOTTEN_ACTIVATIONS_MAX) {
            let reason = format!("the primary's latest root activation is number {}", self.mesh.activation);
            return Err(check::invalid(format!("root activation {}", table.activation), reason));
        }
        Ok(())
    }

    /// Marks the key of a root as available again. Returns the automatic rotation that is no longer needed.
    pub(in crate::state) fn put_restored_key(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        id: &KeyId,
        key: &RootKeyLocation,
    ) -> Result<Option<Arc<Rotation>>, Rejection> {
        cluster.require_primary("the mesh CA's roots")?;
        let root = self.require_root(Ca::Mesh, id)?;
        if !root.material.is_key_lost() {
            return Ok(None);
        }

        let (provider, sealed_key) = match key {
            RootKeyLocation::Sealed(sealed) => {
                check_sealed_key(sealed)?;
                cluster.check_recipients(sealed)?;
                (BUILTIN.into(), Some(sealed.clone()))
            }
            RootKeyLocation::Provider(provider) if self.external_providers.contains_key(provider) => {
                (provider.clone(), None)
            }
            RootKeyLocation::Provider(provider) => {
                return Err(check::not_found(format!("the CA provider `{}`", Redacted::new(provider))));
            }
        };

        let material = NewRoot { provider, sealed_key, ..root.material.clone() };
        self.put_root(change, cluster, Ca::Mesh, Root { material, ..Root::clone(&root) });
        change.touch(WatchKey::CaConfig);

        let is_needless =
            |rotation: &Arc<Rotation>| rotation.cause == RotationCause::LostKey && root.phase == RootPhase::Active;
        Ok(self.rotation.clone().filter(|rotation| rotation.former == *id && is_needless(rotation)))
    }

    /// Returns whether a root comes from other servers, through a takeover or an import.
    pub fn is_unlogged(&self, id: &KeyId) -> bool {
        self.unlogged_roots.contains(id)
    }

    /// Records that a root may have certificates that are not in the issuance log.
    pub(in crate::state) fn mark_unlogged(&mut self, cluster: &ClusterState, issuance: &IssuanceState, id: &KeyId) {
        let Some(root) = self.mesh.find(id).filter(|_| cluster.supports(UNLOGGED_ROOTS)).cloned() else { return };

        self.unlogged_roots.insert(*id);
        if root.phase == RootPhase::Retired {
            self.record_fence(cluster, issuance, &root, self.mesh.activation);
        }
    }

    /// Starts a rotation to a new built-in root if the active root's key is lost. `original` is that root as the lost
    /// primary had it. Only an operator may replace a root from an external provider or a company CA, and `status`
    /// reports every rotation that does not start here.
    pub(in crate::state) fn rotate_if_key_is_lost(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        original: &NewRoot,
        pauses_before_activation: bool,
    ) -> Result<Outcome, Rejection> {
        let is_lost = self.mesh.active().is_some_and(|active| active.material.is_key_lost());
        if !is_lost
            || original.provider != BUILTIN
            || !original.chain.is_empty()
            || self.check_may_rotate(cluster).is_err()
        {
            return Ok(Outcome::Done);
        }

        let request = RotationRequest {
            cause: RotationCause::LostKey,
            expected_active: original.id,
            source: RootSource::Generated { provider: BUILTIN.into(), key_kind: original.key_kind },
            is_cross_signed: false,
            pauses_before_activation,
            ack_timeout: ACK_TIMEOUT,
        };
        self.start_rotation(change, cluster, issuance, &request)
    }

    /// Keeps `active` as the active root, with an activation number of at least `minimum`.
    pub(in crate::state) fn raise_activation(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        active: &Root,
        minimum: u64,
    ) {
        let activation = self.mesh.activation.max(minimum);

        self.mesh.activation = activation;
        self.put_root(change, cluster, Ca::Mesh, Root { activation, ..active.clone() });
    }

    pub(in crate::state) fn put_retired_root(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        root: &NewRoot,
    ) -> Result<(), Rejection> {
        check_root_form(root)?;
        self.check_not_banned(cluster, root)?;
        check::has_capacity("roots", self.mesh.roots.len(), ROOTS_MAX)?;

        self.put_root(change, cluster, Ca::Mesh, change.new_root(root, RootPhase::Retired));
        Ok(())
    }
}
