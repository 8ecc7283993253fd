//! Builds and starts a server from its configuration and its data directory.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    path::PathBuf,
    sync::{Arc, atomic::AtomicBool},
};

use carrack_api::{
    grpc,
    http::{ApiState, RouteKeys},
    wan::{WanParts, WanService},
};
use carrack_authority::{cluster::member::Addresses, id::Revision};
use carrack_base::{
    config::Config,
    data_directory::{DataDirectory, DirectoryState, NodeIdentity},
    log,
    open_files::ListenerFdQuotas,
    telemetry::{metrics::Metrics, traffic::Traffic},
    tls::{clock::TlsClock, wan_dialer::WanDialer},
};
use carrack_federation::secondary::SecondaryStatus;
use carrack_http::listen::ListenError;
use carrack_integrations::auth::{
    jwt::key_cache::JwksCache,
    kubernetes::{
        Kubernetes, Pod,
        mesh::{Mesh, Meshes},
    },
    oidc::Oidc,
};
use carrack_keys::pool::SigningPool;
use carrack_raft::{
    Replica, ReplicaOptions, ReplicaPorts, Tuning,
    ports::{AuditSink, ListenerProbe},
};
use carrack_server::{
    agent_feed::{AgentFeedContext, overdue_agents::OverdueAgents, shared_messages::SharedMessages, topics::Topics},
    audit::{AuditLog, AuditPorts, objects},
    backup::Backups,
    cluster::{
        ClusterContext, discovery::PeerDiscovery, level_migration, peer_health::PeerHealth, rollback::PendingRollback,
        transport::Transport,
    },
    context::{ServerContext, ServerIdentityInfo},
    enroll::{bootstrap::FIRST_NODE, federation_token::FederationTokenText, join_token::JoinTokenText},
    federation::{
        FederationContext,
        forwarding::WanForwarder,
        wan::{PrimaryWanClient, ProviderSigner, ReplicaLog, WanChannels},
    },
    https_certificate::HttpsCertificate,
    issuance::{
        IssuanceContext,
        halt_timer::HaltTimer,
        jwt_keys::JwtKeys,
        linkerd_identity::LinkerdListener,
        listener_leaf::ListenerLeaf,
        service::{IssuanceService, jwt_svid::JwtSvidIssuer},
    },
    key_encryption::KeyEncryption,
    keys::{Keyring, text::KeyPurpose},
    ports::ServerPorts,
    service::login::{LoginContext, oidc::SignInService},
    settings::Settings,
    status::StatusContext,
};
use futures::future::FutureExt;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    early_listeners::EarlyListeners,
    formation::PrimaryToken,
    injection, key_store,
    listeners::{ClientListeners, PeerListeners, fd_quotas},
    migration::{self, exit_if_needed_after_joining},
    other_servers, recorded_addresses,
    server::{Server, ServerTasks, StopSignals},
    start_error::StartError,
    tasks::{TaskSenders, start_streams},
    tls_clock::CertificateClock,
};

/// The mode in which a server starts.
#[derive(Debug)]
pub enum StartMode {
    /// Creates a new datacenter.
    Bootstrap,
    /// Creates a new datacenter as a secondary of the primary that created the token.
    BootstrapSecondary(FederationTokenText),
    /// Joins the datacenter that created the token.
    Join(JoinTokenText),
    /// Joins the servers that know the join secret, or forms a new datacenter with them.
    FormOrJoin {
        secret_file: PathBuf,
        /// The federation token, if the new datacenter would be a secondary.
        primary: Option<PrimaryToken>,
    },
    /// Restarts from the existing data directory.
    Restart,
    /// Restarts, and reattaches the datacenter to the primary that created the token if the token is unused.
    Reattach(FederationTokenText),
    /// Restarts from a backup of the data directory. Every server of the datacenter must be restored this way.
    Restored,
}

