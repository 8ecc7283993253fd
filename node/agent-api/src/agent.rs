//! Starts an agent from a data directory and an optional join token, and stops it.

use std::{
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use carrack_agent::{
    catalog::{Registry, report_instances},
    certificate_renewal::{CertificateRenewalTask, initial_https_problem},
    crl_report::report_crl_subscribers,
    data_directory::{AgentDirectory, AgentDirectoryError, AgentIdentity, ServerContacts},
    enroll::agent_token::AgentTokenText,
    file_feed::FileFeed,
    join::{AgentJoinError, join},
    leaf_cache::LeafCache,
    registration::{self, KeyStatus},
    remote_leaf_source::RemoteLeafSource,
    server_connection::{AgentRejected, ServerLink},
    services::{CheckTargets, Services},
    state_cache::StateCache,
    traffic_report::report,
    trust_report::report_loaded_trust,
};
use carrack_authority::{
    cluster::agent_settings::SettingValue, id::FeatureLevel, x509::signature_cache::SignatureCache,
};
use carrack_base::{
    config::{
        agent::{AgentFiles, DefinitionSource, SocketSettings},
        networks::Networks,
    },
    data_directory::{LocalDirectory, OpenStorageBackend, StorageBackend},
    grpc_client::failure_reason,
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory},
    leaf_files::LeafFileWriter,
    local_sockets::{LocalSockets, UnixSockets},
    log,
    log_limiter::LogLimiter,
    network::{Listen, Network, Tcp},
    open_files::OpenFileLimit,
    system::{SystemClock, SystemEntropy},
    telemetry::{labels::Port, metrics::Metrics, traffic::Traffic},
    tls::{
        acceptor::{Acceptor, ConnectionLimits},
        client::Alpn,
        clock::TlsClock,
        identity::{IdentityError, ServerIdentity},
    },
};
use carrack_http::{
    listen::{ListenError, accept, bind, bind_optional},
    serve,
};
use carrack_ports::{Entropy, WallClock, error_chain::format_chain};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::Code;

use crate::{
    http::{self as agent_api, AgentApiState},
    socket::{Socket, SocketLogins, callers::CallerAuthentication},
};

/// The interval for detecting that the agent was suspended, and for dropping idle subscriptions.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before the agent retries a failed write of its revocations.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(60);
/// The minimum interval between checks of the revocation list.
const REVOCATION_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a starting agent waits for the certificate of `listen.https`. Its clients wait in the backlog meanwhile.
const HTTPS_CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping agent waits for its tasks to finish.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// The process's open file limit is divided by this number to get the share that `listen.metrics` may use.
const METRICS_SHARE_DIVISOR: usize = 16;
/// The process's open file limit is divided by this number to get the share that the agent's Unix socket may use.
const SOCKET_SHARE_DIVISOR: usize = 4;

/// The interfaces through which an agent accesses its host. The simulator substitutes its own implementation of each.
#[derive(Clone)]
pub struct AgentPorts {
    pub wall_clock: Arc<dyn WallClock>,
    pub entropy: Arc<dyn Entropy>,
    /// Generates private keys.
    pub key_factory: Arc<dyn KeyFactory>,
    /// Opens and accepts network connections.
    pub network: Arc<dyn Network>,
    /// Accepts Unix socket connections.
    pub sockets: Arc<dyn LocalSockets>,
    /// The limit on open files and connections.
    pub open_files: OpenFileLimit,
    /// Opens the data directory, which holds the agent's key.
    pub open_storage: OpenStorageBackend,
    /// The feature level that the agent reports. The simulator lowers it to stand in for an older release.
    pub supports: FeatureLevel,
}

impl AgentPorts {
    /// Returns the production implementations, which use the real host.
    pub fn for_host() -> Self {
        Self {
            wall_clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy),
            key_factory: Arc::new(AwsLcKeyFactory),
            network: Arc::new(Tcp),
            sockets: Arc::new(UnixSockets),
            open_files: OpenFileLimit::for_process(),
            open_storage: Arc::new(|path| Ok(Arc::new(LocalDirectory::open(path)?) as Arc<dyn StorageBackend>)),
            supports: FeatureLevel::SUPPORTED,
        }
    }
}

