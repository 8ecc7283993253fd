//! Removes the registrations of deleted namespaces. Their owners cannot deregister them, because a deletion includes
//! the namespace's tokens.

use carrack_authority::spiffe::Name;
use carrack_base::log;

use super::Services;

impl Services {
    pub(super) fn is_namespace_deleted(&self, namespace: &Name) -> bool {
        self.state_cache.bundle().is_some_and(|bundle| bundle.update.deleted_namespaces.contains(namespace))
    }

    /// Applies the deletions in the current trust bundle and in each later one, until the future is dropped.
    pub(super) async fn watch_deleted_namespaces(&self) {
        let mut bundles = self.state_cache.bundles();
        bundles.mark_changed();

        while bundles.changed().await.is_ok() {
            let _writer = self.writer.acquire_for_agent().await;
            let removed =
                self.table.lock().remove_if(|record| self.is_namespace_deleted(&record.tenant().to_namespace()));

            for instance in removed {
                log::info!(%instance, "deregistered an instance because its namespace is deleted");
                self.file_outdated.notify_one();
            }
        }
    }
}
