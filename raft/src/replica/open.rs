//! Opens a replica: verifies the data on disk, then starts openraft and the background tasks.

use std::{
    sync::{Arc, OnceLock, atomic::AtomicU64},
    time::Duration,
};

use carrack_authority::id::{FeatureLevel, NodeId, StoreId};
use carrack_ports::{Entropy, Files, WallClock, Workers, error_chain::format_chain};
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
    time::sleep,
};
use uuid::Uuid;

use super::{
    Core, LEADER_CONTACT_TIMEOUT_MIN, Raft, Replica,
    log_compactor::LogCompactor,
    survivor::{SurvivorError, recover_as_single_server},
};
use crate::{
    failover::FailoverTask,
    heartbeat::send_heartbeats,
    high_water::rejoin_instructions,
    incarnations::{IncarnationTracker, IncarnationsFileError, run_announcements},
    leader_clock::{ClockStatus, ClockTask, LeaderClock, VoterClockPoller},
    log_store::{LogError, LogOwner, LogPorts, LogStore, OpenEngine},
    network::{Identity, LeaderContact, Network, PeerChannels, Transfers},
    ports::{ApplyObserver, AuditSink, Dialer, FatalHook, ListenerProbe, PeerDirectory},
    proposer::{Dispatcher, Proposer},
    reads::{ReadTask, Reader},
    runtime,
    snapshot::{SnapshotError, Snapshots},
    state_digests::StateDigests,
    state_machine::StateMachine,
    status::{Leadership, leadership_from_metrics},
    tuning::Tuning,
};

/// Maximum number of concurrent incoming snapshots, each of which is held in memory. Two are allowed because a new
/// transfer may begin before the previous sender is known to be gone.
const INCOMING_SNAPSHOTS_MAX: usize = 2;

/// The identity and configuration of the replica to open.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// The server's node ID. Node IDs are never reused.
    pub node: NodeId,
    /// The store ID. It is generated before the server joins and is recorded in the cluster.
    pub store: StoreId,
    /// The cluster that the server belongs to.
    pub cluster: Uuid,
    /// Whether a missing store may be created. That is allowed only if the server has never run under this node ID, so
    /// that a lost store is an error.
    pub may_create: bool,
    /// Whether every server of the cluster was restored from a backup. If so, the incarnations recorded for the other
    /// servers are discarded.
    pub is_restored: bool,
    /// The highest feature level that this server decodes and applies: [`FeatureLevel::SUPPORTED`], or a lower one to
    /// emulate an older release.
    pub supports: FeatureLevel,
    /// Raft timeouts and size limits.
    pub tuning: Tuning,
}

/// The external dependencies of a replica.
pub struct ReplicaPorts {
    /// Opens the log's storage engine.
    pub engine: OpenEngine,
    /// Storage for the high-water file, the incarnations file and the snapshots.
    pub files: Arc<dyn Files>,
    /// Runs blocking work outside the async runtime.
    pub workers: Arc<dyn Workers>,
    /// Opens connections to the other servers.
    pub dialer: Arc<dyn Dialer>,
    /// The recorded identities and addresses of the other servers.
    pub directory: Arc<dyn PeerDirectory>,
    /// The machine's wall clock.
    pub wall_clock: Arc<dyn WallClock>,
    /// Randomness for election timeouts and incarnation IDs.
    pub entropy: Arc<dyn Entropy>,
    /// Hook that is called after an unrecoverable error, such as a failed write.
    pub fatal: FatalHook,
    /// Optional hook that observes applied entries.
    pub observer: Option<Arc<dyn ApplyObserver>>,
    /// The audit log, unless it is disabled.
    pub audit: Option<Arc<dyn AuditSink>>,
    /// Enables single-server recovery, for when all other servers are permanently lost. The function checks whether one
    /// of them is in fact still listening.
    pub survivor: Option<ListenerProbe>,
}

/// An error from opening a replica.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The Raft log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The newest snapshot cannot be loaded.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// This server's log or snapshot is permanently corrupt or missing.
    #[error("{}: {}", format_chain(&**lost), rejoin_instructions(*node))]
    DataLost {
        node: NodeId,
        /// The error that describes the lost data.
        lost: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The incarnations file cannot be read or written.
    #[error(transparent)]
    Starts(#[from] IncarnationsFileError),
    /// Single-server recovery was refused or failed.
    #[error("cannot recover the datacenter from this server alone")]
    Survivor(#[from] SurvivorError),
    /// The datacenter has been upgraded to a feature level that this release does not support.
    #[error(
        "the datacenter uses feature level {level}, but this carrack release only supports level {supports}: start \
         a newer one; nothing in the data directory was changed"
    )]
    TooOld {
        /// The datacenter's feature level.
        level: FeatureLevel,
        /// The highest feature level that this server supports.
        supports: FeatureLevel,
    },
    /// The Raft timing settings are inconsistent.
    #[error("the Raft timing settings are inconsistent: {reason}")]
    Tuning { reason: String },
    /// openraft failed to start.
    #[error("cannot start Raft: {reason}")]
    Start {
        /// openraft's error message.
        reason: String,
    },
}

