//! Servers that are in other hands are recorded until everything about them is done.

use std::sync::Arc;

use super::{Change, State, check};
use crate::{
    compromise::{COMPROMISED_MAX, CompromisedServer},
    id::{KeyId, NodeId, Revision},
    outcome::{Outcome, Rejection, WatchKey},
    plan::compromise::{Response, respond},
    revocation::REASON_BYTES_MAX,
    root::Root,
    spiffe::Name,
    time::Timestamp,
};

impl State {
    /// The servers that are in other hands, and about which something is left to do.
    pub fn compromised_servers(&self) -> impl Iterator<Item = &Arc<CompromisedServer>> {
        self.compromised.values()
    }

    /// Whether whoever has this server can sign under this root of the mesh CA: with an issuer of the server's, or with the root's key.
    pub fn is_exposed(&self, root: &Root, datacenter: &Name, node: NodeId) -> bool {
        let id = root.made.id;
        if !self.is_own_datacenter(datacenter) {
            return self.remote_issuers().any(|it| it.datacenter == *datacenter && it.node == node && it.root == id);
        }
        self.issuers().any(|it| it.node == node && it.root == id) || self.had_key(node, root)
    }

    /// Whether this server has had the root's key, or the credentials of the provider that holds it. The slots do not tell: the leader seals
    /// anew after a removal, and the server's disk keeps what was sealed before.
    pub fn had_key(&self, node: NodeId, root: &Root) -> bool {
        self.was_member_since(node, root.created, root.phase_since)
    }

    /// The key that waits for a company's signature, if it was sealed to this server.
    pub fn requested_root_known_to(&self, node: NodeId) -> Option<KeyId> {
        let requested = self.requested_root().filter(|it| it.sealed_key.is_some());
        requested.filter(|it| self.was_member_since(node, it.created, it.requested_at)).map(|it| it.key)
    }

    /// Whether the server was one at or after the entry `created`, which was not later than `at`.
    fn was_member_since(&self, node: NodeId, created: Revision, at: Timestamp) -> bool {
        match (self.removed_by.get(&node), self.removed.get(&node)) {
            (Some(removal), _) => created <= *removal,
            // Of a removal before `COMPROMISE` only the time is known. The log's time is never set back to before that level.
            (None, Some(removed)) => at <= removed.removed_at,
            (None, None) => self.members.contains_key(&node),
        }
    }

    /// Refuses a server that is recorded as in other hands: each new issuer of its would be good until the leader has revoked it.
    pub fn check_may_have_issuer(&self, datacenter: &Name, node: NodeId) -> Result<(), Rejection> {
        if self.compromised.contains_key(&(datacenter.clone(), node)) {
            let reason = format!(
                "an operator has revoked the server: `carrack members remove {node}` in {datacenter} removes it"
            );
            return Err(check::invalid(format!("an issuer for server {node} of {datacenter}"), reason));
        }
        Ok(())
    }

    /// Whether a server that is recorded as in other hands can sign under this root.
    pub(super) fn is_in_other_hands(&self, root: &Root) -> bool {
        self.compromised.values().any(|server| self.is_exposed(root, &server.datacenter, server.node))
    }

    fn is_own_datacenter(&self, datacenter: &Name) -> bool {
        self.cluster.as_ref().is_some_and(|cluster| cluster.datacenter == *datacenter)
    }

    pub(super) fn report_compromise(
        &mut self,
        change: &mut Change,
        datacenter: &Name,
        node: NodeId,
        reason: &str,
    ) -> Result<Outcome, Rejection> {
        self.only_in_primary("a server that is in other hands")?;
        check::text("the reason", reason, REASON_BYTES_MAX)?;
        let key = (datacenter.clone(), node);
        if self.compromised.contains_key(&key) {
            return Ok(Outcome::Done);
        }
        check::room("servers in other hands", self.compromised.len(), COMPROMISED_MAX)?;
        let own_name = || {
            let member = self.members.get(&node).map(|member| member.name.clone());
            member.or_else(|| self.removed.get(&node).map(|removed| removed.name.clone()))
        };
        let server = CompromisedServer {
            datacenter: datacenter.clone(),
            node,
            name: if self.is_own_datacenter(datacenter) { own_name() } else { None },
            reason: reason.to_owned(),
            reported_at: change.now,
            created: change.revision(),
        };
        self.compromised.insert(key, Arc::new(server));
        self.distrust_jwt_keys(change, datacenter, node);
        change.touch(WatchKey::Rotation);
        Ok(Outcome::Done)
    }

    pub(super) fn close_compromise(
        &mut self,
        change: &mut Change,
        datacenter: &Name,
        node: NodeId,
    ) -> Result<Outcome, Rejection> {
        let key = (datacenter.clone(), node);
        let Some(server) = self.compromised.get(&key) else { return Ok(Outcome::Done) };
        if respond(self, server) != Response::Close {
            return Err(check::invalid(format!("server {node} of {datacenter}"), "something about it is left to do"));
        }
        self.compromised.remove(&key);
        change.touch(WatchKey::Rotation);
        Ok(Outcome::Done)
    }
}
