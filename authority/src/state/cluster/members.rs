//! Adds, updates and permanently removes the servers of this datacenter.

use std::sync::Arc;

use super::ClusterState;
use crate::{
    cluster::member::{
        ADDRESS_BYTES_MAX, Addresses, AdmitServer, MEMBERS_MAX, Member, RECIPIENT_BYTES_MAX, REMOVED_MEMBERS_MAX,
        RemovedMember, ServerCertificateRequest,
    },
    federation::KnownServers,
    id::{FeatureLevel, NodeId, Revision},
    key::REQUEST_BYTES_MAX,
    outcome::{Outcome, Rejection, WatchKey},
    roots::root::Root,
    state::{ApplyContext, check, replay::COMPROMISE},
    time::Timestamp,
};

impl ClusterState {
    pub fn member(&self, node: NodeId) -> Option<&Arc<Member>> {
        self.members.get(&node)
    }

    /// Returns all servers, ordered by node ID.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.members.values()
    }

    /// Returns the tombstone of a removed server.
    pub fn removed_member(&self, node: NodeId) -> Option<&RemovedMember> {
        self.removed.get(&node)
    }

    /// Returns the tombstones of all removed servers.
    pub fn removed_members(&self) -> impl Iterator<Item = &RemovedMember> {
        self.removed.values()
    }

    /// Returns this datacenter's server list in the form that is reported to other datacenters.
    pub fn own_servers(&self) -> KnownServers {
        KnownServers { present: self.members.keys().copied().collect(), next: NodeId(self.next_node) }
    }

    /// Returns whether this server ever had access to the root key, or to the credentials of the provider that holds
    /// it. The list of servers that the key is currently encrypted to is not enough: the leader re-encrypts the key
    /// after a removal, but the removed server's disk still holds the old ciphertext.
    pub fn had_root_key(&self, node: NodeId, root: &Root) -> bool {
        self.was_member_since(node, root.created, root.phase_since)
    }

    /// Returns whether the server was a cluster member at or after revision `created`. `at` is an upper bound on the
    /// time of that revision, used if only the time of the server's removal is known.
    pub(in crate::state) fn was_member_since(&self, node: NodeId, created: Revision, at: Timestamp) -> bool {
        match (self.removed_by.get(&node), self.removed.get(&node)) {
            (Some(removal), _) => created <= *removal,
            // For a removal before the `COMPROMISE` feature level, only the time is recorded. Comparing times is safe
            // because cluster time is never set back to before that level was reached.
            (None, Some(removed)) => at <= removed.removed_at,
            (None, None) => self.members.contains_key(&node),
        }
    }

    pub(in crate::state) fn servers_removed_at(&self, revision: Revision) -> impl Iterator<Item = NodeId> {
        self.removed_by.iter().filter(move |(_, removal)| **removal == revision).map(|(node, _)| *node)
    }

    /// Records a new server under the next node ID.
    pub(super) fn add_member(&mut self, change: &mut ApplyContext, server: &AdmitServer) -> Result<NodeId, Rejection> {
        self.check_new_server(server)?;

        let node = NodeId(self.next_node);
        self.next_node += 1;
        self.members.insert(node, Arc::new(new_member(change, node, server)));
        change.touch(WatchKey::Members);
        Ok(node)
    }

    fn check_new_server(&self, server: &AdmitServer) -> Result<(), Rejection> {
        check::has_capacity("servers", self.members.len(), MEMBERS_MAX)?;
        check_server(&server.addresses, &server.sealing_recipient)?;
        check::der("the CSR for a server certificate", &server.csr, REQUEST_BYTES_MAX)?;

        let level = self.feature_level();
        if server.supports < level {
            return Err(Rejection::TooOld {
                server: format!("server {}", server.name),
                supports: server.supports,
                level,
            });
        }

        if self.members.values().any(|member| member.name == server.name) {
            return Err(Rejection::AlreadyExists { what: format!("a server named `{}`", server.name) });
        }
        if self.members.values().any(|member| member.store == server.store) {
            return Err(Rejection::AlreadyExists { what: format!("a server with Raft store ID {}", server.store) });
        }
        if let Some(removed) = self.removed.values().find(|removed| removed.store == server.store) {
            return Err(Rejection::Removed { node: removed.node, removed_at: removed.removed_at });
        }
        Ok(())
    }

    pub(in crate::state) fn announce_server(
        &mut self,
        change: &mut ApplyContext,
        proposer: NodeId,
        node: NodeId,
        addresses: &Addresses,
        supports: FeatureLevel,
    ) -> Result<Outcome, Rejection> {
        check::proposed_by_self(node, proposer)?;
        check_addresses(addresses)?;
        let member = self.require_member(node)?;
        if supports < self.feature_level() {
            let server = format!("server {}", member.name);
            return Err(Rejection::TooOld { server, supports, level: self.feature_level() });
        }

        if member.addresses == *addresses && member.supports == supports {
            return Ok(Outcome::Done);
        }
        self.change_member(change, node, |member| {
            member.addresses = addresses.clone();
            member.supports = supports;
        })
    }

    pub(in crate::state) fn request_removal(
        &mut self,
        change: &mut ApplyContext,
        node: NodeId,
    ) -> Result<Outcome, Rejection> {
        if self.removed.contains_key(&node) {
            return Ok(Outcome::Done);
        }
        if self.require_member(node)?.is_leaving {
            return Ok(Outcome::Done);
        }

        if self.members.values().filter(|member| !member.is_leaving).count() == 1 {
            let reason = "it is the last server, and removing it would destroy the datacenter";
            return Err(check::invalid(format!("the removal of server {node}"), reason));
        }
        self.change_member(change, node, |member| member.is_leaving = true)
    }

    /// Replaces a server's record with a tombstone.
    pub(in crate::state) fn delete_member(&mut self, change: &mut ApplyContext, member: &Member) {
        let node = member.node;
        let name = member.name.clone();
        let store = member.store;
        self.members.remove(&node);
        self.admitted_by.remove(&node);

        if self.removed.len() >= REMOVED_MEMBERS_MAX
            && let Some(oldest) = self.removed.get_min().map(|(node, _)| *node)
        {
            self.removed.remove(&oldest);
            self.removed_by.remove(&oldest);
        }
        self.removed.insert(node, RemovedMember { node, name, store, removed_at: change.now });
        if self.supports(COMPROMISE) {
            self.removed_by.insert(node, change.revision());
        }
        change.touch(WatchKey::Members);
    }

    pub(in crate::state) fn require_member(&self, node: NodeId) -> Result<&Arc<Member>, Rejection> {
        if let Some(removed) = self.removed.get(&node) {
            return Err(Rejection::Removed { node, removed_at: removed.removed_at });
        }
        self.members.get(&node).ok_or_else(|| check::not_found(format!("server {node}")))
    }

    pub(super) fn change_member(
        &mut self,
        change: &mut ApplyContext,
        node: NodeId,
        edit: impl FnOnce(&mut Member),
    ) -> Result<Outcome, Rejection> {
        let mut member = Member::clone(self.require_member(node)?);
        edit(&mut member);
        member.modified = change.revision();

        self.members.insert(node, Arc::new(member));
        change.touch(WatchKey::Members);
        Ok(Outcome::Done)
    }

    /// Records that a server that is missing from the backup was a member until the takeover at revision `takeover`.
    pub(in crate::state) fn record_lost_server(&mut self, node: NodeId, takeover: Revision) {
        self.removed_by.entry(node).or_insert(takeover);
    }
}

pub(in crate::state) fn check_server(addresses: &Addresses, sealing_recipient: &str) -> Result<(), Rejection> {
    check_addresses(addresses)?;
    check::text("sealing recipient", sealing_recipient, RECIPIENT_BYTES_MAX)
}

fn check_addresses(addresses: &Addresses) -> Result<(), Rejection> {
    check::text("raft address", &addresses.raft, ADDRESS_BYTES_MAX)?;
    check::text("grpc address", &addresses.grpc, ADDRESS_BYTES_MAX)?;
    check::text("WAN address", addresses.wan.as_deref().unwrap_or_default(), ADDRESS_BYTES_MAX)
}

fn new_member(change: &ApplyContext, node: NodeId, server: &AdmitServer) -> Member {
    let revision = change.revision();
    let request = ServerCertificateRequest { csr: server.csr.clone(), public_key: server.public_key, revision };
    Member {
        node,
        name: server.name.clone(),
        store: server.store,
        addresses: server.addresses.clone(),
        sealing_recipient: server.sealing_recipient.clone(),
        supports: server.supports,
        certificate: None,
        former_key: None,
        request: Some(request),
        is_leaving: false,
        admitted_at: change.now,
        created: revision,
        modified: revision,
    }
}
