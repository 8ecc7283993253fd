//! Records tombstones, replicates them, and applies those that a secondary hands back.

use std::sync::Arc;

use super::{ApplyContext, State, check};
use crate::{
    acl::Token,
    federation::Table,
    id::KeyId,
    levels::TOMBSTONES,
    outcome::{Rejection, WatchKey},
    root::RootPhase,
    rotation::TaintedRoot,
    time::Timestamp,
    tombstone::{NEVER, TOMBSTONES_PER_BATCH_MAX, Tombstone, Tombstones, Withdrawn},
    trust::{FederatedBundle, JwtKey},
};

/// Maximum number of revoked roots and JWT-SVID keys that agents receive with the trust bundle.
const SHARED_KEYS_MAX: usize = 1024;

impl From<&Token> for Tombstone {
    fn from(token: &Token) -> Self {
        let subject = Withdrawn::Token { accessor: token.accessor, secret: token.secret, created_at: token.created_at };
        Self { subject, until: token.expires_at.unwrap_or(NEVER) }
    }
}

impl From<&JwtKey> for Tombstone {
    fn from(key: &JwtKey) -> Self {
        Self { subject: Withdrawn::JwtKey(key.public_key.id), until: key.not_after }
    }
}

impl From<&FederatedBundle> for Tombstone {
    fn from(bundle: &FederatedBundle) -> Self {
        let subject = Withdrawn::Partner { trust_domain: bundle.trust_domain.clone(), came_at: bundle.came_at };
        Self { subject, until: NEVER }
    }
}

impl State {
    pub const fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }

    /// Returns whether any datacenter is known to have revoked this root.
    pub fn was_root_revoked(&self, root: &KeyId) -> bool {
        self.tombstones.contains(&Withdrawn::Root(*root))
    }

    /// Returns the ID and expiry of each revoked root and JWT-SVID key that this datacenter no longer publishes.
    pub fn revoked_keys(&self) -> impl Iterator<Item = (KeyId, Timestamp)> {
        let keys = self.tombstones().except_tokens().filter_map(|tombstone| match tombstone.subject {
            Withdrawn::Root(id) if self.mesh().find(&id).is_none() => Some((id, tombstone.until)),
            Withdrawn::JwtKey(id) if self.jwt_key(&id).is_none() => Some((id, tombstone.until)),
            _ => None,
        });
        keys.take(SHARED_KEYS_MAX)
    }

    /// Records a tombstone, and returns whether it is new.
    pub(super) fn put_tombstone(&mut self, change: &mut ApplyContext, tombstone: Tombstone) -> bool {
        let subject = tombstone.subject.clone();
        if !self.insert_tombstone(change, tombstone) {
            return false;
        }

        match subject {
            Withdrawn::Root(_) => self.note_revoked_root(change),
            Withdrawn::RootKey(key) => self.adopt_ban(key),
            _ => {}
        }
        true
    }

    /// Records the tombstones of the keys that were banned below feature level 4, or while this was a secondary.
    pub(super) fn share_banned_keys(&self, change: &mut ApplyContext) {
        if self.primary().is_none() {
            for key in self.banned_root_keys.clone() {
                change.add_tombstone(Tombstone { subject: Withdrawn::RootKey(key), until: NEVER });
            }
        }
    }

    /// Records the tombstones that a secondary hands back, and withdraws the subject of each new one.
    pub(super) fn merge_tombstones(&mut self, change: &mut ApplyContext, all: &[Tombstone]) -> Result<(), Rejection> {
        check::at_most("tombstones in one message", all.len(), TOMBSTONES_PER_BATCH_MAX)?;
        for tombstone in all {
            if self.put_tombstone(change, tombstone.clone()) {
                self.withdraw(change, tombstone)?;
                // The withdrawal can produce a tombstone that also follows in this batch.
                self.store_pending(change);
            }
        }
        Ok(())
    }

    fn withdraw(&mut self, change: &mut ApplyContext, tombstone: &Tombstone) -> Result<(), Rejection> {
        match &tombstone.subject {
            Withdrawn::Token { accessor, .. } => {
                let token = self.acl().token(*accessor, Timestamp::EPOCH).filter(|it| !it.is_local);
                let is_same = token.is_some_and(|it| Tombstone::from(&**it).subject == tombstone.subject);
                if is_same && !accessor.is_reserved() {
                    self.delete_token(change, *accessor)?;
                }
            }
            Withdrawn::JwtKey(id) => self.remove_jwt_keys(change, |key| key.public_key.id == *id),
            Withdrawn::Partner { trust_domain, came_at } => {
                if self.federated_bundle(trust_domain).is_some_and(|it| !self.was_added_again(it, *came_at)) {
                    self.delete_federated_bundle(change, trust_domain)?;
                }
            }
            Withdrawn::RootKey(_) => self.taint_banned_roots(change),
            // The leader replaces an active root, as it does after a compromise.
            Withdrawn::Root(id) => {
                self.ban_root_key(change, id);
                if self.mesh().find(id).is_some_and(|root| root.phase == RootPhase::Prepared) {
                    self.cancel_rotation(change);
                }
                if self.mesh().find(id).is_some_and(|root| root.phase != RootPhase::Active) {
                    self.drop_root(change, id);
                }
                change.touch(WatchKey::Rotation);
            }
            Withdrawn::Revisions { .. } => {}
        }
        Ok(())
    }

    /// Returns whether an operator has added `bundle` after the deletion of the version from `deleted`. A version from
    /// after the takeover is no evidence of that, because the leader refreshes bundles automatically.
    fn was_added_again(&self, bundle: &FederatedBundle, deleted: Timestamp) -> bool {
        self.takeover.as_ref().is_some_and(|takeover| {
            bundle.created > takeover.revision || (deleted < bundle.came_at && bundle.came_at < takeover.at)
        })
    }

    fn taint_banned_roots(&mut self, change: &mut ApplyContext) {
        let retired = self.mesh.roots.values().filter(|root| root.phase == RootPhase::Retired);
        let banned = retired.filter(|root| self.has_banned_key(&root.made) && self.tainted(&root.made.id).is_none());
        for root in Vec::from_iter(banned.map(|root| root.made.id)) {
            let reason = "another datacenter has banned its key".into();
            self.put_tainted(change, TaintedRoot { root, reason, tainted_at: change.now, is_compromised: false });
        }
    }

    /// Returns `false` if the tombstone is already stored, has expired, or needs a higher feature level.
    fn insert_tombstone(&mut self, change: &mut ApplyContext, tombstone: Tombstone) -> bool {
        let tombstone = Arc::new(tombstone);
        if !self.supports(TOMBSTONES) || tombstone.until < change.ended_by || !self.tombstones.insert(tombstone.clone())
        {
            return false;
        }

        change.touch(WatchKey::Tombstones);
        if self.primary().is_none() {
            change.record_for_replication(Table::Revocations, tombstone.subject.key());
        }

        // Agents receive these with the trust bundle.
        if matches!(tombstone.subject, Withdrawn::Root(_) | Withdrawn::JwtKey(_)) {
            change.touch(WatchKey::RevokedIssuers);
        }
        true
    }

    pub(super) fn expire_tombstones(&mut self, change: &ApplyContext) {
        self.tombstones.expire(change.ended_by);
    }
}
