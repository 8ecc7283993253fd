//! The state and services that the HTTP and gRPC handlers of one server share.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use carrack_authority::{
    access::intention::DefaultPolicy,
    id::NodeId,
    plan::waits::Presence,
    spiffe::{Name, TrustDomain},
    time::Timestamp,
};
use carrack_base::{
    config::InjectConfig,
    data_directory::DataDirectory,
    keys::{secret::KeyFactory, server_keys::ServerKeys},
    telemetry::{metrics::Metrics, traffic::Traffic},
};
use carrack_federation::secondary::SecondaryStatus;
use carrack_integrations::{
    auth::{jwt::key_cache::JwksCache, kubernetes::Kubernetes, selector_cache::SelectorCache},
    provider::{BuiltinProvider, Providers},
};
use carrack_ports::Entropy;
use carrack_raft::{ReadError, Replica};
use tokio::{sync::watch, time::Instant};
use uuid::Uuid;

use crate::{
    acme::AcmeService,
    agent_feed::{
        connections::ConnectedAgents, overdue_agents::OverdueAgents, party_reports::PartyReports,
        shared_messages::SharedMessages, topics::Topics,
    },
    audit::AuditLog,
    backup::Backups,
    catalog::InstanceReports,
    cluster::{absent_servers::ServerPresence, discovery::PeerDiscovery, peer_health::PeerHealth},
    federation::{bundle_fetch_status::BundleFetchStatus, forwarding::DatacenterForwarder, wan::WanChannels},
    issuance::{
        halt_timer::HaltTimer,
        linkerd_identity::LinkerdListener,
        listener_leaf::ListenerLeaf,
        service::{IssuanceService, jwt_svid::JwtSvidIssuer},
    },
    monitoring::denial_history::DenialHistory,
    reconciler::TaskErrors,
    service::login::oidc::SignInService,
    status::reports::Reports,
};

/// The identity of this server and of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerIdentityInfo {
    pub cluster: Uuid,
    pub datacenter: Name,
    /// The SPIFFE trust domain of all identities.
    pub trust_domain: TrustDomain,
    pub node: NodeId,
    pub name: Name,
}

