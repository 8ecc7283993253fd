//! Tracks the agents that have streams to this server, and detects cloned agents. A cloned agent is two processes with
//! the same key, which happens when a data directory is copied to a second host. The servers notify each other of new
//! connections, because the two processes may connect to different servers.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use carrack_authority::{
    State,
    id::{Digest, KeyId, Revision},
    parameters::Parameters,
    roots::root::ROOTS_MAX,
    spiffe::Name,
};
use carrack_base::log;
use carrack_proto::{
    agent::ConfigurationReport,
    raft::{AgentHere, AgentsHere},
};
use carrack_raft::{AgentRegistry, Replica};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Duration, Instant, sleep_until, timeout},
};

use super::{live_traffic::proxy_reports::StoredReport, settings};

/// Interval at which cloned agents are reported to the other servers again.
const REANNOUNCE_INTERVAL: Duration = Duration::from_secs(15);
/// Two processes must overlap for this long to count as a clone. A shorter overlap is a restart, whose old connection
/// closes within this time.
const CLONE_CONFIRMED_AFTER: Duration = Duration::from_secs(45);
/// A clone is forgotten when no server has seen both processes for this long.
const CLONE_EVIDENCE_TTL: Duration = Duration::from_secs(45);
/// Maximum time that a new stream waits for the other servers to report whether its agent is also connected to them.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(300);
/// The time for the agents to reconnect after a scan has found no leader. It covers the next scan and their backoff.
const RECONNECTED_WITHIN: Duration = Duration::from_secs(45);
/// Maximum number of agents in one message, and of tracked clones.
pub(super) const ANNOUNCED_MAX: usize = 1000;

/// Returns how long an agent still counts as live after its stream has ended.
pub(crate) fn disconnect_grace() -> Duration {
    Parameters::current().disconnected_agent_grace
}

/// An agent that has a stream to this server, or recently had one.
#[derive(Clone, Debug, PartialEq)]
pub struct ConnectedAgent {
    /// The node name of the agent's host.
    pub node: Name,
    /// The agent's remote address.
    pub address: SocketAddr,
    /// The revision of the trust bundle that the agent is using.
    pub has_bundle: Revision,
    /// The time at which the agent connected.
    pub since: Instant,
    /// The roots in that bundle for which the agent knows of a revocation that the bundle lacks.
    disputed_roots: Vec<KeyId>,
    has_file_problems: bool,
    is_login_refused: bool,
    /// The reports of each open stream, oldest first. A stream sends them only after a change, so a clone that comes and
    /// goes must not erase the original's.
    reports: Vec<StreamReports>,
    streams: Vec<StreamOwner>,
    /// The time at which the agent's last stream ended.
    disconnected_at: Option<Instant>,
    /// Whether the agent has moved to another server, which now acknowledges bundles for it.
    is_elsewhere: bool,
}

impl ConnectedAgent {
    fn configuration(&self) -> Option<&Arc<ConfigurationReport>> {
        self.reports.last()?.configuration.as_ref()
    }

    fn proxies(&self) -> Option<&Arc<StoredReport>> {
        self.reports.iter().rev().find_map(|reports| reports.proxies.as_ref())
    }
}

#[derive(Clone, Debug, PartialEq)]
struct StreamReports {
    owner: StreamOwner,
    /// `None` while the agent has only default values, as most have.
    configuration: Option<Arc<ConfigurationReport>>,
    proxies: Option<Arc<StoredReport>>,
}

/// The agent process that owns a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct StreamOwner {
    /// The random ID of the agent's process, or 0 if the agent does not send one.
    process: u64,
    address: SocketAddr,
    opened_at: Instant,
}

/// Evidence that two processes use the same agent key.
#[derive(Clone, Copy, Debug)]
struct CloneRecord {
    addresses: (IpAddr, IpAddr),
    /// The first and last times at which this server observed both processes itself.
    observed: Option<(Instant, Instant)>,
    /// The time at which another server last confirmed the cloned agent. The confirmation is not forwarded to other
    /// servers, because it would circulate for as long as an agent keeps switching servers.
    peer_confirmed_at: Option<Instant>,
    /// The process that connected while the other one was already connected, or 0 if that is unknown.
    newcomer: u64,
    is_reported: bool,
}

