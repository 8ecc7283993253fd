//! This crate's main API: one server's replica of the datacenter's Raft log and state. It exposes no openraft types.

pub(crate) mod import;
mod log_compactor;
mod open;
mod survivor;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use carrack_authority::{
    audit::Origin,
    command::Command,
    id::{FeatureLevel, NodeId, Revision},
    outcome::{Outcome, WatchKey},
    time::Timestamp,
};
use carrack_ports::WallClock;
use carrack_proto::{raft::raft_server::RaftServer, stored};
use openraft::{
    BasicNode, EntryPayload, Instant as _, ReadPolicy, async_runtime::WatchReceiver, raft::AppendEntriesRequest,
};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, watch},
    task::JoinSet,
    time::{Instant, timeout_at},
};

pub use self::{
    open::{OpenError, ReplicaOptions, ReplicaPorts},
    survivor::SurvivorError,
};
use crate::{
    agent_registry::AgentRegistry,
    applied::{AppliedState, StatePublisher},
    changes::ChangeSubscription,
    incarnations::IncarnationTracker,
    leader_clock::{VoterClockPoller, VoterClocks},
    log_store::LogStore,
    membership::{self, MembershipError},
    network::{Identity, LeaderContact, PeerChannels, RpcService, Transfers},
    ports::{FatalHook, PeerDirectory},
    proposer::{ProposalResult, ProposeError, Proposer},
    reads::{ReadError, Reader},
    snapshot::Snapshots,
    state_machine::StateMachine,
    status::{
        Leadership, MembershipId, MembershipView, Metrics, Role, Status, leadership_from_metrics,
        replication_from_metrics,
    },
    tuning::Tuning,
    type_config::TypeConfig,
    watch::TooManyWatchers,
};

/// Delay before a leadership transfer is retried. It is longer than an election takes on a busy machine.
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Minimum time without contact before a leader counts as unreachable. A busy machine can pause for a second.
const LEADER_CONTACT_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// Maximum number of unapplied entries that `Replica::unapplied` reads. Each append also persists the commit index, so
/// few entries are unapplied after a crash.
const UNAPPLIED_MAX: usize = 256;

/// openraft's `Raft` with carrack's type parameters.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// The state that all components of a replica share.
pub(crate) struct Core {
    pub(crate) raft: Raft,
    pub(crate) snapshots: Snapshots,
    pub(crate) wall_clock: Arc<dyn WallClock>,
    voters: VoterClockPoller,
    identity: Identity,
    pub(crate) supports: FeatureLevel,
    log: LogStore,
    published: Arc<StatePublisher>,
    pub(crate) incarnations: Arc<IncarnationTracker>,
    proposer: Proposer,
    reader: Reader,
    pub(crate) channels: Arc<PeerChannels>,
    pub(crate) leadership: watch::Receiver<Leadership>,
    directory: Arc<dyn PeerDirectory>,
    pub(crate) fatal: FatalHook,
    pub(crate) receive_permits: Semaphore,
    /// Incoming snapshot transfers.
    pub(crate) receiving: Arc<Transfers>,
    /// Maximum time that a snapshot transfer may make no progress.
    pub(crate) snapshot_silence: Duration,
    sending: Arc<Transfers>,
    pub(crate) leader_contact: Arc<LeaderContact>,
    /// Held while this server handles a vote request or starts an early election, so that the two do not interleave.
    pub(crate) vote_lock: Arc<tokio::sync::Mutex<()>>,
    pub(crate) tuning: Tuning,
    /// Time without contact after which this server considers the leader unreachable.
    leader_contact_timeout: Duration,
    /// The registry of the agents that are connected to this server.
    pub(crate) agents: OnceLock<Arc<dyn AgentRegistry>>,
    /// The replica's background tasks. Dropping the set aborts them.
    tasks: Mutex<JoinSet<()>>,
}

/// One server's replica of the Raft log and the state. Clones share the same replica.
#[derive(Clone)]
pub struct Replica {
    pub(crate) core: Arc<Core>,
}

/// An error from bootstrapping a cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InitializeError {
    /// This server already belongs to a cluster.
    #[error("this server already belongs to a cluster: {reason}")]
    NotAllowed {
        /// openraft's error message.
        reason: String,
    },
    /// This server is shutting down.
    #[error("this server is stopping")]
    Stopped,
}

