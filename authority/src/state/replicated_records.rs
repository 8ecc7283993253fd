//! Replicates the two tables that are plain maps by record key: JWT-SVID signing keys and federated bundles.

use std::sync::Arc;

use imbl::OrdMap;
use uuid::Uuid;

use crate::{access::acl::PolicyId, federation::Page, id::Revision, issuance::trust::ReplicatedRecord};

type Records<T> = OrdMap<Uuid, Arc<T>>;

/// Applies the primary's writes and deletions to the local JWT signing keys or federated bundles. Returns whether
/// anything changed.
pub(super) fn replicate_records<T: ReplicatedRecord>(
    stored: &mut Records<T>,
    revision: Revision,
    page: Option<&Page>,
    put: &[T],
    deleted: &[PolicyId],
) -> bool {
    let mut obsolete: Vec<Uuid> = deleted.iter().map(|id| id.0).collect();
    if let Some(page) = page {
        let missing =
            stored.keys().filter(|key| page.contains(**key) && put.iter().all(|record| record.key() != **key));
        obsolete.extend(missing);
    }

    let mut has_changed = false;
    for key in &obsolete {
        has_changed |= stored.remove(key).is_some();
    }

    for received in put {
        let key = received.key();
        let mut record = received.clone();
        let found = stored.get(&key).map(|found| T::clone(found));

        let (created, modified) = record.revisions();
        (*created, *modified) = (revision, revision);
        if let Some(mut found) = found {
            let (found_created, found_modified) = found.revisions();
            (*created, *modified) = (*found_created, *found_modified);
            if found == record {
                continue;
            }
            *record.revisions().1 = revision;
        }

        stored.insert(key, Arc::new(record));
        has_changed = true;
    }
    has_changed
}