impl Replica {
    /// Opens and verifies the store, then starts participating in the cluster.
    ///
    /// The future is boxed to reduce build times. An `async fn`, including everything that it spawns, is compiled again
    /// in each crate that awaits it.
    pub fn open(options: ReplicaOptions, ports: ReplicaPorts) -> BoxFuture<'static, Result<Self, OpenError>> {
        Box::pin(Self::verify_and_start(options, ports))
    }

    async fn verify_and_start(options: ReplicaOptions, ports: ReplicaPorts) -> Result<Self, OpenError> {
        let mut seed = [0; 8];
        ports.entropy.fill(&mut seed);
        runtime::seed(u64::from_le_bytes(seed));

        let config = options.tuning.config().map_err(|error| OpenError::Tuning { reason: error.to_string() })?;
        let config = Arc::new(config);
        let ReplicaOptions { node, store, cluster, may_create, is_restored, supports, tuning } = options;
        let ReplicaPorts { files, workers, fatal, .. } = ports;
        let log_ports =
            LogPorts { engine: ports.engine, files: files.clone(), workers: workers.clone(), fatal: fatal.clone() };
        let (log, snapshots) = futures::join!(
            LogStore::open(LogOwner { node, store, may_create }, log_ports),
            Snapshots::open(files.clone(), workers.clone())
        );
        let mut log = log.map_err(|error| {
            if error.is_permanent_loss() {
                OpenError::DataLost { node, lost: Box::new(error) }
            } else {
                OpenError::Log(error)
            }
        })?;
        let snapshot_error = |error: SnapshotError| {
            if error.is_permanent_loss() {
                OpenError::DataLost { node, lost: Box::new(error) }
            } else {
                OpenError::Snapshot(error)
            }
        };
        let (snapshots, loaded) = snapshots.map_err(snapshot_error)?;

        let snapshot_index = loaded.as_ref().and_then(|(meta, _)| meta.last_log_id).map(|last| last.index);
        check_snapshot(&log, snapshot_index).map_err(snapshot_error)?;
        let level = loaded.as_ref().map(|(_, state)| state.cluster().feature_level());
        if let Some(level) = level.filter(|level| *level > supports) {
            return Err(OpenError::TooOld { level, supports });
        }

        let is_sole_survivor = ports.survivor.is_some();
        if let Some(is_listening) = ports.survivor {
            let applied = loaded.as_ref().map(|(meta, _)| &meta.last_membership);
            recover_as_single_server(node, &mut log, applied, is_listening).await?;
        }

        let digests = Arc::new(StateDigests::new(node, tuning.announcement_interval));
        let mut machine =
            StateMachine::new(loaded, supports, snapshots.clone(), digests.clone(), ports.observer, fatal.clone());
        if let Some(audit) = ports.audit {
            machine.set_audit_sink(audit, log.durable_index());
        }
        let published = machine.published();

        let identity = Identity { node, store, cluster };
        let sending = Arc::<Transfers>::default();
        let purging = Arc::<AtomicU64>::default();

        let applied = (log.clone(), published.clone(), digests.clone());
        let incarnations =
            IncarnationTracker::open((node, is_restored), (files, workers.clone()), &*ports.entropy, applied).await?;
        if is_sole_survivor {
            incarnations.clear_exclusion().await?;
        }

        let channels = PeerChannels::new(
            identity,
            incarnations.clone(),
            ports.dialer,
            ports.directory.clone(),
            tuning.peer_timeouts(),
        );
        let channels = Arc::new(channels);
        let network = Network {
            channels: channels.clone(),
            snapshots: snapshots.clone(),
            sending: sending.clone(),
            purging: purging.clone(),
            incarnations: incarnations.clone(),
        };
        let raft = Raft::new(node.0, config, network, log.clone(), machine).await;
        let raft = raft.map_err(|error| OpenError::Start { reason: error.to_string() })?;

        let clock = Arc::new(LeaderClock::new());
        let first = leadership_from_metrics(&raft.metrics().borrow_watched(), ClockStatus::default());
        let (leadership_sender, leadership_updates) = watch::channel(first);
        let (proposer, queue) = Proposer::new();
        let (reader, reads) = Reader::new();

        let mut tasks = JoinSet::new();
        tasks.spawn(watch_leadership(raft.clone(), clock.status(), leadership_sender, fatal.clone()));
        tasks.spawn(send_heartbeats(raft.clone(), leadership_updates.clone(), tuning.heartbeat));

        let contact = Arc::<LeaderContact>::default();
        let vote_lock = Arc::<tokio::sync::Mutex<()>>::default();
        let failover = FailoverTask {
            raft: raft.clone(),
            channels: channels.clone(),
            contact: contact.clone(),
            vote_lock: vote_lock.clone(),
            leadership: leadership_updates.clone(),
            tuning: tuning.clone(),
        };
        tasks.spawn(failover.run());

        let compactor = LogCompactor {
            raft: raft.clone(),
            log: log.clone(),
            snapshots: snapshots.clone(),
            sending: sending.clone(),
            purging,
            snapshot_at_bytes: tuning.snapshot_at_bytes,
            keep: tuning.log_retention(),
            follower_timeout: tuning.snapshot_silence,
            quiet_period: tuning.quiet_period,
        };
        tasks.spawn(compactor.run());

        let dispatcher = Dispatcher {
            queue,
            raft: raft.clone(),
            channels: channels.clone(),
            clock: clock.clone(),
            published: published.clone(),
            leadership: leadership_updates.clone(),
            limits: tuning.in_flight_limits(),
        };
        tasks.spawn(dispatcher.run());

        let read_task = ReadTask {
            queue: reads,
            raft: raft.clone(),
            channels: channels.clone(),
            leadership: leadership_updates.clone(),
        };
        tasks.spawn(read_task.run());

        tasks.spawn(run_announcements(
            incarnations.clone(),
            channels.clone(),
            leadership_updates.clone(),
            tuning.announcement_interval,
        ));
        tasks.spawn(digests.run(workers, incarnations.clone()));

        let voters = VoterClockPoller {
            me: node,
            channels: channels.clone(),
            wall_clock: ports.wall_clock.clone(),
            leadership: leadership_updates.clone(),
        };
        let clock_task = ClockTask {
            me: node,
            clock: clock.clone(),
            raft: raft.clone(),
            voters: voters.clone(),
            published: published.clone(),
            leadership: leadership_updates.clone(),
            poll_interval: tuning.clock_poll_interval,
            lead_at_least: tuning.clock_transfer_delay,
        };
        tasks.spawn(clock_task.run());

        let core = Core {
            raft,
            snapshots,
            wall_clock: ports.wall_clock,
            voters,
            identity,
            supports,
            log,
            published,
            incarnations,
            proposer,
            reader,
            channels,
            leadership: leadership_updates,
            directory: ports.directory,
            fatal,
            receive_permits: Semaphore::new(INCOMING_SNAPSHOTS_MAX),
            receiving: Arc::default(),
            snapshot_silence: tuning.snapshot_silence,
            sending,
            leader_contact: contact,
            vote_lock,
            leader_contact_timeout: LEADER_CONTACT_TIMEOUT_MIN.max(tuning.election_max * 2),
            tuning,
            agents: OnceLock::new(),
            tasks: Mutex::new(tasks),
        };
        Ok(Self { core: Arc::new(core) })
    }
}

