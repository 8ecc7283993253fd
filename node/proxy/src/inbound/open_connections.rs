//! Keeps the authorization of the open inbound connections current. The agent signals each change of the data behind its
//! decisions, and the proxy then requests a new decision for every client.

use std::{
    collections::BTreeMap,
    num::NonZeroU16,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use carrack_authority::{access::intention::RequestRules, spiffe::Name, transparent::policy::MeshMode};
use carrack_base::transparent::MeshCache;
use parking_lot::Mutex;
use tokio::{sync::watch, time::sleep};
use tonic::Status;

use crate::{
    agent::{Destination, RETRY_DELAY, SharedAgent, Verdict},
    health::Health,
    tls::mesh::MeshPeer,
};

/// Maximum number of clients whose rules are kept for their next connection.
const SHARED_RULES_MAX: usize = 256;

/// The agent's latest decision for an allowed connection.
#[derive(Clone, Default)]
pub(crate) struct Grant {
    /// The generation that was current when the decision was requested. It is 0 before the first decision.
    generation: u64,
    /// The rules for each request, or `None` if every request is allowed.
    pub(crate) rules: Option<Arc<RequestRules>>,
    /// Whether a request that the rules deny is only recorded.
    pub(crate) is_permissive: bool,
}

/// A client connection that is established or waiting for authorization.
pub(crate) struct OpenConnection {
    /// Counts the listener's connections.
    pub(crate) number: u64,
    pub(crate) peer: MeshPeer,
    destination: Destination,
    pub(crate) grant: watch::Sender<Grant>,
    /// The reason why the connection is denied. A later decision does not lift it.
    pub(super) denial: watch::Sender<Option<String>>,
    generation: watch::Receiver<u64>,
}

impl OpenConnection {
    /// Waits until the grant reflects every change that the proxy has received so far.
    pub(crate) async fn wait_for_current_grant(&self) {
        let generation = *self.generation.borrow();

        // This cannot fail, because `self` owns the sender.
        let _ = self.grant.subscribe().wait_for(|grant| grant.generation >= generation).await;
    }

    fn apply(&self, decision: &Result<Grant, String>) {
        let grant = match decision {
            Ok(grant) => grant,
            Err(reason) => return drop(self.denial.send_replace(Some(reason.clone()))),
        };

        // A recheck can overtake the first decision.
        self.grant.send_if_modified(|current| {
            let is_newer = grant.generation > current.generation;
            if is_newer {
                current.clone_from(grant);
            }
            is_newer
        });
    }
}

/// The key under which connections share their rules: the client's SPIFFE ID and the application's port.
type RulesKey = (String, Option<NonZeroU16>);

/// The mTLS connections of the inbound listeners.
pub(crate) struct OpenConnections {
    agent: SharedAgent,
    service: Name,
    /// The source of a transparent pod's mode.
    mesh: Arc<MeshCache>,
    open: Mutex<BTreeMap<u64, Arc<OpenConnection>>>,
    next_number: AtomicU64,
    /// Starts at 1, and counts the changes that the agent has signaled.
    generation: watch::Sender<u64>,
    /// The latest rules of each client, so that its connections share the compiled regular expressions.
    shared_rules: Mutex<BTreeMap<RulesKey, Arc<RequestRules>>>,
}

/// A guard that removes a connection from the set of open connections when dropped.
pub(crate) struct ConnectionGuard<'a> {
    connections: &'a OpenConnections,
    pub(crate) open: Arc<OpenConnection>,
}

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        self.connections.open.lock().remove(&self.open.number);
    }
}

impl OpenConnections {
    pub(super) fn new(agent: SharedAgent, service: Name, mesh: Arc<MeshCache>) -> Self {
        Self {
            agent,
            service,
            mesh,
            open: Mutex::default(),
            next_number: AtomicU64::new(0),
            generation: watch::Sender::new(1),
            shared_rules: Mutex::default(),
        }
    }

