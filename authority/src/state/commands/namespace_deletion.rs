//! Deletes everything in a namespace.

use crate::{
    acl::Role,
    outcome::Rejection,
    state::{ApplyContext, State},
};

impl State {
    /// Deletes the contents of a namespace whose record has just been marked as deleted.
    pub(super) fn delete_namespace(&mut self, change: &mut ApplyContext, record: &Role) -> Result<(), Rejection> {
        if self.cluster.primary().is_some() {
            self.access.remove_local_tokens_in(change, record);
            return Ok(());
        }

        self.access.delete_namespace_contents(change, &self.cluster, record)?;
        let remote_expiry = self.federation.remote_leaf_expiry(&self.cluster, &self.roots);
        self.issuance.release_names_in(change, &self.cluster, &self.revocation, record.namespace(), remote_expiry);
        Ok(())
    }
}