/// The state and services that the HTTP and gRPC handlers of one server share.
pub struct ServerContext {
    /// The handle for reading the replicated state and proposing commands.
    pub replica: Replica,
    pub entropy: Arc<dyn Entropy>,
    /// Generates the private keys of the leaves that this server caches for local clients.
    pub key_factory: Arc<dyn KeyFactory>,
    /// The `builtin` CA provider, which also imports a root that an operator supplies.
    pub builtin: Arc<BuiltinProvider>,
    /// The Kubernetes client that verifies logins of Kubernetes workloads.
    pub kubernetes: Arc<Kubernetes>,
    /// The keys of identity providers, which verify JWT logins.
    pub platform_keys: JwksCache,
    /// The provider client, state key and rate limit for people's sign-ins.
    pub sign_in: SignInService,
    /// This server's private keys, which decrypt the secrets of auth methods.
    pub keys: Arc<ServerKeys>,
    pub selectors: SelectorCache,
    pub providers: Providers,
    /// The settings and certificate of the Linkerd identity listener. `None` if that listener is disabled.
    pub linkerd: Option<Arc<LinkerdListener>>,
    /// The settings that admit pod agents.
    pub inject: InjectConfig,
    pub metrics: Arc<Metrics>,
    /// The service that issues leaf certificates.
    pub issuance_service: Arc<IssuanceService>,
    pub acme: AcmeService,
    /// The keys and the issuer URL for signing JWT-SVIDs.
    pub svids: JwtSvidIssuer,
    /// The result of the last fetch of each federated trust domain's bundle.
    pub bundle_errors: Arc<BundleFetchStatus>,
    /// The certificate of the SPIFFE bundle endpoint. `None` if that listener is disabled.
    pub bundle_leaf: Option<Arc<ListenerLeaf>>,
    /// How often clients should refetch this server's SPIFFE bundle. It is published as `spiffe_refresh_hint`.
    pub refresh_hint: Duration,
    /// The interval at which federated trust domains should poll this server for its bundle. Equal to `refresh_hint`,
    /// or `None` if no federated trust domain polls this server.
    pub polled_refresh_hint: Option<Duration>,
    pub identity: ServerIdentityInfo,
    /// The current error of each failing background task.
    pub task_errors: TaskErrors,
    /// The client that forwards API requests to other datacenters.
    pub others: Arc<dyn DatacenterForwarder>,
    /// The connections to other datacenters, for requests under this server's own identity. None leads to a
    /// revoked server.
    pub wan: Arc<WanChannels>,
    /// Address discovery: queries other servers for addresses and announces this server's own.
    pub search: Arc<PeerDiscovery>,
    /// The status of replication from the primary. `Some` only while this server is the leader of a secondary.
    pub secondary: watch::Receiver<Option<SecondaryStatus>>,
    /// The messages that this server streams to all agents.
    pub shared_messages: watch::Receiver<Arc<SharedMessages>>,
    /// The topics that individual agents subscribe to, in addition to the messages for all agents.
    pub topics: Arc<Topics>,
    /// The service-to-service traffic that agents have reported since traffic was last committed to the log.
    pub traffic: Traffic,
    /// The connections that this server's agents have denied recently.
    pub denied_connections: DenialHistory,
    /// The API requests that this server has denied recently.
    pub denied_requests: DenialHistory,
    /// The agents that have a stream open to this server.
    pub agents: Arc<ConnectedAgents>,
    /// The agents and programs that report their loaded roots to this server.
    pub parties: PartyReports,
    /// The agents' changes to the service catalog that are waiting or were refused.
    pub instance_reports: InstanceReports,
    /// Becomes `true` when the server shuts down, which ends long-running requests and streams.
    pub stopped: watch::Receiver<bool>,
    /// How long a secondary accepts global tokens after its last contact with the primary. `None` means no limit.
    pub token_staleness_max: Option<Duration>,
    /// How long a secondary keeps issuing after its last contact with the primary, which may have halted issuing since.
    /// `None` means no limit.
    pub halt_staleness_max: Option<Duration>,
    /// The rate at which the datacenter renews the leaves under a retired root.
    pub renewals_per_second: u64,
    /// Additional host names that clients without a token may use in the HTTP `Host` header.
    pub http_names: Vec<String>,
    /// Whether the HTTP and HTTPS listeners serve the web UI.
    pub serves_ui: bool,
    /// The operator's certificate for the HTTPS listener.
    pub https_certificate: Option<Arc<super::https_certificate::HttpsCertificate>>,
    /// The file with the secret that admits servers, if this server has one.
    pub join_secret_file: Option<PathBuf>,
    /// The default policy for connections that match no intention.
    pub default_policy: DefaultPolicy,
    /// The data directory, which holds this server's files other than the Raft log.
    pub data: Arc<DataDirectory>,
    /// The encryption of this server's private keys. `None` if no wrapping key is configured.
    pub key_encryption: Option<Arc<super::key_encryption::KeyEncryption>>,
    /// The servers that have been unreachable for some time. Tracked only while this server is the leader.
    pub presence: Arc<ServerPresence>,
    /// The results of this server's health probes of its peers.
    pub peer_health: PeerHealth,
    /// Tracks when this server first observed that certificate issuance is halted.
    pub halt_timer: HaltTimer,
    /// The agents that have stopped renewing their certificates.
    pub overdue_agents: OverdueAgents,
    /// The worker and the schedule status for backups.
    pub backups: Backups,
    /// The audit log, unless it is disabled.
    pub audit: Option<Arc<AuditLog>>,
    /// Whether this server has caught up with the leader since the process started.
    pub has_caught_up: AtomicBool,
}

impl ServerContext {
    /// Returns the current cluster time.
    pub fn now(&self) -> Timestamp {
        self.replica.cluster_time()
    }

    /// Returns this server's inputs for [`carrack_authority::plan::waits`].
    pub fn wait_presence(&self) -> Presence {
        self.presence.observe(&self.replica, self.polled_refresh_hint)
    }

    /// Returns the reports that other servers and datacenters have sent to this server.
    pub fn reports(&self) -> &Reports {
        &self.search.peers.reports
    }

    /// Returns the expiry time of the certificate that `node` presents, if that certificate has expired and a newer one
    /// was issued. Such a server runs from an old backup of its data directory.
    pub fn outdated_certificate_expiry(&self, node: NodeId) -> Option<Timestamp> {
        self.search.peers.outdated(node)
    }

    /// Returns the reason why this server no longer serves requests, if it was removed from the cluster.
    pub fn removal_reason(&self) -> Option<&str> {
        self.search.peers.removal()
    }

    /// Refuses an agent or another datacenter if this server is fenced or otherwise excluded, so that the peer moves to
    /// another server. The only voter of a lost datacenter still considers itself the leader.
    pub fn check_not_excluded(&self) -> Result<(), tonic::Status> {
        self.replica.exclusion_reason().map_or(Ok(()), |reason| Err(tonic::Status::unavailable(reason)))
    }

    /// Waits until this server has applied everything that was committed before it started, and has the current cluster
    /// time. Only the first successful call in a process waits.
    ///
    /// The state from before the restart must not authorize connections or be sent to agents: access may have been
    /// denied and certificates may have expired since then.
    pub async fn catch_up(&self, deadline: Instant) -> Result<(), ReadError> {
        // A removed or refused server receives no log entries, so it can never catch up.
        if self.removal_reason().is_some() || self.replica.exclusion_reason().is_some() {
            return Err(ReadError::NoLeader);
        }

        if !self.has_caught_up.load(Ordering::Acquire) {
            self.replica.read_linearizable(deadline).await?;
            self.has_caught_up.store(true, Ordering::Release);
        }
        Ok(())
    }
}