/// The settings of an agent.
#[derive(Clone, Debug)]
pub struct AgentOptions {
    /// The directory that holds the agent's key and identity.
    pub data_dir: PathBuf,
    /// The loopback address of the HTTP API for the workloads on this host.
    pub http: Option<SocketAddr>,
    /// The loopback address of the same API over TLS.
    pub https: Option<SocketAddr>,
    /// The maximum number of HTTP connections. `None` allows as many as carrack's and the system's limits permit.
    pub http_connections: Option<usize>,
    /// Additional host names that clients without a token may use in the HTTP `Host` header.
    pub http_names: Vec<String>,
    /// The maximum number of concurrent blocking queries that the agent forwards.
    pub blocking_queries_max: usize,
    /// The values from the agent's own configuration for settings that the servers can also distribute.
    pub settings: Vec<SettingValue>,
    /// Server addresses, as `host:port`, to use in addition to the ones that the agent has discovered.
    pub servers: Vec<String>,
    /// The node's address in the catalog. `None` means the local address of the connection to a server.
    pub advertise_address: Option<IpAddr>,
    /// The networks that health checks may connect to, besides the agent's own host.
    pub check_networks: Networks,
    /// The token with which the agent joins on its first start.
    pub join: Option<AgentTokenText>,
}

/// The reason why an agent could not start.
#[derive(Debug, thiserror::Error)]
pub enum AgentStartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Directory(#[from] AgentDirectoryError),
    /// Joining the datacenter failed.
    #[error(transparent)]
    Join(#[from] AgentJoinError),
    /// The agent has not joined yet, and no token was given.
    #[error("this agent has not joined a datacenter yet (the data directory {path} has no agent identity): create a \
        token with `carrack token agent --node <name>`, and start the agent with --join", path = path.display())]
    NotJoined { path: PathBuf },
    /// The agent's certificate cannot be loaded for TLS.
    #[error("cannot load the agent's own certificate for TLS")]
    Identity(#[from] IdentityError),
    /// The HTTP listener cannot be opened.
    #[error(
        "cannot listen on {address}: set --listen-http to another address, or stop the process that is using the \
     address"
    )]
    Listen { address: SocketAddr, source: std::io::Error },
    #[error(transparent)]
    OtherListener(#[from] ListenError),
    /// The Unix socket cannot be opened.
    #[error("cannot open the socket {} (listen.socket): choose another path, or stop the process that is using the \
        socket", path.display())]
    Socket { path: PathBuf, source: std::io::Error },
    /// An address of the API is not a loopback address.
    #[error(
        "the API's address {0} is not a loopback address: responses contain private keys, so the agent serves only \
         clients on this machine"
    )]
    NotLoopback(SocketAddr),
}

/// A running agent.
pub struct Agent {
    identity: AgentIdentity,
    directory: Arc<AgentDirectory>,
    api_state: Arc<AgentApiState>,
    stop: watch::Sender<bool>,
    tasks: Mutex<JoinSet<()>>,
    socket_logins: Mutex<Option<SocketLogins>>,
}

