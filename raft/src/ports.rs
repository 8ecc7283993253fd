//! Traits for this crate's external dependencies, such as clock, randomness, files and network. The `node` crates
//! provide the real implementations, and the simulator provides its own.

use std::{
    io::{self, Read, Write},
    ops::RangeInclusive,
    sync::Arc,
};

use carrack_authority::{
    State,
    audit::{Origin, Transition},
    command::{Entry as Commands, Proposal},
    id::{NodeId, StoreId},
    outcome::Outcome,
    time::Timestamp,
};
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use uuid::Uuid;

/// The machine's wall clock, which may be wrong. It is used only for the leader clock and to validate external
/// certificates.
pub trait WallClock: Send + Sync {
    /// Returns the current wall clock time.
    fn now(&self) -> Timestamp;
}

/// A source of cryptographically secure random bytes.
pub trait Entropy: Send + Sync {
    /// Fills `bytes` with random data.
    fn fill(&self, bytes: &mut [u8]);
}

/// Runs file I/O and long computations outside the async runtime. The work must await nothing but channels.
pub trait Workers: Send + Sync {
    /// Starts `work` in the background. `name` becomes the thread name.
    fn run(&self, name: &str, work: BoxFuture<'static, ()>) -> io::Result<()>;

    /// Lets other threads run first. Long work that no request waits for calls this on its own worker.
    fn lower_priority(&self) {}
}

/// A directory of files that are written atomically. A file appears complete after `replace` or `commit`, and is never
/// partially written.
pub trait Files: Send + Sync {
    /// Returns the content of a file, or `None` if it does not exist.
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>>;
    /// Atomically and durably replaces a file's content with `bytes`.
    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()>;
    /// Starts writing a new file, which appears under `name` once it is committed.
    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>>;
    /// Opens a file for reading.
    fn open(&self, name: &str) -> io::Result<Box<dyn Read + Send>>;
    /// Returns the file names in sorted order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Deletes a file. Succeeds if the file does not exist.
    fn remove(&self, name: &str) -> io::Result<()>;
}

/// A file that is being written and is not yet visible under its name. Dropping it without a commit deletes it.
pub trait NewFile: Write + Send {
    /// Makes the content durable and renames the file to its final name.
    fn commit(self: Box<Self>) -> io::Result<()>;
}

/// A connection to another server. The dialer has already authenticated and encrypted it.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A boxed [`Stream`].
pub type BoxedStream = Box<dyn Stream>;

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
    /// The request that caused the command. `None` if a server proposed it by itself, and below feature level 3.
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

/// The `Workers` implementation for a real process. It spawns one named thread per job.
#[derive(Clone, Copy, Debug, Default)]
pub struct NamedThreads;

impl Workers for NamedThreads {
    fn run(&self, name: &str, work: BoxFuture<'static, ()>) -> io::Result<()> {
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || futures::executor::block_on(work)).map(drop)
    }

    /// Only Linux has a nice value per thread. Other systems would slow down the whole process.
    #[cfg(target_os = "linux")]
    fn lower_priority(&self) {
        /// About a tenth of the CPU share of a normal thread, so the work also finishes under full load.
        const NICE_INCREMENT: i32 = 10;
        if let Err(error) = rustix::process::nice(NICE_INCREMENT) {
            tracing::debug!(%error, "cannot lower the priority of a background thread");
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn only_the_calling_thread_gets_a_lower_priority() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let before = nice();
        let worker = std::thread::spawn(move || {
            NamedThreads.lower_priority();
            nice()
        });
        assert_eq!((worker.join().unwrap(), nice()), ((before + 10).min(19), before));
    }
}
