//! Updates the tables after a recovery, a promotion, a reattachment, the removal of a datacenter or the deletion of a
//! namespace. Every method lists all fields without `..`, so a new table does not compile until all of them handle it.

use super::AccessState;
use crate::{
    access::{acl::Role, login::Logins, people::CredentialId},
    outcome::Rejection,
    state::{ApplyContext, ClusterState},
};

impl AccessState {
    pub(in crate::state) fn on_recover(&mut self) {
        let Self {
            acl,
            // Permissions continue from the backup.
            logins: Logins { methods: _, rules: _, pod_bundles: _ },
            hidden_tokens: _,
            intentions: _,
            source_orders: _,
            // These describe workloads and Consul, not the lost servers.
            flows: _,
            port_flows: _,
            dropped_traffic: _,
            migration: _,
            imported: _,
        } = self;

        acl.on_recover();
    }

    pub(in crate::state) fn on_promote(&mut self, change: &ApplyContext) {
        let Self {
            acl,
            hidden_tokens,
            // The replicas become the originals.
            intentions: _,
            // Each datacenter has its own.
            logins: Logins { methods: _, rules: _, pod_bundles: _ },
            source_orders: _,
            flows: _,
            port_flows: _,
            dropped_traffic: _,
            migration: _,
            imported: _,
        } = self;

        acl.on_promote(change.revision());

        // The local tokens that shadow these keep their IDs and secrets.
        for accessor in std::mem::take(hidden_tokens).keys() {
            acl.people.note_deletion(CredentialId::global(*accessor));
        }
    }

    pub(in crate::state) fn on_reattach(&mut self) {
        let Self {
            acl,
            // The full resync replaces these.
            hidden_tokens: _,
            intentions: _,
            // An order is deleted with the last intention of its destination.
            source_orders: _,
            // A former primary's methods for global tokens stay. From feature level 5, they own no tokens.
            logins: Logins { methods: _, rules: _, pod_bundles: _ },
            // Each datacenter has its own.
            flows: _,
            port_flows: _,
            dropped_traffic: _,
            migration: _,
            imported: _,
        } = self;

        acl.on_reattach();
    }

    pub(in crate::state) fn on_remove_datacenter(&mut self) {
        let Self {
            acl,
            // These do not depend on the members of the federation.
            logins: Logins { methods: _, rules: _, pod_bundles: _ },
            hidden_tokens: _,
            intentions: _,
            source_orders: _,
            flows: _,
            port_flows: _,
            dropped_traffic: _,
            migration: _,
            imported: _,
        } = self;

        acl.on_remove_datacenter();
    }

    pub(in crate::state) fn on_delete_namespace(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        record: &Role,
    ) -> Result<(), Rejection> {
        let Self {
            acl,
            // The primary deletes these below, and the secondaries replicate that.
            hidden_tokens: _,
            intentions: _,
            source_orders: _,
            // Writing the namespace's record has deleted its binding rules and traffic. Auth methods belong to the
            // whole datacenter.
            logins: Logins { methods: _, rules: _, pod_bundles: _ },
            flows: _,
            // These expire.
            port_flows: _,
            dropped_traffic: _,
            // A later import needs these, and does not recreate the deleted tokens.
            migration: _,
            imported: _,
        } = self;

        acl.on_delete_namespace();

        if cluster.primary().is_some() {
            self.remove_local_tokens_in(change, record);
            return Ok(());
        }
        self.delete_namespace_contents(change, cluster, record)
    }
}
