//! Tracks the known facts about one register: which values clients tried to write, the time by which each value was
//! definitely written, and which writes definitely happened after others.

use std::{collections::BTreeMap, sync::Arc};

use crate::oracle::history::{
    CasPrecondition, Invocation, Moment, Operation, OperationId, Outcome, RegisterResponse, Revision, Value,
};

/// An attempt to write a value to a register.
#[derive(Clone, Debug)]
pub(super) struct Write {
    /// The client's request.
    pub(super) begun: Invocation,
    /// The response that rejected the write, if any.
    pub(super) rejected_by: Option<String>,
    /// The first operation that observed the value.
    pub(super) found_by: Option<String>,
    /// The earliest time by which the write is known to have taken effect, because it was acknowledged or a
    /// linearizable operation observed it.
    happened_at: Option<Moment>,
}

/// The evidence that a write took effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WriteEvidence {
    /// The server acknowledged the write.
    Acknowledged,
    /// This client observed the written value.
    FoundBy(Arc<str>),
}

/// A write or delete that definitely took effect.
#[derive(Clone, Debug)]
pub(super) struct ConfirmedWrite {
    /// The start time of the write. Any write that was confirmed before this time is older.
    begin: Moment,
    pub(super) is_delete: bool,
    pub(super) evidence: WriteEvidence,
    /// The operation that confirmed the write.
    pub(super) shown_by: String,
}

/// The known facts about one register.
#[derive(Clone, Debug, Default)]
pub(super) struct Register {
    writes: BTreeMap<Value, Write>,
    /// The deletes that may still take effect.
    deletes_open: BTreeMap<OperationId, Moment>,
    /// The latest end time of a successful delete.
    deleted_at: Option<Moment>,
    /// The confirmed writes, keyed by confirmation time. A write is kept only if it started later than every write that
    /// was confirmed before it.
    confirmed: BTreeMap<Moment, ConfirmedWrite>,
    winners: BTreeMap<CasPrecondition, String>,
    values: BTreeMap<Revision, Value>,
    revisions: BTreeMap<Value, Revision>,
}

impl Register {
    /// Records the start of a write. Returns the earlier write of the same value, if there is one.
    pub(super) fn begin_write(&mut self, value: Value, begun: &Invocation) -> Option<&Invocation> {
        let is_first = !self.writes.contains_key(&value);
        let write = self.writes.entry(value).or_insert_with(|| Write {
            begun: begun.clone(),
            rejected_by: None,
            found_by: None,
            happened_at: None,
        });
        (!is_first).then_some(&write.begun)
    }

    /// Records the start of a delete.
    pub(super) fn begin_delete(&mut self, begun: &Invocation) {
        self.deletes_open.insert(begun.id, begun.begin);
    }

    /// Records the end of a delete whose outcome is known.
    pub(super) fn end_delete(&mut self, id: OperationId, outcome: Outcome, operation: &Operation) {
        self.deletes_open.remove(&id);
        if matches!(outcome, Outcome::Ok(RegisterResponse::Done { .. })) {
            self.deleted_at = self.deleted_at.max(Some(operation.end));
            self.add_confirmed(operation, operation.begun.begin, true, WriteEvidence::Acknowledged);
        }
    }

    /// Returns the write of `value`, if a client has started one.
    pub(super) fn write_of(&mut self, value: Value) -> Option<&mut Write> {
        self.writes.get_mut(&value)
    }

    /// Records that the write of `value` was acknowledged.
    pub(super) fn acknowledge(&mut self, value: Value, operation: &Operation) {
        self.confirm_write(value, operation, WriteEvidence::Acknowledged);
    }

    /// Records that a linearizable operation observed `value`.
    pub(super) fn observe(&mut self, value: Value, operation: &Operation) {
        self.confirm_write(value, operation, WriteEvidence::FoundBy(operation.begun.client.clone()));
    }

    /// Returns a write that was confirmed before `moment` and is definitely newer than the value `found`. A `found` of
    /// `None` stands for the empty register, either initially or after any delete.
    pub(super) fn newer_write(&self, found: Option<Value>, moment: Moment) -> Option<&ConfirmedWrite> {
        let (_, newest) = self.confirmed.range(..moment).next_back()?;
        let older_until = match found {
            Some(value) => Some(self.writes.get(&value)?.happened_at?),
            None if !self.deletes_open.is_empty() => return None,
            None => self.deleted_at,
        };
        older_until.is_none_or(|until| until < newest.begin).then_some(newest)
    }

    /// Records a successful compare-and-set. Returns an earlier one that succeeded from the same state, if any.
    pub(super) fn record_winner(&mut self, expected: CasPrecondition, operation: &Operation) -> Option<String> {
        let replaced = match expected {
            CasPrecondition::Revision(revision) => self.value_of(revision).map_or(expected, CasPrecondition::Value),
            CasPrecondition::Absent | CasPrecondition::Value(_) => expected,
        };
        self.winners.insert(replaced, operation.to_string())
    }

    /// Returns the value that was observed at `revision`.
    pub(super) fn value_of(&self, revision: Revision) -> Option<Value> {
        self.values.get(&revision).copied()
    }

    /// Records that `value` has `revision`. Returns a conflicting earlier pair, if any.
    pub(super) fn record_pair(&mut self, value: Value, revision: Revision) -> Option<(Value, Revision)> {
        let known_value = *self.values.entry(revision).or_insert(value);
        let known_revision = *self.revisions.entry(value).or_insert(revision);

        if known_value != value {
            return Some((known_value, revision));
        }
        (known_revision != revision).then_some((value, known_revision))
    }

    fn confirm_write(&mut self, value: Value, operation: &Operation, evidence: WriteEvidence) {
        let Some(write) = self.writes.get_mut(&value) else { return };
        write.happened_at = Some(write.happened_at.map_or(operation.end, |at| at.min(operation.end)));
        let begin = write.begun.begin;
        self.add_confirmed(operation, begin, false, evidence);
    }

    /// Adds a confirmed write, and keeps the start times in `confirmed` strictly increasing.
    fn add_confirmed(&mut self, operation: &Operation, begin: Moment, is_delete: bool, evidence: WriteEvidence) {
        let at = operation.end;
        if self.confirmed.range(..=at).next_back().is_some_and(|(_, before)| before.begin >= begin) {
            return;
        }

        let is_older = |(moment, later): (&Moment, &ConfirmedWrite)| (later.begin <= begin).then_some(*moment);
        while let Some(moment) = self.confirmed.range(at..).next().and_then(is_older) {
            self.confirmed.remove(&moment);
        }

        self.confirmed.insert(at, ConfirmedWrite { begin, is_delete, evidence, shown_by: operation.to_string() });
    }
}
