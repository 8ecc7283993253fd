//! Determines which roots and keys an attacker can sign with.

use std::{collections::BTreeSet, sync::Arc};

use uuid::Uuid;

use crate::{
    id::{KeyId, NodeId},
    issuance::issuer::IssuerPhase,
    revocation::{REVOKED_ISSUERS_MAX, compromise::CompromisedServer, exposure::RootWarning, tombstone::Withdrawn},
    roots::{root::Root, rotation::RotationCause},
    spiffe::Name,
    state::{
        State,
        replay::{EXPOSURE, PRIMARY_HISTORY},
    },
    time::Timestamp,
};

/// Maximum number of revoked roots and JWT-SVID keys that agents receive with the trust bundle.
const SHARED_KEYS_MAX: usize = 1024;

impl State {
    /// Returns the issuers of a compromised server that the leader must revoke. `apply` also calls this, to check that
    /// a response is complete.
    pub(crate) fn issuers_to_revoke(&self, server: &CompromisedServer) -> Vec<KeyId> {
        if self.cluster.supports(EXPOSURE) {
            // A full table must not block the replacement of the roots, which also makes these issuers invalid.
            if self.cluster.primary().is_some() || self.revocation.revoked_issuers().count() >= REVOKED_ISSUERS_MAX {
                return Vec::new();
            }

            let trusted = self.trusted_issuers().into_iter();
            let held = trusted.filter(|issuer| issuer.datacenter == server.datacenter && issuer.node == server.node);
            return held.map(|issuer| issuer.id).collect();
        }

        if self.cluster.is_own_datacenter(&server.datacenter) {
            let live = self.issuance.issuers().filter(|issuer| issuer.phase == IssuerPhase::Live);
            return live.filter(|issuer| issuer.node == server.node).map(|issuer| issuer.id).collect();
        }

        let remote = self.issuance.remote_issuers().filter(|issuer| issuer.datacenter == server.datacenter);
        remote.filter(|issuer| issuer.node == server.node).map(|issuer| issuer.id).collect()
    }

    /// Returns the key of the pending root that awaits an external CA's signature, if that key was sealed to this
    /// server.
    pub fn requested_root_known_to(&self, node: NodeId) -> Option<KeyId> {
        let requested = self.roots.requested_root().filter(|requested| requested.sealed_key.is_some())?;
        self.cluster.was_member_since(node, requested.created, requested.requested_at).then_some(requested.key)
    }

    /// Returns whether a root in the primary's trust bundle has this warning.
    pub fn has_root_warning(&self, root: &Root, warning: RootWarning) -> bool {
        self.roots.has_recorded_warning(root, warning) && self.cluster.primary().is_none()
    }

    /// Returns whether an attacker who controls this server can sign directly under this mesh CA root, with either one
    /// of the server's issuers or the root key. The root is then tainted as compromised, and
    /// `RootsState::revoked_root_behind` finds the roots that lead to it.
    pub fn is_exposed(&self, root: &Root, datacenter: &Name, node: NodeId) -> bool {
        let id = root.material.id;
        if !self.cluster.is_own_datacenter(datacenter) {
            return self
                .issuance
                .remote_issuers()
                .any(|issuer| issuer.datacenter == *datacenter && issuer.node == node && issuer.root == id);
        }

        let had_key = self.cluster.primary().is_none() && self.cluster.had_root_key(node, root);
        had_key || self.issuance.issuers().any(|issuer| issuer.node == node && issuer.root == id)
    }

    /// Returns whether a compromised server or a revoked datacenter can sign under this root, or whether another
    /// primary has revoked or tainted it.
    pub fn is_root_compromised(&self, root: &Root) -> bool {
        self.revocation.compromised_servers().any(|server| self.is_exposed(root, &server.datacenter, server.node))
            || self.revocation.revoked_datacenter_under(&self.cluster, &root.material.id).is_some()
            || self.was_root_banned_elsewhere(root)
    }

    /// Returns whether this primary has learned from another datacenter that the root was revoked or tainted.
    pub fn was_root_banned_elsewhere(&self, root: &Root) -> bool {
        let was_revoked = self.cluster.primary().is_none() && self.revocation.was_root_revoked(&root.material.id);
        was_revoked || self.has_lost_taint(root)
    }

    /// Returns the roots that must leave the trust bundle before their leaves expire: those that are compromised or
    /// tainted, have a revoked issuer, or lead to a revoked root.
    pub fn exposed_roots(&self) -> Vec<Arc<Root>> {
        let compromise = self.roots.rotation().filter(|rotation| rotation.cause == RotationCause::Compromise);

        let mut roots = self.roots.mesh().bundle();
        roots.retain(|root| {
            let id = root.material.id;

            self.is_root_compromised(root)
                || self.roots.tainted(&id).is_some()
                || self.roots.revoked_root_behind(&self.cluster, &id).is_some()
                || self.revocation.revoked_issuers().all().any(|revoked| revoked.root == id)
                || compromise.is_some_and(|rotation| rotation.former == id)
        });
        roots
    }

    /// Returns whether a handback has banned the key of a root that it could not taint. That root was tainted after its
    /// retirement, and is active again because the primary has returned to an older state.
    fn has_lost_taint(&self, root: &Root) -> bool {
        self.cluster.supports(PRIMARY_HISTORY)
            && self.cluster.primary().is_none()
            && self.roots.has_banned_key(&root.material)
            && self.roots.tainted(&root.material.id).is_none()
    }

    /// Returns the servers of this or another datacenter that an operator has revoked. Below feature level 4, a
    /// secondary knows only its own.
    pub fn revoked_servers_of(&self, datacenter: &Name) -> BTreeSet<NodeId> {
        let cluster = self.cluster_of(datacenter);
        let revoked = self.revocation.revoked_servers().iter().filter(|server| Some(server.cluster) == cluster);
        let compromised = self.revocation.compromised_servers().filter(|server| server.datacenter == *datacenter);

        revoked.map(|server| server.node).chain(compromised.map(|server| server.node)).collect()
    }

    pub(in crate::state) fn cluster_of(&self, datacenter: &Name) -> Option<Uuid> {
        let own = self.cluster.identity().filter(|own| own.datacenter == *datacenter).map(|own| own.id);
        own.or_else(|| self.federation.datacenter(datacenter).map(|other| other.cluster))
    }

    /// Returns the ID and expiry of each revoked root and JWT-SVID key that this datacenter no longer publishes.
    pub fn revoked_keys(&self) -> impl Iterator<Item = (KeyId, Timestamp)> {
        let keys = self.revocation.tombstones().except_tokens().filter_map(|tombstone| match tombstone.subject {
            Withdrawn::Root(id) if self.roots.mesh().find(&id).is_none() => Some((id, tombstone.until)),
            Withdrawn::JwtKey(id) if self.issuance.jwt_key(&id).is_none() => Some((id, tombstone.until)),
            _ => None,
        });
        keys.take(SHARED_KEYS_MAX)
    }
}
