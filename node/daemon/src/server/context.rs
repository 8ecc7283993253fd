//! What the edges of one server share.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use carrack_authority::{
    id::NodeId,
    intention::DefaultPolicy,
    spiffe::{Name, TrustDomain},
    time::Timestamp,
};
use carrack_base::{
    data_directory::DataDirectory,
    keys::secret::KeyMaker,
    telemetry::{metrics::Metrics, traffic::Traffic},
};
use carrack_federation::secondary::SecondaryStatus;
use carrack_integrations::{
    auth::kubernetes::Kubernetes,
    provider::{BuiltinProvider, Providers},
};
use carrack_raft::{ReadError, Replica, ports::Entropy};
use tokio::{sync::watch, time::Instant};
use uuid::Uuid;

use super::{
    agent_feed::{
        connections::ConnectedAgents, overdue_agents::OverdueAgents, shared_messages::ToldToAll, topics::Topics,
    },
    cluster::{absent_servers::Presence, discovery::Search, peer_health::Silence},
    federation::{bundle_fetch_status::BundleTroubles, forwarding::OtherDatacenters},
    issuance::{
        halt_timer::HaltSeen,
        linkerd_identity::Linkerd,
        listener_leaf::OwnLeaf,
        service::{IssuingDesk, jwt_svid::SvidDesk},
    },
    monitoring::reports::Reports,
    reconciler::Troubles,
};

/// Who this server is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerIdentityInfo {
    /// The cluster's id.
    pub cluster: Uuid,
    /// The datacenter.
    pub datacenter: Name,
    /// The name space of every identity.
    pub trust_domain: TrustDomain,
    /// This server's id.
    pub node: NodeId,
    /// This server's name.
    pub name: Name,
}

/// What the edges of one server share.
pub struct Context {
    /// The replicated state, and the way to change it.
    pub replica: Replica,
    /// Random bytes.
    pub entropy: Arc<dyn Entropy>,
    /// Makes the keys of leaves that this server keeps for local clients.
    pub key_maker: Arc<dyn KeyMaker>,
    /// The `builtin` CA provider: takes a root that an operator brings.
    pub builtin: Arc<BuiltinProvider>,
    /// Kubernetes, where logins are of its workloads.
    pub kubernetes: Arc<Kubernetes>,
    /// All CA providers.
    pub providers: Providers,
    /// Where Linkerd's proxies get their certificates here; `None`: they do not.
    pub linkerd: Option<Arc<Linkerd>>,
    /// What is counted.
    pub metrics: Arc<Metrics>,
    /// Where leaves are issued.
    pub desk: Arc<IssuingDesk>,
    /// Where JWT-SVIDs are signed.
    pub svids: SvidDesk,
    /// Why bundles of other trust domains are not renewed.
    pub bundle_troubles: Arc<BundleTroubles>,
    /// What the listener with the bundle shows; `None`: there is none.
    pub bundle_leaf: Option<Arc<OwnLeaf>>,
    /// The `spiffe_refresh_hint` that this server publishes.
    pub refresh_hint: Duration,
    /// The same, but only if partners poll this server.
    pub polled_refresh_hint: Option<Duration>,
    /// Who this server is.
    pub identity: ServerIdentityInfo,
    /// What goes wrong now.
    pub troubles: Troubles,
    /// The way to other datacenters.
    pub others: Arc<dyn OtherDatacenters>,
    /// Where servers are, asked and told.
    pub search: Arc<Search>,
    /// In a secondary, while this server leads: how its dealings with the primary stand.
    pub secondary: watch::Receiver<Option<SecondaryStatus>>,
    /// What agents are told.
    pub told: watch::Receiver<Arc<ToldToAll>>,
    /// What they follow beside that.
    pub topics: Arc<Topics>,
    /// Who talks to whom, as agents have reported it since it was recorded last.
    pub traffic: Traffic,
    /// The agents that hold streams of this server's.
    pub agents: Arc<ConnectedAgents>,
    /// Turns true when the server stops: what lasts ends then.
    pub stopped: watch::Receiver<bool>,
    /// In a secondary: how long tokens of all datacenters are honoured after the primary was heard; `None`: always.
    pub token_staleness_max: Option<Duration>,
    /// In a secondary: how long it issues after the primary, which may have halted it, was heard; `None`: always.
    pub halt_staleness_max: Option<Duration>,
    /// Names of this machine, beside its own, by which clients without a token may ask it.
    pub http_names: Vec<String>,
    /// What holds between services that no intention is about.
    pub default_policy: DefaultPolicy,
    /// What this server keeps on disk beside its log.
    pub data: Arc<DataDirectory>,
    /// Which servers have not answered this one for a while, when it leads.
    pub presence: Arc<Presence>,
    /// Which servers do not answer this one.
    pub silence: Silence,
    /// Since when issuing is halted.
    pub halt_seen: HaltSeen,
    /// Which agents renew nothing any more.
    pub overdue_agents: OverdueAgents,
    /// Whether it has caught up since it started.
    pub has_caught_up: AtomicBool,
}

impl Context {
    /// What other servers and datacenters have reported to this server.
    pub fn reports(&self) -> &Reports {
        &self.search.peers.reports
    }

    /// When the certificate expired that a server shows although it has had another one since: it runs from an old copy.
    pub fn outdated(&self, node: NodeId) -> Option<Timestamp> {
        self.search.peers.outdated(node)
    }

    /// Why this server decides nothing any more: it was removed.
    pub fn removal(&self) -> Option<&str> {
        self.search.peers.removal()
    }

    /// Waits, once in the life of this process, until it knows what was decided before it started, and what time it is. What it knew when
    /// it stopped decides on no connection and is told to no agent: meanwhile something was denied, and certificates have ended.
    pub async fn catch_up(&self, deadline: Instant) -> Result<(), ReadError> {
        // Nobody tells a removed or refused server what is decided.
        if self.removal().is_some() || self.replica.refusal().is_some() {
            return Err(ReadError::NoLeader);
        }
        if !self.has_caught_up.load(Ordering::Acquire) {
            self.replica.read_linearizable(deadline).await?;
            self.has_caught_up.store(true, Ordering::Release);
        }
        Ok(())
    }
}
