//! The revocations that an agent has received. The agent stores them, because servers that were recovered from a backup
//! may send a trust bundle from before a revocation.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    id::{KeyId, Serial},
    revocation::{REVOCATIONS_MAX, REVOKED_ISSUERS_MAX, RevokedIssuer},
    roots::root::{ROOTS_MAX, Root, RootPhase},
    time::Timestamp,
};
use carrack_proto::convert::agent::{BundleUpdate, RevokedLeaves};
use serde::{Deserialize, Serialize};

/// Maximum number of revoked roots and JWT-SVID keys. Beyond it, those that expire first are dropped.
const KEYS_MAX: usize = 4096;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownRevocations {
    /// The revoked roots and JWT-SVID keys, with the time at which each would have expired.
    keys: BTreeMap<KeyId, Timestamp>,
    issuers: Vec<RevokedIssuer>,
    leaves: BTreeMap<Serial, Timestamp>,
    /// The roots that the agent last trusted. They stay trusted while the servers send a revoked root.
    roots: Vec<Root>,
}

/// Returns whether a revocation that a server no longer lists has not expired, so that the server must have lost it.
fn is_lost(until: Timestamp, expiry_cutoff: Timestamp, now: Timestamp) -> bool {
    until >= expiry_cutoff.max(now)
}

impl KnownRevocations {
    /// Records the revocations in `bundle`, and applies the earlier ones to it. Returns the roots that the bundle
    /// wrongly trusts: each was revoked, or has a revoked issuer that the bundle omits.
    pub(super) fn apply_to_bundle(&mut self, bundle: &mut BundleUpdate, now: Timestamp) -> BTreeSet<KeyId> {
        self.keys.retain(|_, until| *until >= bundle.expiry_cutoff.min(now));
        self.keys.extend(&bundle.revoked_keys);
        while self.keys.len() > KEYS_MAX
            && let Some(first) = self.keys.iter().min_by_key(|(_, until)| **until).map(|(id, _)| *id)
        {
            self.keys.remove(&first);
        }

        bundle.revoked_keys.clone_from(&self.keys);
        bundle.jwt_keys.retain(|key| !self.keys.contains_key(&key.id));
        let mut disputed = self.replace_revoked_roots(&mut bundle.roots);

        let is_omitted = |revoked: &RevokedIssuer| {
            bundle.revoked_issuers.find(&revoked.issuer).is_none()
                && bundle.roots.iter().any(|root| root.material.id == revoked.root)
                && is_lost(revoked.until, bundle.expiry_cutoff, now)
        };
        self.issuers.retain(is_omitted);
        self.issuers.truncate(REVOKED_ISSUERS_MAX);
        disputed.extend(self.issuers.iter().map(|revoked| revoked.root));
        self.issuers.extend(bundle.revoked_issuers.all().map(|revoked| RevokedIssuer::clone(revoked)));
        bundle.revoked_issuers = self.issuers.iter().cloned().collect();
        disputed
    }

    /// Removes the revoked roots from `roots`, and returns their IDs. A server that sends one has also lost the roots
    /// that replaced it, so the agent keeps those.
    fn replace_revoked_roots(&mut self, roots: &mut Vec<Root>) -> BTreeSet<KeyId> {
        let is_revoked = |root: &Root| self.keys.contains_key(&root.material.id);
        let revoked = BTreeSet::from_iter(roots.extract_if(.., |root| is_revoked(root)).map(|root| root.material.id));
        if !revoked.is_empty() {
            let has_active = roots.iter().any(|root| root.phase == RootPhase::Active);
            for mut known in self.roots.drain(..).filter(|root| !is_revoked(root)).take(ROOTS_MAX) {
                if has_active || known.phase != RootPhase::Active {
                    known.phase = RootPhase::Retired;
                }
                match roots.iter_mut().find(|root| root.material.id == known.material.id) {
                    Some(root) if known.phase == RootPhase::Active => root.phase = RootPhase::Active,
                    Some(_) => {}
                    None => roots.push(known),
                }
            }
        }

        self.roots.clone_from(roots);
        revoked
    }

