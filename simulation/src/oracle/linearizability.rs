//! Checks whether the history of one register is linearizable. It uses the search algorithm of Wing and Gong ("Testing
//! and Verifying Concurrent Objects", 1993) with Lowe's memoization ("Testing for Linearizability", 2017). An operation
//! with an unknown outcome may take effect at any time after it starts, or never. Values are unique per key; see
//! [`super::history::Value`].

mod model;
mod search;

use std::{fmt, sync::Arc};

use model::SearchProblem;
use search::{Search, SearchOutcome};

use super::history::{History, Moment, Operation, Outcome, Value};

/// The maximum number of operations on one key between two quiescent points (times with no pending operation). In a
/// whole run, the workloads perform a fifth of this on one key.
pub const STRETCH_OPERATIONS_MAX: usize = 10_000;
/// The maximum number of search configurations (applied operations plus register state) to visit for one key. A valid
/// history needs about one per operation.
pub const CONFIGURATIONS_MAX: usize = 400_000;
/// The number of operations that a counterexample prints from the end of its longest linearizable prefix.
const PREFIX_SHOWN: usize = 12;

/// The reason why a key's history failed the check. Each is a bug, either in carrack or in a workload that produces
/// histories that cannot be checked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinearizabilityFailure {
    /// No sequential order of the operations is consistent with the responses.
    #[error("{0}")]
    NotLinearizable(Box<Counterexample>),
    /// The history has too many consecutive operations without a quiescent point (a time with no pending operation).
    #[error("{key}: {operations} operations without a quiescent point; the limit is {STRETCH_OPERATIONS_MAX}")]
    TooLong {
        /// The register's key.
        key: Arc<str>,
        /// The largest number of consecutive operations during which some operation was always pending.
        operations: usize,
    },
    /// The search reached its limit before it found a linearization.
    #[error("{key}: no linearization of {operations} operations was found within {CONFIGURATIONS_MAX} configurations")]
    TooComplex {
        /// The register's key.
        key: Arc<str>,
        /// The number of operations on the register.
        operations: usize,
    },
    /// A response has the wrong type for its request.
    #[error("the response does not match the request: {0}")]
    MismatchedResponse(Box<Operation>),
}

/// The longest linearizable prefix of a register's history, and the operations that cannot follow it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counterexample {
    /// The register's key.
    pub key: Arc<str>,
    /// The longest valid order of operations that the search found.
    pub prefix: Vec<Operation>,
    /// The register's value after `prefix`.
    pub register: Option<Value>,
    /// The candidates for the next operation, none of which is valid after `prefix`.
    pub stuck: Vec<Operation>,
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} is not linearizable; the longest possible order has {} operations:",
            self.key,
            self.prefix.len()
        )?;

        let hidden = self.prefix.len().saturating_sub(PREFIX_SHOWN);
        if hidden > 0 {
            writeln!(f, "  ... {hidden} more")?;
        }
        for operation in &self.prefix[hidden..] {
            writeln!(f, "  {operation}")?;
        }

        match self.register {
            Some(value) => writeln!(f, "then {} holds {value}, and none of these can follow:", self.key)?,
            None => writeln!(f, "then {} is absent, and none of these can follow:", self.key)?,
        }
        let stuck: Vec<String> = self.stuck.iter().map(|operation| format!("  {operation}")).collect();
        f.write_str(&stuck.join("\n"))
    }
}

/// Checks every key of a history, and returns the first failure.
pub fn check(history: &History) -> Result<(), LinearizabilityFailure> {
    history.keys().try_for_each(|(key, operations)| check_key(key, operations))
}

/// Checks the operations on one key. The register is initially empty.
pub fn check_key(key: &Arc<str>, operations: &[Operation]) -> Result<(), LinearizabilityFailure> {
    let longest = longest_stretch(operations);
    if longest > STRETCH_OPERATIONS_MAX {
        return Err(LinearizabilityFailure::TooLong { key: key.clone(), operations: longest });
    }

    let problem = SearchProblem::new(operations)
        .map_err(|wrong| LinearizabilityFailure::MismatchedResponse(Box::new(wrong.clone())))?;
    match Search::new(&problem).run(CONFIGURATIONS_MAX) {
        SearchOutcome::Found => Ok(()),
        SearchOutcome::GaveUp => {
            Err(LinearizabilityFailure::TooComplex { key: key.clone(), operations: operations.len() })
        }
        SearchOutcome::Impossible { prefix, stuck } => {
            let prefix: Vec<Operation> = prefix.into_iter().map(|position| operations[position].clone()).collect();
            let stuck = stuck.into_iter().map(|position| operations[position].clone()).collect();
            let register = prefix.iter().rev().find(|operation| model::has_changed(operation));
            let register = register.and_then(|operation| operation.begun.action.value());

            Err(LinearizabilityFailure::NotLinearizable(Box::new(Counterexample {
                key: key.clone(),
                prefix,
                register,
                stuck,
            })))
        }
    }
}

/// Returns the largest number of operations between two quiescent points. At a quiescent point, no operation is pending
/// and no write with an unknown outcome can still take effect.
fn longest_stretch(operations: &[Operation]) -> usize {
    let mut in_order: Vec<&Operation> = operations.iter().collect();
    in_order.sort_by_key(|operation| operation.begun.begin);

    let mut longest = 0;
    let mut current = 0;
    let mut busy_until = None;
    for operation in in_order {
        if busy_until.is_none_or(|until| until < operation.begun.begin) {
            current = 0;
        }
        current += 1;
        longest = longest.max(current);

        let is_pending = operation.outcome == Outcome::Unknown && !operation.begun.action.is_read();
        let until = if is_pending { Moment { nanoseconds: u64::MAX, order: u64::MAX } } else { operation.end };
        busy_until = busy_until.max(Some(until));
    }

    longest
}

#[cfg(test)]
pub(in crate::oracle) mod tests;