impl Replica {
    /// Bootstraps a cluster with this server as its only member. A second call fails.
    pub async fn initialize(&self, address: &str) -> Result<(), InitializeError> {
        use openraft::errors::RaftError;

        let members = BTreeMap::from([(self.node().0, BasicNode { addr: address.to_owned() })]);
        self.core.raft.initialize(members).await.map_err(|error| match error {
            RaftError::APIError(error) => InitializeError::NotAllowed { reason: error.to_string() },
            RaftError::Fatal(_) => InitializeError::Stopped,
        })
    }

    /// Returns `true` if this server belongs to a cluster or has ever received a Raft message from one.
    pub async fn is_initialized(&self) -> Result<bool, InitializeError> {
        self.core.raft.is_initialized().await.map_err(|_| InitializeError::Stopped)
    }

    /// Proposes a command, forwarding it to the leader if needed, and waits for its outcome.
    ///
    /// A command above the datacenter's feature level is rejected locally, because the leader may run a release that
    /// cannot decode it.
    pub async fn propose(&self, command: Command, deadline: Instant) -> Result<ProposalResult, ProposeError> {
        self.propose_with_origin(command, None, deadline).await
    }

    /// Like [`Self::propose`], with the request that caused the command.
    pub async fn propose_with_origin(
        &self,
        command: Command,
        origin: Option<Origin>,
        deadline: Instant,
    ) -> Result<ProposalResult, ProposeError> {
        // An excluded server must not propose, even if it still acts as leader. The other servers have elected their
        // own leader or soon will.
        self.core.incarnations.check_not_excluded().map_err(|_| ProposeError::NoLeader)?;

        if let Some(refused) = self.refuse_above_level(&command, deadline).await? {
            return Ok(refused);
        }
        if let Some(shortage) = self.disk_shortage_error().filter(|_| self.state().state.adds_record(&command)) {
            return Err(ProposeError::InsufficientDiskSpace(shortage));
        }

        self.core.proposer.propose(command, origin, self.node(), false, deadline).await
    }

