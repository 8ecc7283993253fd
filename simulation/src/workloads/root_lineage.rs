//! Tracks the order of roots and the revision at which each root entered each datacenter's trust bundle. Cross-signing
//! covers one generation, so a verifier that does not refresh its bundle keeps working through one rotation but not
//! two. A root that is not cross-signed is trusted only by verifiers whose bundle contains it. A compromised root is
//! removed from the bundle before its leaves expire.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    State,
    id::{KeyId, Revision},
    key::Der,
    roots::rotation::{Rotation, RotationCause},
    time::Timestamp,
    x509::CertificateFacts,
};

use crate::world::PRIMARY;

/// The history of the CA roots in a simulation run.
#[derive(Debug, Default)]
pub(crate) struct RootLineage {
    published: BTreeMap<(usize, KeyId), Revision>,
    previous: BTreeMap<KeyId, KeyId>,
    not_cross_signed: BTreeSet<KeyId>,
    removed_as_compromised: BTreeSet<KeyId>,
    not_before_times: BTreeMap<KeyId, Timestamp>,
}

impl RootLineage {
    /// Records the root changes that one log entry has made in a datacenter.
    pub(crate) fn note(&mut self, datacenter: usize, before: &State, after: &State) {
        for root in after.roots().mesh().bundle() {
            self.note_published(datacenter, root.material.id, root.created);
            self.not_before_times.insert(root.material.id, root.material.not_before);
        }

        let previous = before.roots().mesh().bundle().into_iter().map(|root| root.material.id);
        let compromised =
            previous.filter(|root| before.roots().tainted(root).is_some_and(|taint| taint.is_compromised));
        self.removed_as_compromised
            .extend(compromised.filter(|root| datacenter == PRIMARY && after.roots().mesh().find(root).is_none()));

        let active = |state: &State| state.roots().mesh().active().map(|root| root.material.id);
        // Only the primary's activations are recorded, because a secondary may skip some.
        if let (PRIMARY, Some(previous), Some(active)) = (datacenter, active(before), active(after))
            && previous != active
        {
            self.note_activated(previous, active);

            // Use the rotation's cross-signing setting, and not whether a cross-signed certificate exists. A root that
            // a rollback reactivates keeps its earlier cross-signed certificate.
            let skips_cross_signing =
                |rotation: &Rotation| !rotation.is_cross_signed && rotation.cause != RotationCause::RollBack;
            if after
                .roots()
                .rotation()
                .is_some_and(|rotation| rotation.root == Some(active) && skips_cross_signing(rotation))
            {
                self.not_cross_signed.insert(active);
            }
        }
    }

    /// Returns whether a root is not cross-signed and had not entered the datacenter's trust bundle by this revision.
    pub(crate) fn is_unknown(&self, datacenter: usize, revision: Revision, root: &KeyId) -> bool {
        let published = self.published.get(&(datacenter, *root));
        self.not_cross_signed.contains(root) && published.is_none_or(|published| revision < *published)
    }

    /// Returns whether a root had entered a datacenter's trust bundle by this revision. It may have left it since.
    pub(crate) fn was_published(&self, datacenter: usize, revision: Revision, root: &KeyId) -> bool {
        self.published.get(&(datacenter, *root)).is_some_and(|published| *published <= revision)
    }

    /// Records that an operator's revocation has removed roots from the primary's trust bundle.
    pub(crate) fn note_revocation(&mut self, before: &State, after: &State) {
        let previous = before.roots().mesh().bundle().into_iter().map(|root| root.material.id);
        self.removed_as_compromised.extend(previous.filter(|root| after.roots().mesh().find(root).is_none()));
    }

    /// Returns whether the primary has removed a root from the trust bundle because it is compromised or revoked.
    pub(crate) fn is_removed_as_compromised(&self, root: &KeyId) -> bool {
        self.removed_as_compromised.contains(root)
    }

