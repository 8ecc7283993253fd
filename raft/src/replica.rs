//! The only face of this crate: one server's copy of the datacenter's log and state. Nothing of openraft shows through it.

mod log_compactor;
mod open;
mod survivor;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

use carrack_authority::{
    command::{Command, Entry},
    id::{FeatureLevel, NodeId, Revision},
    outcome::{Outcome, WatchKey},
    time::Timestamp,
};
use carrack_proto::{
    raft::raft_server::RaftServer,
    stored::{self, Kind},
};
use openraft::{
    BasicNode, EntryPayload, Instant as _, ReadPolicy, async_runtime::WatchReceiver, raft::AppendEntriesRequest,
};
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
    applied::{AppliedState, Published},
    changes::Changes,
    incarnations::Starts,
    leader_clock::{Voters, VotersClocks},
    log_store::LogStore,
    membership,
    membership::MembershipError,
    network::{Heard, Identity, Links, RpcService, Transfers},
    ports::{Fatal, PeerDirectory, WallClock},
    proposer::{ProposeError, Proposed, Proposer},
    reads::{ReadError, Reader},
    snapshot::Snapshots,
    state_machine::StateMachine,
    status::{Leadership, MembershipId, MembershipView, Metrics, Role, Status, leadership_of, replication_of},
    tuning::Tuning,
    type_config::TypeConfig,
    watch::TooManyWatchers,
};

/// After this time leadership is offered again: longer than an election on a busy machine.
const TRANSFER_AGAIN: Duration = Duration::from_secs(3);
/// A leader is not called silent before this: a busy machine pauses for a second.
const SILENT_AFTER_MIN: Duration = Duration::from_secs(2);
/// The most entries that are read ahead of the state. Each append writes down how far the log is committed, so a crash loses few.
const UNAPPLIED_MAX: usize = 256;

/// openraft with our types.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// What every part of a replica shares.
pub(crate) struct Core {
    pub(crate) raft: Raft,
    pub(crate) snapshots: Snapshots,
    pub(crate) wall_clock: Arc<dyn WallClock>,
    voters: Voters,
    identity: Identity,
    pub(crate) supports: FeatureLevel,
    log: LogStore,
    published: Arc<Published>,
    pub(crate) starts: Arc<Starts>,
    proposer: Proposer,
    reader: Reader,
    pub(crate) links: Arc<Links>,
    leadership: watch::Receiver<Leadership>,
    directory: Arc<dyn PeerDirectory>,
    pub(crate) fatal: Fatal,
    pub(crate) receiving_places: Semaphore,
    /// The snapshots that come from other servers.
    pub(crate) receiving: Arc<Transfers>,
    /// The longest that nothing of a snapshot moves.
    pub(crate) snapshot_silence: Duration,
    sending: Arc<Transfers>,
    pub(crate) heard: Heard,
    pub(crate) tuning: Tuning,
    /// A leader that was not heard for so long leads nobody here.
    silent_after: Duration,
    /// Who knows the agents that follow this server.
    pub(crate) agents: OnceLock<Arc<dyn AgentRegistry>>,
    /// Dropping it ends every task.
    tasks: Mutex<JoinSet<()>>,
}

/// One server's copy of the log and the state. Clones share it.
#[derive(Clone)]
pub struct Replica {
    pub(crate) core: Arc<Core>,
}

/// Why a cluster was not begun.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InitializeError {
    /// This server belongs to a cluster already.
    #[error("this server belongs to a cluster already: {reason}")]
    NotAllowed {
        /// What openraft says.
        reason: String,
    },
    /// This server stops.
    #[error("this server is stopping")]
    Stopped,
}

impl Replica {
    /// Begins a cluster of this server alone. A second call is refused.
    pub async fn initialize(&self, address: &str) -> Result<(), InitializeError> {
        use openraft::errors::RaftError;
        let members = BTreeMap::from([(self.node().0, BasicNode { addr: address.to_owned() })]);
        self.core.raft.initialize(members).await.map_err(|error| match error {
            RaftError::APIError(error) => InitializeError::NotAllowed { reason: error.to_string() },
            RaftError::Fatal(_) => InitializeError::Stopped,
        })
    }

    /// Whether this server belongs to a cluster, or has ever heard from one.
    pub async fn is_initialized(&self) -> Result<bool, InitializeError> {
        self.core.raft.is_initialized().await.map_err(|_| InitializeError::Stopped)
    }

