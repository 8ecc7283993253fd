//! Tracks a batch of proposals in flight. The dispatcher is notified exactly once, however the batch completes.

use carrack_authority::outcome::Outcome;
use tokio::{sync::mpsc, time::Instant};

use super::{PendingProposal, ProposalResult, ProposeError};
use crate::network::ForwardResult;

/// The way in which a batch was dispatched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchRoute {
    /// Appended to the log by this server as the leader.
    Entry,
    /// Forwarded to the leader.
    Forward,
}

/// The notification that a batch has completed, with the proposals to retry.
pub(super) struct BatchCompletion {
    pub(super) route: BatchRoute,
    pub(super) size: usize,
    pub(super) dispatched_at: Instant,
    pub(super) retries: Vec<PendingProposal>,
}

/// A batch of proposals in flight. When it is dropped, the outcome of its remaining proposals counts as unknown.
pub(super) struct InFlightBatch {
    route: BatchRoute,
    size: usize,
    dispatched_at: Instant,
    pending: Vec<PendingProposal>,
    retries: Vec<PendingProposal>,
    /// The completion channel. It has capacity for every batch that can be in flight.
    completions: mpsc::Sender<BatchCompletion>,
}

impl InFlightBatch {
    pub(super) fn new(
        route: BatchRoute,
        pending: Vec<PendingProposal>,
        completions: mpsc::Sender<BatchCompletion>,
    ) -> Self {
        Self { route, size: pending.len(), dispatched_at: Instant::now(), pending, retries: Vec::new(), completions }
    }

    pub(super) fn pending(&self) -> &[PendingProposal] {
        &self.pending
    }

    /// Completes every proposal with its outcome from log entry `index`.
    pub(super) fn complete_applied(mut self, index: u64, outcomes: Vec<Outcome>) {
        assert_eq!(outcomes.len(), self.pending.len(), "apply returns one outcome per proposal");
        for (pending, outcome) in std::mem::take(&mut self.pending).into_iter().zip(outcomes) {
            pending.finish(Ok(ProposalResult { index, outcome }));
        }
    }

    /// Completes the proposals with the leader's results. A proposal without a result has an unknown outcome.
    pub(super) fn complete_forwarded(mut self, results: Vec<ForwardResult>) {
        let mut pending = std::mem::take(&mut self.pending).into_iter();
        for (result, pending) in results.into_iter().zip(&mut pending) {
            match result {
                ForwardResult::Applied(index, outcome) => pending.finish(Ok(ProposalResult { index, outcome })),
                ForwardResult::NotProposed => self.retries.push(pending),
                ForwardResult::Unknown => self.retries.extend(retry_if_safe(pending)),
            }
        }
        self.pending.extend(pending);
    }

    /// Marks the whole batch for retry, because none of its commands was proposed.
    pub(super) fn retry_all(mut self) {
        self.retries = std::mem::take(&mut self.pending);
    }
}

impl Drop for InFlightBatch {
    fn drop(&mut self) {
        self.retries.extend(std::mem::take(&mut self.pending).into_iter().filter_map(retry_if_safe));

        let Self { route, size, dispatched_at, .. } = *self;
        // The channel is never full. It is closed only if the dispatcher has exited, and callers then see their reply
        // channels close.
        drop(self.completions.try_send(BatchCompletion {
            route,
            size,
            dispatched_at,
            retries: std::mem::take(&mut self.retries),
        }));
    }
}

/// Handles a proposal whose outcome is unknown. Returns it if it is safe to retry. Otherwise fails it with
/// `OutcomeUnknown`.
fn retry_if_safe(mut pending: PendingProposal) -> Option<PendingProposal> {
    if pending.command.is_idempotent() && !pending.is_forwarded {
        pending.is_maybe_proposed = true;
        return Some(pending);
    }

    pending.finish(Err(ProposeError::OutcomeUnknown));
    None
}