/// The way in which a server learned of a cloned agent.
#[derive(Clone, Copy)]
enum CloneEvidence {
    /// One of the two processes that share the agent's key has a stream to this server.
    Observed {
        earlier: u64,
        later: u64,
    },
    Reported,
}

/// Another process that is connected with the key of a calling agent process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherProcess {
    pub address: IpAddr,
    /// Whether it was connected before the caller.
    pub is_earlier: bool,
}

/// An agent whose key is used by two processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClonedAgent {
    /// The digest of the agent's public key.
    pub public_key: Digest,
    /// The remote addresses of the two processes.
    pub addresses: (IpAddr, IpAddr),
}

/// The agents that are connected to this server, indexed by public key.
#[derive(Debug, Default)]
pub struct ConnectedAgents {
    by_key: Mutex<BTreeMap<Digest, ConnectedAgent>>,
    /// Signals that an agent has connected, disconnected, or adopted another trust bundle.
    changed: Notify,
    /// The total number of topic subscriptions, excluding the trust bundle.
    topics: AtomicUsize,
    clones: Mutex<BTreeMap<Digest, CloneRecord>>,
    /// The last time at which this server was found without a leader.
    leaderless_at: Mutex<Option<Instant>>,
    announcements: Mutex<PendingAnnouncements>,
    /// Signals that there are agents to announce to the other servers.
    announcement_queued: Notify,
    /// Signals that an announcement to the other servers has completed.
    announcement_sent: Notify,
}

/// The agents to announce to the other servers, each with whether it has the newest trust bundle.
#[derive(Debug, Default)]
struct PendingAnnouncements {
    next: BTreeMap<Digest, bool>,
    /// The announcements that are in flight.
    in_flight: BTreeMap<Digest, bool>,
}

impl PendingAnnouncements {
    fn has(&self, public_key: &Digest) -> bool {
        self.next.contains_key(public_key) || self.in_flight.contains_key(public_key)
    }
}

