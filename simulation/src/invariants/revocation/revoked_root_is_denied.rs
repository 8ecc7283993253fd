//! Invariant: once a server or an agent of the primary has the revocation of a root, `authorize` denies every chain
//! under that root, including one that leads to a trusted root through a cross-signed certificate.

use carrack_authority::id::{KeyId, Revision};

use crate::world::{PRIMARY, shared::RunContext};

const NAME: &str = "revoked_root_is_denied";

/// Checks that `verifier`, whose state had at least this revision, was allowed to accept a chain under `root`.
pub(crate) fn check_acceptance(
    shared: &RunContext,
    verifier: &str,
    datacenter: usize,
    revision: Revision,
    root: KeyId,
) {
    // A secondary has other revisions.
    if datacenter != PRIMARY {
        return;
    }

    let revoked_at = shared.workload_record().stolen.root_revoked_at(&root);
    if let Some(index) = revoked_at.filter(|index| *index <= revision.0) {
        shared.violate(NAME, format!("{verifier} accepts a chain under root {root}, which entry {index} has revoked"));
    }
}
