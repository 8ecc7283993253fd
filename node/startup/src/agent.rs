//! From a data directory and a token to a running agent, and its end.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use carrack_api::{
    http::{agent_api, agent_api::HostEdge, serve},
    socket::{Socket, callers::CallerProof},
};
use carrack_base::{
    config::agent::{AgentFiles, SocketSettings},
    data_directory::{LocalDirectory, OpenPlace, Place},
    keys::{aws_lc::AwsLcKeyMaker, secret::KeyMaker},
    leaf_files::KeptFiles,
    local_sockets::{LocalSockets, UnixSockets},
    log,
    network::{Listen, Network, Tcp},
    open_files::OpenFiles,
    system::{MachineClock, MachineEntropy},
    telemetry::{labels::Port, metrics::Metrics, traffic::Traffic},
    tls::{
        acceptor::{Acceptor, Limits},
        clock::TlsClock,
        identity::{IdentityError, ServerIdentity},
    },
};
use carrack_daemon::{
    agent::{
        certificate_renewal::OwnCertificateTask,
        data_directory::{AgentDirectory, AgentDirectoryError, AgentIdentity, Contacts},
        file_feed::FileFeed,
        join::{AgentJoinError, join},
        leaf_cache::LeafCache,
        log_limiter::LogLimiter,
        registration,
        remote_leaf_source::AgentSource,
        server_connection::Link,
        state_cache::Followed,
        traffic_report::report,
    },
    server::{enroll::agent_token::AgentTokenText, grpc_client::reason},
};
use carrack_raft::{
    error_chain::chain_of,
    ports::{Entropy, WallClock},
};
use futures::future::BoxFuture;
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;

/// How often it is looked whether this agent has slept, and for what nobody uses any more.
const TICK: Duration = Duration::from_secs(1);
/// The least time between two looks at what is revoked.
const REVOCATIONS_APART: Duration = Duration::from_secs(2);
/// How long the tasks of a stopping agent may take to end.
const STOP_WITHIN: Duration = Duration::from_secs(10);
/// Accepted connections that wait to be served.
const ACCEPTED_MAX: usize = 64;
/// The socket's part of the connections that this process may have open.
const SOCKETS_PART: usize = 4;

/// What an agent needs from the machine. The simulator has its own of each.
#[derive(Clone)]
pub struct AgentPorts {
    /// The machine's clock.
    pub wall_clock: Arc<dyn WallClock>,
    /// Random bytes.
    pub entropy: Arc<dyn Entropy>,
    /// Makes private keys.
    pub key_maker: Arc<dyn KeyMaker>,
    /// Connections.
    pub network: Arc<dyn Network>,
    /// Connections within this host.
    pub sockets: Arc<dyn LocalSockets>,
    /// How many files and connections it may have open.
    pub open_files: OpenFiles,
    /// Where the agent keeps its key.
    pub place: OpenPlace,
}

impl AgentPorts {
    /// Those of a real machine.
    pub fn of_machine() -> Self {
        Self {
            wall_clock: Arc::new(MachineClock),
            entropy: Arc::new(MachineEntropy),
            key_maker: Arc::new(AwsLcKeyMaker),
            network: Arc::new(Tcp),
            sockets: Arc::new(UnixSockets),
            open_files: OpenFiles::of_process(),
            place: Arc::new(|path| Ok(Arc::new(LocalDirectory::open(path)?) as Arc<dyn Place>)),
        }
    }
}

/// How an agent runs.
#[derive(Clone, Debug)]
pub struct AgentOptions {
    /// Where it keeps its key.
    pub data_dir: PathBuf,
    /// Where it answers the workloads of its host; loopback.
    pub http: SocketAddr,
    /// The most connections there; `None`: as many as this program and the system allow.
    pub http_connections: Option<usize>,
    /// Names of this machine, beside its own, by which clients without a token may ask it.
    pub http_names: Vec<String>,
    /// How long it answers by what it knows while no server is heard; `None`: always.
    pub staleness_max: Option<Duration>,
    /// Servers of its datacenter beside those that it has heard of, as `host:port`.
    pub servers: Vec<String>,
    /// With what it joins, the first time.
    pub join: Option<AgentTokenText>,
}