    async fn refuse_above_level(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> Result<Option<ProposalResult>, ProposeError> {
        if self.state().state.cluster().check_level(command).is_ok() {
            return Ok(None);
        }

        // The feature level may have been raised in an entry that this server has not applied yet.
        let read = self.read_linearizable(deadline).await.map_err(|error| match error {
            ReadError::NoLeader | ReadError::Lagging { .. } => ProposeError::NoLeader,
            ReadError::Overloaded => ProposeError::Overloaded,
            ReadError::Stopped => ProposeError::Stopped,
        })?;

        let refused = read.state.cluster().check_level(command).err();
        Ok(refused.map(|refused| ProposalResult { index: read.index, outcome: Outcome::Rejected(refused) }))
    }

    /// Returns the latest published state. It is internally consistent but may be stale.
    pub fn state(&self) -> Arc<AppliedState> {
        self.core.published.current()
    }

    /// Returns the current cluster time.
    pub fn cluster_time(&self) -> Timestamp {
        self.state().cluster_time()
    }

    /// Polls the wall clock of every voter.
    pub async fn voter_clocks(&self) -> VoterClocks {
        self.core.voters.read_clocks().await.summary()
    }

    /// Returns a state that reflects every write completed before this call, and whose cluster time is current.
    pub async fn read_linearizable(&self, deadline: Instant) -> Result<Arc<AppliedState>, ReadError> {
        self.core.reader.read(&self.core.published, deadline).await
    }

    /// Waits until `key` has been modified at a revision later than `after`, or until the deadline. Returns the current
    /// state in both cases.
    pub async fn wait_for(
        &self,
        key: WatchKey,
        after: Revision,
        deadline: Instant,
    ) -> Result<Arc<AppliedState>, TooManyWatchers> {
        self.core.published.wait_key(key, after, deadline).await
    }

    /// Subscribes to future state changes. Use it instead of one `wait_for` call per key when watching many keys.
    pub fn changes(&self) -> ChangeSubscription {
        self.core.published.changes()
    }

    /// Waits until this server has applied log entry `index`. Returns `None` if the deadline passes first.
    pub async fn wait_index(&self, index: u64, deadline: Instant) -> Option<Arc<AppliedState>> {
        self.core.published.wait_index(index, deadline).await
    }

    /// Returns this server's node ID.
    pub fn node(&self) -> NodeId {
        self.core.identity.node
    }

    /// Returns the highest feature level that this server can decode and apply.
    pub fn supported_level(&self) -> FeatureLevel {
        self.core.supports
    }

    /// Subscribes to the current leader and membership.
    pub fn subscribe(&self) -> watch::Receiver<Leadership> {
        self.core.leadership.clone()
    }

    /// Returns the leader if it has contacted this server recently. On the leader, returns its own ID if a quorum has
    /// responded recently.
    pub fn reachable_leader(&self) -> Option<NodeId> {
        self.core.reachable_leader(&self.core.raft.metrics().borrow_watched())
    }

    /// Returns the replica's current status.
    pub fn status(&self) -> Status {
        self.core.status()
    }

    /// Returns the index of the last entry that this server has stored. Unlike [`Self::status`], it is exact at startup.
    pub fn last_stored_index(&self) -> u64 {
        self.core.log.durable_index().max(self.state().index)
    }

    /// Returns the commands that are in this server's log but not yet applied. Treat them as hints, because only a
    /// leader can tell whether they are committed.
    pub fn unapplied(&self) -> Vec<Command> {
        let entries = self.core.log.entries_after(self.state().index, UNAPPLIED_MAX).into_iter();
        let decoded = entries.filter_map(|entry| match entry.payload {
            // Skip an entry that cannot be decoded. Applying it later exits the process with the error.
            EntryPayload::Normal(commands) => stored::decode_entry(&commands.0).ok(),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        });
        decoded.flat_map(|(entry, _)| entry.proposals).map(|proposal| proposal.command).collect()
    }

    /// Returns the reason why this server is excluded from the cluster, or `None` if it is not. A server is excluded if
    /// it runs from a stale copy of its data directory, or if its log or state conflicts with that of the others.
    pub fn exclusion_reason(&self) -> Option<String> {
        self.core.incarnations.exclusion_reason()
    }

    /// Excludes this server from the cluster, also after restarts. It no longer votes, replicates or issues.
    pub async fn exclude(&self, reason: String) {
        self.core.incarnations.exclude_self(reason).await;
    }

    /// Returns the other servers that are known to be excluded from the cluster, each with the reason and recovery
    /// instructions.
    pub fn excluded_peers(&self) -> BTreeMap<NodeId, String> {
        self.core.incarnations.excluded_peers()
    }

    /// Returns an error message if the servers' states have diverged and no majority shows which state is correct.
    pub fn unresolved_divergence(&self) -> Option<String> {
        self.core.incarnations.unresolved_divergence()
    }

    /// Returns a warning with advice if acknowledged data could be lost on power failure, or `None` if the storage is
    /// safe.
    pub fn durability_warning(&self) -> Option<&str> {
        self.core.log.durability_warning()
    }

    /// Returns how long the current write to the Raft log has taken so far, or zero if there is none.
    pub fn pending_write_duration(&self) -> Duration {
        self.core.log.pending_write_duration()
    }

    /// Reports this server's disk space shortage to all servers, which show it in their status. `shortage` describes the
    /// shortage, or is empty if there is enough space for new records.
    pub fn report_disk_shortage(&self, shortage: String) {
        if self.core.incarnations.disk_shortages.record(self.node(), shortage) {
            self.core.incarnations.request_announcement();
        }
    }

    /// Returns the reason why new records are rejected, or `None` if a majority of the voters has enough disk space.
    pub fn disk_shortage_error(&self) -> Option<String> {
        let applied = self.state();
        let name = |node| {
            applied.state.cluster().member(node).map_or_else(|| node.to_string(), |member| member.name.to_string())
        };
        self.core.incarnations.disk_shortages.rejection_reason(&self.core.leadership.borrow().membership.voters, name)
    }

    /// Returns the size of the newest snapshot in bytes. Writing the next snapshot needs about that much additional
    /// disk space.
    pub fn snapshot_bytes(&self) -> u64 {
        self.core.snapshots.current_bytes()
    }

    /// Returns the servers that have too little disk space for new records, each with a description of the shortage.
    pub fn disk_shortages(&self) -> BTreeMap<NodeId, String> {
        self.core.incarnations.disk_shortages.all()
    }

    /// Returns the gRPC service for the Raft port. Each request's extensions must hold the connection's
    /// [`crate::PeerServer`].
    pub fn service(&self) -> RaftServer<RpcService> {
        RpcService::server(self.core.clone(), self.core.directory.clone())
    }

    /// Adds a server as a learner (non-voting member). Succeeds without a change if it is already a member at this
    /// address.
    pub async fn add_learner(
        &self,
        node: NodeId,
        address: &str,
        expected: MembershipId,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        let view = self.membership(expected)?;
        self.change(membership::add_learner(&view, node, address.to_owned())?, expected, deadline).await
    }

    /// Promotes a learner to a voter. Succeeds without a change if it is already a voter.
    pub async fn promote(
        &self,
        node: NodeId,
        expected: MembershipId,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        self.change(membership::promote(&self.membership(expected)?, node)?, expected, deadline).await
    }

    /// Removes a voter or learner. Succeeds without a change if it is not a member.
    pub async fn remove(&self, node: NodeId, expected: MembershipId, deadline: Instant) -> Result<(), MembershipError> {
        self.change(membership::remove(&self.membership(expected)?, node)?, expected, deadline).await
    }

    /// Completes a joint-consensus membership change that a leader left unfinished. Succeeds without a change if there
    /// is none.
    pub async fn finish_joint(&self, expected: MembershipId, deadline: Instant) -> Result<(), MembershipError> {
        self.change(membership::finish_joint(&self.membership(expected)?), expected, deadline).await
    }

    /// Changes a member's address.
    pub async fn set_address(
        &self,
        node: NodeId,
        address: &str,
        expected: MembershipId,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        let view = self.membership(expected)?;
        self.change(membership::set_address(&view, node, address.to_owned())?, expected, deadline).await
    }

    /// Transfers leadership to the voter `to`, and waits until another server is the leader.
    pub async fn transfer_leadership(&self, to: NodeId, deadline: Instant) -> Result<(), MembershipError> {
        let mut leadership = self.subscribe();
        loop {
            let current = leadership.borrow_and_update().clone();
            if current.role != Role::Leader {
                return Err(MembershipError::NotLeader { leader: current.leader });
            }
            if !current.membership.voters.contains(&to) {
                return Err(MembershipError::Refused { reason: format!("server {to} is not a voter") });
            }
            if to == self.node() {
                return Ok(());
            }

            self.core.raft.trigger().transfer_leader(to.0).await.map_err(|_| MembershipError::Stopped)?;
            let new_leader = leadership.wait_for(|current| current.leader.is_some_and(|leader| leader != self.node()));
            match timeout_at(deadline.min(Instant::now() + TRANSFER_RETRY_INTERVAL), new_leader).await {
                Ok(new_leader) => return new_leader.map(drop).map_err(|_| MembershipError::Stopped),
                Err(_) if Instant::now() >= deadline => return Err(MembershipError::OutcomeUnknown),
                // Retry: the transfer request was lost, or this server lost and regained leadership in the meantime.
                Err(_) => {}
            }
        }
    }

    /// Triggers a snapshot without waiting for it to finish.
    pub async fn snapshot_now(&self) -> Result<(), MembershipError> {
        self.core.raft.trigger().snapshot().await.map_err(|_| MembershipError::Stopped)
    }

    /// Shuts down cleanly: flushes the log and updates the high-water file. Pending proposals fail with an error.
    pub async fn shutdown(&self) {
        if let Err(error) = self.core.raft.try_shutdown().await {
            tracing::warn!(%error, "openraft did not shut down cleanly");
        }

        let mut tasks = std::mem::take(&mut *self.core.tasks.lock());
        tasks.shutdown().await;
        self.core.log.stop().await;
    }

    fn membership(&self, expected: MembershipId) -> Result<MembershipView, MembershipError> {
        let metrics = self.core.raft.metrics().borrow_watched().clone();
        let leadership = leadership_from_metrics(&metrics, self.core.leadership.borrow().clock);
        if leadership.role != Role::Leader {
            return Err(MembershipError::NotLeader { leader: leadership.leader });
        }
        if leadership.membership.id == expected { Ok(leadership.membership) } else { Err(MembershipError::Changed) }
    }

    async fn change(
        &self,
        change: Option<openraft::ChangeMembers<u64, BasicNode>>,
        expected: MembershipId,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        match change {
            Some(change) => membership::change(&self.core.raft, change, expected, deadline).await,
            None => Ok(()),
        }
    }
}

impl Core {
    /// Proposes a command that `peer` forwarded to this server.
    pub(crate) async fn propose_forwarded(
        &self,
        peer: NodeId,
        command: Command,
        origin: Option<Origin>,
        deadline: Instant,
    ) -> Result<ProposalResult, ProposeError> {
        self.proposer.propose(command, origin, peer, true, deadline).await
    }