impl Agent {
    /// Starts the agent, and first joins the datacenter if the agent has not joined yet. The future is boxed for the
    /// same reason as in `carrack_startup::Server::start`.
    pub fn start(options: AgentOptions, ports: AgentPorts) -> BoxFuture<'static, Result<Self, AgentStartError>> {
        Box::pin(Self::join_and_run(options, ports))
    }

    /// Returns whether the servers reject the agent in `data_dir`, because it was removed or another agent took its
    /// name.
    pub async fn is_rejected(
        data_dir: &Path,
        servers: Vec<String>,
        ports: &AgentPorts,
    ) -> Result<bool, AgentStartError> {
        Ok(Self::probe_key(data_dir, servers, ports).await? == Some(KeyStatus::Rejected))
    }

    /// Presents the key in `data_dir` to the servers. Returns `None` if the agent has not joined.
    pub async fn probe_key(
        data_dir: &Path,
        servers: Vec<String>,
        ports: &AgentPorts,
    ) -> Result<Option<KeyStatus>, AgentStartError> {
        let directory = AgentDirectory::open(data_dir, &ports.open_storage)?;
        let Some((_, mut contacts)) = directory.joined()? else { return Ok(None) };
        contacts.servers.extend(servers);

        let identity = Arc::new(ServerIdentity::default());
        identity.set_credential(&directory.credential(&*ports.key_factory)?)?;
        let wall_clock = ports.wall_clock.clone();
        let clock = TlsClock::new(move || wall_clock.now());

        Ok(Some(registration::probe_key(&contacts, &identity, &ports.network, &clock).await))
    }

    /// Discards the identity and the key in `data_dir`, so that the next start joins as a new agent.
    pub fn reset(data_dir: &Path, ports: &AgentPorts) -> Result<(), AgentStartError> {
        Ok(AgentDirectory::open(data_dir, &ports.open_storage)?.reset(&*ports.key_factory)?)
    }

    /// Deletes a pod agent's stored login from `data_dir`, so that no later start resumes it.
    pub fn forget_login(data_dir: &Path, ports: &AgentPorts) -> Result<(), AgentStartError> {
        let deleted = AgentDirectory::open(data_dir, &ports.open_storage)?.login_file().delete();

        let what = "delete the stored login in";
        Ok(deleted.map_err(|source| AgentDirectoryError::Io { what, path: data_dir.into(), source })?)
    }

    async fn join_and_run(options: AgentOptions, ports: AgentPorts) -> Result<Self, AgentStartError> {
        if let Some(address) = options.https.into_iter().chain(options.http).find(|address| !address.ip().is_loopback())
        {
            return Err(AgentStartError::NotLoopback(address));
        }

        let directory = Arc::new(AgentDirectory::open(&options.data_dir, &ports.open_storage)?);
        let wall_clock = ports.wall_clock.clone();
        let clock = TlsClock::new(move || wall_clock.now());

        let listener = bind_http(&*ports.network, options.http).await?;
        let https_listener = bind_optional(&*ports.network, Port::Https, options.https).await?;

        let (identity, contacts) = load_or_join(&options, &directory, &ports, &clock).await?;
        let tls_identity = Arc::new(ServerIdentity::default());
        tls_identity.set_credential(&directory.credential(&*ports.key_factory)?)?;

        let state_cache = Arc::new(StateCache::new(ports.wall_clock.clone(), directory.revocations()?));
        for value in &options.settings {
            state_cache.settings().set_local(value.setting(), Some(value.clone()));
        }

        let pod_state_file = directory.pod_state_file();
        pod_state_file.restore(state_cache.own_pod());

        let metrics = Arc::new(Metrics::for_agent());
        let https_problem = options.https.map(|_| initial_https_problem(&tls_identity));
        let link = ServerLink::new(
            ports.network.clone(),
            ports.entropy.clone(),
            clock.clone(),
            tls_identity.clone(),
            state_cache.clone(),
            metrics.clone(),
            contacts.clone(),
        );
        let link = Arc::new(link.with_node(&identity.node, options.servers.clone()).with_level(ports.supports));

        let source = RemoteLeafSource {
            identity: identity.clone(),
            state_cache: state_cache.clone(),
            link: link.clone(),
            key_factory: ports.key_factory.clone(),
            entropy: ports.entropy.clone(),
            issuers: Mutex::default(),
            signatures: Default::default(),
            metrics: metrics.clone(),
            log_limiter: LogLimiter::default(),
        };
        let leaves = Arc::new(LeafCache::new(Arc::new(source), metrics.clone()));

        let registry = Registry::default();
        let services = Arc::new(Services::restore(
            directory.registration_files(),
            registry.clone(),
            state_cache.clone(),
            ports.network.clone(),
            CheckTargets { advertise_address: options.advertise_address, networks: options.check_networks.clone() },
            ports.open_files,
        ));

        let api_state = Arc::new(AgentApiState {
            identity: identity.clone(),
            address: options.http.or(options.https),
            state_cache: state_cache.clone(),
            leaves: leaves.clone(),
            registry,
            services: services.clone(),
            metrics: metrics.clone(),
            entropy: ports.entropy.clone(),
            link: link.clone(),
            forwarding: agent_api::forwarding::concurrency_limits(options.blocking_queries_max),
            http_names: options.http_names.clone(),
            traffic: Traffic::default(),
            signatures: SignatureCache::default(),
            https_problem: https_problem.clone(),
        });

        let stop = watch::Sender::new(false);
        let certificate_renewal = CertificateRenewalTask {
            identity: identity.clone(),
            directory: directory.clone(),
            tls_identity: tls_identity.clone(),
            https_problem,
            link: link.clone(),
            state_cache: state_cache.clone(),
            key_factory: ports.key_factory.clone(),
            entropy: ports.entropy.clone(),
        };

        let mut tasks = JoinSet::new();
        let work = {
            let link = link.clone();
            let identity = identity.clone();
            let directory = directory.clone();
            let registry = api_state.registry.clone();
            let entropy = ports.entropy.clone();
            async move {
                tokio::join!(
                    link.run(),
                    leaves.run_renewals(),
                    certificate_renewal.run(),
                    report_crl_subscribers(&link, &state_cache),
                    report_loaded_trust(&state_cache, &leaves),
                    report_instances(&registry, &link, &state_cache, &*entropy, options.advertise_address),
                    services.run(),
                    detect_suspension(&link, &state_cache),
                    watch_bundles(&state_cache, &leaves, &directory, &identity, contacts),
                    watch_revocations(&state_cache, &leaves),
                    save_revocations(&state_cache, &directory),
                    pod_state_file.save_changes(state_cache.own_pod()),
                );
            }
        };
        tasks.spawn(run_until_stopped(stop.subscribe(), work));

        let limits = ConnectionLimits::loopback(options.http_connections);
        let quota = ports.open_files.divide_by(1 + usize::from(options.https.is_some())).for_one_port();
        let mut serve_api = |acceptor: Acceptor, listener| {
            let accepted = accept(acceptor.with_fd_quota(quota.clone()), listener, &mut tasks);
            let router = agent_api::router(&api_state);
            tasks.spawn(serve::serve(router, accepted, stop.subscribe(), api_state.entropy.clone()));
        };

        if let Some(listener) = listener {
            serve_api(Acceptor::plain(Port::Http, limits, metrics.clone()), listener);
        }
        if let Some((listener, problem)) = https_listener.zip(api_state.https_problem.as_ref()) {
            // After the timeout, `/readyz` and the log report why the certificate is missing.
            let _ = timeout(HTTPS_CERTIFICATE_TIMEOUT, problem.subscribe().wait_for(Option::is_none)).await;
            serve_api(
                Acceptor::public(Port::Https, tls_identity, &clock, Alpn::Http2OrHttp1, limits, metrics),
                listener,
            );
        }

        Ok(Self { identity, directory, api_state, stop, tasks: Mutex::new(tasks), socket_logins: Mutex::default() })
    }

    pub fn identity(&self) -> &AgentIdentity {
        &self.identity
    }

    /// Returns the agent's cache of the trust bundle, tokens and intentions.
    pub fn state_cache(&self) -> &Arc<StateCache> {
        &self.api_state.state_cache
    }

    /// Returns the agent's cache of leaf certificates.
    pub fn leaves(&self) -> &Arc<LeafCache> {
        &self.api_state.leaves
    }

    /// Returns the state that the agent's API handlers share.
    pub fn api_state(&self) -> &Arc<AgentApiState> {
        &self.api_state
    }

    /// Starts tasks that write leaves to files and keep them renewed. Errors are logged, and reported by
    /// [`StateCache::last_contact`].
    pub fn start_leaf_files(&self, configured_files: Vec<AgentFiles>, ports: &AgentPorts) {
        let mut tasks = self.tasks.lock();
        for AgentFiles { files, token_file } in configured_files {
            let state_cache = self.api_state.state_cache.clone();
            let leaves = self.api_state.leaves.clone();
            let mut feed =
                FileFeed { service: files.service.clone(), token_file, state_cache, leaves, last_returned: None };

            let problems = self.api_state.state_cache.file_errors().clone();
            let clock = ports.wall_clock.clone();
            let entropy = ports.entropy.clone();
            let crls = self.api_state.state_cache.crls().clone();
            let programs = self.api_state.state_cache.programs().clone();
            let writer = LeafFileWriter { settings: files, problems, crls, programs, clock, entropy };
            tasks.spawn(run_until_stopped(self.stop.subscribe(), async move { writer.run_forever(&mut feed).await }));
        }
    }

    /// Starts a task that registers the services in definition files.
    pub fn load_definitions(&self, source: Option<DefinitionSource>) {
        let services = self.api_state.services.clone();
        let work = async move { services.follow_definitions(source).await };
        self.tasks.lock().spawn(run_until_stopped(self.stop.subscribe(), work));
    }

    /// Makes that task read the files again.
    pub fn reload_definitions(&self) {
        self.api_state.services.reload_definitions();
    }

    /// Starts a task that reports this host's service-to-service traffic to the servers.
    pub fn report_traffic(&self) {
        let api_state = self.api_state.clone();
        let work =
            async move { report(&api_state.link, &api_state.traffic, api_state.state_cache.live_traffic()).await };
        self.tasks.lock().spawn(run_until_stopped(self.stop.subscribe(), work));
    }

    /// Starts serving workload identities to local programs on the agent's Unix socket.
    pub fn serve_socket(&self, settings: SocketSettings, ports: &AgentPorts) -> Result<(), AgentStartError> {
        let SocketSettings {
            path,
            auth_method,
            bearer_token_file,
            is_sidecar,
            pod_auth_method,
            identifies_units,
            allowed_cgroups,
        } = settings;
        let method = auth_method.to_string();
        let pod_method = pod_auth_method.map(|name| name.to_string());
        let authentication = match bearer_token_file {
            Some(token_file) => CallerAuthentication::Platform { method, token_file, is_sidecar },
            None => CallerAuthentication::Kernel { method, pod_method, identifies_units, allowed_cgroups },
        };

        let fd_quota = ports.open_files.divide_by(SOCKET_SHARE_DIVISOR).for_one_port();
        let login_file = self.directory.login_file();
        let socket = Socket::open(&*ports.sockets, &path, authentication, self.api_state.clone(), login_file, fd_quota);
        let socket = socket.map_err(|source| AgentStartError::Socket { path, source })?;

        *self.socket_logins.lock() = Some(socket.logins());
        self.tasks.lock().spawn(socket.serve(self.stop.subscribe()));
        Ok(())
    }

    /// Starts serving metrics and health checks to other hosts.
    pub async fn serve_metrics(&self, address: SocketAddr, ports: &AgentPorts) -> Result<(), AgentStartError> {
        let listener = bind(&*ports.network, Port::Metrics, address).await?;
        let acceptor = Acceptor::plain(Port::Metrics, ConnectionLimits::HTTP, self.api_state.metrics.clone());
        let acceptor = acceptor.with_fd_quota(ports.open_files.divide_by(METRICS_SHARE_DIVISOR).for_one_port());

        let mut tasks = self.tasks.lock();
        let accepted = accept(acceptor, listener, &mut tasks);
        tasks.spawn(serve::serve(
            agent_api::monitoring_router(&self.api_state),
            accepted,
            self.stop.subscribe(),
            self.api_state.entropy.clone(),
        ));
        Ok(())
    }

    /// Waits until the agent cannot reconnect without joining again.
    pub async fn wait_for_rejection(&self) -> AgentRejected {
        self.api_state.link.wait_for_rejection().await
    }

    /// Logs the stopped agent out, deregisters it, and deletes its identity from the data directory.
    pub async fn leave(&self) {
        let logins = self.socket_logins.lock().take();
        let secrets = logins.map(|logins| logins.secrets()).unwrap_or_default();

        let left = match self.api_state.link.leave(&secrets).await {
            Ok(()) => self.directory.delete_identity().map_err(|error| format_chain(&error)),
            // A removal would also disconnect the other process with this key.
            Err(status) if status.code() == Code::Aborted => {
                log::warn!(error = status.message(), "this agent has not left its datacenter");
                return;
            }
            Err(status) => Err(failure_reason(&status)),
        };
        if let Err(error) = left {
            let node = &self.identity.node;
            log::warn!(%error, "this agent could not leave its datacenter: remove it with `carrack agent remove {node}`");
        }
    }

    /// Stops the agent, and waits a limited time for its tasks to finish.
    pub async fn stop(&self) {
        self.api_state.registry.close();
        self.stop.send_replace(true);

        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        let all_finished = async { while tasks.join_next().await.is_some() {} };
        if timeout(STOP_TIMEOUT, all_finished).await.is_err() {
            log::warn!("the agent's tasks did not stop in time");
        }
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // The tasks stop in any order, so the reporter could otherwise observe the socket's streams closing.
        self.api_state.registry.close();
    }
}

