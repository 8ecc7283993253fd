//! The client oracle, which detects anomalies that a single response can prove: phantom values, lost acknowledged or
//! observed writes, reads that go back in time, and two winners of one compare-and-set. Anomalies that involve many
//! responses are left to the linearizability checker.

mod register;

use std::{collections::BTreeMap, fmt, sync::Arc};

use register::{Register, WriteEvidence};

use super::history::{
    Action, CasPrecondition, Invocation, Moment, ObservedValue, Operation, Outcome, RegisterResponse, Revision, Value,
};

/// A kind of consistency anomaly that a single operation can reveal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// A read returned a value that no client wrote.
    Phantom,
    /// A read returned a value whose write was reported as rejected.
    RefusedEffect,
    /// A read returned a value older than an acknowledged write.
    LostAcknowledgedWrite,
    /// A read returned a value older than one that another client had already read.
    LostObservedWrite,
    /// A read returned a value from before an acknowledged delete.
    ResurrectedDelete,
    /// A client read a value older than one that it had already read.
    BackwardRead,
    /// Two compare-and-sets that expected the same value or revision both succeeded.
    TwoWinners,
    /// A value was seen with two revisions, or a revision with two values.
    RevisionChanged,
    /// The workload wrote the same value twice, which makes the history impossible to check. This is a bug in the
    /// workload.
    ValueWrittenTwice,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Phantom => "a read returned a value that was never written",
            Self::RefusedEffect => "a rejected write took effect",
            Self::LostAcknowledgedWrite => "an acknowledged write was lost",
            Self::LostObservedWrite => "a write that had been read was lost",
            Self::ResurrectedDelete => "a deleted value reappeared",
            Self::BackwardRead => "a client read an older value than in its previous read",
            Self::TwoWinners => "two compare-and-sets from the same state both succeeded",
            Self::RevisionChanged => "the mapping between a value and its revision changed",
            Self::ValueWrittenTwice => "the workload wrote a value twice",
        })
    }
}

/// A consistency anomaly and the operations that prove it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{anomaly}: {shown_by}; conflicts with {against}")]
pub struct Violation {
    /// The kind of anomaly.
    pub anomaly: Anomaly,
    /// The operation that revealed the anomaly.
    pub shown_by: String,
    /// The earlier operation or fact that `shown_by` contradicts.
    pub against: String,
}

/// A checker that tracks the requests and responses for every register.
#[derive(Clone, Debug, Default)]
pub struct ClientOracle {
    registers: BTreeMap<Arc<str>, Register>,
    /// The highest revision that each client has read from each register, and the time of that read.
    newest: BTreeMap<(Arc<str>, Arc<str>), (Revision, Moment)>,
}

impl ClientOracle {
    /// Records the start of an operation. From this point on, reads may return the value that it writes.
    pub fn begin(&mut self, invocation: &Invocation) -> Result<(), Violation> {
        let register = self.registers.entry(invocation.key.clone()).or_default();
        match invocation.action {
            Action::Delete => register.begin_delete(invocation),
            Action::Read | Action::StaleRead => {}
            Action::Write(value) | Action::CompareAndSet { new: value, .. } => {
                if let Some(first) = register.begin_write(value, invocation) {
                    let shown_by = format!("{} of {} by {}", invocation.action, invocation.key, invocation.client);
                    let against = format!("the write by {} at {}", first.client, first.begin);
                    return Err(Violation { anomaly: Anomaly::ValueWrittenTwice, shown_by, against });
                }
            }
        }

        Ok(())
    }

    /// Checks a finished operation. Operations must be passed in the order in which they finished.
    pub fn finish(&mut self, operation: &Operation) -> Result<(), Violation> {
        let Some(register) = self.registers.get_mut(&operation.begun.key) else { return Ok(()) };
        match (operation.begun.action, operation.outcome) {
            (_, Outcome::Unknown) | (Action::Read | Action::StaleRead, Outcome::Refused) => Ok(()),
            (Action::Read, Outcome::Ok(RegisterResponse::Read(found))) => self.finish_read(operation, found),
            (Action::StaleRead, Outcome::Ok(RegisterResponse::Read(found))) => found.map_or(Ok(()), |found| {
                check_written(register, operation, found.value)?;
                record_revision(register, operation, found.value, found.revision)
            }),
            (Action::Delete, outcome) => {
                register.end_delete(operation.begun.id, outcome, operation);
                Ok(())
            }
            (Action::CompareAndSet { expected, new }, Outcome::Ok(RegisterResponse::Done { revision })) => {
                // A successful compare-and-set counts as a read of the expected value, followed by a write.
                check_winner(register, operation, expected)?;
                check_expected(register, operation, expected)?;
                register.acknowledge(new, operation);
                record_revision(register, operation, new, revision)
            }
            (Action::Write(value), Outcome::Ok(RegisterResponse::Done { revision })) => {
                register.acknowledge(value, operation);
                record_revision(register, operation, value, revision)
            }
            (action, Outcome::Refused | Outcome::Ok(_)) => {
                action.value().map_or(Ok(()), |value| check_no_effect(register, operation, value))
            }
        }
    }

