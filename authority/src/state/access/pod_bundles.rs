//! Tracks the roots in each signer's ClusterTrustBundle.

use std::collections::BTreeSet;

use super::AccessState;
use crate::{
    access::login::PodBundle,
    id::KeyId,
    outcome::{Outcome, Rejection, WatchKey},
    roots::root::{ROOTS_MAX, Root, RootPhase},
    spiffe::Name,
    state::{ApplyContext, RootsState, check},
};

impl AccessState {
    /// Returns the roots in the ClusterTrustBundle of an auth method, or `None` if it has no signer.
    pub fn pod_bundle(&self, method: &Name) -> Option<&BTreeSet<KeyId>> {
        self.logins.pod_bundles.get(method)
    }

    pub fn pod_bundle_has_active_root(&self, roots: &RootsState, method: &Name) -> bool {
        self.pod_bundle(method)
            .zip(roots.mesh().active())
            .is_some_and(|(stored, root)| stored.contains(&root.material.id))
    }

    /// Returns the auth methods whose ClusterTrustBundle delays the activation of `root`. A secondary does not wait
    /// once the primary has activated the root, so that an unreachable cluster cannot block a forced activation.
    pub(crate) fn pod_bundles_without(&self, roots: &RootsState, root: &Root) -> Vec<Name> {
        let id = root.material.id;
        if root.phase != RootPhase::Prepared || roots.pending_activation().is_some_and(|pending| pending.root == id) {
            return Vec::new();
        }

        let outdated = self.logins.pod_bundles.iter().filter(|(_, stored)| !stored.contains(&id));
        outdated.map(|(method, _)| method.clone()).collect()
    }

    pub(in crate::state) fn record_pod_bundle(
        &mut self,
        change: &mut ApplyContext,
        bundle: &PodBundle,
    ) -> Result<Outcome, Rejection> {
        let what = || format!("auth method `{}`", bundle.method);
        let method = self.logins.method(&bundle.method).ok_or_else(|| check::not_found(what()))?;
        check::unchanged(what(), bundle.expected, method.modified)?;

        match &bundle.roots {
            Some(roots) => {
                check::at_most("roots in a ClusterTrustBundle", roots.len(), ROOTS_MAX)?;
                self.logins.pod_bundles.insert(bundle.method.clone(), roots.clone())
            }
            None => self.logins.pod_bundles.remove(&bundle.method),
        };

        change.touch(WatchKey::Acknowledgements);
        Ok(Outcome::Done)
    }
}
