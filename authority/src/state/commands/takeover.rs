//! The steps that a recovery, a promotion and a handback share, and the return of a lost root key.

use crate::{
    id::KeyId,
    outcome::{Outcome, Rejection},
    recovery::takeover::{LostServers, ReplicaPosition, RootKeyLocation},
    roots::root::NewRoot,
    state::{
        ApplyContext, State,
        replay::{CREDENTIAL_HOLDERS, PROVIDER_CREDENTIALS},
    },
};

impl State {
    /// Adds a root that the lost servers published to the trust bundle, unless it is already there.
    pub(super) fn add_retired_root(&mut self, change: &mut ApplyContext, root: &NewRoot) -> Result<(), Rejection> {
        if self.roots.mesh().find(&root.id).is_none() {
            self.roots.put_retired_root(change, &self.cluster, root)?;
            self.inherit_root(&root.id);
        }
        Ok(())
    }

    /// Records a takeover of the current roots, and makes every secondary resynchronize its tables.
    pub(super) fn begin_takeover(
        &mut self,
        change: &mut ApplyContext,
        lost: LostServers,
        addresses: Vec<String>,
        position: ReplicaPosition,
    ) {
        self.recovery.record_takeover(change, &self.cluster, lost, addresses, position);
        self.inherit_all_roots();

        if self.cluster.primary().is_none() {
            self.reset_change_histories(change);
        }
    }

    /// Makes every secondary resynchronize its tables.
    pub(super) fn reset_change_histories(&mut self, change: &mut ApplyContext) {
        // The reset also discards the history entries of this command so far.
        self.store_pending(change);
        self.revisions.reset_histories(change);
    }

    pub(super) fn inherit_all_roots(&mut self) {
        self.roots.mesh().bundle().iter().for_each(|root| self.inherit_root(&root.material.id));
    }

    /// Records that the lost servers can sign under a root, and may have issued certificates under it.
    fn inherit_root(&mut self, id: &KeyId) {
        self.recovery.add_root_of_lost_servers(&self.roots, id);
        self.roots.mark_unlogged(&self.cluster, &self.issuance, id);
    }

    pub(super) fn restore_root_key(
        &mut self,
        change: &mut ApplyContext,
        id: &KeyId,
        key: &RootKeyLocation,
    ) -> Result<Outcome, Rejection> {
        let was_lost = self.roots.mesh().find(id).is_some_and(|root| root.material.is_key_lost());
        if let Some(rotation) = self.roots.put_restored_key(change, &self.cluster, id, key)? {
            self.abandon_rotation(change, &rotation);
        }

        if let RootKeyLocation::Provider(provider) = key
            && was_lost
        {
            self.inherit_credentials(change, provider, id);
        }
        Ok(Outcome::Done)
    }

    /// Records who else may have the credentials of the provider from which the key of `root` was restored.
    fn inherit_credentials(&mut self, change: &mut ApplyContext, provider: &str, root: &KeyId) {
        // The history of the credentials was lost with the old primary.
        if self.cluster.supports(PROVIDER_CREDENTIALS) && self.has_former_primary_revoked_a_server() {
            self.roots.inherit_exposed_credentials(provider);
        }

        if !self.cluster.supports(CREDENTIAL_HOLDERS) || self.was_added_by_recovery(root) {
            return;
        }
        if let Some(provider) = self.roots.external_provider(provider) {
            let inherited = self.roots.credentials_in_use(provider);
            self.roots.add_inherited_credentials(change, inherited);
        }
    }

    /// Returns whether a root is missing its key only because it is newer than this primary's own backup.
    fn was_added_by_recovery(&self, id: &KeyId) -> bool {
        // The takeovers are ordered from the newest to the oldest.
        let Some((latest, root)) = self.recovery.takeovers().next().zip(self.roots.mesh().find(id)) else {
            return false;
        };

        matches!(latest.lost, LostServers::Own(_)) && root.created >= latest.revision
    }

    fn has_former_primary_revoked_a_server(&self) -> bool {
        let revoked = self.revocation.revoked_servers();

        self.recovery.takeovers().any(|takeover| match takeover.lost {
            LostServers::Primary(_, cluster) => revoked.iter().any(|server| server.cluster == cluster),
            LostServers::Own(_) => false,
        })
    }
}