    /// Returns the `not_before` time of a root that is or was in a trust bundle.
    pub(crate) fn not_before_of(&self, root: &KeyId) -> Option<Timestamp> {
        self.not_before_times.get(root).copied()
    }

    fn note_published(&mut self, datacenter: usize, root: KeyId, created: Revision) {
        self.published.entry((datacenter, root)).or_insert(created);
    }

    fn note_activated(&mut self, previous: KeyId, active: KeyId) {
        self.previous.entry(active).or_insert(previous);
    }

    /// Returns whether a datacenter's trust bundle at `revision` is too old to verify the leaf that is served with
    /// `chain`. Always returns true if the leaf's root was removed as compromised.
    pub(crate) fn is_too_old_for(&self, datacenter: usize, revision: Revision, chain: &[Der]) -> bool {
        let signer = |position: usize| CertificateFacts::read(chain.get(position)?.as_bytes()).ok()?.authority_key_id;
        // The chain starts with the issuer, followed by the cross-signed certificate if there is one.
        signer(0).is_some_and(|root| {
            self.is_removed_as_compromised(&root) || self.is_too_old(datacenter, revision, &root, signer(1).as_ref())
        })
    }

    /// Returns whether a datacenter's trust bundle at `revision` is too old to verify a leaf under `root`. The bundle
    /// is too old if it predates both `root` and the root that cross-signed it. If no cross-signed certificate is
    /// served, the previously active root counts as the signer.
    fn is_too_old(&self, datacenter: usize, revision: Revision, root: &KeyId, cross_signer: Option<&KeyId>) -> bool {
        let is_before =
            |root: &KeyId| self.published.get(&(datacenter, *root)).is_some_and(|published| revision < *published);
        self.is_unknown(datacenter, revision, root)
            || (is_before(root) && cross_signer.or_else(|| self.previous.get(root)).is_some_and(is_before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_survives_one_rotation_but_not_two() {
        let id = |number: u8| KeyId([number; 20]);
        let mut lineage = RootLineage::default();
        for (root, created) in [(1, 2), (2, 5), (3, 8)] {
            lineage.note_published(0, id(root), Revision(created));
        }
        lineage.note_activated(id(1), id(2));
        lineage.note_activated(id(2), id(3));

        for (revision, root, is_too_old) in [(2, 1, false), (2, 2, false), (2, 3, true), (5, 3, false), (9, 3, false)] {
            let found = lineage.is_too_old(0, Revision(revision), &id(root), None);
            assert_eq!(
                found, is_too_old,
                "wrong is_too_old result for the bundle at revision {revision} and root {root}"
            );
        }
        assert!(
            !lineage.is_too_old(1, Revision(0), &id(3), None),
            "expected a datacenter without recorded roots not to have an outdated trust bundle"
        );

        // After a rollback, root 2 keeps its cross-signature from root 1.
        lineage.note_activated(id(3), id(2));
        assert!(!lineage.is_too_old(0, Revision(2), &id(2), Some(&id(1))));
        assert!(!lineage.is_too_old(0, Revision(2), &id(2), None));
    }

    #[test]
    fn a_root_that_is_not_cross_signed_must_be_in_the_bundle() {
        let id = |number: u8| KeyId([number; 20]);
        let mut lineage = RootLineage::default();
        lineage.note_published(0, id(1), Revision(2));
        lineage.note_published(0, id(2), Revision(5));
        lineage.note_activated(id(1), id(2));
        assert!(
            !lineage.is_too_old(0, Revision(2), &id(2), None),
            "expected the older trust bundle to verify the cross-signed root 2"
        );

        lineage.not_cross_signed.insert(id(2));
        for (datacenter, revision, is_unknown) in [(0, 4, true), (0, 5, false), (1, 9, true)] {
            assert_eq!(lineage.is_unknown(datacenter, Revision(revision), &id(2)), is_unknown);
            assert_eq!(lineage.is_too_old(datacenter, Revision(revision), &id(2), None), is_unknown);
        }
    }
}