    /// Proposes a command from this server, wherever the leader is, and waits for its outcome. One above the datacenter's feature
    /// level is refused here: the leader may be of a release that cannot read it.
    pub async fn propose(&self, command: Command, deadline: Instant) -> Result<Proposed, ProposeError> {
        // Where it still leads, the others have a leader of their own or are about to.
        self.core.starts.check_own().map_err(|_| ProposeError::NoLeader)?;
        if let Some(refused) = self.refuse_above_level(&command, deadline).await? {
            return Ok(refused);
        }
        if let Some(lack) = self.lack().filter(|_| self.state().state.adds_record(&command)) {
            return Err(ProposeError::NoRoom(lack));
        }
        self.core.proposer.propose(command, self.node(), false, deadline).await
    }

    async fn refuse_above_level(&self, command: &Command, deadline: Instant) -> Result<Option<Proposed>, ProposeError> {
        if self.state().state.check_level(command).is_ok() {
            return Ok(None);
        }
        // The level may have been raised, and this server may not have applied it yet.
        let read = self.read_linearizable(deadline).await.map_err(|error| match error {
            ReadError::NoLeader | ReadError::Lagging { .. } => ProposeError::NoLeader,
            ReadError::Overloaded => ProposeError::Overloaded,
            ReadError::Stopped => ProposeError::Stopped,
        })?;
        let refused = read.state.check_level(command).err();
        Ok(refused.map(|refused| Proposed { index: read.index, outcome: Outcome::Rejected(refused) }))
    }

    /// The last published state. It is consistent in itself, and may be behind.
    pub fn state(&self) -> Arc<AppliedState> {
        self.core.published.current()
    }

    /// The log's time now.
    pub fn log_time(&self) -> Timestamp {
        self.state().log_time()
    }

    /// Asks every voter for its clock.
    pub async fn voters_clocks(&self) -> VotersClocks {
        self.core.voters.read_clocks().await.summary()
    }

    /// A state that is at least as new as every outcome that anybody had before the call, and knows what time it is.
    pub async fn read_linearizable(&self, deadline: Instant) -> Result<Arc<AppliedState>, ReadError> {
        self.core.reader.read(&self.core.published, deadline).await
    }

    /// Waits until `key` has changed after `after`; at the deadline the state is as it is.
    pub async fn wait_for(
        &self,
        key: WatchKey,
        after: Revision,
        deadline: Instant,
    ) -> Result<Arc<AppliedState>, TooManyWatchers> {
        self.core.published.wait_key(key, after, deadline).await
    }

    /// Tells what changes in the state from now on: for whoever follows more of it than one waiter each should be.
    pub fn changes(&self) -> Changes {
        self.core.published.changes()
    }

    /// Waits until entry `index` is applied here; `None` at the deadline.
    pub async fn wait_index(&self, index: u64, deadline: Instant) -> Option<Arc<AppliedState>> {
        self.core.published.wait_index(index, deadline).await
    }

    /// This server's id.
    pub fn node(&self) -> NodeId {
        self.core.identity.node
    }

    /// The highest feature level that this server reads and decides.
    pub fn supports(&self) -> FeatureLevel {
        self.core.supports
    }

    /// Who leads, who belongs to the cluster, and each change of that.
    pub fn subscribe(&self) -> watch::Receiver<Leadership> {
        self.core.leadership.clone()
    }

    /// The leader, unless it has fallen silent; on the leader itself, unless a majority has.
    pub fn heard_leader(&self) -> Option<NodeId> {
        self.core.heard_leader(&self.core.raft.metrics().borrow_watched())
    }

    /// Everything about this replica, now.
    pub fn status(&self) -> Status {
        self.core.status()
    }

    /// The commands that follow this server's state in its log. They are hints: only a leader can tell whether they were committed.
    pub fn unapplied(&self) -> Vec<Command> {
        let entries = self.core.log.after(self.state().index, UNAPPLIED_MAX).into_iter();
        let decoded = entries.filter_map(|entry| match entry.payload {
            // One that cannot be read ends the server when it is applied, with the reason.
            EntryPayload::Normal(commands) => stored::decode::<Entry>(Kind::Commands, &commands.0).ok(),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        });
        decoded.flat_map(|entry| entry.proposals).map(|proposal| proposal.command).collect()
    }