    /// Returns the first index at which `append` conflicts with an entry that is committed on this server. A conflict
    /// means that the two logs have diverged, which openraft would not detect.
    pub(crate) fn find_committed_conflict(&self, append: &AppendEntriesRequest<TypeConfig>) -> Option<u64> {
        let applied = self.published.current().index;
        let ids = append.prev_log_id.iter().copied().chain(append.entries.iter().map(|entry| entry.log_id));
        let mut committed = ids.take_while(|id| id.index <= applied);
        let conflicting = committed.find(|id| self.log.id_at(id.index).is_some_and(|found| found != *id))?;

        // A leader from an earlier term may hold uncommitted entries that were since overwritten, which is not
        // divergence. The response informs it of the newer term.
        let is_current = self.log.vote().is_none_or(|vote| append.vote >= vote);
        is_current.then_some(conflicting.index)
    }

    /// Waits until the replica is shut down.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut leadership = self.leadership.clone();
        async move { while leadership.changed().await.is_ok() {} }
    }

    /// Returns a read index, or `None` unless this server is the leader and its leader clock has started.
    pub(crate) async fn local_read_index(&self) -> Option<u64> {
        if !self.leadership.borrow().is_ready_leader() {
            return None;
        }
        read_index(&self.raft).await
    }

    /// Returns the leader if it has contacted this server recently. On the leader, returns its own ID if a quorum has
    /// responded recently.
    fn reachable_leader(&self, metrics: &Metrics) -> Option<NodeId> {
        let leader = metrics.current_leader.map(NodeId)?;
        let silence = if leader.0 != metrics.id {
            self.leader_contact.since(leader)
        } else if metrics.membership_config.membership().voter_ids().count() == 1 {
            Some(Duration::ZERO)
        } else {
            metrics.last_quorum_acked.map(|at| at.elapsed())
        };

        silence.is_some_and(|silence| silence < self.leader_contact_timeout).then_some(leader)
    }