    /// Records a server's list of revoked leaves, and returns it together with the unexpired ones that it omits.
    pub(super) fn apply_to_leaves(&mut self, revoked: RevokedLeaves, now: Timestamp) -> BTreeSet<Serial> {
        let known = std::mem::replace(&mut self.leaves, revoked.leaves);
        let lost = known.into_iter().filter(|(serial, _)| !self.leaves.contains_key(serial));
        let lost = lost.filter(|(_, until)| is_lost(*until, revoked.expiry_cutoff, now)).take(REVOCATIONS_MAX);
        self.leaves.extend(Vec::from_iter(lost));
        self.leaves.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        key::{Der, KeyKind},
        roots::root::NewRoot,
    };

    use super::*;
    use crate::state_cache::tests::bundle_update;

    const NOW: Timestamp = Timestamp(100);

    fn root(number: u8, phase: RootPhase) -> Root {
        let material = NewRoot {
            id: KeyId([number; 20]),
            provider: String::new(),
            certificate: Der::from(vec![number]),
            chain: Vec::new(),
            key_kind: KeyKind::EcP256,
            not_before: NOW,
            not_after: NOW,
            sealed_key: None,
        };
        let (created, modified) = Default::default();
        Root { material, phase, activation: 0, cross_cert: None, phase_since: NOW, created, modified }
    }

    #[test]
    fn a_lost_issuer_revocation_is_kept_until_it_expires_or_its_root_leaves() {
        let trusted = root(1, RootPhase::Active);
        let issuer = KeyId([9; 20]);
        let revoked = RevokedIssuer {
            issuer,
            root: trusted.material.id,
            until: Timestamp(200),
            reason: String::new(),
            revoked_at: NOW,
        };
        let is_kept = |roots: Vec<Root>, expiry_cutoff| {
            let mut known = KnownRevocations::default();
            let revoked_issuers = [revoked.clone()].into_iter().collect();
            known.apply_to_bundle(
                &mut BundleUpdate { roots: vec![trusted.clone()], revoked_issuers, ..bundle_update() },
                NOW,
            );
            let mut older = BundleUpdate { roots, expiry_cutoff, ..bundle_update() };
            let is_disputed = known.apply_to_bundle(&mut older, NOW).contains(&trusted.material.id);
            assert_eq!(older.revoked_issuers.find(&issuer).is_some(), is_disputed);
            is_disputed
        };

        assert!(is_kept(vec![trusted.clone()], NOW));
        assert!(!is_kept(vec![trusted.clone()], Timestamp(201)), "the server has dropped it as expired");
        assert!(!is_kept(vec![root(2, RootPhase::Active)], NOW));
    }

    #[test]
    fn a_lost_root_revocation_is_added_to_the_bundle() {
        let revoked_keys = BTreeMap::from([(KeyId([2; 20]), Timestamp(200))]);
        let mut known = KnownRevocations::default();
        known.apply_to_bundle(&mut BundleUpdate { revoked_keys: revoked_keys.clone(), ..bundle_update() }, NOW);

        let mut older = bundle_update();
        known.apply_to_bundle(&mut older, NOW);

        assert_eq!(older.revoked_keys, revoked_keys);
    }

    #[test]
    fn a_lost_leaf_revocation_is_kept_until_it_expires() {
        let mut known = KnownRevocations::default();
        let [early, late] = [1, 2].map(|number| Serial([number; 20]));
        let leaves = [(early, Timestamp(150)), (late, Timestamp(250))].into();
        known.apply_to_leaves(RevokedLeaves { leaves, expiry_cutoff: NOW }, NOW);

        let empty = RevokedLeaves { leaves: BTreeMap::new(), expiry_cutoff: Timestamp(200) };
        assert_eq!(known.apply_to_leaves(empty, NOW), [late].into());
    }
}