async fn bind_http(
    network: &dyn Network,
    address: Option<SocketAddr>,
) -> Result<Option<Box<dyn Listen>>, AgentStartError> {
    let Some(address) = address else { return Ok(None) };
    network.listen(address).await.map(Some).map_err(|source| AgentStartError::Listen { address, source })
}

async fn load_or_join(
    options: &AgentOptions,
    directory: &AgentDirectory,
    ports: &AgentPorts,
    clock: &TlsClock,
) -> Result<(AgentIdentity, ServerContacts), AgentStartError> {
    match (directory.joined()?, &options.join) {
        (Some(joined), Some(token)) if is_reattachment(&joined, token) => {
            match join(token, directory, &*ports.key_factory, &ports.network, clock).await {
                Ok(rejoined) => {
                    log::warn!("this agent has joined again with the token, and no longer trusts its former servers");
                    Ok(rejoined)
                }
                Err(error @ AgentJoinError::Directory(_)) => Err(error.into()),
                Err(error) => {
                    log::warn!(%error, "cannot join again with the token; this agent continues with its current \
                        servers");
                    Ok(joined)
                }
            }
        }
        // A token is not an error here, because a supervisor passes the same command line on every start.
        (Some(joined), token) => {
            if let Some(token) = token.as_ref().filter(|token| token.node != joined.0.node) {
                let path = options.data_dir.display();
                log::warn!(
                    "this agent continues as `{}`, the identity in the data directory {path}; the join token in the \
                     command line is for `{}` and is ignored: to join under that name, start the agent with an empty \
                     data directory",
                    joined.0.node,
                    token.node
                );
            }
            Ok(joined)
        }
        (None, None) => Err(AgentStartError::NotJoined { path: options.data_dir.clone() }),
        (None, Some(token)) => Ok(join(token, directory, &*ports.key_factory, &ports.network, clock).await?),
    }
}

