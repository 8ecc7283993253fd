//! Updates the tables after a recovery, a promotion, a reattachment, the removal of a datacenter or the deletion of a
//! namespace. Every method lists all fields without `..`, so a new table does not compile until all of them handle it.

use std::sync::Arc;

use super::RootsState;
use crate::{
    federation::Datacenter,
    id::{Digest, KeyId},
    outcome::WatchKey,
    revocation::exposure::RootWarning,
    roots::{
        mesh::MeshTrust,
        partners::BundleHost,
        party::{PartyConnection, PartyId},
        root::{BUILTIN, Ca, NewRoot, Root, RootPhase, SealedKey},
    },
    state::{ApplyContext, ClusterState, commands::reattachment::Reattachment, replay::CREDENTIAL_HOLDERS},
};

impl RootsState {
    /// Replaces all roots of the server CA with `server_root`.
    pub(in crate::state) fn on_recover(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        server_root: &NewRoot,
    ) {
        let Self {
            server,
            former_server_roots,
            progress_reports,
            proxy_reports,
            bundle_version,
            parties,
            config,
            // Agents and other datacenters recognize the recovered datacenter by this key.
            succession_key: _,
            // The mesh CA continues from the backup, until a handback or the primary supplies a later state.
            mesh: _,
            written_config: _,
            external_providers: _,
            credential_history: _,
            credential_holders: _,
            requested_root: _,
            rotation: _,
            last_rotation: _,
            last_rolled_back: _,
            rotation_period: _,
            leaf_lifetimes,
            pending_activation: _,
            mesh_trust: _,
            tainted: _,
            banned_root_keys: _,
            cross_signatures: _,
            root_warnings: _,
            // Removing the lost servers has deleted their entries.
            acknowledgements: _,
            partner_polling: _,
            // The takeover updates these for each root that it inherits.
            fences: _,
            unlogged_roots: _,
        } = self;

        // The secondaries' reports are outdated.
        progress_reports.clear();
        proxy_reports.clear();

        // The lost servers may have issued certificates that the backup lacks, also to an agent that was down then.
        let last_expiry = change.now.plus(config.config.leaf_ttl).max(leaf_lifetimes.earlier_leaves_expire_at);
        parties.update_all(|party| {
            let is_registered = matches!(party.id, PartyId::Agent(_)) && !party.has_left();
            if is_registered || matches!(party.connection, PartyConnection::Connected(_)) {
                party.connection = PartyConnection::Disconnected(change.now);
                party.expires_at = party.expires_at.max(last_expiry);
            }
        });

        // Partners may have seen a later sequence number, so the next update must increase it.
        if let Some(version) = bundle_version {
            version.content = Digest([0; 32]);
        }

        former_server_roots.extend(std::mem::take(&mut server.roots).keys().copied());
        server.activation += 1;
        let root = Root { activation: server.activation, ..change.new_root(server_root, RootPhase::Active) };
        self.put_root(change, cluster, Ca::Server, root);
    }

    /// Retires the prepared roots, and marks every root's key as lost, except for `root_key`.
    pub(in crate::state) fn on_promote(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        root_key: Option<&(KeyId, SealedKey)>,
    ) {
        let Self {
            mesh,
            // The promotion has already applied this activation.
            pending_activation: _,
            // The replicas become the originals.
            config: _,
            rotation_period: _,
            leaf_lifetimes: _,
            mesh_trust: _,
            tainted: _,
            banned_root_keys: _,
            cross_signatures: _,
            // Each datacenter derives its own warnings, so those of the former primary are lost.
            root_warnings: _,
            // The takeover updates these for each root that it inherits.
            fences: _,
            unlogged_roots: _,
            // Only the former primary had these.
            written_config: _,
            external_providers: _,
            credential_history: _,
            requested_root: _,
            rotation: _,
            last_rotation: _,
            last_rolled_back: _,
            progress_reports: _,
            proxy_reports: _,
            // These describe this datacenter.
            credential_holders: _,
            server: _,
            former_server_roots: _,
            succession_key: _,
            acknowledgements: _,
            partner_polling: _,
            bundle_version: _,
            // The call below updates the former primaries.
            parties: _,
        } = self;

        let bundle = mesh.bundle();
        self.report_former_primaries(change);

        // Only the former primary knew the issuers under the roots that have been pruned.
        for id in self.trusted_roots(cluster) {
            if self.mesh.find(&id).is_none() {
                self.warn_signers_of(cluster, &id, RootWarning::IncompleteHistory);
            }
        }

        for root in bundle {
            let material = match root_key.filter(|(id, _)| *id == root.material.id) {
                Some((_, sealed)) => {
                    NewRoot { provider: BUILTIN.into(), sealed_key: Some(sealed.clone()), ..root.material.clone() }
                }
                None => root.material.without_key(),
            };
            let phase = if root.phase == RootPhase::Active { RootPhase::Active } else { RootPhase::Retired };
            self.put_root(change, cluster, Ca::Mesh, Root { material, phase, ..Root::clone(&root) });
        }
    }