/// An agent could not start.
#[derive(Debug, thiserror::Error)]
pub enum AgentStartError {
    /// Its directory.
    #[error(transparent)]
    Directory(#[from] AgentDirectoryError),
    /// The join.
    #[error(transparent)]
    Join(#[from] AgentJoinError),
    /// It has not joined, and no token was given.
    #[error("the data directory {path} holds no agent yet: make a token with `carrack token agent --node <name>`, and start with --join", path = path.display())]
    NotJoined {
        /// The directory.
        path: PathBuf,
    },
    /// Its certificate.
    #[error("the agent's own certificate cannot be shown")]
    Identity(#[from] IdentityError),
    /// The port.
    #[error("cannot listen on {address}: set --listen-http to another address, or stop what uses this one")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// What the operating system said.
        source: std::io::Error,
    },
    /// The socket.
    #[error("cannot open the socket {} (listen.socket): name another file, or stop what uses this one", path.display())]
    Socket {
        /// Its file.
        path: PathBuf,
        /// What the operating system said.
        source: std::io::Error,
    },
    /// The port is for this machine alone.
    #[error("--listen-http {0} is not on loopback: the answers hold private keys, and are for this machine alone")]
    NotLoopback(SocketAddr),
}

/// A running agent.
pub struct Agent {
    identity: AgentIdentity,
    directory: Arc<AgentDirectory>,
    edge: Arc<HostEdge>,
    stop: watch::Sender<bool>,
    tasks: Mutex<JoinSet<()>>,
}

impl Agent {
    /// Joins if it has not, and runs.
    /// Boxed for the reason that [`crate::Server::start`] gives.
    pub fn start(options: AgentOptions, ports: AgentPorts) -> BoxFuture<'static, Result<Self, AgentStartError>> {
        Box::pin(Self::join_and_run(options, ports))
    }

    /// Whether the servers reject the agent in `data_dir`, because it was removed or another agent took its name.
    pub async fn is_rejected(
        data_dir: &Path,
        servers: Vec<String>,
        ports: &AgentPorts,
    ) -> Result<bool, AgentStartError> {
        let directory = AgentDirectory::open(data_dir, &ports.place)?;
        let Some((_, mut contacts)) = directory.joined()? else { return Ok(false) };
        contacts.servers.extend(servers);
        let identity = Arc::new(ServerIdentity::default());
        identity.show(&directory.credential(&*ports.key_maker)?)?;
        let wall_clock = ports.wall_clock.clone();
        let clock = TlsClock::new(move || wall_clock.now());
        Ok(registration::is_rejected(&contacts, &identity, &ports.network, &clock).await)
    }

    /// Discards the identity and the key in `data_dir`, so that the next start joins as a new agent.
    pub fn reset(data_dir: &Path, ports: &AgentPorts) -> Result<(), AgentStartError> {
        Ok(AgentDirectory::open(data_dir, &ports.place)?.reset(&*ports.key_maker)?)
    }

    async fn join_and_run(options: AgentOptions, ports: AgentPorts) -> Result<Self, AgentStartError> {
        if !options.http.ip().is_loopback() {
            return Err(AgentStartError::NotLoopback(options.http));
        }
        let directory = Arc::new(AgentDirectory::open(&options.data_dir, &ports.place)?);
        let wall_clock = ports.wall_clock.clone();
        let clock = TlsClock::new(move || wall_clock.now());
        let listener = ports.network.listen(options.http).await;
        let listener = listener.map_err(|source| AgentStartError::Listen { address: options.http, source })?;
        let (identity, contacts) = joined(&options, &directory, &ports, &clock).await?;
        let shown = Arc::new(ServerIdentity::default());
        shown.show(&directory.credential(&*ports.key_maker)?)?;
        let followed = Arc::new(Followed::new(ports.wall_clock.clone()));
        let metrics = Arc::new(Metrics::of_agent());
        let link = Link::new(
            ports.network.clone(),
            ports.entropy.clone(),
            clock,
            shown.clone(),
            followed.clone(),
            metrics.clone(),
            contacts.clone(),
        );
        let link = Arc::new(link.of_node(&identity.node, options.servers.clone()));
        let source = AgentSource {
            identity: identity.clone(),
            followed: followed.clone(),
            link: link.clone(),
            key_maker: ports.key_maker.clone(),
            entropy: ports.entropy.clone(),
            issuers: Mutex::default(),
            metrics: metrics.clone(),
            log_limiter: LogLimiter::default(),
        };
        let leaves = Arc::new(LeafCache::new(Arc::new(source), metrics.clone()));
        let edge = Arc::new(HostEdge {
            identity: identity.clone(),
            address: options.http,
            followed: followed.clone(),
            leaves: leaves.clone(),
            metrics: metrics.clone(),
            entropy: ports.entropy.clone(),
            link: link.clone(),
            forwarding: agent_api::forwarding::at_once(),
            http_names: options.http_names.clone(),
            staleness_max: options.staleness_max,
            traffic: Traffic::default(),
        });
        let stop = watch::Sender::new(false);
        let own = OwnCertificateTask {
            identity: identity.clone(),
            directory: directory.clone(),
            shown,
            link: link.clone(),
            followed: followed.clone(),
            key_maker: ports.key_maker.clone(),
            entropy: ports.entropy.clone(),
        };
        let mut tasks = JoinSet::new();
        let work = {
            let (link, leaves, followed, identity) = (link.clone(), leaves, followed, identity.clone());
            let directory = directory.clone();
            async move {
                tokio::join!(
                    link.run(),
                    leaves.keep_fresh(),
                    own.run(),
                    watch_sleep(&link, &followed),
                    follow_bundles(&followed, &leaves, &directory, &identity, contacts),
                    follow_revocations(&followed, &leaves),
                );
            }
        };
        tasks.spawn(until(stop.subscribe(), work));
        let acceptor = Acceptor::plain(Port::Http, Limits::loopback(options.http_connections), edge.metrics.clone());
        serve_http(&edge, listener, acceptor.within(ports.open_files.for_one_port()), &stop, &mut tasks);
        Ok(Self { identity, directory, edge, stop, tasks: Mutex::new(tasks) })
    }

    /// Who it is.
    pub fn identity(&self) -> &AgentIdentity {
        &self.identity
    }

    /// What it knows of the bundle, tokens and intentions.
    pub fn followed(&self) -> &Arc<Followed> {
        &self.edge.followed
    }

    /// The leaves that it keeps.
    pub fn leaves(&self) -> &Arc<LeafCache> {
        &self.edge.leaves
    }

    /// What it answers from.
    pub fn edge(&self) -> &Arc<HostEdge> {
        &self.edge
    }

    /// Keeps leaves in files from now on. What goes wrong is said in the log and in what [`Followed::heard`] gives.
    pub fn keep_files(&self, all: Vec<AgentFiles>, ports: &AgentPorts) {
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        for AgentFiles { files, token_file } in all {
            let (followed, leaves) = (self.edge.followed.clone(), self.edge.leaves.clone());
            let mut feed = FileFeed { service: files.service.clone(), token_file, followed, leaves, given: None };
            let troubles = self.edge.followed.file_troubles().clone();
            let (clock, entropy) = (ports.wall_clock.clone(), ports.entropy.clone());
            let kept = KeptFiles { settings: files, troubles, clock, entropy };
            tasks.spawn(until(self.stop.subscribe(), async move { kept.keep_anyway(&mut feed).await }));
        }
    }

    /// Tells the servers from now on who talks to whom on this host.
    pub fn report_traffic(&self) {
        let edge = self.edge.clone();
        let work = async move { report(&edge.link, &edge.traffic).await };
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).spawn(until(self.stop.subscribe(), work));
    }

