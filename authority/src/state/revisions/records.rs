//! Converts this part's tables to and from snapshot records.

use uuid::Uuid;

use super::Revisions;
use crate::{
    federation::Table,
    id::Revision,
    state::{
        InvalidSnapshot, StateRecord,
        records::{
            contradiction, ensure_unique,
            sections::{Section, Sections},
        },
    },
};

impl Revisions {
    pub(in crate::state) fn list_records<'a>(&'a self, sections: &mut Sections<'a>) {
        let Self {
            histories,
            modified,
            // This is rebuilt from the intentions.
            modified_in_capitals: _,
        } = self;

        sections.add(Section::Modified, modified.iter().map(|(key, revision)| StateRecord::Modified(*key, *revision)));
        sections.add(
            Section::Histories,
            histories.all().into_iter().flat_map(|(table, history)| {
                let forgotten = StateRecord::Forgotten(table, history.forgotten());
                let changed = history.entries().map(move |(revision, key)| StateRecord::Changed(table, revision, key));
                std::iter::once(forgotten).filter(|_| history.forgotten() > Revision(0)).chain(changed)
            }),
        );
    }

    pub(in crate::state) fn load_record(&mut self, record: StateRecord, index: u64) -> Result<(), InvalidSnapshot> {
        match record {
            StateRecord::Modified(key, revision) => {
                ensure_unique("a table's revision", self.modified.insert(key, revision))
            }
            StateRecord::Changed(table, revision, key) => self.put_changed_record(index, table, revision, key),
            StateRecord::Forgotten(table, revision) => self.put_forgotten_record(table, revision),
            _ => unreachable!("`State::put_record` passes each record to its owner"),
        }
    }

    fn put_changed_record(
        &mut self,
        index: u64,
        table: Table,
        revision: Revision,
        key: Uuid,
    ) -> Result<(), InvalidSnapshot> {
        let Some(history) = self.histories.for_table_mut(table) else { return Err(no_history(table)) };
        if history.contains(key) {
            return Err(InvalidSnapshot::Duplicate { what: format!("the last change to {key} in table {table}") });
        }
        if revision < history.forgotten() || revision.0 > index {
            let reason = format!(
                "the revision is not between the start of the retained history ({}) and the last Raft index ({index})",
                history.forgotten()
            );
            return Err(contradiction(format!("the change at revision {revision} in table {table}"), reason));
        }

        history.record(revision, key);
        Ok(())
    }

    fn put_forgotten_record(&mut self, table: Table, revision: Revision) -> Result<(), InvalidSnapshot> {
        let Some(history) = self.histories.for_table_mut(table) else { return Err(no_history(table)) };
        if history.forgotten() > Revision(0) || history.entries().next().is_some() {
            return Err(InvalidSnapshot::Duplicate {
                what: format!("the start of the retained history of table {table}"),
            });
        }

        history.set_forgotten(revision);
        Ok(())
    }
}

fn no_history(table: Table) -> InvalidSnapshot {
    contradiction(
        format!("a history record for table {table}"),
        "that table is always replicated in full and has no history",
    )
}
