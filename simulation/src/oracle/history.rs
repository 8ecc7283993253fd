//! Histories of register operations, as observed by clients. An operation that timed out has an *unknown* outcome: it
//! may take effect later, or never.

use std::{collections::BTreeMap, fmt, sync::Arc};

/// The maximum number of register operations in a simulation run. The longest workload uses a tenth of this.
const OPERATIONS_MAX: usize = 2_000_000;

/// A point in time in a simulation run. Events in the same nanosecond are ordered as they occurred on the simulator's
/// single thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// Simulated nanoseconds since the run began.
    pub nanoseconds: u64,
    /// The event's sequence number in the history.
    pub order: u64,
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.nanoseconds / 1_000_000_000;
        let rest = self.nanoseconds % 1_000_000_000;
        write!(f, "{seconds}.{rest:09}s")
    }
}

/// A register value. The workload writes each value at most once per key, even on retries, so a value identifies its
/// write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Value(pub u64);

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v{}", self.0)
    }
}

/// The index at which a server recorded a value. Zero means that there is no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revision(pub u64);

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "r{}", self.0)
    }
}

/// The precondition of a compare-and-set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CasPrecondition {
    /// The register must be empty.
    Absent,
    /// The register must hold this value.
    Value(Value),
    /// The register must be at this revision, which the client saw in an earlier response.
    Revision(Revision),
}

impl fmt::Display for CasPrecondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent => f.write_str("absent"),
            Self::Value(value) => write!(f, "{value}"),
            Self::Revision(revision) => write!(f, "{revision}"),
        }
    }
}

/// The register operation that a client requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Sets the value unconditionally.
    Write(Value),
    /// Reads the current value (a linearizable read).
    Read,
    /// Reads the current value or any earlier one.
    StaleRead,
    /// Sets the value if the precondition holds.
    CompareAndSet {
        /// The precondition.
        expected: CasPrecondition,
        /// The value to set.
        new: Value,
    },
    /// Removes the value, if there is one.
    Delete,
}

impl Action {
    /// Returns the value that the action tries to write, if any.
    pub fn value(self) -> Option<Value> {
        match self {
            Self::Write(value) | Self::CompareAndSet { new: value, .. } => Some(value),
            Self::Read | Self::StaleRead | Self::Delete => None,
        }
    }

    /// Returns whether the action is read-only.
    pub fn is_read(self) -> bool {
        matches!(self, Self::Read | Self::StaleRead)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write(value) => write!(f, "write {value}"),
            Self::Read => f.write_str("read"),
            Self::StaleRead => f.write_str("stale read"),
            Self::CompareAndSet { expected, new } => write!(f, "compare {expected} and set {new}"),
            Self::Delete => f.write_str("delete"),
        }
    }
}

/// A value that a read returned, with its revision if known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObservedValue {
    /// The value that was read.
    pub value: Value,
    /// The value's revision, if the response includes it.
    pub revision: Option<Revision>,
}

/// A server's response to a register operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterResponse {
    /// The write, delete or compare-and-set succeeded.
    Done {
        /// The revision of the new value, if the response includes it.
        revision: Option<Revision>,
    },
    /// The result of a read, or `None` if the register was empty.
    Read(Option<ObservedValue>),
    /// The compare-and-set's precondition failed, so the register is unchanged.
    Conflict,
}

/// The outcome of a register operation: completed, rejected or unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The server processed the operation and responded.
    Ok(RegisterResponse),
    /// The operation was rejected, and will never take effect.
    Refused,
    /// The operation may have taken effect, may take effect later, or may never take effect.
    Unknown,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ok(RegisterResponse::Done { revision: Some(revision) }) => write!(f, "done at {revision}"),
            Self::Ok(RegisterResponse::Done { revision: None }) => f.write_str("done"),
            Self::Ok(RegisterResponse::Read(None)) => f.write_str("absent"),
            Self::Ok(RegisterResponse::Read(Some(ObservedValue { value, revision: Some(revision) }))) => {
                write!(f, "{value} at {revision}")
            }
            Self::Ok(RegisterResponse::Read(Some(ObservedValue { value, revision: None }))) => write!(f, "{value}"),
            Self::Ok(RegisterResponse::Conflict) => f.write_str("conflict"),
            Self::Refused => f.write_str("refused"),
            Self::Unknown => f.write_str("unknown"),
        }
    }
}

/// The ID of an operation within a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OperationId(u64);