    /// A connection must be registered before it is authorized, so that a concurrent change is not missed.
    pub(crate) fn register(&self, peer: MeshPeer, destination: Destination) -> ConnectionGuard<'_> {
        let open = Arc::new(OpenConnection {
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            peer,
            destination,
            grant: watch::Sender::default(),
            denial: watch::Sender::default(),
            generation: self.generation.subscribe(),
        });

        self.open.lock().insert(open.number, open.clone());
        ConnectionGuard { connections: self, open }
    }

    /// Requests the first decision for a connection. Returns the reason if it is denied.
    pub(super) async fn authorize(&self, open: &OpenConnection) -> Result<Option<String>, Status> {
        let decision = self.request_decision(open, false).await?;
        open.apply(&decision);
        Ok(decision.err())
    }

    async fn request_decision(&self, open: &OpenConnection, is_recheck: bool) -> Result<Result<Grant, String>, Status> {
        let generation = *self.generation.borrow();
        let mode = self.mesh.policy().map(|versioned| versioned.policy.mode);
        let is_permissive = open.destination.is_transparent && mode == Some(MeshMode::Permissive);

        Ok(match self.agent.authorize(&open.destination, &open.peer, is_recheck, is_permissive).await? {
            Verdict::Allowed => Ok(Grant { generation, rules: None, is_permissive }),
            Verdict::HttpRules(rules) => Ok(Grant { generation, rules: Some(self.share(open, rules)), is_permissive }),
            Verdict::Denied(reason) => Err(reason),
        })
    }

    fn share(&self, open: &OpenConnection, rules: RequestRules) -> Arc<RequestRules> {
        let key = (open.peer.id.to_string(), open.destination.port);
        let mut shared_rules = self.shared_rules.lock();
        if let Some(known) = shared_rules.get(&key)
            && **known == rules
        {
            return known.clone();
        }

        if shared_rules.len() >= SHARED_RULES_MAX {
            shared_rules.clear();
        }
        let rules = Arc::new(rules);
        shared_rules.insert(key, rules.clone());
        rules
    }

    /// Authorizes all open connections again whenever the agent reports a change, or the mode changes.
    pub(super) async fn reauthorize_on_change(&self, health: &Health) {
        let mut generations = self.generation.subscribe();
        let reauthorize = async {
            while generations.changed().await.is_ok() {
                while !self.reauthorize_all().await {
                    sleep(RETRY_DELAY).await;
                }
            }
        };

        tokio::join!(self.count_changes(health), self.count_mode_changes(), reauthorize);
    }

    async fn count_mode_changes(&self) {
        let mut policies = self.mesh.policies();
        policies.mark_changed();

        while policies.changed().await.is_ok() {
            if policies.borrow_and_update().is_some() {
                self.generation.send_modify(|generation| *generation += 1);
            }
        }
    }

    async fn count_changes(&self, health: &Health) {
        loop {
            if let Ok(mut changes) = self.agent.changes(&self.service).await {
                while let Ok(Some(_)) = changes.message().await {
                    self.generation.send_modify(|generation| *generation += 1);
                }
            }

            // The agent may have exited.
            health.authorization.request_probe();
            sleep(RETRY_DELAY).await;
        }
    }

    /// Renews each outdated decision. Returns whether the agent made a decision for every connection.
    async fn reauthorize_all(&self) -> bool {
        let generation = *self.generation.borrow();

        // Connections with the same leaf get the same decision for the same port and listener.
        let mut by_leaf: BTreeMap<_, Vec<Arc<OpenConnection>>> = BTreeMap::new();
        for open in self.open.lock().values() {
            if open.grant.borrow().generation < generation {
                let leaf = open.peer.chain.first().map(|leaf| leaf.as_bytes().to_vec()).unwrap_or_default();
                by_leaf
                    .entry((leaf, open.destination.port, open.destination.is_transparent))
                    .or_default()
                    .push(open.clone());
            }
        }

        let mut all_decided = true;
        for connections in by_leaf.into_values() {
            match self.request_decision(&connections[0], true).await {
                Ok(decision) => connections.iter().for_each(|open| open.apply(&decision)),
                Err(_) => all_decided = false,
            }
        }
        all_decided
    }
}
