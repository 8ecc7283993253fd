//! A bounded history of the recently changed records in a table, from which a secondary resumes replication. A
//! secondary that has fallen behind the history does a full sync instead.

use std::ops::Bound;

use imbl::{OrdMap, OrdSet};
use uuid::Uuid;

use crate::{id::Revision, parameters::Parameters};

/// The recent changes to one table. Only the latest change to each record is kept.
#[derive(Clone, Debug, Default)]
pub struct ChangeHistory {
    by_revision: OrdSet<(Revision, Uuid)>,
    latest: OrdMap<Uuid, Revision>,
    forgotten: Revision,
}

impl ChangeHistory {
    /// Records that the record with `key` was created, updated or deleted.
    pub(crate) fn record(&mut self, revision: Revision, key: Uuid) {
        if let Some(former) = self.latest.insert(key, revision) {
            self.by_revision.remove(&(former, key));
        }
        self.by_revision.insert((revision, key));

        if self.by_revision.len() > Parameters::current().remembered_changes
            && let Some((oldest, key)) = self.by_revision.get_min().copied()
        {
            self.by_revision.remove(&(oldest, key));
            self.latest.remove(&key);
            self.forgotten = oldest;
        }
    }

    /// Returns the changes after the position (`revision`, `after`), in order. If `after` is `None`, all changes of
    /// `revision` are skipped. Returns `None` if some of the changes have been evicted.
    pub fn since(
        &self,
        revision: Revision,
        after: Option<Uuid>,
    ) -> Option<impl Iterator<Item = (Revision, Uuid)> + '_> {
        let start = Bound::Excluded((revision, after.unwrap_or(Uuid::max())));

        // The last evicted revision may be only partly evicted, so a reader can resume there only if it has all of that
        // revision.
        let is_retained = self.forgotten < revision || (self.forgotten == revision && after.is_none());
        is_retained.then(|| self.by_revision.range((start, Bound::Unbounded)).copied())
    }

    /// Returns the revision of the latest change, or zero if none is known.
    pub fn last(&self) -> Revision {
        self.by_revision.get_max().map_or(self.forgotten, |(revision, _)| *revision)
    }

    /// Returns the latest revision from which a change has been evicted.
    pub const fn forgotten(&self) -> Revision {
        self.forgotten
    }

    pub(crate) const fn set_forgotten(&mut self, forgotten: Revision) {
        self.forgotten = forgotten;
    }

    /// Returns all retained changes, in order.
    pub fn entries(&self) -> impl Iterator<Item = (Revision, Uuid)> + '_ {
        self.by_revision.iter().copied()
    }

    /// Returns whether the history retains a change to the record with `key`.
    pub(crate) fn contains(&self, key: Uuid) -> bool {
        self.latest.contains_key(&key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u128) -> Uuid {
        Uuid::from_u128(number)
    }

    fn since(history: &ChangeHistory, revision: u64, after: Option<u128>) -> Option<Vec<(u64, u128)>> {
        let changes = history.since(Revision(revision), after.map(key))?;
        Some(changes.map(|(revision, key)| (revision.0, key.as_u128())).collect())
    }

    #[test]
    fn only_the_latest_change_of_each_record_is_retained() {
        let mut history = ChangeHistory::default();
        for (revision, record) in [(1, 7), (2, 8), (2, 9), (3, 7)] {
            history.record(Revision(revision), key(record));
        }

        assert_eq!(since(&history, 0, None), Some(vec![(2, 8), (2, 9), (3, 7)]));
        assert_eq!(since(&history, 2, None), Some(vec![(3, 7)]), "the reader has all of revision 2");
        assert_eq!(since(&history, 2, Some(8)), Some(vec![(2, 9), (3, 7)]), "the reader has part of revision 2");
        assert_eq!(since(&history, 3, None), Some(vec![]));
    }

    #[test]
    fn reader_behind_the_evicted_changes_cannot_resume() {
        let mut history = ChangeHistory::default();
        let remembered = Parameters::DEFAULT.remembered_changes;
        let count = remembered as u64 + 10;
        for revision in 1..=count {
            history.record(Revision(revision), key(revision.into()));
        }

        assert_eq!(history.forgotten(), Revision(10));
        assert_eq!(since(&history, 9, None), None);
        assert_eq!(since(&history, 10, Some(0)), None, "the reader has only part of an evicted revision");
        assert_eq!(since(&history, 10, None).map(|changes| changes.len()), Some(remembered));
    }
}
