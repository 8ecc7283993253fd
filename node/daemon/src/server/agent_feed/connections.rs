//! The agents that hold streams of this server's, and the ones of which two processes have one key: a data directory that was copied to a
//! second host. The servers tell each other who has come, since such a pair may follow two of them.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use carrack_authority::{
    id::{Digest, Revision},
    parameters::Parameters,
    spiffe::Name,
};
use carrack_base::log;
use carrack_proto::raft::{AgentHere, AgentsHere};
use carrack_raft::{AgentRegistry, Replica};
use tokio::{
    sync::{Notify, watch},
    time::{Duration, Instant, sleep_until, timeout},
};

/// How often the other servers are told again of agents of which two processes run.
const TELL_AGAIN: Duration = Duration::from_secs(15);
/// Two processes that were seen for less are one that was started anew: its former connection ends within this time.
const TWINS_AFTER: Duration = Duration::from_secs(45);
/// Nobody has seen both for so long: one of them has ended.
const TWINS_FOR: Duration = Duration::from_secs(45);
/// How long a stream's beginning waits for what the other servers say of its agent.
const INTRODUCED_WITHIN: Duration = Duration::from_millis(300);
/// The most agents in one message, and the most of which two processes are remembered.
const TOLD_MAX: usize = 1000;

/// For how long an agent counts as live after its stream has ended.
pub(crate) fn live_after() -> Duration {
    Parameters::current().disconnected_agent_grace
}

/// An agent that holds a stream of this server's, or held one a moment ago.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectedAgent {
    /// The name of its host.
    pub node: Name,
    /// Where it connects from.
    pub address: SocketAddr,
    /// The revision of the bundle that it has in use.
    pub has_bundle: Revision,
    /// Since when it holds a stream.
    pub since: Instant,
    streams: Vec<Holder>,
    /// When its last stream has ended.
    gone_at: Option<Instant>,
    /// Another server answers for it now.
    is_elsewhere: bool,
}

/// Who holds a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Holder {
    /// The number of the agent's process; 0: it says none.
    process: u64,
    address: SocketAddr,
}

/// Two processes with one agent's key.
#[derive(Clone, Copy, Debug)]
struct Twins {
    addresses: (IpAddr, IpAddr),
    /// When this server itself saw both, first and last.
    seen: Option<(Instant, Instant)>,
    /// When another server last said that it is sure of them. That is not passed on: it would go round for as long as an agent changes servers.
    heard_at: Option<Instant>,
    is_reported: bool,
}

/// How a server learns of two processes.
#[derive(Clone, Copy)]
enum Evidence {
    /// One of them holds a stream here.
    Seen,
    Heard,
}

/// An agent of which two processes run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TwinAgents {
    /// Its key.
    pub public_key: Digest,
    /// Where they connect from.
    pub addresses: (IpAddr, IpAddr),
}

/// The agents that hold streams, by their keys.
#[derive(Debug, Default)]
pub struct ConnectedAgents {
    by_key: Mutex<BTreeMap<Digest, ConnectedAgent>>,
    /// One came or went, or has another bundle.
    changed: Notify,
    /// What all of them follow beside the bundle.
    topics: AtomicUsize,
    twins: Mutex<BTreeMap<Digest, Twins>>,
    untold: Mutex<Untold>,
    /// There is somebody to tell of.
    has_untold: Notify,
    /// The others were told.
    has_told: Notify,
}

/// The agents of which the other servers are to be told, and whether they have the newest bundle.
#[derive(Debug, Default)]
struct Untold {
    next: BTreeMap<Digest, bool>,
    /// Those that they are being told of.
    now: BTreeMap<Digest, bool>,
}

impl Untold {
    fn has(&self, public_key: &Digest) -> bool {
        self.next.contains_key(public_key) || self.now.contains_key(public_key)
    }
}