pub(super) async fn start(
    config: Config,
    start: StartMode,
    ports: ServerPorts,
    progress: watch::Sender<String>,
) -> Result<Server, StartError> {
    let https_files = config.https.files.clone().filter(|_| config.listen.https.is_some());
    let https = match https_files {
        Some(files) => Some(HttpsCertificate::load(files, ports.wall_clock.clone()).await?),
        None => None,
    };
    let injection = injection::load_settings(&config).await?;

    let storage = (ports.open_storage)(&config.data_dir)?;
    let data = Arc::new(DataDirectory::new(&config.data_dir, storage.clone()));
    let key_files = storage.keys().map_err(|source| StartError::Keys { path: data.root().into(), source })?;
    let is_restored = matches!(start, StartMode::Restored);
    let reattach_with = if let StartMode::Reattach(token) = &start { Some(token.clone()) } else { None };

    let metrics = Arc::new(Metrics::new());
    let early = EarlyListeners::serve(&ports, &config.listen, &metrics, &progress).await;
    // An error in the data directory or the token is more useful than a port conflict, but the waits for the
    // formation and for a wrapping key have no limit.
    let may_wait = matches!(start, StartMode::FormOrJoin { .. }) || config.key_encryption != Default::default();
    let early = match early {
        Err(error) if may_wait => return Err(error.into()),
        early => early,
    };

    let (store, key_encryption) = key_store::open(&config, &ports, (&data, &key_files), &progress).await?;
    let keys = Keyring::new(store, &ports);

    let builder = ServerBuilder {
        config,
        ports,
        keys,
        key_encryption,
        metrics,
        progress,
        https,
        injection,
        is_restored,
        reattach_with,
    };
    let identity = builder.identity(&data, start).await?;
    builder.check_identity(&identity)?;
    builder.run(data, identity, early?).await
}

/// The inputs from which a server is built.
pub(super) struct ServerBuilder {
    pub(super) config: Config,
    pub(super) ports: ServerPorts,
    pub(super) keys: Keyring,
    key_encryption: Option<Arc<KeyEncryption>>,
    pub(super) metrics: Arc<Metrics>,
    /// The condition that the starting server is waiting for.
    pub(super) progress: watch::Sender<String>,
    /// The operator's certificate for the HTTPS listener.
    https: Option<Arc<HttpsCertificate>>,
    /// The settings of the admission webhook, if this server serves it.
    injection: Option<carrack_inject::Settings>,
    /// Whether every server of the datacenter was restored from a backup.
    is_restored: bool,
    pub(super) reattach_with: Option<FederationTokenText>,
}

/// The components that exist once the Raft log is open.
pub(super) struct OpenedServer {
    pub(super) identity: NodeIdentity,
    pub(super) transport: Arc<Transport>,
    pub(super) clock: CertificateClock,
    data: Arc<DataDirectory>,
    metrics: Arc<Metrics>,
    replica: Replica,
    audit: Option<Arc<AuditLog>>,
    rollback: Arc<PendingRollback>,
}

/// The channels on which API handlers receive updates from background tasks.
struct TaskReceivers {
    secondary: watch::Receiver<Option<SecondaryStatus>>,
    shared_messages: watch::Receiver<Arc<SharedMessages>>,
    stopped: watch::Receiver<bool>,
}

impl ServerBuilder {
    pub(super) fn tls_clock(&self) -> TlsClock {
        let wall_clock = self.ports.wall_clock.clone();
        TlsClock::new(move || wall_clock.now())
    }

