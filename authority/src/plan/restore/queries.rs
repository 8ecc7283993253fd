//! Plans the restore of prepared queries.

use super::{Planner, records::Restorable};
use crate::catalog::PreparedQuery;

impl Planner<'_> {
    pub(super) fn queries(&mut self) {
        let current = self.current.catalog();
        let backup = self.backup;

        // Such a backup could not contain queries, and deleting all of them would break their proxies.
        if !backup.can_store_queries() {
            for query in current.queries() {
                let reason = "the backup comes from a release without prepared queries".to_owned();
                self.skip(PreparedQuery::KIND, query.label(), reason);
            }
            return;
        }

        let (desired, skipped): (Vec<_>, Vec<_>) =
            backup.catalog().queries().cloned().partition(|query| self.restores_target_of(query));
        for query in skipped {
            let reason =
                format!("the namespace of its service, {}, was deleted after the backup", query.definition.namespace());
            self.skip(PreparedQuery::KIND, query.label(), reason);
        }

        let compared: Vec<_> = current.queries().filter(|query| !self.keeps_query(query, &desired)).collect();
        self.reconcile(compared, desired);
    }

    fn restores_target_of(&self, query: &PreparedQuery) -> bool {
        self.is_restored(query.definition.namespace())
    }

    /// Returns whether an existing query stays as it is, because its service's namespace is not restored. A restored
    /// query with the same ID or name takes precedence, so a restore also undoes a redirection into a new namespace.
    fn keeps_query(&self, existing: &PreparedQuery, desired: &[PreparedQuery]) -> bool {
        let original = self.backup.catalog().query(&existing.id).unwrap_or(existing);
        let is_name_needed = || desired.iter().any(|query| query.conflicts_with(existing));

        !self.restores_target_of(original) && !is_name_needed()
    }
}
