//! Proposes commands to the Raft log from any server.
//!
//! One task batches all queued commands. The leader appends a batch as one log entry without waiting for the commit,
//! and a follower forwards it to the leader in one message. A command is sent immediately if nothing is in flight. Only
//! a few batches may be in flight, so batches grow under load.

mod batch;
mod dispatch;
mod in_flight;
mod leader_probe;
mod linger;

use std::time::Duration;

use carrack_authority::{audit::Origin, command::Command, id::NodeId, outcome::Outcome};
use carrack_proto::stored;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

pub(crate) use self::dispatch::Dispatcher;

/// Maximum number of proposals in one log entry. All outcomes of an entry are delivered together, so this also bounds
/// latency.
pub(crate) const ENTRY_PROPOSALS_MAX: usize = 256;
/// Maximum bytes of commands in one log entry, unless it has only one command. An entry is sent as one message and
/// stored as on the order of a hundred database values.
pub(crate) const ENTRY_BYTES_MAX: usize = 256 << 10;
/// Maximum size of a command that originates in this datacenter. An issuance record takes 1 KiB, and the largest policy
/// 170 KiB.
pub(crate) const COMMAND_BYTES_MAX: usize = 512 << 10;
/// Maximum size of a command that replicates data from the primary datacenter. One change can hold several of the
/// primary's largest records, or all of its roots with their certificate chains.
pub(crate) const REPLICATED_COMMAND_BYTES_MAX: usize = 2 << 20;
/// Maximum number of queued proposals on this server: about one second of work at peak throughput. Further proposals
/// would only miss their deadlines.
const QUEUE_MAX: usize = 8192;
/// Extra time that a caller waits past its deadline, so that the dispatcher can report the result that it determines at
/// the deadline.
const GRACE: Duration = Duration::from_millis(250);

/// The result of a proposed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposalResult {
    /// Index of the log entry at which the outcome was determined.
    pub index: u64,
    pub outcome: Outcome,
}

/// An error that prevented a proposed command from returning an outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader was found before the deadline. The command was not proposed.
    #[error("this datacenter has no leader; nothing was changed")]
    NoLeader,
    /// The command may have been applied, or may still be applied later.
    #[error("contact with the leader was lost before it responded; the change may or may not have been applied")]
    OutcomeUnknown,
    /// The proposal queue is full. The command was not proposed.
    #[error("this server is overloaded: {QUEUE_MAX} writes are already queued; nothing was changed")]
    Overloaded,
    /// The command exceeds the size limit and was not proposed.
    #[error("the Raft command is too large: it has {bytes} bytes, and the limit is {bytes_max}")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// The command cannot be forwarded, and this server is not the leader. The command was not proposed.
    #[error("only the leader may propose this command, and this server is not the leader")]
    NotLeader,
    /// The command would add a record, but too few servers have enough free disk space. The command was not proposed.
    #[error("{0}")]
    InsufficientDiskSpace(String),
    /// The audit log is required and cannot be written. The command was not proposed.
    #[error("{0}")]
    AuditUnavailable(String),
    /// This server is shutting down.
    #[error("this server is stopping; nothing was changed")]
    Stopped,
}

type Reply = oneshot::Sender<Result<ProposalResult, ProposeError>>;

/// A command that is queued or in flight.
pub(crate) struct PendingProposal {
    command: Command,
    origin: Option<Box<Origin>>,
    bytes: usize,
    proposer: NodeId,
    /// Whether another server forwarded the command. A forwarded command is never forwarded again.
    is_forwarded: bool,
    /// Whether an earlier attempt may already have appended the command to the log.
    is_maybe_proposed: bool,
    deadline: Instant,
    reply: Reply,
}

impl PendingProposal {
    fn finish(self, result: Result<ProposalResult, ProposeError>) {
        // The caller may have stopped waiting.
        drop(self.reply.send(result));
    }

    /// Fails the proposal with `error`, or with `OutcomeUnknown` if an earlier attempt may have reached the log.
    fn fail(self, error: ProposeError) {
        let error = if self.is_maybe_proposed { ProposeError::OutcomeUnknown } else { error };
        self.finish(Err(error));
    }
}

/// A handle for submitting commands to the proposal queue.
#[derive(Clone)]
pub(crate) struct Proposer {
    queue: mpsc::Sender<PendingProposal>,
}

impl Proposer {
    /// Creates the handle and the receiving end of its queue.
    pub(crate) fn new() -> (Self, mpsc::Receiver<PendingProposal>) {
        let (queue, pending) = mpsc::channel(QUEUE_MAX);
        (Self { queue }, pending)
    }

    /// Proposes a command and waits for its outcome.
    pub(crate) async fn propose(
        &self,
        command: Command,
        origin: Option<Origin>,
        proposer: NodeId,
        is_forwarded: bool,
        deadline: Instant,
    ) -> Result<ProposalResult, ProposeError> {
        let bytes = stored::encoded_length(&command).unwrap_or(usize::MAX);
        let bytes_max = if matches!(command, Command::ReplicateFromPrimary(_)) {
            REPLICATED_COMMAND_BYTES_MAX
        } else {
            COMMAND_BYTES_MAX
        };
        if bytes > bytes_max {
            return Err(ProposeError::TooLarge { bytes, bytes_max });
        }

        let (reply, outcome) = oneshot::channel();
        let bytes =
            bytes + origin.as_ref().map_or(0, |origin| stored::encoded_length(origin).unwrap_or(ENTRY_BYTES_MAX));
        let origin = origin.map(Box::new);
        let pending = PendingProposal {
            command,
            origin,
            bytes,
            proposer,
            is_forwarded,
            is_maybe_proposed: false,
            deadline,
            reply,
        };

        self.queue.try_send(pending).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ProposeError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => ProposeError::Stopped,
        })?;

        match timeout_at(deadline + GRACE, outcome).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(ProposeError::OutcomeUnknown),
        }
    }
}

/// Limits on the batches in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InFlightLimits {
    /// Maximum number of entries that this leader has proposed but not yet applied.
    pub(crate) entries: usize,
    /// Maximum number of forwarded batches that await the leader's response.
    pub(crate) forwards: usize,
    /// Timeout for the leader's response to a forwarded batch.
    pub(crate) forward_timeout: Duration,
}

#[cfg(test)]
mod tests;
