//! Tracks compromised servers until the response to the compromise is complete.

use std::sync::Arc;

use super::RevocationState;
use crate::{
    id::NodeId,
    outcome::{Rejection, WatchKey},
    revocation::{
        compromise::{COMPROMISED_MAX, CompromisedServer},
        exposure::{REVOKED_SERVERS_MAX, RevokedServer},
    },
    spiffe::Name,
    state::{ApplyContext, ClusterState, check},
};

impl RevocationState {
    /// Returns the compromised servers for which the response is still in progress.
    pub fn compromised_servers(&self) -> impl Iterator<Item = &Arc<CompromisedServer>> {
        self.compromised.values()
    }

    /// Rejects a new issuer for a compromised server. Such an issuer would be valid until the leader revoked it.
    pub fn check_may_have_issuer(&self, datacenter: &Name, node: NodeId) -> Result<(), Rejection> {
        if self.compromised.contains_key(&(datacenter.clone(), node)) {
            let reason = format!(
                "an operator has revoked the server; run `carrack members remove {node}` in {datacenter} to remove it"
            );
            return Err(check::invalid(format!("an issuer for server {node} of {datacenter}"), reason));
        }
        Ok(())
    }

    /// Rejects a new JWT-SVID signing key from a compromised server. The server could otherwise replace the keys that
    /// were deleted when it was revoked.
    pub fn check_may_publish_jwt_key(&self, datacenter: &Name, node: NodeId) -> Result<(), Rejection> {
        if self.compromised.contains_key(&(datacenter.clone(), node)) {
            let what = format!("a JWT key for server {node} of {datacenter}");
            return Err(check::invalid(what, "an operator has revoked the server"));
        }
        Ok(())
    }

    pub(in crate::state) fn compromised_server(
        &self,
        datacenter: &Name,
        node: NodeId,
    ) -> Option<&Arc<CompromisedServer>> {
        self.compromised.get(&(datacenter.clone(), node))
    }

    /// Returns whether the response to a compromised server of this datacenter is in progress.
    pub(in crate::state) fn has_own_compromised_server(&self, cluster: &ClusterState) -> bool {
        self.compromised.values().any(|server| cluster.is_own_datacenter(&server.datacenter))
    }

    pub(in crate::state) fn check_compromised_capacity(&self) -> Result<(), Rejection> {
        check::has_capacity("compromised servers", self.compromised.len(), COMPROMISED_MAX)
    }

    pub(in crate::state) fn add_compromised(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        datacenter: &Name,
        node: NodeId,
        reason: &str,
    ) {
        let member_name = cluster.member(node).map(|member| &member.name);
        let name = member_name.or_else(|| cluster.removed_member(node).map(|removed| &removed.name));

        let server = CompromisedServer {
            datacenter: datacenter.clone(),
            node,
            name: name.filter(|_| cluster.is_own_datacenter(datacenter)).cloned(),
            reason: reason.to_owned(),
            reported_at: change.now,
            created: change.revision(),
        };
        self.compromised.insert((datacenter.clone(), node), Arc::new(server));
        change.touch(WatchKey::Rotation);
    }

    pub(in crate::state) fn remove_compromised(&mut self, change: &mut ApplyContext, datacenter: &Name, node: NodeId) {
        self.compromised.remove(&(datacenter.clone(), node));
        change.touch(WatchKey::Rotation);
    }

    /// Returns the most recently revoked servers of all datacenters, newest first.
    pub(crate) fn revoked_servers(&self) -> &[RevokedServer] {
        &self.revoked_servers
    }

    pub(in crate::state) fn record_revoked_server(&mut self, change: &mut ApplyContext, server: RevokedServer) {
        let servers = Arc::make_mut(&mut self.revoked_servers);
        servers.retain(|other| *other != server);
        servers.insert(0, server);
        servers.truncate(REVOKED_SERVERS_MAX);

        change.touch(WatchKey::RevokedIssuers);
    }

    pub(in crate::state) fn replicate_revoked_servers(&mut self, change: &mut ApplyContext, servers: &[RevokedServer]) {
        if *self.revoked_servers != servers {
            self.revoked_servers = Arc::new(servers.to_vec());
            change.touch(WatchKey::RevokedIssuers);
        }
    }
}