    /// Binds the listeners, opens the log, migrates old data, starts serving and starts the tasks, in this order. Binding
    /// comes first so that a port conflict leaves the data directory unchanged.
    async fn run(
        mut self,
        data: Arc<DataDirectory>,
        identity: NodeIdentity,
        early: EarlyListeners,
    ) -> Result<Server, StartError> {
        let quotas = fd_quotas(&self.config.listen, self.ports.open_files);
        let peer_listeners = PeerListeners::bind(&*self.ports.network, &self.config.listen, quotas.clone()).await?;
        let mut client_listeners = self.bind_client_listeners(&quotas).await?;

        let is_first_start = data.contents()? != DirectoryState::Initialised(Box::new(identity.clone()));
        let opened = self.open(identity, data.clone(), is_first_start).await?;
        recorded_addresses::fill_unspecified(&mut self.config.advertise, &opened.identity, &opened.replica)?;
        if self.config.listen.raft.ip() == Ipv4Addr::UNSPECIFIED && self.config.advertise.raft.host.contains(':') {
            log::warn!("this server advertises an IPv6 address, but listens only on IPv4; set listen.address to ::");
        }

        self.update_stored_federation_token()?;
        let primary = self.fetch_primary(&opened.replica.state().state).await?;

        let stop = StopSignals { all_but_raft: watch::Sender::new(false), raft_port: watch::Sender::new(false) };
        let (secondary, secondary_receiver) = watch::channel(None);
        let (shared_messages, messages_receiver) = watch::channel(Arc::default());
        let receivers = TaskReceivers {
            secondary: secondary_receiver,
            shared_messages: messages_receiver,
            stopped: stop.all_but_raft.subscribe(),
        };

        let discovery = Arc::new(self.peer_discovery(&opened));
        let channels = Arc::new(WanChannels::new(self.wan_dialer(&opened), discovery.clone()));
        let context = self.context(&opened, receivers, discovery, &channels);
        context.replica.set_agent_registry(context.agent_feed.agents.clone());

        let mut tasks = ServerTasks::default();
        let clock = opened.clock.tls();
        let api_state = ApiState::new(context.clone(), RouteKeys::new(&self.keys));
        let routes = grpc::routes(&context, &api_state);
        let is_empty = context.replica.state().state.cluster().identity().is_none();

        if level_migration::is_needed(&context.replica) {
            let routes = grpc::hold_until_migrated(routes, context.replica.clone(), self.progress.subscribe());
            peer_listeners.serve(&context, &opened.transport, &clock, routes, &stop, &mut tasks);

            // The migration may wait for an operator. A closed port sends clients to another server at once.
            drop(client_listeners);
            migration::run(&context, &opened.transport, &self.progress).await;
            client_listeners = self.bind_client_listeners(&quotas).await?;
        } else {
            peer_listeners.serve(&context, &opened.transport, &clock, routes, &stop, &mut tasks);
        }
        if is_empty {
            let replica = context.replica.clone();
            let check = exit_if_needed_after_joining(replica, self.ports.fatal.clone(), context.stopped.clone());
            tasks.all_but_raft.spawn(check);
        }

        let log = self.log(&context);
        let wan = self.wan_service(&context, &log);
        client_listeners.take_over(early).await;
        client_listeners.serve(
            &context,
            &opened.transport,
            &clock,
            wan,
            (api_state, &self.keys),
            &mut tasks.all_but_raft,
        );

        if context.identity.node == FIRST_NODE && !context.replica.is_initialized().await? {
            context.replica.initialize(&self.config.advertise.raft.to_string()).await?;
        }

        self.start_reconcilers(&opened, &context, log.clone(), primary, &mut tasks)?;
        start_streams(
            &context,
            (log, channels),
            TaskSenders { secondary, shared_messages },
            is_first_start,
            &mut tasks,
        );
        if let Some(https) = self.https {
            tasks.all_but_raft.spawn(https.reload_periodically(context.stopped.clone()));
        }

        Ok(Server { context, keys: self.keys, config: self.config, stop, tasks: Mutex::new(tasks), _data: data })
    }

    async fn bind_client_listeners(&self, quotas: &ListenerFdQuotas) -> Result<ClientListeners, ListenError> {
        ClientListeners::bind(
            &*self.ports.network,
            &self.config.listen,
            quotas.clone(),
            self.https.as_ref().map(|https| https.identity.clone()),
            self.config.https.accepts_tls12,
            self.injection.clone(),
        )
        .await
    }

