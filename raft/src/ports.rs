//! Traits for this crate's external dependencies, such as its peers and the audit log. The `node` crates provide the
//! real implementations, and the simulator provides its own. The general ports are in [`carrack_ports`].

use std::{io, ops::RangeInclusive, sync::Arc};

use carrack_authority::{
    State,
    audit::{Origin, Transition},
    command::{Entry as Commands, Proposal},
    id::{NodeId, StoreId},
    outcome::Outcome,
};
use carrack_ports::BoxedStream;
use futures::future::BoxFuture;
use uuid::Uuid;

/// Connects to other servers.
pub trait Dialer: Send + Sync {
    /// Connects to `address` and verifies that the peer is server `node`.
    fn dial(&self, node: NodeId, address: &str) -> BoxFuture<'static, io::Result<BoxedStream>>;
}

/// A function that checks whether anything is listening at an address.
pub type ListenerProbe = Arc<dyn Fn(&str) -> BoxFuture<'static, bool> + Send + Sync>;

/// The recorded identities and addresses of the other servers.
pub trait PeerDirectory: Send + Sync {
    /// Checks that a peer with these store and cluster IDs may act as server `node`.
    fn check(&self, node: NodeId, store: StoreId, cluster: Uuid) -> Result<(), PeerRejection>;
    /// Returns the server's address in the applied state. It can be newer or older than that in the Raft membership.
    fn address(&self, node: NodeId) -> Option<String>;
}

/// The reason why a peer is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerRejection {
    /// The peer belongs to another cluster.
    #[error("the peer belongs to cluster {found}, but this server belongs to cluster {expected}")]
    OtherCluster {
        /// The cluster ID that the peer presented.
        found: Uuid,
        /// This server's cluster ID.
        expected: Uuid,
    },
    /// The peer's store ID differs from the one recorded for its node ID.
    #[error("server {node} presents store ID {found}, but its recorded store ID is {expected}")]
    OtherStore {
        node: NodeId,
        /// The store ID that the peer presented.
        found: StoreId,
        /// The store ID recorded for the peer.
        expected: StoreId,
    },
    /// The peer is unknown or was removed from the cluster.
    #[error("server {node} is not a member: {reason}")]
    NotMember { node: NodeId, reason: String },
}

/// A hook that observes applied log entries. The simulator uses it to check invariants. Real servers have none.
pub trait ApplyObserver: Send + Sync {
    /// Called after log entry `index` is applied, with its commands, their outcomes and the resulting state.
    fn applied(&self, index: u64, commands: &Commands, outcomes: &[Outcome], after: &State);

    /// Called after the state up to log entry `index` is loaded from a snapshot, received from the leader or read at
    /// startup.
    fn installed(&self, index: u64, state: &State);
}

/// An audited command that the state machine has accepted.
#[derive(Debug)]
pub struct CommittedChange {
    pub proposal: Proposal,
    /// The request that caused the command. `None` if a server proposed it by itself, or if the entry predates origins.
    pub origin: Option<Origin>,
    pub transition: Transition,
}

/// Receives the changes that this server applies, in log order, to write them to the audit log.
///
/// After a restart, the changes since the newest snapshot are applied and reported again. A record therefore has to be
/// durable only before a snapshot includes its change.
pub trait AuditSink: Send + Sync {
    /// Called once, before any entry is applied. The server starts from `state`, which is the snapshot at index
    /// `snapshot`. `log_end` is the last index of its Raft log.
    fn opened(&self, snapshot: u64, state: &State, log_end: u64);

    /// Reports a change. The state machine waits for the future, so that replaying a long log cannot overflow a queue.
    fn applied(&self, change: CommittedChange) -> BoxFuture<'_, ()>;

    /// Reports that the entries in `skipped` arrived as the leader's snapshot `state`, and were never applied here.
    fn installed(&self, skipped: RangeInclusive<u64>, state: &State) -> BoxFuture<'_, ()>;

    /// Makes the records up to log entry `index` durable. A snapshot at that index waits for the future.
    fn checkpoint(&self, index: u64) -> BoxFuture<'_, ()>;
}

/// A hook that exits the process after an unrecoverable error. Its argument is the reason. Nothing is written after it
/// is called.
pub type FatalHook = Arc<dyn Fn(&str) + Send + Sync>;

/// Exit code after a fatal storage error. It is distinct from the exit codes of shells and of the CLI.
const FATAL_EXIT_CODE: i32 = 70;

/// Returns the fatal-error hook for a real process, which logs the reason and exits.
pub fn exit_process(flush_logs: fn()) -> FatalHook {
    Arc::new(move |reason| {
        tracing::error!("exiting because this server's Raft storage is no longer safe to use: {reason}");
        flush_logs();
        std::process::exit(FATAL_EXIT_CODE);
    })
}
