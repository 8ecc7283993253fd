//! The vote request, whose released format differs from openraft's current type.

use openraft::raft::VoteRequest;

use crate::type_config::{LogId, TypeConfig, Vote};

/// A request for a vote or a pre-vote.
#[derive(Clone, Copy, Debug)]
pub(super) struct VoteMessage {
    pub(super) vote: Vote,
    pub(super) last_log_id: Option<LogId>,
    /// Whether a leader requested this election in order to transfer leadership.
    pub(super) is_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for VoteMessage {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

impl VoteMessage {
    /// Converts the message for a voter whose current vote is `current`.
    ///
    /// openraft overrides a leader's lease only for a transfer from that leader, but the message does not name one. The
    /// target of a transfer campaigns in the next term, so the transfer is attributed to the leader of the preceding
    /// term. A wrong attribution costs only an election, because reads never rely on the lease.
    pub(super) fn into_request(self, current: Vote) -> VoteRequest<TypeConfig> {
        let is_next_term = current.leader_id.term.checked_add(1) == Some(self.vote.leader_id.term);
        let leadership_transfer_from = (self.is_transfer && is_next_term).then_some(current);
        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_transfer_into_the_next_term_overrides_the_lease() {
        let current = Vote::new_committed(4, 1);
        let transfer_from = |term, is_transfer| {
            let message = VoteMessage { vote: Vote::new(term, 2), last_log_id: None, is_transfer };
            message.into_request(current).leadership_transfer_from
        };

        assert_eq!(transfer_from(5, true), Some(current));
        assert_eq!(transfer_from(5, false), None);
        assert_eq!(transfer_from(4, true), None, "a delayed transfer from the previous leader");
        assert_eq!(transfer_from(6, true), None);
    }
}
