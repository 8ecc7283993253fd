//! What a recovery, a promotion, a reattachment, the removal of a datacenter and the deletion of a namespace do to each
//! table. Every method lists all fields without `..`, so a new table does not compile until all of them handle it.

use super::RootsState;
use crate::{
    id::Digest,
    root::{Ca, NewRoot, Root, RootPhase},
    state::{ApplyContext, ClusterState},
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
            standings,
            proxy_reports,
            bundle_version,
            // Agents and other datacenters recognize the recovered datacenter by this key.
            succession_key: _,
            // The mesh CA continues from the backup, until a handback or the primary supplies a later state.
            mesh: _,
            config: _,
            written_config: _,
            outside_providers: _,
            requested_root: _,
            rotation: _,
            last_rotation: _,
            taken_back: _,
            rotation_period: _,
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
        standings.clear();
        proxy_reports.clear();

        // Partners may have seen a later sequence number, so the next update must increase it.
        if let Some(version) = bundle_version {
            version.content = Digest([0; 32]);
        }

        former_server_roots.extend(std::mem::take(&mut server.roots).keys().copied());
        server.activation += 1;
        let root = Root { activation: server.activation, ..change.new_root(server_root, RootPhase::Active) };
        self.put_root(change, cluster, Ca::Server, root);
    }
}