    /// Gives the programs of this host their identity from now on.
    pub fn serve_socket(&self, settings: SocketSettings, ports: &AgentPorts) -> Result<(), AgentStartError> {
        let SocketSettings { path, auth_method, bearer_token_file } = settings;
        let method = auth_method.to_string();
        let proof = match bearer_token_file {
            Some(token_file) => CallerProof::Platform { method, token_file },
            None => CallerProof::Kernel { method },
        };
        let share = ports.open_files.part_of(SOCKETS_PART).for_one_port();
        let socket = Socket::open(&*ports.sockets, &path, proof, self.edge.clone(), share);
        let socket = socket.map_err(|source| AgentStartError::Socket { path, source })?;
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).spawn(socket.serve(self.stop.subscribe()));
        Ok(())
    }

    /// Leaves the datacenter after it has been stopped: its servers forget it, and its directory forgets who it was.
    pub async fn leave(&self) {
        let left = match self.edge.link.leave().await {
            Ok(()) => self.directory.forget().map_err(|error| chain_of(&error)),
            Err(status) => Err(reason(&status)),
        };
        if let Err(error) = left {
            let node = &self.identity.node;
            log::warn!(%error, "this agent has not left its datacenter: `carrack agent remove {node}` does that for it");
        }
    }

    /// Ends it.
    pub async fn stop(&self) {
        self.stop.send_replace(true);
        let mut tasks = std::mem::take(&mut *self.tasks.lock().unwrap_or_else(PoisonError::into_inner));
        let ended = async { while tasks.join_next().await.is_some() {} };
        if timeout(STOP_WITHIN, ended).await.is_err() {
            log::warn!("the agent's tasks did not end in time");
        }
    }
}