/// Returns whether `token` is for this agent, and comes from a server CA root that the agent does not know. That is the
/// case after the datacenter was rebuilt or recovered.
fn is_reattachment((identity, contacts): &(AgentIdentity, ServerContacts), token: &AgentTokenText) -> bool {
    (&token.node, &token.datacenter, &token.trust_domain)
        == (&identity.node, &identity.datacenter, &identity.trust_domain)
        && contacts.server_roots.iter().all(|root| root.digest() != token.pin)
}

async fn run_until_stopped(mut stopped: watch::Receiver<bool>, work: impl Future<Output = ()>) {
    tokio::select! {
        () = work => {}
        // An error means that the agent was dropped, which also counts as a stop.
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Uses the wall clock to detect that this process was paused or its machine was suspended.
async fn detect_suspension(link: &ServerLink, state_cache: &StateCache) {
    loop {
        if state_cache.detect_suspend() {
            log::warn!(
                "this agent was suspended, or the clock jumped forward: the agent will fetch the trust bundle \
                 again before it serves any request"
            );
            link.resync_after_suspend();
        }
        state_cache.unsubscribe_idle();
        sleep(HOUSEKEEPING_INTERVAL).await;
    }
}

/// Renews cached leaves as soon as they are revoked.
async fn watch_revocations(state_cache: &StateCache, leaves: &LeafCache) {
    loop {
        // The delay paces retries while the server cannot send the revocation list, and polling while no leaf is
        // cached.
        sleep(REVOCATION_CHECK_INTERVAL).await;
        if !leaves.is_empty() {
            state_cache.wait_for_revocation_change(|| leaves.wake()).await;
        }
    }
}

/// Stores the revocations for the next start whenever they change.
async fn save_revocations(state_cache: &StateCache, directory: &AgentDirectory) {
    let mut revocations = state_cache.known_revocations();
    let mut saved = revocations.borrow().clone();

    while revocations.changed().await.is_ok() {
        let known = revocations.borrow_and_update().clone();
        if known == saved {
            continue;
        }

        match directory.save_revocations(&known) {
            Ok(()) => saved = known,
            Err(error) => {
                log::warn!(error = %format_chain(&error), "cannot save the revocations for the next start; retrying");
                sleep(SAVE_RETRY_DELAY).await;
                revocations.mark_changed();
            }
        }
    }
}

/// Handles each new trust bundle: renews leaves under its active root immediately, and saves the server addresses for
/// the next start.
async fn watch_bundles(
    state_cache: &StateCache,
    leaves: &LeafCache,
    directory: &AgentDirectory,
    identity: &AgentIdentity,
    mut saved: ServerContacts,
) {
    let mut bundles = state_cache.bundles();
    while bundles.changed().await.is_ok() {
        leaves.wake();

        let Some(bundle) = bundles.borrow_and_update().clone() else { continue };
        let contacts =
            ServerContacts { servers: bundle.update.servers.clone(), server_roots: bundle.update.server_roots.clone() };
        if contacts == saved {
            continue;
        }

        match directory.save(identity, &contacts) {
            Ok(()) => saved = contacts,
            // The disk may be full, for example. Keep running, and retry with the next bundle.
            Err(error) => {
                log::warn!(error = %format_chain(&error), "cannot save the addresses of the servers for the next start");
            }
        }
    }
}
