//! Deletes everything in a namespace.

use crate::{
    access::acl::Role,
    outcome::Rejection,
    state::{ApplyContext, State},
};

impl State {
    /// Deletes the contents of a namespace whose record has just been marked as deleted. A secondary calls this again
    /// for each new version of that record, so the parts must be idempotent.
    pub(super) fn delete_namespace(&mut self, change: &mut ApplyContext, record: &Role) -> Result<(), Rejection> {
        let Self {
            cluster,
            federation,
            roots,
            issuance,
            access,
            revocation,
            recovery,
            catalog,
            revisions: _,
            index: _,
        } = self;

        access.on_delete_namespace(change, cluster, record)?;
        issuance.on_delete_namespace(change, cluster, federation, roots, revocation, record);
        cluster.on_delete_namespace();
        federation.on_delete_namespace();
        roots.on_delete_namespace();
        revocation.on_delete_namespace();
        recovery.on_delete_namespace();
        catalog.on_delete_namespace(change, record);
        Ok(())
    }
}