    /// Why this server takes no part: it runs from an old copy of its data directory, or one of the others does. `None`: it does.
    pub fn refusal(&self) -> Option<String> {
        self.core.starts.refusal()
    }

    /// The other servers that take no part, as far as this one knows, with the reason and what to do.
    pub fn refused(&self) -> BTreeMap<NodeId, String> {
        self.core.starts.refused()
    }

    /// What is wrong where the states of the servers differ and no majority says which of them is right.
    pub fn differing(&self) -> Option<String> {
        self.core.starts.differing()
    }

    /// Why something that this server has acknowledged may be gone when its machine loses power, and what to do; `None`: nothing is.
    pub fn weakness(&self) -> Option<&str> {
        self.core.log.weakness()
    }

    /// Says whether this server's disk has room for new records: empty, or what it lacks and how to help, for every server's status.
    pub fn tell_lack(&self, lack: String) {
        if self.core.starts.room.hear(self.node(), lack) {
            self.core.starts.has_news();
        }
    }

    /// Why new records are refused; `None`: the disks of a majority have room for them.
    pub fn lack(&self) -> Option<String> {
        let applied = self.state();
        let name = |node| applied.state.member(node).map_or_else(|| node.to_string(), |member| member.name.to_string());
        self.core.starts.room.refusal(&self.core.leadership.borrow().membership.voters, name)
    }

    /// The size of the newest snapshot: the next one needs as much beside it.
    pub fn snapshot_bytes(&self) -> u64 {
        self.core.snapshots.current_bytes()
    }

    /// The servers whose disks have no room for new records, and what each lacks.
    pub fn lacking(&self) -> BTreeMap<NodeId, String> {
        self.core.starts.room.lacking()
    }

    /// The service for the Raft port. Each request's extensions must hold the connection's [`crate::PeerServer`].
    pub fn service(&self) -> RaftServer<RpcService> {
        RpcService::server(self.core.clone(), self.core.directory.clone())
    }

    /// Adds a server that takes entries and has no vote; success too if it is one at this address.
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

    /// Gives a learner a vote; success too if it has one.
    pub async fn promote(
        &self,
        node: NodeId,
        expected: MembershipId,
        deadline: Instant,
    ) -> Result<(), MembershipError> {
        self.change(membership::promote(&self.membership(expected)?, node)?, expected, deadline).await
    }

    /// Removes a voter or learner; success too if there is no such member.
    pub async fn remove(&self, node: NodeId, expected: MembershipId, deadline: Instant) -> Result<(), MembershipError> {
        self.change(membership::remove(&self.membership(expected)?, node)?, expected, deadline).await
    }

    /// Finishes a change of voters that a leader began and did not end; success too if there is none.
    pub async fn finish_joint(&self, expected: MembershipId, deadline: Instant) -> Result<(), MembershipError> {
        self.change(membership::finish_joint(&self.membership(expected)?), expected, deadline).await
    }

    /// Changes where a member is reached.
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

    /// Hands leadership to a voter, and waits until another server leads.
    pub async fn transfer_leadership(&self, to: NodeId, deadline: Instant) -> Result<(), MembershipError> {
        let mut leadership = self.subscribe();
        loop {
            let now = leadership.borrow_and_update().clone();
            if now.role != Role::Leader {
                return Err(MembershipError::NotLeader { leader: now.leader });
            }
            if !now.membership.voters.contains(&to) {
                return Err(MembershipError::Refused { reason: format!("server {to} has no vote") });
            }
            if to == self.node() {
                return Ok(());
            }
            self.core.raft.trigger().transfer_leader(to.0).await.map_err(|_| MembershipError::Stopped)?;
            let gone = leadership.wait_for(|now| now.leader.is_some_and(|leader| leader != self.node()));
            match timeout_at(deadline.min(Instant::now() + TRANSFER_AGAIN), gone).await {
                Ok(gone) => return gone.map(drop).map_err(|_| MembershipError::Stopped),
                Err(_) if Instant::now() >= deadline => return Err(MembershipError::OutcomeUnknown),
                // The message was lost, or this server lost and regained leadership meanwhile.
                Err(_) => {}
            }
        }
    }

    /// Makes a snapshot soon.
    pub async fn snapshot_now(&self) -> Result<(), MembershipError> {
        self.core.raft.trigger().snapshot().await.map_err(|_| MembershipError::Stopped)
    }

