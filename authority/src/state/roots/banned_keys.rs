//! Taints roots, and maintains the permanent list of root keys that were revoked, tainted or exposed to a compromised
//! server. No CA provider can publish a root with such a key again.

use super::RootsState;
use crate::{
    id::KeyId,
    outcome::{Rejection, WatchKey},
    revocation::tombstone::{NEVER, Tombstone, Withdrawn},
    roots::{
        root::{BANNED_ROOT_KEYS_MAX, Ca, NewRoot, ROOTS_MAX, RootPhase},
        rotation::TaintedRoot,
    },
    state::{ApplyContext, ClusterState, check, replay::BANNED_ROOT_KEYS},
    x509::public_key::certified_key_id,
};

impl RootsState {
    /// Returns whether a root with this public key was revoked, tainted or compromised. The ban list is empty below
    /// feature level 3.
    pub fn is_root_key_banned(&self, key: &KeyId) -> bool {
        self.banned_root_keys.contains(key)
    }

    /// Returns the taint record of a root, or `None` if the root is not tainted.
    pub fn tainted(&self, root: &KeyId) -> Option<&TaintedRoot> {
        self.tainted.get(root)
    }

    /// Returns the roots that are tainted, meaning that they should no longer be relied on.
    pub fn tainted_roots(&self) -> impl Iterator<Item = &TaintedRoot> {
        self.tainted.values()
    }

    pub(crate) fn count_banned_keys(&self) -> usize {
        self.banned_root_keys.len()
    }

    /// Permanently bans the key of a root that is in the trust bundle. The ban list cannot be full, because
    /// [`Self::check_not_banned`] checked for space when the root was added.
    pub(in crate::state) fn ban_root_key(&mut self, change: &mut ApplyContext, cluster: &ClusterState, root: &KeyId) {
        let Some(root) = self.mesh.find(root).filter(|_| cluster.supports(BANNED_ROOT_KEYS)) else { return };

        let key = root_key_id(&root.material);
        self.banned_root_keys.insert(key);
        if cluster.primary().is_none() {
            change.add_tombstone(Tombstone { subject: Withdrawn::RootKey(key), until: NEVER });
        }
    }

    pub(in crate::state) fn has_banned_key(&self, root: &NewRoot) -> bool {
        self.is_root_key_banned(&root_key_id(root))
    }

    /// Records the tombstone of a root that is leaving the primary's trust bundle, if its key is banned.
    pub(in crate::state) fn record_if_revoked(&self, change: &mut ApplyContext, cluster: &ClusterState, id: &KeyId) {
        let root = self.mesh.find(id).filter(|root| cluster.primary().is_none() && self.has_banned_key(&root.material));
        if let Some(until) = root.map(|root| root.material.not_after) {
            change.add_tombstone(Tombstone { subject: Withdrawn::Root(*id), until });
        }
    }

    /// Bans the roots that were tainted before the feature level was raised.
    pub(in crate::state) fn ban_tainted_roots(&mut self, change: &mut ApplyContext, cluster: &ClusterState) {
        let tainted: Vec<KeyId> = self.tainted.keys().copied().collect();
        for root in &tainted {
            self.ban_root_key(change, cluster, root);
        }
    }

    /// Rejects a new mesh CA root whose key is banned.
    pub fn check_not_banned(&self, cluster: &ClusterState, root: &NewRoot) -> Result<(), Rejection> {
        check::has_capacity("banned root keys", self.banned_root_keys.len() + ROOTS_MAX, BANNED_ROOT_KEYS_MAX)?;

        if self.is_root_key_banned(&root_key_id(root)) {
            let reason = "its key belongs to a root that was revoked, tainted or compromised, and can never be used again; \
                 use a new key";
            return Err(check::invalid(format!("the root {}", root.id), reason));
        }
        if self.has_signed_revoked_root(cluster, &root_key_id(root)) {
            let reason = "its key has cross-signed a revoked root, which verifiers would accept again; use a new key";
            return Err(check::invalid(format!("the root {}", root.id), reason));
        }
        Ok(())
    }

    /// Marks a root as tainted and bans its key. Verifiers receive the taint with the trust bundle.
    pub(in crate::state) fn put_tainted(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        tainted: TaintedRoot,
    ) {
        self.ban_root_key(change, cluster, &tainted.root);
        self.tainted.insert(tainted.root, tainted);
        change.touch(WatchKey::Roots(Ca::Mesh));
    }

    pub(super) fn untaint(&mut self, change: &mut ApplyContext, id: &KeyId) {
        if self.tainted.remove(id).is_some() {
            change.touch(WatchKey::Roots(Ca::Mesh));
        }
    }

    /// Records the tombstones of the keys that were banned below feature level 4, or while this was a secondary.
    pub(in crate::state) fn share_banned_keys(&self, change: &mut ApplyContext, cluster: &ClusterState) {
        if cluster.primary().is_none() {
            for key in self.banned_root_keys.clone() {
                change.add_tombstone(Tombstone { subject: Withdrawn::RootKey(key), until: NEVER });
            }
        }
    }

    pub(in crate::state) fn taint_banned_roots(&mut self, change: &mut ApplyContext, cluster: &ClusterState) {
        let retired = self.mesh.roots.values().filter(|root| root.phase == RootPhase::Retired);
        let banned =
            retired.filter(|root| self.has_banned_key(&root.material) && self.tainted(&root.material.id).is_none());

        for root in Vec::from_iter(banned.map(|root| root.material.id)) {
            let reason = "another datacenter has banned its key".into();
            self.put_tainted(
                change,
                cluster,
                TaintedRoot { root, reason, tainted_at: change.now, is_compromised: false },
            );
        }
    }

    /// Bans the key in a tombstone. A full ban list would prevent every rotation, so another datacenter can fill only
    /// half of it.
    pub(in crate::state) fn adopt_ban(&mut self, key: KeyId) {
        if self.banned_root_keys.len() < BANNED_ROOT_KEYS_MAX / 2 {
            self.banned_root_keys.insert(key);
        }
    }

    /// Returns whether a banned key belongs to no root in the trust bundle.
    pub(in crate::state) fn has_banned_key_outside_bundle(&self) -> bool {
        let present = Vec::from_iter(self.mesh.roots.values().map(|root| root_key_id(&root.material)));
        self.banned_root_keys.iter().any(|key| !present.contains(key))
    }
}

/// Returns the ID computed from a root's public key, which is what the ban list stores. The root's own ID is only the
/// key identifier that its certificate claims, so the same key could return under another ID.
pub(in crate::state) fn root_key_id(root: &NewRoot) -> KeyId {
    certified_key_id(root.certificate.as_bytes()).unwrap_or(root.id)
}