/// Announces this server's agents to the other servers, until `stopped` becomes true.
pub async fn announce_agents(replica: Replica, agents: Arc<ConnectedAgents>, mut stopped: watch::Receiver<bool>) {
    let work = async {
        *agents.leaderless_at.lock() = Some(Instant::now());

        let mut scan_at = Instant::now() + REANNOUNCE_INTERVAL;
        loop {
            tokio::select! {
                () = agents.announcement_queued.notified() => {}
                () = sleep_until(scan_at) => {
                    if replica.reachable_leader().is_none() {
                        *agents.leaderless_at.lock() = Some(Instant::now());
                    }
                    agents.scan_for_clones();
                    scan_at = Instant::now() + REANNOUNCE_INTERVAL;
                }
            }

            while let Some(batch) = agents.next_announcement() {
                agents.handle_responses(replica.broadcast_agents(&batch).await);
            }
        }
    };

    tokio::select! {
        () = work => {}
        // An error means that the server was dropped, which also ends this task.
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

impl ConnectedAgents {
    /// Returns the agents that currently have a stream, indexed by public key.
    pub fn by_key(&self) -> BTreeMap<Digest, ConnectedAgent> {
        let agents = self.by_key.lock();
        let connected = agents.iter().filter(|(_, agent)| agent.disconnected_at.is_none());
        connected.map(|(key, agent)| (*key, agent.clone())).collect()
    }

    /// Returns whether the agent has a stream to this server.
    pub(crate) fn is_connected(&self, public_key: &Digest) -> bool {
        self.by_key.lock().get(public_key).is_some_and(|agent| agent.disconnected_at.is_none())
    }

    /// Returns the live agents, and the time until the next disconnected one stops counting as live. Drops disconnected
    /// agents that are past their grace period or no longer registered.
    pub(crate) fn live(&self, is_known: impl Fn(&Digest) -> bool) -> (Vec<ConnectedAgent>, Option<Duration>) {
        let mut agents = self.by_key.lock();
        agents.retain(|key, agent| {
            agent.disconnected_at.is_none_or(|at| at.elapsed() < disconnect_grace() && is_known(key))
        });

        let grace_remaining = agents
            .values()
            .filter_map(|agent| agent.disconnected_at.map(|at| disconnect_grace().saturating_sub(at.elapsed())));
        let grace_remaining = grace_remaining.min();
        (agents.values().filter(|agent| !agent.is_elsewhere).cloned().collect(), grace_remaining)
    }

    /// Returns whether an agent has reported to this server that it uses the trust bundle at `revision`, or a later
    /// one.
    pub(super) fn has_bundle(&self, public_key: &Digest, revision: Revision) -> bool {
        self.by_key.lock().get(public_key).is_some_and(|agent| agent.has_bundle >= revision)
    }

    /// Returns the first agent that disputes a root for which `is_trusted` holds, together with that root.
    pub(crate) fn disputed_root(&self, is_trusted: impl Fn(&KeyId) -> bool) -> Option<(Name, KeyId)> {
        let agents = self.by_key.lock();
        let mut roots = agents.values().flat_map(|agent| agent.disputed_roots.iter().map(move |root| (agent, root)));
        roots.find(|(_, root)| is_trusted(root)).map(|(agent, root)| (agent.node.clone(), *root))
    }

    /// Describes the connected agents that cannot update certificate files, or have a failing reload hook.
    pub(crate) fn files_problem(&self) -> Option<String> {
        let agents = self.by_key.lock();
        let mut failing = agents.values().filter(|agent| agent.has_file_problems && agent.disconnected_at.is_none());
        let first = &failing.next()?.node;
        let others = failing.count();

        let others = if others > 0 { format!(" (and {others} more)") } else { String::new() };
        Some(format!(
            "the agent `{first}`{others} cannot update certificate files or run their reload hook; `carrack agent \
             cache` on its host shows the cause"
        ))
    }

    /// Returns the last report of an agent that has a stream to this server.
    pub(crate) fn configuration(&self, public_key: &Digest) -> Option<ConfigurationReport> {
        let agents = self.by_key.lock();
        let agent = agents.get(public_key).filter(|agent| agent.disconnected_at.is_none())?;
        Some(agent.configuration().map(|report| (**report).clone()).unwrap_or_default())
    }

    /// Returns the report about the proxies of each connected agent that `is_selected` accepts.
    pub(super) fn proxy_reports(
        &self,
        is_selected: impl Fn(&Name, Option<&StoredReport>) -> bool,
    ) -> Vec<(Name, Option<Arc<StoredReport>>)> {
        let agents = self.by_key.lock();
        let connected = agents.values().filter(|agent| agent.disconnected_at.is_none());

        let selected = connected.filter(|agent| is_selected(&agent.node, agent.proxies().map(Arc::as_ref)));
        selected.map(|agent| (agent.node.clone(), agent.proxies().cloned())).collect()
    }

    /// Describes the connected agents that cannot apply a distributed setting or a definition file.
    pub(crate) fn configuration_problem(&self) -> Option<String> {
        let agents = self.by_key.lock();
        let connected = agents.values().filter(|agent| agent.disconnected_at.is_none());
        let mut problems = connected.filter_map(|agent| settings::problem(&agent.node, agent.configuration()?));

        let first = problems.next()?;
        let others = problems.count();
        Some(if others > 0 { format!("{first} ({others} more agents have a similar problem)") } else { first })
    }

    /// Describes the connected pod agents whose programs cannot log in.
    pub(crate) fn pod_login_problem(&self, state: &State) -> Option<String> {
        let agents = self.by_key.lock();
        let refused = agents.values().filter(|agent| agent.is_login_refused && agent.disconnected_at.is_none());
        let mut pods = refused.filter_map(|agent| state.cluster().pod_of_agent(&agent.node));
        let first = pods.next()?;
        let others = pods.count();

        let others = if others > 0 { format!(" (and {others} more)") } else { String::new() };
        Some(format!(
            "the login of the pod {first}{others} is refused, so it rejects its clients; make sure that its \
             service account exists, and restart the pod. Its agent's log has the cause"
        ))
    }

    /// Waits until an agent connects, disconnects, or adopts another trust bundle. Returns immediately if that has
    /// happened since the previous call.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Registers an agent's stream until the returned guard is dropped.
    pub fn register_stream(
        self: &Arc<Self>,
        public_key: Digest,
        node: &Name,
        address: SocketAddr,
        process: u64,
    ) -> AgentPresence {
        let mut agents = self.by_key.lock();
        let agent = agents.entry(public_key).or_insert_with(|| ConnectedAgent {
            node: node.clone(),
            address,
            has_bundle: Revision::default(),
            since: Instant::now(),
            disputed_roots: Vec::new(),
            has_file_problems: false,
            is_login_refused: false,
            reports: Vec::new(),
            streams: Vec::new(),
            disconnected_at: None,
            is_elsewhere: false,
        });

        let owner = StreamOwner { process, address, opened_at: Instant::now() };
        let other = agent.streams.iter().find(|other| other.differs(&owner)).copied();
        agent.streams.push(owner);
        agent.address = address;
        agent.is_elsewhere = false;
        agent.reports.push(StreamReports { owner, configuration: None, proxies: None });
        if agent.disconnected_at.take().is_some() {
            agent.since = Instant::now();
        }
        drop(agents);

        self.changed.notify_one();
        if let Some(other) = other {
            let evidence = CloneEvidence::Observed { earlier: other.process, later: process };
            self.record_clone(public_key, address.ip(), other.address.ip(), evidence);
        }
        if process != 0 {
            self.queue_announcement(public_key, false);
        }

        AgentPresence {
            agents: self.clone(),
            public_key,
            owner,
            topics: AtomicUsize::new(0),
            is_settled: AtomicBool::new(false),
        }
    }

    /// Returns the number of open streams.
    pub fn stream_count(&self) -> usize {
        self.by_key.lock().values().map(|agent| agent.streams.len()).sum()
    }

    /// Returns the total number of topic subscriptions, excluding the trust bundle.
    pub fn topic_count(&self) -> usize {
        self.topics.load(Ordering::Relaxed)
    }

    /// Returns whether two agent processes appear to use this key. A restart can look like that for a few seconds.
    pub fn is_cloned(&self, public_key: &Digest) -> bool {
        self.clones.lock().get(public_key).is_some_and(CloneRecord::is_suspected)
    }

    /// Returns whether two hosts use this key. A restart never looks like that, because it keeps its address.
    pub fn has_second_host(&self, public_key: &Digest) -> bool {
        let is_second_host = |record: &CloneRecord| record.is_suspected() && record.addresses.0 != record.addresses.1;
        self.is_confirmed_clone(public_key) || self.clones.lock().get(public_key).is_some_and(is_second_host)
    }

    /// Returns whether two processes have used this key for longer than a restart takes.
    fn is_confirmed_clone(&self, public_key: &Digest) -> bool {
        self.clones.lock().get(public_key).is_some_and(CloneRecord::is_confirmed)
    }

    /// Returns how long a process has had its stream to this server.
    pub(crate) fn stream_age(&self, public_key: &Digest, process: u64) -> Option<Duration> {
        self.stream_of(public_key, process).map(|stream| stream.opened_at.elapsed())
    }

    /// Returns another process that is connected to any server with this key right now. Unlike [`Self::is_cloned`], it
    /// ignores the predecessor of a restarted agent as soon as that stream has closed.
    pub async fn find_other_process(&self, public_key: &Digest, process: u64) -> Option<OtherProcess> {
        if !self.is_cloned(public_key) {
            return None;
        }

        let own = self.stream_of(public_key, process)?;
        let started_at = Instant::now();
        self.scan_streams_of(public_key);
        self.queue_announcement(*public_key, false);
        self.wait_until_announced(public_key).await;

        let record = *self.clones.lock().get(public_key)?;
        let is_observed_again = record.observed.is_some_and(|(_, last)| last >= started_at);
        // While a server has not responded, the earlier evidence still counts.
        if !is_observed_again && !self.is_announcing(public_key) {
            return None;
        }
        Some(OtherProcess { address: record.other_than(own.address.ip()), is_earlier: record.newcomer == process })
    }

    /// Returns whether another server may still report a process with this key.
    pub(crate) fn is_announcing(&self, public_key: &Digest) -> bool {
        self.announcements.lock().has(public_key)
    }

    /// Returns whether agents may still be reconnecting, because this server has just started or regained its leader.
    pub(crate) fn is_after_outage(&self) -> bool {
        self.leaderless_at.lock().is_some_and(|at| at.elapsed() < RECONNECTED_WITHIN)
    }

    fn stream_of(&self, public_key: &Digest, process: u64) -> Option<StreamOwner> {
        self.by_key.lock().get(public_key)?.streams.iter().rfind(|stream| stream.process == process).copied()
    }

    /// Returns the confirmed cloned agents.
    pub fn cloned_agents(&self) -> Vec<ClonedAgent> {
        let clones = self.clones.lock();
        let confirmed = clones.iter().filter(|(_, record)| record.is_confirmed());
        confirmed.map(|(key, record)| ClonedAgent { public_key: *key, addresses: record.addresses }).collect()
    }

    /// Waits, with a short timeout, until the other servers have reported whether a process with this key is also
    /// connected to them.
    pub async fn wait_until_announced(&self, public_key: &Digest) {
        let announced = async {
            loop {
                let announcement_sent = self.announcement_sent.notified();
                if !self.is_announcing(public_key) {
                    return;
                }
                announcement_sent.await;
            }
        };

        // An unreachable server must not block agents from getting certificates.
        drop(timeout(ANNOUNCE_TIMEOUT, announced).await);
    }

    /// Scans for cloned agents again, and queues another announcement of the known ones.
    fn scan_for_clones(&self) {
        let keys: Vec<Digest> = self.by_key.lock().keys().copied().collect();
        for key in &keys {
            self.scan_streams_of(key);
        }

        self.clones.lock().retain(|_, record| record.is_suspected());
        let known: Vec<Digest> = self.clones.lock().keys().copied().collect();
        for key in known {
            if self.by_key.lock().contains_key(&key) {
                self.queue_announcement(key, false);
            }
        }
    }

    /// Records a clone if two processes with this key have streams to this server.
    fn scan_streams_of(&self, public_key: &Digest) {
        let streams = self.by_key.lock().get(public_key).map(|agent| agent.streams.clone()).unwrap_or_default();
        let Some(oldest) = streams.iter().min_by_key(|stream| stream.opened_at) else { return };

        if let Some(other) = streams.iter().find(|stream| stream.differs(oldest)) {
            let evidence = CloneEvidence::Observed { earlier: oldest.process, later: other.process };
            self.record_clone(*public_key, oldest.address.ip(), other.address.ip(), evidence);
        }
    }

    /// Returns the next batch of announcements for the other servers, or `None` if there is none.
    fn next_announcement(&self) -> Option<AgentsHere> {
        let batch = {
            let mut announcements = self.announcements.lock();
            let rest = announcements.next.keys().nth(ANNOUNCED_MAX).copied();
            let rest = rest.map(|first| announcements.next.split_off(&first)).unwrap_or_default();
            announcements.in_flight = std::mem::replace(&mut announcements.next, rest);
            announcements.in_flight.clone()
        };
        if batch.is_empty() {
            return None;
        }

        let agents = self.by_key.lock();
        let clones = self.clones.lock();
        let announce = |(key, is_current): (Digest, bool)| {
            let owner = *agents.get(&key)?.streams.last()?;
            let record = clones.get(&key).filter(|record| record.is_observed_long_enough());
            let other = record.map(|record| record.other_than(owner.address.ip()));
            Some(announcement(&key, owner, is_current, other))
        };
        Some(AgentsHere { agents: batch.into_iter().filter_map(announce).collect(), ..AgentsHere::default() })
    }

    /// Processes the other servers' responses to an announcement.
    fn handle_responses(&self, responses: Vec<AgentsHere>) {
        for remote in responses.into_iter().flat_map(|response| response.agents).take(ANNOUNCED_MAX) {
            let (Some(key), Ok(other)) = (announced_key(&remote), remote.address.parse()) else { continue };
            let own = self
                .by_key
                .lock()
                .get(&key)
                .and_then(|agent| agent.streams.iter().find(|stream| stream.process != remote.process).copied());
            let Some(own) = own else { continue };

            let evidence = CloneEvidence::Observed { earlier: remote.process, later: own.process };
            self.record_clone(key, own.address.ip(), other, evidence);

            // The earlier process may have just moved to this server, so the other server knows the order.
            if remote.newcomer != 0
                && let Some(record) = self.clones.lock().get_mut(&key)
            {
                record.newcomer = remote.newcomer;
            }
        }

        self.announcements.lock().in_flight.clear();
        self.announcement_sent.notify_waiters();
    }

    fn queue_announcement(&self, public_key: Digest, is_current: bool) {
        *self.announcements.lock().next.entry(public_key).or_default() |= is_current;
        self.announcement_queued.notify_one();
    }

    fn record_clone(&self, public_key: Digest, one: IpAddr, other: IpAddr, evidence: CloneEvidence) {
        let now = Instant::now();
        let mut clones = self.clones.lock();
        if clones.len() >= ANNOUNCED_MAX && !clones.contains_key(&public_key) {
            return;
        }

        let addresses = (one.min(other), one.max(other));
        let new = CloneRecord { addresses, observed: None, peer_confirmed_at: None, newcomer: 0, is_reported: false };
        let record = clones.entry(public_key).or_insert(new);
        if !record.is_suspected() {
            *record = new;
        }

        record.addresses = addresses;
        match evidence {
            CloneEvidence::Observed { earlier, later } => {
                record.observed = Some((record.recent_observation().map_or(now, |(first, _)| first), now));

                // A copy stays the newcomer when the original reconnects or restarts.
                if record.newcomer != earlier {
                    record.newcomer = later;
                }
            }
            CloneEvidence::Reported => record.peer_confirmed_at = Some(now),
        }

        if record.is_confirmed() && !record.is_reported {
            record.is_reported = true;
            drop(clones);
            let node = self.by_key.lock().get(&public_key).map(|agent| agent.node.to_string()).unwrap_or_default();
            log::error!(%node, from = %one, and = %other, "two processes run with the same agent key; the agent's data directory was copied");
        }
    }
}

impl AgentRegistry for ConnectedAgents {
    fn find_cloned_agents(&self, request: AgentsHere) -> AgentsHere {
        let mut cloned = Vec::new();
        for remote in request.agents.into_iter().take(ANNOUNCED_MAX) {
            let (Some(key), Ok(address)) = (announced_key(&remote), remote.address.parse::<IpAddr>()) else { continue };
            let process = StreamOwner {
                process: remote.process,
                address: SocketAddr::new(address, 0),
                opened_at: Instant::now(),
            };
            let own = self.by_key.lock().get_mut(&key).and_then(|agent| {
                let own = agent.streams.iter().find(|own| own.differs(&process)).copied();
                // The agent already has the newest bundle from the other server. But while it has a stream here, it
                // still counts here, because the other server's report may be stale.
                agent.is_elsewhere |= remote.is_current && agent.streams.is_empty();
                own
            });
            self.changed.notify_one();

            if let Some(own) = own {
                let evidence = CloneEvidence::Observed { earlier: own.process, later: remote.process };
                self.record_clone(key, address, own.address.ip(), evidence);

                let newcomer = self.clones.lock().get(&key).map_or(0, |record| record.newcomer);
                cloned.push(AgentHere { newcomer, ..announcement(&key, own, false, Some(address)) });
            }
            if let Ok(other) = remote.other.parse() {
                self.record_clone(key, address, other, CloneEvidence::Reported);
            }
        }

        let has_bundle = |key: &Bytes| {
            key.as_ref().try_into().is_ok_and(|key| self.has_bundle(&Digest(key), Revision(request.bundle)))
        };
        let bundle_holders = request.bundle_holders.into_iter().take(ANNOUNCED_MAX).filter(has_bundle).collect();
        AgentsHere { agents: cloned, bundle_holders, bundle: request.bundle }
    }
}

impl StreamOwner {
    /// Returns whether `other` is a different process. A process without an ID may be the same one.
    fn differs(&self, other: &Self) -> bool {
        self.process != 0 && other.process != 0 && self.process != other.process
    }
}

impl CloneRecord {
    fn recent_observation(&self) -> Option<(Instant, Instant)> {
        self.observed.filter(|(_, last)| last.elapsed() < CLONE_EVIDENCE_TTL)
    }

    fn is_reported_by_peer(&self) -> bool {
        self.peer_confirmed_at.is_some_and(|at| at.elapsed() < CLONE_EVIDENCE_TTL)
    }

    fn is_observed_long_enough(&self) -> bool {
        self.recent_observation().is_some_and(|(first, last)| last.duration_since(first) >= CLONE_CONFIRMED_AFTER)
    }

    fn is_suspected(&self) -> bool {
        self.recent_observation().is_some() || self.is_reported_by_peer()
    }

    fn is_confirmed(&self) -> bool {
        self.is_observed_long_enough() || self.is_reported_by_peer()
    }

    fn other_than(&self, address: IpAddr) -> IpAddr {
        if self.addresses.0 == address { self.addresses.1 } else { self.addresses.0 }
    }
}

fn announcement(public_key: &Digest, owner: StreamOwner, is_current: bool, other: Option<IpAddr>) -> AgentHere {
    AgentHere {
        public_key: public_key.0.to_vec().into(),
        process: owner.process,
        address: owner.address.ip().to_string(),
        is_current,
        other: other.map(|other| other.to_string()).unwrap_or_default(),
        newcomer: 0,
    }
}

fn announced_key(agent: &AgentHere) -> Option<Digest> {
    Some(Digest(agent.public_key.as_ref().try_into().ok()?))
}

/// A guard that represents one agent stream.
pub struct AgentPresence {
    agents: Arc<ConnectedAgents>,
    public_key: Digest,
    owner: StreamOwner,
    topics: AtomicUsize,
    /// Whether the other servers have been notified that the agent has the newest trust bundle.
    is_settled: AtomicBool,
}

impl AgentPresence {
    /// Records that the agent is using the trust bundle at `revision`. `newest` is this server's latest bundle
    /// revision.
    pub fn record_bundle(&self, revision: Revision, newest: Revision) {
        if let Some(agent) = self.agents.by_key.lock().get_mut(&self.public_key) {
            agent.has_bundle = agent.has_bundle.max(revision);
            agent.disputed_roots.clear();
        }
        self.agents.changed.notify_one();

        if revision >= newest && !self.is_settled.swap(true, Ordering::Relaxed) {
            self.agents.queue_announcement(self.public_key, true);
        }
    }

    /// Records the roots in the agent's latest bundle for which it knows of a revocation that the bundle lacks.
    pub fn record_disputed_roots(&self, roots: &[Bytes]) {
        let roots = roots.iter().take(ROOTS_MAX).filter_map(|id| id.as_ref().try_into().ok().map(KeyId));
        if let Some(agent) = self.agents.by_key.lock().get_mut(&self.public_key) {
            agent.disputed_roots = roots.collect();
        }
    }

    pub fn record_file_problems(&self, has_problems: bool) {
        if let Some(agent) = self.agents.by_key.lock().get_mut(&self.public_key) {
            agent.has_file_problems = has_problems;
        }
    }

    pub fn record_login_refusal(&self, is_refused: bool) {
        if let Some(agent) = self.agents.by_key.lock().get_mut(&self.public_key) {
            agent.is_login_refused = is_refused;
        }
    }

    pub fn record_configuration(&self, report: ConfigurationReport) {
        self.update_reports(|reports| reports.configuration = Some(Arc::new(settings::bounded(&report))));
    }

    pub fn record_proxies(&self, report: Option<StoredReport>) {
        self.update_reports(|reports| reports.proxies = report.map(Arc::new));
    }

    fn update_reports(&self, update: impl FnOnce(&mut StreamReports)) {
        let mut agents = self.agents.by_key.lock();
        let Some(agent) = agents.get_mut(&self.public_key) else { return };

        if let Some(reports) = agent.reports.iter_mut().rfind(|reports| reports.owner == self.owner) {
            update(reports);
        }
    }

    /// Records the stream's number of topic subscriptions, excluding the trust bundle.
    pub fn set_topic_count(&self, topics: usize) {
        let former = self.topics.swap(topics, Ordering::Relaxed);
        self.agents.topics.fetch_add(topics, Ordering::Relaxed);
        self.agents.topics.fetch_sub(former, Ordering::Relaxed);
    }
}

impl Drop for AgentPresence {
    fn drop(&mut self) {
        self.set_topic_count(0);

        let mut agents = self.agents.by_key.lock();
        if let Some(agent) = agents.get_mut(&self.public_key) {
            if let Some(position) = agent.streams.iter().position(|owner| *owner == self.owner) {
                agent.streams.swap_remove(position);
            }
            if let Some(position) = agent.reports.iter().position(|reports| reports.owner == self.owner) {
                agent.reports.remove(position);
            }
            if agent.streams.is_empty() {
                agent.disconnected_at = Some(Instant::now());
            }
        }
        drop(agents);

        self.agents.changed.notify_one();
    }
}

#[cfg(test)]
mod tests;
