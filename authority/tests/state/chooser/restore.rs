//! Generates the commands that load data in bulk: a restore from a backup, and an import from Consul.

use std::sync::Arc;

use carrack_authority::{
    Command, State,
    access::{
        import::{ImportChange, ImportStep, Migration},
        intention::Action,
    },
    plan::restore::plan,
    recovery::restore::RestoreChunk,
    state::StateRecord,
};
use uuid::Uuid;

use super::{Chooser, SERVICES};
use crate::world::*;

impl Chooser<'_> {
    pub(super) fn restore_command(&mut self, state: &State, backup: &State) -> Command {
        if self.once_in(2) {
            return Command::Import(self.import_step(state));
        }

        let mut restore = Uuid::from_u128(1);
        let mut chunks =
            state.to_records().filter(|record| matches!(record, StateRecord::StagedChunk(_))).count() as u64;
        self.spoil(&mut restore, &[Uuid::from_u128(2)]);
        self.spoil(&mut chunks, &[0, u64::MAX]);

        if chunks > 0 && !self.once_in(4) {
            return Command::CommitRestore {
                restore,
                chunks,
                expected: self.expected(Some(state.restorable_revision())),
            };
        }

        let changes = plan(state, backup, &|method| Ok(method.clone())).changes;
        Command::StageRestore(Arc::new(RestoreChunk { restore, number: chunks, changes }))
    }

    fn import_step(&mut self, state: &State) -> ImportStep {
        let Some(migration) =
            state.access().migration().filter(|migration| migration.finished_at.is_none() != self.once_in(8))
        else {
            return ImportStep::Begin(Arc::new(Migration {
                run: self.uuid(2),
                consul_index: self.below(100) as u64,
                roots: self.once_in(3).then(|| key_id("root 1")).into_iter().collect(),
                leaf_ttl: HOUR,
                finished_at: None,
            }));
        };

        if self.once_in(4) {
            return ImportStep::Finish;
        }
        ImportStep::Apply {
            run: migration.run,
            changes: (0..=self.below(2)).map(|_| self.import_change(state)).collect(),
        }
    }

    fn import_change(&mut self, state: &State) -> ImportChange {
        match (self.below(6), self.pick(state.access().imported_keys())) {
            (0, Some(key)) => ImportChange::Delete(key.clone()),
            (1, _) => ImportChange::PutIntention(Arc::new(intention(self.of(&SERVICES), "db", Action::Allow))),
            (2, _) => ImportChange::SourceOrder(party("db"), [party("web"), party("cache")].into()),
            _ => ImportChange::Put(Arc::new(self.annotated_object(state))),
        }
    }
}