    /// Opens the Raft log and the state, and sets up the peer transport with this server's certificate.
    async fn open(
        &self,
        identity: NodeIdentity,
        data: Arc<DataDirectory>,
        is_first_start: bool,
    ) -> Result<OpenedServer, StartError> {
        let credential = self.keys.tls().server().map_err(|error| StartError::OwnKeys(error.into()))?;
        let taps = self.ports.taps.clone();
        let transport = Transport::new(identity.clone(), credential.as_ref(), data.clone(), taps);
        let transport = Arc::new(transport.map_err(StartError::OwnKeys)?);

        let metrics = self.metrics.clone();
        let clock = CertificateClock::new(self.ports.wall_clock.clone());
        let audit = self.start_audit_log(&data, &identity)?;
        let is_survivor = data.is_recovery_requested()?;

        // Opening the log consumes `--all-restored`, but may still refuse `go-on-alone`, whose own file survives a crash.
        if self.is_restored {
            data.mark_rolled_back()?;
        }
        let replica =
            self.open_replica(is_first_start, &data, &identity, &transport, audit.clone(), &clock.tls()).await?;
        if is_survivor {
            data.mark_rolled_back()?;
        }

        let last_index = data.is_rolled_back()?.then(|| Revision(replica.last_stored_index()));
        let rollback = Arc::new(PendingRollback::new(last_index));
        clock.attach_replica(replica.clone());
        if let Some(audit) = audit.as_ref().filter(|_| is_survivor) {
            audit.record_quorum_recovery(replica.cluster_time()).await;
        }

        if is_first_start && self.config.listen.raft.ip() == Ipv6Addr::UNSPECIFIED {
            data.remember_ipv6()?;
        }
        if is_first_start {
            // A directory with an identity but no key counts as damaged, and the founder has no other key yet.
            self.keys.tls().sealing_recipient().map_err(|error| StartError::OwnKeys(error.into()))?;
        }
        data.write_identity(&identity)?;

        if let Some(encryption) = &self.key_encryption {
            let encrypted = encryption.encrypt_if_supported(&replica.state().state);
            encrypted.map_err(|source| StartError::Keys { path: data.root().into(), source })?;
        }
        transport.update_trust(&replica.state().state).map_err(StartError::OwnKeys)?;

        Ok(OpenedServer { identity, transport, clock, data, metrics, replica, audit, rollback })
    }

    fn start_audit_log(
        &self,
        data: &DataDirectory,
        identity: &NodeIdentity,
    ) -> Result<Option<Arc<AuditLog>>, StartError> {
        let (files, checkpoint) = data.audit();
        let workers = self.ports.workers.clone();
        let ports =
            AuditPorts { files, checkpoint, workers, metrics: self.metrics.clone(), describe: objects::describe };
        AuditLog::start(&self.config.audit, identity, ports).map_err(StartError::Audit)
    }

    fn wan_dialer(&self, opened: &OpenedServer) -> WanDialer {
        let OpenedServer { transport, clock, metrics, .. } = opened;
        transport.wan_dialer(self.ports.network.clone(), &clock.tls(), metrics)
    }

    /// Creates the adapter through which the federation reads and writes the Raft log.
    fn log(&self, context: &ServerContext) -> Arc<ReplicaLog> {
        let workers = self.ports.workers.clone();
        Arc::new(ReplicaLog::new(context.replica.clone(), context.cluster.presence.clone(), workers))
    }

    /// Creates the gRPC service that handles requests from other datacenters.
    fn wan_service(&self, context: &Arc<ServerContext>, log: &Arc<ReplicaLog>) -> WanService {
        let providers = self.keys.roots().providers().clone();
        let replica = context.replica.clone();
        let signer = ProviderSigner { providers, replica, entropy: self.ports.entropy.clone() };
        let signer = Arc::new(signer);
        let stopped = context.stopped.clone();
        let rollback = context.cluster.rollback.clone();
        WanService::new(WanParts {
            context: context.clone(),
            log: log.clone(),
            signer,
            shares: Arc::default(),
            rollback,
            stopped,
        })
    }