/// Tells the other servers who follows this one, until `stopped` turns true.
pub async fn tell_others(replica: Replica, agents: Arc<ConnectedAgents>, mut stopped: watch::Receiver<bool>) {
    let work = async {
        let mut look_at = Instant::now() + TELL_AGAIN;
        loop {
            tokio::select! {
                () = agents.has_untold.notified() => {}
                () = sleep_until(look_at) => {
                    agents.look_for_twins();
                    look_at = Instant::now() + TELL_AGAIN;
                }
            }
            while let Some(here) = agents.next_to_tell() {
                agents.were_told(replica.tell_of_agents(&here).await);
            }
        }
    };
    tokio::select! {
        () = work => {}
        // An error means that the server itself is gone: that is an end too.
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

impl ConnectedAgents {
    /// Those that hold a stream now, by their keys.
    pub fn by_key(&self) -> BTreeMap<Digest, ConnectedAgent> {
        let agents = self.lock();
        let connected = agents.iter().filter(|(_, agent)| agent.gone_at.is_none());
        connected.map(|(key, agent)| (*key, agent.clone())).collect()
    }

    /// Those that are live, by their keys; those that are so no more, or that nobody knows any more, are forgotten. With them comes the
    /// time until the next of them is forgotten.
    pub(crate) fn live(&self, is_known: impl Fn(&Digest) -> bool) -> (Vec<ConnectedAgent>, Option<Duration>) {
        let mut agents = self.lock();
        agents.retain(|key, agent| agent.gone_at.is_none_or(|at| at.elapsed() < live_after() && is_known(key)));
        let left =
            agents.values().filter_map(|agent| agent.gone_at.map(|at| live_after().saturating_sub(at.elapsed())));
        let left = left.min();
        (agents.values().filter(|agent| !agent.is_elsewhere).cloned().collect(), left)
    }

    /// Ends when an agent has come or gone, or has another bundle; at once if one has since this ended last.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Notes a stream of an agent, for as long as the answer lives.
    pub fn enter(
        self: &Arc<Self>,
        public_key: Digest,
        node: &Name,
        address: SocketAddr,
        process: u64,
    ) -> AgentPresence {
        let mut agents = self.lock();
        let agent = agents.entry(public_key).or_insert_with(|| ConnectedAgent {
            node: node.clone(),
            address,
            has_bundle: Revision::default(),
            since: Instant::now(),
            streams: Vec::new(),
            gone_at: None,
            is_elsewhere: false,
        });
        let holder = Holder { process, address };
        let other = agent.streams.iter().find(|other| other.differs(&holder)).copied();
        agent.streams.push(holder);
        (agent.address, agent.is_elsewhere) = (address, false);
        if agent.gone_at.take().is_some() {
            agent.since = Instant::now();
        }
        drop(agents);
        self.changed.notify_one();
        if let Some(other) = other {
            self.note_twins(public_key, address.ip(), other.address.ip(), Evidence::Seen);
        }
        if process != 0 {
            self.tell_of(public_key, false);
        }
        AgentPresence {
            agents: self.clone(),
            public_key,
            holder,
            topics: AtomicUsize::new(0),
            is_settled: AtomicBool::new(false),
        }
    }

    /// How many streams are open.
    pub fn stream_count(&self) -> usize {
        self.lock().values().map(|agent| agent.streams.len()).sum()
    }

    /// How much they follow beside the bundle.
    pub fn topic_count(&self) -> usize {
        self.topics.load(Ordering::Relaxed)
    }

    /// Whether two processes seem to have this key. One that was started anew may seem so for some seconds.
    pub fn has_twin(&self, public_key: &Digest) -> bool {
        self.twins().get(public_key).is_some_and(Twins::are_known)
    }

    /// The agents of which two processes run.
    pub fn twin_agents(&self) -> Vec<TwinAgents> {
        let twins = self.twins();
        let sure = twins.iter().filter(|(_, twins)| twins.are_sure());
        sure.map(|(key, twins)| TwinAgents { public_key: *key, addresses: twins.addresses }).collect()
    }

    /// Waits until the other servers have said whether a process with this key follows them too, or for a moment.
    pub async fn introduced(&self, public_key: &Digest) {
        let told = async {
            loop {
                let has_told = self.has_told.notified();
                if !self.untold().has(public_key) {
                    return;
                }
                has_told.await;
            }
        };
        // A server that is silent does not keep agents from their certificates.
        drop(timeout(INTRODUCED_WITHIN, told).await);
    }

    /// Looks for pairs again, and says of those that are known that they are still there.
    fn look_for_twins(&self) {
        let held: Vec<(Digest, Vec<Holder>)> =
            self.lock().iter().map(|(key, agent)| (*key, agent.streams.clone())).collect();
        for (key, streams) in held {
            let other =
                streams.split_first().and_then(|(one, rest)| Some((one, rest.iter().find(|it| it.differs(one))?)));
            if let Some((one, other)) = other {
                self.note_twins(key, one.address.ip(), other.address.ip(), Evidence::Seen);
            }
        }
        self.twins().retain(|_, twins| twins.are_known());
        let known: Vec<Digest> = self.twins().keys().copied().collect();
        known.into_iter().filter(|key| self.lock().contains_key(key)).for_each(|key| self.tell_of(key, false));
    }

    /// What the other servers are told next; `None`: nothing.
    fn next_to_tell(&self) -> Option<AgentsHere> {
        let told = {
            let mut untold = self.untold();
            let rest = untold.next.keys().nth(TOLD_MAX).copied();
            let rest = rest.map(|first| untold.next.split_off(&first)).unwrap_or_default();
            untold.now = std::mem::replace(&mut untold.next, rest);
            untold.now.clone()
        };
        if told.is_empty() {
            return None;
        }
        let (agents, twins) = (self.lock(), self.twins());
        let tell = |(key, is_current): (Digest, bool)| {
            let holder = *agents.get(&key)?.streams.last()?;
            let other = twins
                .get(&key)
                .filter(|twins| twins.are_seen_for_long())
                .map(|twins| twins.other_than(holder.address.ip()));
            Some(here(&key, holder, is_current, other))
        };
        Some(AgentsHere { agents: told.into_iter().filter_map(tell).collect() })
    }

    /// The other servers were told, and have answered.
    fn were_told(&self, answers: Vec<AgentsHere>) {
        for there in answers.into_iter().flat_map(|answer| answer.agents).take(TOLD_MAX) {
            let (Some(key), Ok(other)) = (key_of(&there), there.address.parse()) else { continue };
            let own = self
                .lock()
                .get(&key)
                .and_then(|agent| agent.streams.iter().find(|it| it.process != there.process).copied());
            if let Some(own) = own {
                self.note_twins(key, own.address.ip(), other, Evidence::Seen);
            }
        }
        self.untold().now.clear();
        self.has_told.notify_waiters();
    }

    fn tell_of(&self, public_key: Digest, is_current: bool) {
        *self.untold().next.entry(public_key).or_default() |= is_current;
        self.has_untold.notify_one();
    }

    fn note_twins(&self, public_key: Digest, one: IpAddr, other: IpAddr, evidence: Evidence) {
        let now = Instant::now();
        let mut twins = self.twins();
        if twins.len() >= TOLD_MAX && !twins.contains_key(&public_key) {
            return;
        }
        let addresses = (one.min(other), one.max(other));
        let new = Twins { addresses, seen: None, heard_at: None, is_reported: false };
        let pair = twins.entry(public_key).or_insert(new);
        if !pair.are_known() {
            *pair = new;
        }
        pair.addresses = addresses;
        match evidence {
            Evidence::Seen => pair.seen = Some((pair.seen_lately().map_or(now, |(first, _)| first), now)),
            Evidence::Heard => pair.heard_at = Some(now),
        }
        if pair.are_sure() && !pair.is_reported {
            pair.is_reported = true;
            drop(twins);
            let node = self.lock().get(&public_key).map(|agent| agent.node.to_string()).unwrap_or_default();
            log::error!(%node, from = %one, and = %other, "two processes run with one agent's key: a data directory was copied");
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Digest, ConnectedAgent>> {
        // Each change is whole: a panic leaves nothing half done.
        self.by_key.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn twins(&self) -> MutexGuard<'_, BTreeMap<Digest, Twins>> {
        self.twins.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn untold(&self) -> MutexGuard<'_, Untold> {
        self.untold.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl AgentRegistry for ConnectedAgents {
    fn meet(&self, told: AgentsHere) -> AgentsHere {
        let mut both = Vec::new();
        for there in told.agents.into_iter().take(TOLD_MAX) {
            let (Some(key), Ok(address)) = (key_of(&there), there.address.parse::<IpAddr>()) else { continue };
            let process = Holder { process: there.process, address: SocketAddr::new(address, 0) };
            let own = self.lock().get_mut(&key).and_then(|agent| {
                let own = agent.streams.iter().find(|own| own.differs(&process)).copied();
                // It has what was waited for here. While it holds a stream here it counts here: what the other server says may be old.
                agent.is_elsewhere |= there.is_current && agent.streams.is_empty();
                own
            });
            self.changed.notify_one();
            if let Some(own) = own {
                both.push(here(&key, own, false, Some(address)));
                self.note_twins(key, address, own.address.ip(), Evidence::Seen);
            }
            if let Ok(other) = there.other.parse() {
                self.note_twins(key, address, other, Evidence::Heard);
            }
        }
        AgentsHere { agents: both }
    }
}

impl Holder {
    /// Whether it is another process; one that says no number may be the same.
    fn differs(&self, other: &Self) -> bool {
        self.process != 0 && other.process != 0 && self.process != other.process
    }
}

impl Twins {
    fn seen_lately(&self) -> Option<(Instant, Instant)> {
        self.seen.filter(|(_, last)| last.elapsed() < TWINS_FOR)
    }

    fn are_heard_of(&self) -> bool {
        self.heard_at.is_some_and(|at| at.elapsed() < TWINS_FOR)
    }

    fn are_seen_for_long(&self) -> bool {
        self.seen_lately().is_some_and(|(first, last)| last.duration_since(first) >= TWINS_AFTER)
    }

    fn are_known(&self) -> bool {
        self.seen_lately().is_some() || self.are_heard_of()
    }

    fn are_sure(&self) -> bool {
        self.are_seen_for_long() || self.are_heard_of()
    }

    fn other_than(&self, address: IpAddr) -> IpAddr {
        if self.addresses.0 == address { self.addresses.1 } else { self.addresses.0 }
    }
}

fn here(public_key: &Digest, holder: Holder, is_current: bool, other: Option<IpAddr>) -> AgentHere {
    AgentHere {
        public_key: public_key.0.to_vec().into(),
        process: holder.process,
        address: holder.address.ip().to_string(),
        is_current,
        other: other.map(|other| other.to_string()).unwrap_or_default(),
    }
}

fn key_of(told: &AgentHere) -> Option<Digest> {
    Some(Digest(told.public_key.as_ref().try_into().ok()?))
}

/// A stream of an agent.
pub struct AgentPresence {
    agents: Arc<ConnectedAgents>,
    public_key: Digest,
    holder: Holder,
    topics: AtomicUsize,
    /// The other servers know that it has the newest bundle here.
    is_settled: AtomicBool,
}

impl AgentPresence {
    /// The agent has this bundle in use; `newest` is the newest one here.
    pub fn has_bundle(&self, revision: Revision, newest: Revision) {
        if let Some(agent) = self.agents.lock().get_mut(&self.public_key) {
            agent.has_bundle = agent.has_bundle.max(revision);
        }
        self.agents.changed.notify_one();
        if revision >= newest && !self.is_settled.swap(true, Ordering::Relaxed) {
            self.agents.tell_of(self.public_key, true);
        }
    }

    /// The stream follows so much beside the bundle.
    pub fn follows(&self, topics: usize) {
        let former = self.topics.swap(topics, Ordering::Relaxed);
        self.agents.topics.fetch_add(topics, Ordering::Relaxed);
        self.agents.topics.fetch_sub(former, Ordering::Relaxed);
    }
}

impl Drop for AgentPresence {
    fn drop(&mut self) {
        self.follows(0);
        let mut agents = self.agents.lock();
        if let Some(agent) = agents.get_mut(&self.public_key) {
            let place = agent.streams.iter().position(|holder| *holder == self.holder);
            place.map(|place| agent.streams.swap_remove(place));
            if agent.streams.is_empty() {
                agent.gone_at = Some(Instant::now());
            }
        }
        drop(agents);
        self.agents.changed.notify_one();
    }
}

#[cfg(test)]
mod tests;