    fn finish_read(&mut self, operation: &Operation, found: Option<ObservedValue>) -> Result<(), Violation> {
        let Some(register) = self.registers.get_mut(&operation.begun.key) else { return Ok(()) };
        let Some(found) = found else { return check_not_stale(register, operation, None) };

        check_written(register, operation, found.value)?;
        check_not_stale(register, operation, Some(found.value))?;

        register.observe(found.value, operation);
        record_revision(register, operation, found.value, found.revision)?;
        found.revision.map_or(Ok(()), |revision| self.check_monotonic(operation, revision))
    }

    /// Checks that the revisions in a client's sequential reads never decrease. This holds even if the outcomes of the
    /// writes are unknown.
    fn check_monotonic(&mut self, operation: &Operation, revision: Revision) -> Result<(), Violation> {
        let reader = (operation.begun.client.clone(), operation.begun.key.clone());
        let (newest, found_at) = *self.newest.entry(reader.clone()).or_insert((revision, operation.end));

        if newest > revision && found_at < operation.begun.begin {
            let against = format!("{newest}, which the client had read at {found_at}");
            return Err(violation(Anomaly::BackwardRead, operation, against));
        }

        if newest < revision {
            self.newest.insert(reader, (revision, operation.end));
        }
        Ok(())
    }
}

fn violation(anomaly: Anomaly, operation: &Operation, against: impl Into<String>) -> Violation {
    Violation { anomaly, shown_by: operation.to_string(), against: against.into() }
}

/// Checks that the write of an observed value started before `operation` ended, and was not rejected.
fn check_written(register: &mut Register, operation: &Operation, value: Value) -> Result<(), Violation> {
    match register.write_of(value) {
        None => Err(violation(Anomaly::Phantom, operation, format!("the history, which has no write of {value}"))),
        Some(write) if operation.end < write.begun.begin => {
            Err(violation(Anomaly::Phantom, operation, format!("the write, which began at {}", write.begun.begin)))
        }
        Some(write) => match &write.rejected_by {
            Some(refusal) => Err(violation(Anomaly::RefusedEffect, operation, refusal)),
            None => {
                write.found_by.get_or_insert_with(|| operation.to_string());
                Ok(())
            }
        },
    }
}

/// Records that a write was rejected, and checks that no client has read its value.
fn check_no_effect(register: &mut Register, operation: &Operation, value: Value) -> Result<(), Violation> {
    let Some(write) = register.write_of(value) else { return Ok(()) };
    write.rejected_by = Some(operation.to_string());
    match &write.found_by {
        Some(found_by) => Err(violation(Anomaly::RefusedEffect, operation, found_by)),
        None => Ok(()),
    }
}

/// Checks that a read is not stale: no write newer than the value `found` was confirmed before `operation` started.
/// `found` is `None` if the register was empty.
fn check_not_stale(register: &Register, operation: &Operation, found: Option<Value>) -> Result<(), Violation> {
    let Some(newer_write) = register.newer_write(found, operation.begun.begin) else { return Ok(()) };
    let anomaly = match &newer_write.evidence {
        WriteEvidence::Acknowledged if newer_write.is_delete => Anomaly::ResurrectedDelete,
        WriteEvidence::Acknowledged => Anomaly::LostAcknowledgedWrite,
        WriteEvidence::FoundBy(client) if *client == operation.begun.client => Anomaly::BackwardRead,
        WriteEvidence::FoundBy(_) => Anomaly::LostObservedWrite,
    };
    Err(violation(anomaly, operation, &newer_write.shown_by))
}

fn check_expected(register: &mut Register, operation: &Operation, expected: CasPrecondition) -> Result<(), Violation> {
    let value = match expected {
        CasPrecondition::Absent => return check_not_stale(register, operation, None),
        CasPrecondition::Value(value) => value,
        CasPrecondition::Revision(revision) => match register.value_of(revision) {
            Some(value) => value,
            None => return Ok(()),
        },
    };

    check_written(register, operation, value)?;
    check_not_stale(register, operation, Some(value))?;
    register.observe(value, operation);
    Ok(())
}

/// Checks that at most one compare-and-set succeeds from each value, because a replaced value never returns.
fn check_winner(register: &mut Register, operation: &Operation, expected: CasPrecondition) -> Result<(), Violation> {
    if expected == CasPrecondition::Absent {
        return Ok(());
    }
    match register.record_winner(expected, operation) {
        Some(first) => Err(violation(Anomaly::TwoWinners, operation, first)),
        None => Ok(()),
    }
}

fn record_revision(
    register: &mut Register,
    operation: &Operation,
    value: Value,
    revision: Option<Revision>,
) -> Result<(), Violation> {
    match revision.and_then(|revision| register.record_pair(value, revision)) {
        Some((value, revision)) => Err(violation(
            Anomaly::RevisionChanged,
            operation,
            format!("the earlier observation of {value} at {revision}"),
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests;
