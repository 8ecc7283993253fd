//! Tracks compromised servers until the response to the compromise is complete.

use std::{collections::BTreeSet, sync::Arc};

use uuid::Uuid;

use super::{ApplyContext, State, check};
use crate::{
    compromise::{COMPROMISED_MAX, CompromisedServer},
    exposure::{REVOKED_SERVERS_MAX, RevokedServer},
    id::{KeyId, NodeId, Revision},
    join_secret::Retirement,
    levels::EXPOSURE,
    outcome::{Outcome, Rejection, WatchKey},
    plan::compromise::{CompromiseStep, respond},
    revocation::REASON_BYTES_MAX,
    root::Root,
    spiffe::Name,
    time::Timestamp,
};

impl State {
    /// Returns the compromised servers for which the response is still in progress.
    pub fn compromised_servers(&self) -> impl Iterator<Item = &Arc<CompromisedServer>> {
        self.compromised.values()
    }

    /// Returns whether an attacker who controls this server can sign directly under this mesh CA root, with either one
    /// of the server's issuers or the root key. The root is then tainted as compromised, and
    /// [`Self::revoked_root_behind`] finds the roots that lead to it.
    pub fn is_exposed(&self, root: &Root, datacenter: &Name, node: NodeId) -> bool {
        let id = root.made.id;
        if !self.is_own_datacenter(datacenter) {
            return self.remote_issuers().any(|it| it.datacenter == *datacenter && it.node == node && it.root == id);
        }
        let had_key = self.primary().is_none() && self.had_root_key(node, root);
        had_key || self.issuers().any(|it| it.node == node && it.root == id)
    }

    /// Returns whether this server ever had access to the root key, or to the credentials of the provider that holds
    /// it. The list of servers that the key is currently encrypted to is not enough: the leader re-encrypts the key
    /// after a removal, but the removed server's disk still holds the old ciphertext.
    pub fn had_root_key(&self, node: NodeId, root: &Root) -> bool {
        self.was_member_since(node, root.created, root.phase_since)
    }

    /// Returns the key of the pending root that awaits an external CA's signature, if that key was sealed to this
    /// server.
    pub fn requested_root_known_to(&self, node: NodeId) -> Option<KeyId> {
        let requested = self.requested_root().filter(|it| it.sealed_key.is_some());
        requested.filter(|it| self.was_member_since(node, it.created, it.requested_at)).map(|it| it.key)
    }