/// A register operation that a client has started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invocation {
    /// The operation's ID.
    pub id: OperationId,
    /// The client that started the operation.
    pub client: Arc<str>,
    /// The register's key.
    pub key: Arc<str>,
    /// The requested action.
    pub action: Action,
    /// The start time.
    pub begin: Moment,
}

/// A finished register operation and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The request that started the operation.
    pub begun: Invocation,
    /// The time at which the client received the response or gave up.
    pub end: Moment,
    /// The outcome as the client observed it.
    pub outcome: Outcome,
}

impl Operation {
    /// Returns whether this operation finished before `other` started.
    pub fn precedes(&self, other: &Invocation) -> bool {
        self.end < other.begin
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Invocation { client, key, action, begin, .. } = &self.begun;
        write!(f, "[{begin} .. {}] {client}: {action} of {key}: {}", self.end, self.outcome)
    }
}

/// All register operations of a simulation run.
#[derive(Clone, Debug, Default)]
pub struct History {
    open: BTreeMap<OperationId, Invocation>,
    finished: BTreeMap<Arc<str>, Vec<Operation>>,
    events: u64,
    begun: u64,
}

impl History {
    /// Records the start of an operation at `nanoseconds`.
    pub fn begin(&mut self, client: &Arc<str>, key: &Arc<str>, action: Action, nanoseconds: u64) -> Invocation {
        assert!(self.begun < OPERATIONS_MAX as u64, "the run started more than {OPERATIONS_MAX} operations");

        let id = OperationId(self.begun);
        self.begun += 1;
        let begin = self.moment(nanoseconds);
        let begun = Invocation { id, client: client.clone(), key: key.clone(), action, begin };
        self.open.insert(id, begun.clone());
        begun
    }

    /// Records the outcome of an operation at `nanoseconds`. Returns `None` if the operation is not pending.
    pub fn finish(&mut self, id: OperationId, outcome: Outcome, nanoseconds: u64) -> Option<Operation> {
        let begun = self.open.remove(&id)?;
        let operation = Operation { end: self.moment(nanoseconds), begun, outcome };
        self.finished.entry(operation.begun.key.clone()).or_default().push(operation.clone());
        Some(operation)
    }

    /// Finishes all pending operations with an unknown outcome, and returns them.
    pub fn close(&mut self, nanoseconds: u64) -> Vec<Operation> {
        let open: Vec<OperationId> = self.open.keys().copied().collect();
        open.into_iter().filter_map(|id| self.finish(id, Outcome::Unknown, nanoseconds)).collect()
    }

    /// Returns each key with its finished operations, in order of completion.
    pub fn keys(&self) -> impl Iterator<Item = (&Arc<str>, &[Operation])> {
        self.finished.iter().map(|(key, operations)| (key, operations.as_slice()))
    }

    /// Returns the number of finished operations.
    pub fn count(&self) -> usize {
        self.finished.values().map(Vec::len).sum()
    }

    fn moment(&mut self, nanoseconds: u64) -> Moment {
        self.events += 1;
        Moment { nanoseconds, order: self.events }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_operations_are_unknown_when_the_history_closes() {
        let mut history = History::default();
        let client = "client".into();
        let key = "key".into();
        let write = history.begin(&client, &key, Action::Write(Value(1)), 5);
        let read = history.begin(&client, &key, Action::Read, 6);

        let done = Outcome::Ok(RegisterResponse::Done { revision: Some(Revision(9)) });
        let finished = history.finish(write.id, done, 1_000_000_007).unwrap();
        assert_eq!(finished.to_string(), "[0.000000005s .. 1.000000007s] client: write v1 of key: done at r9");
        assert_eq!(history.finish(write.id, done, 8), None);

        let closed = history.close(9);
        assert_eq!(
            closed.iter().map(|closed| (closed.begun.id, closed.outcome)).collect::<Vec<_>>(),
            [(read.id, Outcome::Unknown)]
        );
        assert_eq!(history.count(), 2);
    }

    #[test]
    fn event_order_breaks_ties_within_a_nanosecond() {
        let mut history = History::default();
        let client = "client".into();
        let key = "key".into();
        let first = history.begin(&client, &key, Action::Delete, 5);
        let concurrent = history.begin(&client, &key, Action::Read, 5);
        let first = history.finish(first.id, Outcome::Refused, 5).unwrap();
        let after = history.begin(&client, &key, Action::Read, 5);

        assert!(!first.precedes(&concurrent) && first.precedes(&after));
    }
}