    pub(in crate::state) fn on_reattach(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        reattachment: &Reattachment,
    ) {
        let Self {
            mesh,
            pending_activation,
            written_config,
            external_providers,
            credential_history,
            credential_holders,
            requested_root,
            last_rotation,
            last_rolled_back,
            rotation_period,
            mesh_trust,
            // A former primary has already canceled its rotation and removed its secondaries.
            rotation: _,
            progress_reports: _,
            proxy_reports: _,
            partner_polling: _,
            // The new primary's CA table replaces these.
            leaf_lifetimes: _,
            config: _,
            tainted: _,
            // These facts hold under any primary.
            banned_root_keys: _,
            cross_signatures: _,
            root_warnings: _,
            // These describe this datacenter.
            server: _,
            former_server_roots: _,
            succession_key: _,
            acknowledgements: _,
            parties: _,
            bundle_version: _,
            fences: _,
            unlogged_roots: _,
        } = self;

        if reattachment.was_primary && cluster.supports(CREDENTIAL_HOLDERS) {
            // The disks of this datacenter's servers keep the credentials.
            let holders = Arc::make_mut(credential_holders);
            if !external_providers.is_empty() {
                holders.next_node_as_primary = cluster.own_servers().next;
            }
            holders.inherited.clear();
            holders.dismissed.clear();
        }

        if reattachment.was_primary {
            *written_config = None;
            *external_providers = Arc::default();
            *credential_history = Arc::default();
            *requested_root = None;
            *last_rotation = None;
            *last_rolled_back = None;
            *rotation_period = None;
            *mesh_trust = Arc::new(MeshTrust { root_revoked_at: mesh_trust.root_revoked_at, ..MeshTrust::default() });
            change.touch(WatchKey::Rotation);
        }

        if !reattachment.is_successor {
            // Activation zero makes this datacenter adopt the new primary's roots immediately, like a new secondary.
            mesh.activation = 0;
            *pending_activation = None;

            for root in mesh.bundle() {
                let mut root = Root { activation: 0, ..Root::clone(&root) };
                root.material.sealed_key = None;
                self.put_root(change, cluster, Ca::Mesh, root);
            }
        }
    }

    pub(in crate::state) fn on_remove_datacenter(&mut self, change: &mut ApplyContext, removed: &Datacenter) {
        let Self {
            progress_reports,
            proxy_reports,
            parties,
            // The call below deletes the datacenter's refresh hint.
            partner_polling: _,
            // The datacenter's issuers stay trusted, so their summaries are still needed.
            cross_signatures: _,
            // These do not refer to another datacenter.
            mesh: _,
            server: _,
            former_server_roots: _,
            succession_key: _,
            config: _,
            written_config: _,
            external_providers: _,
            credential_history: _,
            credential_holders: _,
            requested_root: _,
            rotation: _,
            last_rotation: _,
            last_rolled_back: _,
            rotation_period: _,
            leaf_lifetimes: _,
            pending_activation: _,
            acknowledgements: _,
            mesh_trust: _,
            bundle_version: _,
            fences: _,
            unlogged_roots: _,
            tainted: _,
            banned_root_keys: _,
            root_warnings: _,
        } = self;

        proxy_reports.remove(&removed.name);
        parties.remove(&PartyId::Datacenter(removed.name.clone()));
        if progress_reports.remove(&removed.name).is_some() {
            change.touch(WatchKey::Rotation);
        }

        self.remove_refresh_hint(&BundleHost::Datacenter(removed.name.clone(), removed.cluster));
    }

    pub(in crate::state) fn on_delete_namespace(&mut self) {
        let Self {
            // The namespace's programs keep their roots, and their records expire with their certificates.
            parties: _,
            // All namespaces share the roots.
            mesh: _,
            server: _,
            former_server_roots: _,
            succession_key: _,
            config: _,
            written_config: _,
            external_providers: _,
            credential_history: _,
            credential_holders: _,
            requested_root: _,
            rotation: _,
            last_rotation: _,
            last_rolled_back: _,
            rotation_period: _,
            leaf_lifetimes: _,
            pending_activation: _,
            acknowledgements: _,
            progress_reports: _,
            proxy_reports: _,
            mesh_trust: _,
            partner_polling: _,
            bundle_version: _,
            fences: _,
            unlogged_roots: _,
            tainted: _,
            banned_root_keys: _,
            cross_signatures: _,
            root_warnings: _,
        } = self;
    }
}