    /// Stops cleanly: nothing is lost, and the high-water file is current. Proposals that wait are told.
    pub async fn shutdown(&self) {
        if let Err(error) = self.core.raft.shutdown().await {
            tracing::warn!(%error, "openraft ended badly");
        }
        let mut tasks = std::mem::take(&mut *self.core.tasks.lock().unwrap_or_else(PoisonError::into_inner));
        tasks.shutdown().await;
        self.core.log.stop().await;
    }

    fn membership(&self, expected: MembershipId) -> Result<MembershipView, MembershipError> {
        let metrics = self.core.raft.metrics().borrow_watched().clone();
        let leadership = leadership_of(&metrics, self.core.leadership.borrow().clock);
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
    /// Proposes a command that `peer` forwarded.
    pub(crate) async fn propose_forwarded(
        &self,
        peer: NodeId,
        command: Command,
        deadline: Instant,
    ) -> Result<Proposed, ProposeError> {
        self.proposer.propose(command, peer, true, deadline).await
    }

    /// The datacenter's feature level, as far as entries are applied here.
    pub(crate) fn level(&self) -> FeatureLevel {
        self.published.current().state.feature_level()
    }

    /// The first entry of a leader's message that is another one here, where it is committed: its log is of another history, and
    /// openraft would take it for the same.
    pub(crate) fn contradicted(&self, append: &AppendEntriesRequest<TypeConfig>) -> Option<u64> {
        let applied = self.published.current().index;
        let ids = append.prev_log_id.iter().copied().chain(append.entries.iter().map(|entry| entry.log_id));
        let mut committed = ids.take_while(|id| id.index <= applied);
        let other = committed.find(|id| self.log.id_at(id.index).is_some_and(|found| found != *id))?;
        // Who leads an earlier term may have lost what it had not committed, and hears of the later term in the answer.
        let is_current = self.log.vote().is_none_or(|vote| append.vote >= vote);
        is_current.then_some(other.index)
    }

    /// Waits until the replica is shut down.
    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut leadership = self.leadership.clone();
        async move { while leadership.changed().await.is_ok() {} }
    }

    /// An index to read at, if this server leads and its clock has begun.
    pub(crate) async fn local_read_index(&self) -> Option<u64> {
        if !self.leadership.borrow().is_ready_leader() {
            return None;
        }
        read_index(&self.raft).await
    }

    /// The leader, unless it has fallen silent; on the leader itself, unless a majority has.
    fn heard_leader(&self, metrics: &Metrics) -> Option<NodeId> {
        let leader = metrics.current_leader.map(NodeId)?;
        let silence = match leader.0 == metrics.id {
            true if metrics.membership_config.membership().voter_ids().count() == 1 => Some(Duration::ZERO),
            true => metrics.last_quorum_acked.map(|at| at.elapsed()),
            false => self.heard.since(leader),
        };
        silence.is_some_and(|silence| silence < self.silent_after).then_some(leader)
    }

    fn status(&self) -> Status {
        let clock = self.leadership.borrow().clock;
        let receiver = self.raft.metrics();
        let metrics = receiver.borrow_watched();
        let index = |id: &Option<crate::type_config::LogId>| id.as_ref().map(|id| id.index);
        let applied = self.published.current().index;
        // The metrics may be a moment older: what is applied is in the log, and committed.
        let at_least_applied = |found: Option<u64>| found.max(Some(applied).filter(|applied| *applied > 0));
        Status {
            leadership: leadership_of(&metrics, clock),
            last_log: at_least_applied(metrics.last_log_index),
            committed: at_least_applied(index(&metrics.local_committed)),
            applied,
            snapshot: index(&metrics.snapshot),
            purged: index(&metrics.purged),
            replication: replication_of(&metrics),
            heard_leader: self.heard_leader(&metrics),
            log_bytes_on_disk: self.log.size_on_disk(),
            log_bytes_in_memory: self.log.window_bytes(),
            watchers: self.published.watchers(),
            sending: self.sending.all(),
            receiving: self.receiving.all(),
            failure: metrics.running_state.as_ref().err().map(ToString::to_string),
        }
    }
}

/// Lets a majority confirm that this server leads; the index that a read must then have applied.
pub(crate) async fn read_index(raft: &Raft) -> Option<u64> {
    let read = raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
    let read = read.inspect_err(|error| tracing::debug!(%error, "leadership is not confirmed"));
    read.ok().map(|read| read.read_log_id().index())
}
