//! The queue of pending proposals, and how it is split into batches.

use std::collections::VecDeque;

use tokio::time::Instant;

use super::{ENTRY_BYTES_MAX, ENTRY_PROPOSALS_MAX, PendingProposal, ProposeError};

/// Pending proposals in arrival order.
#[derive(Default)]
pub(super) struct ProposalQueue {
    queue: VecDeque<PendingProposal>,
}

impl ProposalQueue {
    pub(super) fn extend(&mut self, pending: impl Iterator<Item = PendingProposal>) {
        self.queue.extend(pending);
    }

    /// Returns proposals to the front of the queue, so that they are retried first.
    pub(super) fn requeue(&mut self, pending: Vec<PendingProposal>) {
        for pending in pending.into_iter().rev() {
            self.queue.push_front(pending);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns the earliest deadline among the queued proposals.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.queue.iter().map(|pending| pending.deadline).min()
    }

    /// Removes and returns the next batch. It has at least one proposal unless the queue is empty.
    pub(super) fn take_batch(&mut self) -> Vec<PendingProposal> {
        let mut bytes = 0;
        let mut count = 0;
        for pending in self.queue.iter().take(ENTRY_PROPOSALS_MAX) {
            bytes += pending.bytes;
            if count > 0 && bytes > ENTRY_BYTES_MAX {
                break;
            }
            count += 1;
        }

        self.queue.drain(..count).collect()
    }

    /// Removes and returns the first proposal that can be forwarded to probe whether a server is the leader.
    pub(super) fn take_for_probe(&mut self) -> Option<PendingProposal> {
        let can_forward = |pending: &PendingProposal| !pending.is_forwarded && pending.command.is_forwardable();
        let position = self.queue.iter().position(can_forward)?;
        self.queue.remove(position)
    }

    /// Fails the proposals whose deadline has passed.
    pub(super) fn expire(&mut self, now: Instant) {
        self.fail_if(|pending| pending.deadline <= now, ProposeError::NoLeader);
    }

    /// Removes the proposals that match `should_fail` and fails them with `error`.
    pub(super) fn fail_if(&mut self, should_fail: impl Fn(&PendingProposal) -> bool, error: ProposeError) {
        if !self.queue.iter().any(&should_fail) {
            return;
        }

        for pending in std::mem::take(&mut self.queue) {
            if should_fail(&pending) { pending.fail(error.clone()) } else { self.queue.push_back(pending) }
        }
    }
}
