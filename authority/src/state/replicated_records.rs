//! Replicates the two tables that are plain maps by record key: JWT-SVID signing keys and federated bundles.

use std::sync::Arc;

use imbl::OrdMap;
use uuid::Uuid;

use crate::{acl::PolicyId, federation::Page, id::Revision, trust::ReplicatedRecord};

type Records<T> = OrdMap<Uuid, Arc<T>>;

/// Applies the primary's writes and deletions to the local JWT signing keys or federated bundles. Returns whether
/// anything changed.
pub(super) fn replicate_records<T: ReplicatedRecord>(
    here: &mut Records<T>,
    revision: Revision,
    page: Option<&Page>,
    put: &[T],
    deleted: &[PolicyId],
) -> bool {
    let mut gone: Vec<Uuid> = deleted.iter().map(|id| id.0).collect();
    if let Some(page) = page {
        let missing = here.keys().filter(|key| page.contains(**key) && put.iter().all(|record| record.key() != **key));
        gone.extend(missing);
    }
    let mut has_changed = gone.iter().filter(|key| here.remove(*key).is_some()).count() > 0;
    for heard in put {
        let (key, mut record) = (heard.key(), heard.clone());
        let found = here.get(&key).map(|found| T::clone(found));
        let (created, modified) = record.revisions();
        (*created, *modified) = (revision, revision);
        if let Some(mut found) = found {
            let (first, last) = found.revisions();
            (*created, *modified) = (*first, *last);
            if found == record {
                continue;
            }
            *record.revisions().1 = revision;
        }
        here.insert(key, Arc::new(record));
        has_changed = true;
    }
    has_changed
}
