//! Stores tombstones, which keep a takeover from reviving a deleted credential or a revoked root.

use std::sync::Arc;

use super::RevocationState;
use crate::{
    access::acl::Token,
    federation::Table,
    id::KeyId,
    issuance::{
        issuer::IssuerReference,
        trust::{FederatedBundle, JwtKey},
    },
    outcome::WatchKey,
    revocation::tombstone::{NEVER, Tombstone, Tombstones, Withdrawn},
    state::{ApplyContext, ClusterState, RootsState, replay::TOMBSTONES},
    time::Timestamp,
};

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
        let subject = Withdrawn::Partner { trust_domain: bundle.trust_domain.clone(), received_at: bundle.received_at };
        Self { subject, until: NEVER }
    }
}

impl RevocationState {
    pub const fn tombstones(&self) -> &Tombstones {
        &self.tombstones
    }

    /// Returns whether any datacenter is known to have revoked this root.
    pub fn was_root_revoked(&self, root: &KeyId) -> bool {
        self.tombstones.contains(&Withdrawn::Root(*root))
    }

    pub fn is_issuer_drained(&self, issuer: &KeyId) -> bool {
        self.tombstones.contains(&Withdrawn::DrainedIssuer(*issuer))
    }

    pub fn is_issuer_withdrawn(&self, issuer: &KeyId) -> bool {
        self.tombstones.issuers.contains_key(issuer)
    }

    /// Returns each withdrawn issuer with the time of its withdrawal.
    pub fn withdrawn_issuers(&self) -> impl Iterator<Item = (IssuerReference, Timestamp)> {
        self.tombstones.issuers.values().copied()
    }

    /// Returns whether an issuer is revoked or withdrawn.
    pub fn rejects_issuer(&self, issuer: &KeyId) -> bool {
        self.revoked_issuers.find(issuer).is_some() || self.is_issuer_withdrawn(issuer)
    }

    pub(in crate::state) fn count_revoked_roots(&self, roots: &RootsState) -> u64 {
        let is_removed_root =
            |subject: &Withdrawn| matches!(subject, Withdrawn::Root(id) if roots.mesh().find(id).is_none());
        self.tombstones.except_tokens().filter(|tombstone| is_removed_root(&tombstone.subject)).count() as u64
    }

    /// Returns `false` if the tombstone is already stored, has expired, or needs a higher feature level.
    pub(in crate::state) fn insert_tombstone(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        tombstone: Tombstone,
    ) -> bool {
        let tombstone = Arc::new(tombstone);
        if !cluster.supports(TOMBSTONES)
            || tombstone.until < change.expiry_cutoff
            || !self.tombstones.insert(tombstone.clone())
        {
            return false;
        }

        change.touch(WatchKey::Tombstones);
        if cluster.primary().is_none() {
            change.record_for_replication(Table::Revocations, tombstone.subject.key());
        }

        // Agents receive these with the trust bundle.
        if matches!(
            tombstone.subject,
            Withdrawn::Root(_) | Withdrawn::JwtKey(_) | Withdrawn::DrainedIssuer(_) | Withdrawn::Issuer { .. }
        ) {
            change.touch(WatchKey::RevokedIssuers);
        }
        true
    }

    pub(in crate::state) fn expire_tombstones(&mut self, change: &ApplyContext) {
        self.tombstones.expire(change.expiry_cutoff);
    }
}