    /// Returns whether the server was a cluster member at or after revision `created`. `at` is an upper bound on the
    /// time of that revision, used if only the time of the server's removal is known.
    fn was_member_since(&self, node: NodeId, created: Revision, at: Timestamp) -> bool {
        match (self.removed_by.get(&node), self.removed.get(&node)) {
            (Some(removal), _) => created <= *removal,
            // For a removal before the `COMPROMISE` feature level, only the time is recorded. Comparing times is safe
            // because cluster time is never set back to before that level was reached.
            (None, Some(removed)) => at <= removed.removed_at,
            (None, None) => self.members.contains_key(&node),
        }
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

    /// Returns whether a compromised server or a revoked datacenter can sign under this root, or whether another
    /// primary has revoked it.
    pub fn is_root_compromised(&self, root: &Root) -> bool {
        self.compromised_servers().any(|server| self.is_exposed(root, &server.datacenter, server.node))
            || self.revoked_datacenter_under(&root.made.id).is_some()
            || (self.primary().is_none() && self.was_root_revoked(&root.made.id))
    }

    /// Returns the servers of this or another datacenter that an operator has revoked. Below feature level 4, a
    /// secondary knows only its own.
    pub fn revoked_servers_of(&self, datacenter: &Name) -> BTreeSet<NodeId> {
        let cluster = self.cluster_of(datacenter);
        let revoked = self.revoked_servers().iter().filter(|it| Some(it.cluster) == cluster).map(|it| it.node);
        revoked.chain(self.compromised_servers().filter(|it| it.datacenter == *datacenter).map(|it| it.node)).collect()
    }

    fn cluster_of(&self, datacenter: &Name) -> Option<Uuid> {
        let own = self.cluster().filter(|own| own.datacenter == *datacenter).map(|own| own.id);
        own.or_else(|| self.datacenter(datacenter).map(|other| other.cluster))
    }

    pub(super) fn is_own_datacenter(&self, datacenter: &Name) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.datacenter == *datacenter)
    }

    pub(super) fn report_compromise(
        &mut self,
        change: &mut ApplyContext,
        datacenter: &Name,
        node: NodeId,
        reason: &str,
    ) -> Result<Outcome, Rejection> {
        self.require_primary("the list of compromised servers")?;
        check::text("the reason", reason, REASON_BYTES_MAX)?;
        if self.compromised_server(datacenter, node).is_some() {
            return Ok(Outcome::Done);
        }
        self.check_compromised_capacity()?;
        self.put_compromised(change, datacenter, node, reason);
        self.distrust_jwt_keys(change, datacenter, node);
        let former = self.former_issuers().filter(|issuer| issuer.datacenter == *datacenter && issuer.node == node);
        for root in Vec::from_iter(former.filter(|issuer| issuer.not_after >= change.ended_by).map(|it| it.root)) {
            self.mark_root_revoked(change, &root);
        }
        self.report_incomplete_histories(change, Timestamp(u64::MAX));
        let cluster = self.cluster_of(datacenter).filter(|_| self.supports(EXPOSURE));
        if let Some(server) = cluster.map(|cluster| RevokedServer { cluster, node }) {
            self.record_revoked_server(change, server);
        }
        Ok(Outcome::Done)
    }

    /// Responds to the revoked servers that a secondary hands back and that this primary does not know about.
    pub(super) fn merge_revoked_servers(
        &mut self,
        change: &mut ApplyContext,
        all: &[RevokedServer],
    ) -> Result<(), Rejection> {
        check::at_most("revoked servers", all.len(), REVOKED_SERVERS_MAX)?;
        for server in all.iter().rev() {
            let own = self.cluster().filter(|own| own.id == server.cluster).map(|own| &own.datacenter);
            let other = self.datacenters().find(|it| it.cluster == server.cluster).map(|it| &it.name);
            let Some(datacenter) = own.or(other).cloned() else { continue };
            if self.revoked_servers().contains(server) || self.check_compromised_capacity().is_err() {
                continue;
            }
            // A lost server that joined after the backup could decrypt the keys of the inherited roots.
            let is_unknown = self.is_own_datacenter(&datacenter) && self.member(server.node).is_none();
            if let Some(takeover) = self.takeover().filter(|_| is_unknown) {
                self.record_lost_server(server.node, takeover.revision);
            }
            self.report_compromise(change, &datacenter, server.node, "revoked before this datacenter took over")?;
        }
        Ok(())
    }

    /// Starts the response to a compromised server, unless it has already started.
    pub(super) fn put_compromised(&mut self, change: &mut ApplyContext, datacenter: &Name, node: NodeId, reason: &str) {
        if self.compromised_server(datacenter, node).is_some() {
            return;
        }

        self.add_compromised(change, datacenter, node, reason);
        if self.is_own_datacenter(datacenter) {
            self.retire_join_secret(change, Retirement::Compromised);
        }
    }

    pub(super) fn close_compromise(
        &mut self,
        change: &mut ApplyContext,
        datacenter: &Name,
        node: NodeId,
    ) -> Result<Outcome, Rejection> {
        let Some(server) = self.compromised_server(datacenter, node) else { return Ok(Outcome::Done) };
        if respond(self, server) != CompromiseStep::Close {
            return Err(check::invalid(
                format!("closing the compromise report for server {node} of {datacenter}"),
                "the response to the compromise is not complete yet",
            ));
        }
        self.remove_compromised(change, datacenter, node);
        Ok(Outcome::Done)
    }

    fn compromised_server(&self, datacenter: &Name, node: NodeId) -> Option<&Arc<CompromisedServer>> {
        self.compromised.get(&(datacenter.clone(), node))
    }

    /// Returns whether the response to a compromised server of this datacenter is in progress.
    pub(super) fn has_own_compromised_server(&self) -> bool {
        self.compromised.values().any(|server| self.is_own_datacenter(&server.datacenter))
    }

    fn check_compromised_capacity(&self) -> Result<(), Rejection> {
        check::has_capacity("compromised servers", self.compromised.len(), COMPROMISED_MAX)
    }

    fn add_compromised(&mut self, change: &mut ApplyContext, datacenter: &Name, node: NodeId, reason: &str) {
        let member_name = self.member(node).map(|member| &member.name);
        let name = member_name.or_else(|| self.removed_member(node).map(|removed| &removed.name));

        let server = CompromisedServer {
            datacenter: datacenter.clone(),
            node,
            name: name.filter(|_| self.is_own_datacenter(datacenter)).cloned(),
            reason: reason.to_owned(),
            reported_at: change.now,
            created: change.revision(),
        };
        self.compromised.insert((datacenter.clone(), node), Arc::new(server));
        change.touch(WatchKey::Rotation);
    }

    fn remove_compromised(&mut self, change: &mut ApplyContext, datacenter: &Name, node: NodeId) {
        self.compromised.remove(&(datacenter.clone(), node));
        change.touch(WatchKey::Rotation);
    }

    /// Returns the most recently revoked servers of all datacenters, newest first.
    pub(super) fn revoked_servers(&self) -> &[RevokedServer] {
        &self.revoked_servers
    }

    fn record_revoked_server(&mut self, change: &mut ApplyContext, server: RevokedServer) {
        let servers = Arc::make_mut(&mut self.revoked_servers);
        servers.retain(|other| *other != server);
        servers.insert(0, server);
        servers.truncate(REVOKED_SERVERS_MAX);

        change.touch(WatchKey::RevokedIssuers);
    }

    pub(super) fn replicate_revoked_servers(&mut self, change: &mut ApplyContext, servers: &[RevokedServer]) {
        if *self.revoked_servers != servers {
            self.revoked_servers = Arc::new(servers.to_vec());
            change.touch(WatchKey::RevokedIssuers);
        }
    }

    /// Records that a server that is missing from the backup was a member until the takeover at revision `takeover`.
    fn record_lost_server(&mut self, node: NodeId, takeover: Revision) {
        self.removed_by.entry(node).or_insert(takeover);
    }
}
