//! Tracks the order of roots and the revision at which each root entered each datacenter's trust bundle. Cross-signing
//! covers one generation, so a verifier that does not refresh its bundle keeps working through one rotation but not
//! two. A root that is not cross-signed is trusted only by verifiers whose bundle contains it. A compromised root is
//! removed from the bundle before its leaves expire.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    State,
    id::{KeyId, Revision},
    key::Der,
    root::Ca,
    rotation::{Rotation, RotationCause},
    time::Timestamp,
    x509::CertificateFacts,
};

use crate::world::PRIMARY;

/// The history of the CA roots in a simulation run.
#[derive(Debug, Default)]
pub(crate) struct RootLineage {
    published: BTreeMap<(usize, KeyId), Revision>,
    former: BTreeMap<KeyId, KeyId>,
    without_bridge: BTreeSet<KeyId>,
    given_up: BTreeSet<KeyId>,
    begins: BTreeMap<KeyId, Timestamp>,
}

impl RootLineage {
    /// Notes what an entry of a datacenter has changed.
    pub(crate) fn note(&mut self, datacenter: usize, before: &State, after: &State) {
        for root in after.roots(Ca::Mesh).bundle() {
            self.note_published(datacenter, root.made.id, root.created);
            self.begins.insert(root.made.id, root.made.not_before);
        }
        let former = before.roots(Ca::Mesh).bundle().into_iter().map(|root| root.made.id);
        let compromised = former.filter(|root| before.tainted(root).is_some_and(|it| it.is_compromised));
        self.given_up
            .extend(compromised.filter(|root| datacenter == PRIMARY && after.roots(Ca::Mesh).find(root).is_none()));
        let active = |state: &State| state.roots(Ca::Mesh).active().map(|root| root.made.id);
        // A secondary may leave activations out.
        if let (PRIMARY, Some(former), Some(active)) = (datacenter, active(before), active(after))
            && former != active
        {
            self.note_activated(former, active);
            // As it was decided, not as it came about. A root that becomes active again keeps the bridge that it had.
            let is_decided =
                |rotation: &Rotation| !rotation.is_cross_signed && rotation.cause != RotationCause::RollBack;
            if after.rotation().is_some_and(|it| it.root == Some(active) && is_decided(it)) {
                self.without_bridge.insert(active);
            }
        }
    }

    /// Whether a root came without a bridge, and is in no bundle of this revision of a datacenter.
    pub(crate) fn is_unknown(&self, datacenter: usize, revision: Revision, root: &KeyId) -> bool {
        let published = self.published.get(&(datacenter, *root));
        self.without_bridge.contains(root) && published.is_none_or(|published| revision < *published)
    }

    /// Returns whether a root had entered a datacenter's trust bundle by this revision. It may have left it since.
    pub(crate) fn was_published(&self, datacenter: usize, revision: Revision, root: &KeyId) -> bool {
        self.published.get(&(datacenter, *root)).is_some_and(|published| *published <= revision)
    }

    /// Records that an operator's revocation has removed roots from the primary's trust bundle.
    pub(crate) fn note_revocation(&mut self, before: &State, after: &State) {
        let former = before.roots(Ca::Mesh).bundle().into_iter().map(|root| root.made.id);
        self.given_up.extend(former.filter(|root| after.roots(Ca::Mesh).find(root).is_none()));
    }

    /// Whether the primary has taken a root out of the bundle as a compromised one.
    pub(crate) fn is_given_up(&self, root: &KeyId) -> bool {
        self.given_up.contains(root)
    }

    /// When a root begins that is or was in a bundle.
    pub(crate) fn begin_of(&self, root: &KeyId) -> Option<Timestamp> {
        self.begins.get(root).copied()
    }

    fn note_published(&mut self, datacenter: usize, root: KeyId, created: Revision) {
        self.published.entry((datacenter, root)).or_insert(created);
    }

    fn note_activated(&mut self, former: KeyId, active: KeyId) {
        self.former.entry(active).or_insert(former);
    }

    /// [`Self::is_too_old`] for the leaf that is served with this chain. No bundle is good for one whose root was given
    /// up.
    pub(crate) fn is_too_old_for(&self, datacenter: usize, revision: Revision, chain: &[Der]) -> bool {
        let signer = |place: usize| CertificateFacts::read(chain.get(place)?.as_bytes()).ok()?.authority_key_id;
        // Above the issuer comes the bridge, if there is one.
        signer(0).is_some_and(|root| {
            self.is_given_up(&root) || self.is_too_old(datacenter, revision, &root, signer(1).as_ref())
        })
    }

    /// Whether a bundle of this revision of a datacenter is from before the root above a leaf, and from before the one
    /// that signed the bridge to it, or, where none is served, from before the one that was active before it.
    fn is_too_old(&self, datacenter: usize, revision: Revision, root: &KeyId, bridged_from: Option<&KeyId>) -> bool {
        let is_before = |root: &KeyId| self.published.get(&(datacenter, *root)).is_some_and(|it| revision < *it);
        self.is_unknown(datacenter, revision, root)
            || (is_before(root) && bridged_from.or_else(|| self.former.get(root)).is_some_and(is_before))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_holds_through_one_rotation_and_not_through_two() {
        let id = |number: u8| KeyId([number; 20]);
        let mut generations = RootLineage::default();
        for (root, created) in [(1, 2), (2, 5), (3, 8)] {
            generations.note_published(0, id(root), Revision(created));
        }
        generations.note_activated(id(1), id(2));
        generations.note_activated(id(2), id(3));
        for (revision, root, is_too_old) in [(2, 1, false), (2, 2, false), (2, 3, true), (5, 3, false), (9, 3, false)] {
            let found = generations.is_too_old(0, Revision(revision), &id(root), None);
            assert_eq!(found, is_too_old, "bundle of {revision}, root {root}");
        }
        assert!(!generations.is_too_old(1, Revision(0), &id(3), None), "of a datacenter of which nothing was noted");
        // After a roll back it has the bridge that it had.
        generations.note_activated(id(3), id(2));
        assert!(!generations.is_too_old(0, Revision(2), &id(2), Some(&id(1))));
        assert!(!generations.is_too_old(0, Revision(2), &id(2), None));
    }

    #[test]
    fn a_root_without_a_bridge_is_good_where_it_is_in_the_bundle() {
        let id = |number: u8| KeyId([number; 20]);
        let mut generations = RootLineage::default();
        generations.note_published(0, id(1), Revision(2));
        generations.note_published(0, id(2), Revision(5));
        generations.note_activated(id(1), id(2));
        assert!(!generations.is_too_old(0, Revision(2), &id(2), None), "it has a bridge");
        generations.without_bridge.insert(id(2));
        for (datacenter, revision, is_unknown) in [(0, 4, true), (0, 5, false), (1, 9, true)] {
            assert_eq!(generations.is_unknown(datacenter, Revision(revision), &id(2)), is_unknown);
            assert_eq!(generations.is_too_old(datacenter, Revision(revision), &id(2), None), is_unknown);
        }
    }
}