    fn status(&self) -> Status {
        let clock = self.leadership.borrow().clock;
        let receiver = self.raft.metrics();
        let metrics = receiver.borrow_watched();

        let index = |id: &Option<crate::type_config::LogId>| id.as_ref().map(|id| id.index);
        let applied = self.published.current().index;
        // openraft's metrics may lag slightly. An applied entry is always in the log and committed.
        let at_least_applied = |found: Option<u64>| found.max(Some(applied).filter(|applied| *applied > 0));

        Status {
            leadership: leadership_from_metrics(&metrics, clock),
            last_log: at_least_applied(metrics.last_log_index),
            committed: at_least_applied(index(&metrics.local_committed)),
            applied,
            snapshot: index(&metrics.snapshot),
            purged: index(&metrics.purged),
            replication: replication_from_metrics(&metrics),
            reachable_leader: self.reachable_leader(&metrics),
            log_bytes_on_disk: self.log.size_on_disk(),
            log_bytes_in_memory: self.log.window_bytes(),
            watchers: self.published.watchers(),
            sending: self.sending.all(),
            receiving: self.receiving.all(),
            failure: metrics.running_state.as_ref().err().map(ToString::to_string),
        }
    }
}

/// Confirms this server's leadership with a quorum. Returns the index that must be applied before a linearizable read.
pub(crate) async fn read_index(raft: &Raft) -> Option<u64> {
    let read = raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
    let read = read.inspect_err(|error| tracing::debug!(%error, "cannot confirm leadership for a consistent read"));
    read.ok().map(|read| read.read_log_id().index())
}
