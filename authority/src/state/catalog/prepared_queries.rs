//! Reads and writes prepared queries. The table is small, so a lookup by name scans it.

use std::sync::Arc;

use super::CatalogState;
use crate::{
    catalog::{FAILOVER_DATACENTERS_MAX, PreparedQuery, QUERIES_MAX, QueryId, QueryTarget},
    id::Revision,
    outcome::{Outcome, Rejection, WatchKey},
    recovery::restore::RestoreChange,
    spiffe::Name,
    state::{AccessState, ApplyContext, check},
};

impl CatalogState {
    /// Returns the prepared queries, ordered by ID.
    pub fn queries(&self) -> impl Iterator<Item = &PreparedQuery> {
        self.queries.values().map(Arc::as_ref)
    }

    pub fn query(&self, id: &QueryId) -> Option<&PreparedQuery> {
        self.queries.get(id).map(Arc::as_ref)
    }

    /// Finds a query by its name or ID, ignoring case.
    pub fn find_query(&self, name_or_id: &Name) -> Option<&PreparedQuery> {
        if QueryId::matches_syntax(name_or_id) {
            self.query(&QueryId(name_or_id.as_str().parse().ok()?))
        } else {
            self.query_by_name(name_or_id)
        }
    }

    pub(super) fn query_by_name(&self, name: &Name) -> Option<&PreparedQuery> {
        self.queries().find(|query| query.has_name(name))
    }

    /// Returns zero if the query does not exist.
    pub(in crate::state) fn query_revision(&self, id: QueryId) -> Revision {
        self.query(&id).map(|query| query.modified).unwrap_or_default()
    }

    pub(in crate::state) fn put_query(
        &mut self,
        change: &mut ApplyContext,
        access: &AccessState,
        id: QueryId,
        name: Option<&Name>,
        target: &QueryTarget,
        based_on: Revision,
    ) -> Result<Outcome, Rejection> {
        let former = self.query(&id);
        if former.is_some_and(|former| former.name.as_ref() == name && former.target == *target) {
            return Ok(Outcome::Done);
        }

        check::unchanged(describe(id), based_on, self.query_revision(id))?;
        if former.is_none() {
            change.check_not_recreated(&describe(id), id.0)?;
            check::has_capacity("prepared queries", self.queries.len(), QUERIES_MAX)?;
        }

        if let Some(name) = name {
            self.check_query_name(id, name)?;
        }
        access.check_namespace(target.service.namespace())?;
        check::at_most("datacenters in Service.Failover.Datacenters", target.failover.len(), FAILOVER_DATACENTERS_MAX)?;

        self.store_query(change, id, name.cloned(), target.clone());
        Ok(Outcome::Done)
    }

    fn check_query_name(&self, id: QueryId, name: &Name) -> Result<(), Rejection> {
        if QueryId::matches_syntax(name) {
            let reason = "it has the form of a query ID; choose a name that is not a UUID";
            return Err(check::invalid("the prepared query's Name", reason));
        }

        if self.query_by_name(name).is_some_and(|other| other.id != id) {
            return Err(Rejection::AlreadyExists { what: format!("a prepared query named `{name}` (ignoring case)") });
        }
        Ok(())
    }

    fn store_query(&mut self, change: &mut ApplyContext, id: QueryId, name: Option<Name>, target: QueryTarget) {
        let modified = change.revision();
        let created = self.query(&id).map_or(modified, |former| former.created);

        self.queries.insert(id, Arc::new(PreparedQuery { id, name, target, created, modified }));
        change.touch(WatchKey::Queries);
    }

    pub(in crate::state) fn delete_query(
        &mut self,
        change: &mut ApplyContext,
        id: QueryId,
        based_on: Revision,
    ) -> Result<Outcome, Rejection> {
        if let Some(query) = self.query(&id) {
            check::unchanged(describe(id), based_on, query.modified)?;
            self.remove_query(change, id);
        }
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn remove_query(&mut self, change: &mut ApplyContext, id: QueryId) {
        if let Some(removed) = self.queries.remove(&id) {
            change.note_deletion(id.0, removed.modified);
            change.touch(WatchKey::Queries);
        }
    }

    /// Removes the name of a query that a restore renames, because two queries may exchange their names.
    pub(in crate::state) fn release_query_name(&mut self, change: &mut ApplyContext, next: &RestoreChange) {
        if let RestoreChange::PutQuery(saved) = next
            && let Some(stored) = self.query(&saved.id)
            && stored.name != saved.name
        {
            let target = stored.target.clone();
            self.store_query(change, saved.id, None, target);
        }
    }
}

fn describe(id: QueryId) -> String {
    format!("the prepared query {id}")
}