fn check_snapshot(log: &LogStore, snapshot: Option<u64>) -> Result<(), SnapshotError> {
    match log.purged().map(|purged| purged.index) {
        Some(purged) if snapshot.is_none_or(|snapshot| snapshot < purged) => {
            Err(SnapshotError::Missing { purged, snapshot })
        }
        _ => Ok(()),
    }
}

/// Delay between a fatal openraft error and exiting the process.
const FATAL_EXIT_DELAY: Duration = Duration::from_millis(100);

/// Publishes the leadership state whenever openraft's metrics or the leader clock's status change it.
async fn watch_leadership(
    raft: Raft,
    mut clock: watch::Receiver<ClockStatus>,
    leadership: watch::Sender<Leadership>,
    fatal: FatalHook,
) {
    let mut metrics = raft.metrics();
    // Caching the value is safe because this task is the only writer.
    let mut last = leadership.borrow().clone();
    loop {
        let clock_now = *clock.borrow_and_update();
        let (update, running_state) = {
            let current = metrics.borrow_watched();
            let update =
                (!last.matches_metrics(&current, clock_now)).then(|| leadership_from_metrics(&current, clock_now));
            (update, current.running_state.clone())
        };

        if let Some(update) = update {
            match update.leader {
                leader if leader == last.leader => {}
                Some(leader) => {
                    tracing::info!(leader = leader.0, term = update.term, "the datacenter has a new leader")
                }
                None => tracing::info!(term = update.term, "this server no longer knows a leader"),
            }
            last = update.clone();
            leadership.send_replace(update);
        }

        match running_state {
            Ok(()) | Err(openraft::errors::Fatal::Stopped) => {}
            // Exit, because a server without Raft would look alive but serve no requests. Wait first: a tokio runtime
            // that shuts down cancels openraft's tasks one by one, which looks like a failure. In that case, this task
            // is cancelled during the delay.
            Err(failure) => {
                sleep(FATAL_EXIT_DELAY).await;
                return fatal(&format!("Raft stopped after a fatal error: {failure}"));
            }
        }

        let has_stopped = tokio::select! {
            biased;
            changed = metrics.changed() => changed.is_err(),
            changed = clock.changed() => changed.is_err(),
        };
        if has_stopped {
            return;
        }
    }
}