    async fn open_replica(
        &self,
        may_create: bool,
        data: &DataDirectory,
        identity: &NodeIdentity,
        transport: &Arc<Transport>,
        audit: Option<Arc<AuditLog>>,
        clock: &TlsClock,
    ) -> Result<Replica, StartError> {
        let is_survivor = data.is_recovery_requested()?;
        if is_survivor {
            other_servers::ensure_no_other_survivors(identity, &self.config, &self.ports.network, clock).await?;
        }

        let raft = &self.config.raft;
        let options = ReplicaOptions {
            node: identity.node,
            cluster: identity.cluster,
            store: identity.store,
            may_create,
            is_restored: self.is_restored,
            supports: self.ports.supports,
            tuning: Tuning {
                heartbeat: raft.heartbeat_interval,
                election_min: raft.election_timeout_min,
                election_max: raft.election_timeout_max,
                entries_per_snapshot: raft.snapshot_threshold,
                entries_kept: raft.trailing_logs,
                ..Tuning::default()
            },
        };

        let ports = ReplicaPorts {
            engine: (self.ports.log_engine)(data.log_path()),
            files: data.snapshots()?,
            workers: self.ports.workers.clone(),
            dialer: Arc::new(transport.dialer(self.ports.network.clone(), clock, &self.metrics)),
            directory: transport.peers.clone(),
            wall_clock: self.ports.wall_clock.clone(),
            entropy: self.ports.entropy.clone(),
            fatal: self.ports.fatal.clone(),
            observer: self.ports.observer.clone(),
            audit: audit.map(|audit| audit as Arc<dyn AuditSink>),
            survivor: is_survivor.then(|| self.connect_probe()),
        };

        Ok(Replica::open(options, ports).await?)
    }

    /// Returns a probe that checks whether an address accepts connections.
    fn connect_probe(&self) -> ListenerProbe {
        let network = self.ports.network.clone();
        Arc::new(move |address| {
            let connected = network.connect(address);
            async move { connected.await.is_ok() }.boxed()
        })
    }