async fn joined(
    options: &AgentOptions,
    directory: &AgentDirectory,
    ports: &AgentPorts,
    clock: &TlsClock,
) -> Result<(AgentIdentity, Contacts), AgentStartError> {
    match (directory.joined()?, &options.join) {
        // A supervisor gives the same command line at each start.
        (Some(joined), token) => {
            if let Some(token) = token.as_ref().filter(|token| token.node != joined.0.node) {
                let path = options.data_dir.display();
                log::warn!(
                    "this agent continues as `{}`, to which the data directory {path} belongs; the join token in the command line is for \
                     `{}`, and is not \
                     used: for that name, start it with an empty data directory",
                    joined.0.node,
                    token.node
                );
            }
            Ok(joined)
        }
        (None, None) => Err(AgentStartError::NotJoined { path: options.data_dir.clone() }),
        (None, Some(token)) => Ok(join(token, directory, &*ports.key_maker, &ports.network, clock).await?),
    }
}

fn serve_http(
    edge: &Arc<HostEdge>,
    listener: Box<dyn Listen>,
    acceptor: Acceptor,
    stop: &watch::Sender<bool>,
    tasks: &mut JoinSet<()>,
) {
    let (accepted, connections) = mpsc::channel(ACCEPTED_MAX);
    tasks.spawn(acceptor.run(listener, accepted));
    tasks.spawn(serve::serve(agent_api::router(edge), ReceiverStream::new(connections), stop.subscribe()));
}

async fn until(mut stopped: watch::Receiver<bool>, work: impl Future<Output = ()>) {
    tokio::select! {
        () = work => {}
        // An error means that the agent itself is gone: that is an end too.
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Notices by the clock that this process was stopped or its machine suspended.
async fn watch_sleep(link: &Link, followed: &Followed) {
    loop {
        if followed.is_awake() {
            log::warn!(
                "this agent has slept, or the clock was set forward: it fetches the bundle before it serves anything"
            );
            link.sleep_is_over();
        }
        followed.leave_idle();
        sleep(TICK).await;
    }
}

/// Leaves that are revoked are renewed at once.
async fn follow_revocations(followed: &Followed, leaves: &LeafCache) {
    loop {
        // What a server cannot tell is asked for again after a pause, and so is what no leaf needs yet.
        sleep(REVOCATIONS_APART).await;
        if !leaves.is_empty() {
            followed.revocations_change(|| leaves.look_again()).await;
        }
    }
}

/// A new bundle: leaves move to its active root at once, and where the servers are is kept for the next start.
async fn follow_bundles(
    followed: &Followed,
    leaves: &LeafCache,
    directory: &AgentDirectory,
    identity: &AgentIdentity,
    mut kept: Contacts,
) {
    let mut bundles = followed.bundles();
    while bundles.changed().await.is_ok() {
        leaves.look_again();
        let Some(bundle) = bundles.borrow_and_update().clone() else { continue };
        let contacts =
            Contacts { servers: bundle.told.servers.clone(), server_roots: bundle.told.server_roots.clone() };
        if contacts == kept {
            continue;
        }
        match directory.keep(identity, &contacts) {
            Ok(()) => kept = contacts,
            // With a full disk, say: it goes on, and tries again with the next bundle.
            Err(error) => {
                log::warn!(error = %chain_of(&error), "where the servers are is not kept for the next start");
            }
        }
    }
}
