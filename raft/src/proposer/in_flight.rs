//! Tracks a batch of proposals in flight. The dispatcher is notified exactly once, however the batch completes.

use carrack_authority::outcome::Outcome;
use tokio::sync::mpsc;

use super::{Pending, ProposeError, Proposed};
use crate::network::Forwarded;

/// The way in which a batch was dispatched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// Appended to the log by this server as the leader.
    Entry,
    /// Forwarded to the leader.
    Forward,
}

/// The notification that a batch has completed, with the proposals to retry.
pub(super) struct Ended {
    pub(super) way: Way,
    pub(super) again: Vec<Pending>,
}

/// A batch of proposals in flight. When it is dropped, the outcome of its remaining proposals counts as unknown.
pub(super) struct Flight {
    way: Way,
    pending: Vec<Pending>,
    again: Vec<Pending>,
    /// The completion channel. It has capacity for every batch that can be in flight.
    ended: mpsc::Sender<Ended>,
}

impl Flight {
    pub(super) fn new(way: Way, pending: Vec<Pending>, ended: mpsc::Sender<Ended>) -> Self {
        Self { way, pending, again: Vec::new(), ended }
    }

    pub(super) fn pending(&self) -> &[Pending] {
        &self.pending
    }

    /// Completes every proposal with its outcome from log entry `index`.
    pub(super) fn decided(mut self, index: u64, outcomes: Vec<Outcome>) {
        assert_eq!(outcomes.len(), self.pending.len(), "apply returns one outcome per proposal");
        for (pending, outcome) in std::mem::take(&mut self.pending).into_iter().zip(outcomes) {
            pending.finish(Ok(Proposed { index, outcome }));
        }
    }

    /// Completes the proposals with the leader's results. A proposal without a result has an unknown outcome.
    pub(super) fn answered(mut self, answers: Vec<Forwarded>) {
        let mut pending = std::mem::take(&mut self.pending).into_iter();
        for (answer, pending) in answers.into_iter().zip(&mut pending) {
            match answer {
                Forwarded::Decided(index, outcome) => pending.finish(Ok(Proposed { index, outcome })),
                Forwarded::NotProposed => self.again.push(pending),
                Forwarded::Unknown => self.again.extend(after_unknown(pending)),
            }
        }
        self.pending.extend(pending);
    }

    /// Marks the whole batch for retry, because none of its commands was proposed.
    pub(super) fn turned_away(mut self) {
        self.again = std::mem::take(&mut self.pending);
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        self.again.extend(std::mem::take(&mut self.pending).into_iter().filter_map(after_unknown));
        // The channel is never full. It is closed only if the dispatcher has exited, and callers then see their reply
        // channels close.
        drop(self.ended.try_send(Ended { way: self.way, again: std::mem::take(&mut self.again) }));
    }
}

/// Handles a proposal whose outcome is unknown. Returns it if it is safe to retry. Otherwise fails it with
/// `OutcomeUnknown`.
fn after_unknown(mut pending: Pending) -> Option<Pending> {
    if pending.command.retry_is_safe() && !pending.is_forwarded {
        pending.is_maybe_proposed = true;
        return Some(pending);
    }
    pending.finish(Err(ProposeError::OutcomeUnknown));
    None
}