    /// Creates the state that the server's API handlers share.
    fn context(
        &self,
        opened: &OpenedServer,
        receivers: TaskReceivers,
        discovery: Arc<PeerDiscovery>,
        channels: &Arc<WanChannels>,
    ) -> Arc<ServerContext> {
        let OpenedServer { identity, metrics, .. } = opened;
        let replica = opened.replica.clone();
        let data = opened.data.clone();
        let TaskReceivers { secondary, shared_messages, stopped } = receivers;
        let forwarding = Arc::new(channels.refusing_revoked());

        let issuance_service = IssuanceService::new(
            identity.node,
            replica.clone(),
            SigningPool::new(self.ports.executor.clone()),
            self.ports.entropy.clone(),
            metrics.clone(),
            self.config.acl.token_staleness_max,
            self.config.halt_staleness_max,
        )
        .with_renewal_limit(self.config.client_renewals_per_hour)
        .with_rollback(opened.rollback.clone());

        let topics = Arc::new(Topics::new(replica.clone(), self.config.acl.token_staleness_max));
        let entropy = self.ports.entropy.clone();
        let api_servers = self.ports.api_servers.clone();
        let kubernetes = Kubernetes::new(self.keys.method_secrets(), entropy, Pod::from_env(), api_servers)
            .with_meshes(self.meshes());
        let oidc =
            Oidc::new(self.keys.method_secrets(), self.ports.entropy.clone(), self.ports.identity_providers.clone());

        Arc::new(ServerContext {
            login: LoginContext {
                platform_keys: JwksCache::new(self.ports.identity_providers.clone()),
                sign_in: SignInService::new(oidc, self.keys.text(KeyPurpose::OidcState)),
                selectors: Default::default(),
                kubernetes: Arc::new(kubernetes),
            },
            replica,
            entropy: self.ports.entropy.clone(),
            provider_status: self.keys.provider_status(),
            metrics: metrics.clone(),
            issuance: IssuanceContext {
                key_factory: self.ports.key_factory.clone(),
                linkerd: self
                    .config
                    .listen
                    .linkerd
                    .map(|_| Arc::new(LinkerdListener::new(self.config.linkerd.clone()))),
                service: Arc::new(issuance_service),
                jwt_svids: self.svids(opened, channels),
                halt_timer: HaltTimer::default(),
            },
            acme: Default::default(),
            identity: ServerIdentityInfo {
                cluster: identity.cluster,
                datacenter: identity.datacenter.clone(),
                trust_domain: identity.trust_domain.clone(),
                node: identity.node,
                name: identity.name.clone(),
            },
            federation: FederationContext {
                bundle_fetches: Arc::default(),
                bundle_leaf: self.config.listen.bundle.map(|_| Arc::new(ListenerLeaf::for_bundle_endpoint())),
                forwarder: Arc::new(WanForwarder { replica: opened.replica.clone(), channels: forwarding.clone() }),
                wan: forwarding,
                distances: Default::default(),
                secondary,
            },
            agent_feed: AgentFeedContext {
                traffic: Traffic::default(),
                port_traffic: Default::default(),
                live_traffic: Default::default(),
                instance_reports: Default::default(),
                pod_watch: Default::default(),
                shared_messages,
                topics,
                agents: Arc::default(),
                overdue_agents: OverdueAgents::default(),
                parties: Default::default(),
            },
            cluster: ClusterContext {
                peer_discovery: discovery,
                presence: Arc::default(),
                peer_health: PeerHealth::default(),
                has_caught_up: AtomicBool::new(false),
                rollback: opened.rollback.clone(),
            },
            status: StatusContext::default(),
            settings: Settings::from(&self.config),
            stopped,
            https_certificate: self.https.clone(),
            data_directory: data,
            key_encryption: self.key_encryption.clone(),
            backups: Backups::new(self.ports.workers.clone()),
            audit: opened.audit.clone(),
        })
    }

    /// Returns the service meshes whose CA listeners are enabled.
    fn meshes(&self) -> Meshes {
        let config = &self.config;
        Meshes {
            linkerd: config.listen.linkerd.map(|_| Arc::new(Mesh::linkerd(config.linkerd.auth_method.clone()))),
            istio: config.listen.istio.map(|_| Arc::new(Mesh::istio(config.istio_auth_method.clone()))),
        }
    }

    /// Creates the keys and settings for signing JWT-SVIDs.
    fn svids(&self, opened: &OpenedServer, channels: &Arc<WanChannels>) -> JwtSvidIssuer {
        let server = (opened.identity.datacenter.clone(), opened.identity.node);
        let replica = opened.replica.clone();
        let primary = Arc::new(PrimaryWanClient(channels.clone()));
        let keys = JwtKeys::new(server, self.config.jwt.key_kind, replica, self.keys.jwt(), primary);
        JwtSvidIssuer { keys, issuer: self.config.jwt.issuer.clone() }
    }

    fn peer_discovery(&self, opened: &OpenedServer) -> PeerDiscovery {
        let OpenedServer { identity, transport, clock, .. } = opened;
        PeerDiscovery {
            own: identity.clone(),
            addresses: self.addresses(),
            configured: self.config.server_addresses.iter().map(ToString::to_string).collect(),
            dialer: transport.any_dialer(self.ports.network.clone(), &clock.tls()),
            peers: transport.peers.clone(),
        }
    }

    pub(super) fn addresses(&self) -> Addresses {
        advertised_addresses(&self.config)
    }
}

/// Returns the addresses that a server with this configuration records in the replicated state.
pub fn advertised_addresses(config: &Config) -> Addresses {
    let advertise = &config.advertise;
    let wan = advertise.wan.as_ref().map(ToString::to_string);
    Addresses { raft: advertise.raft.to_string(), grpc: advertise.grpc.to_string(), wan }
}
