//! Histories of register operations, as observed by clients. An operation that timed out has an *unknown* outcome: it
//! may take effect later, or never.

use std::{collections::BTreeMap, fmt, sync::Arc};

/// The most operations of one run: the longest workload makes a tenth of it.
const OPERATIONS_MAX: usize = 2_000_000;

/// A point in time in a simulation run. Events in the same nanosecond are ordered as they occurred on the simulator's
/// single thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// Simulated nanoseconds since the run began.
    pub nanoseconds: u64,
    /// The number of the event in the history.
    pub order: u64,
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, rest) = (self.nanoseconds / 1_000_000_000, self.nanoseconds % 1_000_000_000);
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
    /// No value.
    Absent,
    /// This value.
    Value(Value),
    /// The value of this revision, which the client saw in an earlier answer.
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
    /// Sets the value, whatever is there.
    Write(Value),
    /// Reads the newest value.
    Read,
    /// Reads some value that was the newest once.
    StaleRead,
    /// Sets the value if what is there is what was expected.
    CompareAndSet {
        /// What must be there.
        expected: CasPrecondition,
        /// The value to set.
        new: Value,
    },
    /// Removes the value, if there is one.
    Delete,
}

impl Action {
    /// The value that the action may set.
    pub fn value(self) -> Option<Value> {
        match self {
            Self::Write(value) | Self::CompareAndSet { new: value, .. } => Some(value),
            Self::Read | Self::StaleRead | Self::Delete => None,
        }
    }

    /// Whether the action changes nothing.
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
    /// The value.
    pub value: Value,
    /// Its revision, if the answer has it.
    pub revision: Option<Revision>,
}

/// A server's response to a register operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterResponse {
    /// The write, the delete or the compare-and-set was done.
    Done {
        /// The revision of what was set, if the answer has it.
        revision: Option<Revision>,
    },
    /// A read found this.
    Read(Option<ObservedValue>),
    /// The compare-and-set found something else than was expected, and changed nothing.
    Conflict,
}

/// The outcome of a register operation: completed, rejected or unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was answered.
    Ok(RegisterResponse),
    /// It did certainly not happen and never will.
    Refused,
    /// It may have happened, may happen at any later time, or never.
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
    /// Its name.
    pub id: OperationId,
    /// Who asks.
    pub client: Arc<str>,
    /// The register.
    pub key: Arc<str>,
    /// What is asked for.
    pub action: Action,
    /// When it began.
    pub begin: Moment,
}

/// A finished register operation and its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// What was asked, by whom and when.
    pub begun: Invocation,
    /// When the client had the answer, or gave up.
    pub end: Moment,
    /// What the client knows of it.
    pub outcome: Outcome,
}

impl Operation {
    /// Whether this had ended when `other` began.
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
    /// Notes that an operation begins at `nanoseconds`.
    pub fn begin(&mut self, client: &Arc<str>, key: &Arc<str>, action: Action, nanoseconds: u64) -> Invocation {
        assert!(self.begun < OPERATIONS_MAX as u64, "one run made more than {OPERATIONS_MAX} operations");
        let id = OperationId(self.begun);
        self.begun += 1;
        let begin = self.moment(nanoseconds);
        let begun = Invocation { id, client: client.clone(), key: key.clone(), action, begin };
        self.open.insert(id, begun.clone());
        begun
    }

    /// Notes how an operation ended at `nanoseconds`. `None` if it is not open.
    pub fn finish(&mut self, id: OperationId, outcome: Outcome, nanoseconds: u64) -> Option<Operation> {
        let begun = self.open.remove(&id)?;
        let operation = Operation { end: self.moment(nanoseconds), begun, outcome };
        self.finished.entry(operation.begun.key.clone()).or_default().push(operation.clone());
        Some(operation)
    }

    /// Ends what is still open: nobody knows what becomes of it.
    pub fn close(&mut self, nanoseconds: u64) -> Vec<Operation> {
        let open: Vec<OperationId> = self.open.keys().copied().collect();
        open.into_iter().filter_map(|id| self.finish(id, Outcome::Unknown, nanoseconds)).collect()
    }

    /// The finished operations of each key, in the order of their ends.
    pub fn keys(&self) -> impl Iterator<Item = (&Arc<str>, &[Operation])> {
        self.finished.iter().map(|(key, operations)| (key, operations.as_slice()))
    }

    /// How many operations have ended.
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
    fn what_is_open_when_the_run_ends_is_unknown() {
        let mut history = History::default();
        let (client, key) = ("client".into(), "key".into());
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
    fn at_the_same_nanosecond_the_order_of_events_counts() {
        let mut history = History::default();
        let (client, key) = ("client".into(), "key".into());
        let first = history.begin(&client, &key, Action::Delete, 5);
        let beside = history.begin(&client, &key, Action::Read, 5);
        let first = history.finish(first.id, Outcome::Refused, 5).unwrap();
        let after = history.begin(&client, &key, Action::Read, 5);
        assert!(!first.precedes(&beside) && first.precedes(&after));
    }
}
