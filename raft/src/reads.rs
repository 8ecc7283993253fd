//! Linearizable reads from any server, using Raft's ReadIndex. All reads that arrive while a request to the leader is
//! in flight share the next request.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout, timeout_at},
};

use crate::{
    applied::{AppliedState, StatePublisher},
    network::PeerChannels,
    replica::{Raft, read_index},
    status::{Leadership, Role},
};

/// Maximum number of reads that wait for a read index. It equals the limit for blocking queries, and each read takes
/// only a few bytes.
const QUEUE_MAX: usize = 32_768;
/// Delay before retrying a failed read index request. A leadership change ends the delay early.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// An error from a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader confirmed its leadership before the deadline.
    #[error("this datacenter has no leader, so a consistent read is not possible")]
    NoLeader,
    /// The leader returned a read index, but this server did not apply that entry before the deadline.
    #[error(
        "this server is behind the leader: it has applied log entry {applied}, but a consistent read needs entry \
         {needed}"
    )]
    Lagging {
        /// Index of the last applied entry.
        applied: u64,
        /// The read index that the leader returned.
        needed: u64,
    },
    /// The read queue is full.
    #[error("this server is overloaded: {QUEUE_MAX} consistent reads are already queued")]
    Overloaded,
    /// This server is shutting down.
    #[error("this server is stopping")]
    Stopped,
}

/// A read that is waiting for its read index.
pub(crate) struct PendingRead {
    deadline: Instant,
    reply: oneshot::Sender<u64>,
}

/// A handle for submitting linearizable reads.
#[derive(Clone)]
pub(crate) struct Reader {
    queue: mpsc::Sender<PendingRead>,
}

impl Reader {
    pub(crate) fn new() -> (Self, mpsc::Receiver<PendingRead>) {
        let (queue, reads) = mpsc::channel(QUEUE_MAX);
        (Self { queue }, reads)
    }

    /// Returns a state that reflects every write completed before this call, and whose cluster time is current.
    pub(crate) async fn read(
        &self,
        published: &StatePublisher,
        deadline: Instant,
    ) -> Result<Arc<AppliedState>, ReadError> {
        let (reply, index) = oneshot::channel();
        self.queue.try_send(PendingRead { deadline, reply }).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ReadError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => ReadError::Stopped,
        })?;

        let needed = timeout_at(deadline, index).await.ok().and_then(Result::ok).ok_or(ReadError::NoLeader)?;
        let applied = published.wait_index(needed, deadline).await;
        applied.ok_or_else(|| ReadError::Lagging { applied: published.current().index, needed })
    }
}

/// The task that obtains read indexes for the queued reads.
pub(crate) struct ReadTask {
    pub(crate) queue: mpsc::Receiver<PendingRead>,
    pub(crate) raft: Raft,
    pub(crate) channels: Arc<PeerChannels>,
    pub(crate) leadership: watch::Receiver<Leadership>,
}

impl ReadTask {
    /// Runs until the queue is closed.
    pub(crate) async fn run(mut self) {
        let mut reads = Vec::new();
        while self.queue.recv_many(&mut reads, QUEUE_MAX).await > 0 {
            while !reads.is_empty() {
                if let Some(index) = self.fetch_read_index().await {
                    for read in reads.drain(..) {
                        // The caller may have stopped waiting.
                        let _ = read.reply.send(index);
                    }
                    break;
                }

                let now = Instant::now();
                reads.retain(|read| read.deadline > now && !read.reply.is_closed());

                // Retry after the delay or on a leadership change, whichever comes first. A closed channel means that
                // the replica has stopped.
                if let Ok(Err(_)) = timeout(RETRY_DELAY, self.leadership.changed()).await {
                    return;
                }
            }
        }
    }

    async fn fetch_read_index(&self) -> Option<u64> {
        let leadership = self.leadership.borrow().clone();
        if leadership.role == Role::Leader {
            // Until the leader clock starts, cluster time is still that of the previous leader. A read could then see
            // expired records as valid.
            if !leadership.is_ready_leader() {
                return None;
            }
            return read_index(&self.raft).await;
        }

        let (node, address) = leadership.leader_and_address()?;
        let index = self.channels.read_index(node, &address).await;
        index.inspect_err(|status| tracing::debug!(status = %carrack_ports::error_chain::describe(status), leader = node, "cannot get a read index from the leader")).ok()
    }
}
