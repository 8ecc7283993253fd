//! A simulated server host. It owns the disk and clock, which survive restarts, and runs the server process.

mod key_encryption;
mod takeover;

use std::{
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use carrack_authority::{
    id::{FeatureLevel, NodeId},
    time::Timestamp,
};
use carrack_base::{
    config::Config,
    data_directory::{DataDirectory, DirectoryState, StorageBackend},
    open_files::OpenFileLimit,
    tls::tap::TapFactory,
};
use carrack_keys::{pool::InlineExecutor, server_keys::TlsKey};
use carrack_ports::{Workers, error_chain::format_chain};
use carrack_proto::stored::{
    self, Kind as StoredKind,
    v1::{HighWater, LogId},
};
use carrack_raft::{engine::Slot, ports::FatalHook};
use carrack_server::{
    ServerPorts,
    context::ServerContext,
    enroll::{federation_token::FederationTokenText, join_token::JoinTokenText},
    keys::ServerCaKey,
};
use carrack_startup::{Server as Node, StartMode};
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::{
    clock::HostClock, data_directory::DiskDataDirectory, kubernetes::SimulatedApiServers, network::SimulatedNetwork,
    shared::RunContext,
};
use crate::{
    crypto::{
        entropy::{ProcessIncarnation, SeededEntropy},
        external_provider::SimulatedExternalProvider,
        failing::{FailingKeyFactory, FailingSwitch},
        keys::SeededKeyFactory,
        prefilter::SecretPrefilter,
        registry::KeyRegistry,
        sealer::SeededSealer,
    },
    disk::{Disk, POWER_FAILURE},
    invariants::{
        Observer,
        observations::{Observation, PeerTraffic},
    },
    trace::{EventDetail, Kind, ProcessLifecycle},
};

/// The host of a simulated server, whether or not the server is running.
pub struct Server {
    /// The index of the server's datacenter.
    pub datacenter: usize,
    /// The server's name within its datacenter.
    pub name: String,
    /// The host name on the simulated network.
    pub host: String,
    /// The host's disk.
    pub disk: Disk,
    /// The host's wall clock.
    pub clock: HostClock,
    /// The switch that makes the server's signing operations fail.
    pub signing: FailingSwitch,
    config: Config,
    process: Mutex<Process>,
}

/// The keys that an attacker on a running server can use.
#[derive(Clone)]
pub(crate) struct StolenKeys {
    pub(crate) tls: TlsKey,
    pub(crate) server_ca: ServerCaKey,
}

/// The state of a server's process.
#[derive(Default)]
struct Process {
    first_start: Option<FirstStart>,
    starts: u32,
    context: Option<Arc<ServerContext>>,
    keys: Option<StolenKeys>,
    stop: Option<oneshot::Sender<()>>,
    work: Option<mpsc::Sender<Work>>,
    phase: Phase,
    node: Option<NodeId>,
    condition: ServerCondition,
    takeover: takeover::Arguments,
    wrapping_keys: key_encryption::WrappingKeys,
}

/// The simulator's record of a server's membership, disk damage and installed release, kept across restarts.
#[derive(Clone, Copy, Debug, Default)]
struct ServerCondition {
    /// The operator has added the server and has not removed it.
    belongs: bool,
    /// A fault has damaged the server's disk.
    is_damaged: bool,
    /// The server has lost durable Raft state, so it must not serve under its old ID.
    has_lost_durable_state: bool,
    /// The last log index of the outdated disk image that was restored on this server, if any.
    copy_ends_at: Option<u64>,
    /// Whether the operator is about to rejoin the server under a new node ID.
    is_rejoining: bool,
    /// When the server's join token expires, in cluster time. `None` if unknown.
    join_token_expires_at: Option<Timestamp>,
    /// Whether the server is one of those whose faults are repaired at the end of the run. The others stay down.
    is_core: bool,
    /// The feature level that the installed release supports. `None` means the newest release.
    release: Option<FeatureLevel>,
}

/// The way a server with an empty data directory starts: by bootstrapping a datacenter or by joining one.
#[derive(Clone, Debug)]
enum FirstStart {
    Bootstrap,
    Form(std::path::PathBuf),
    BootstrapSecondary(FederationTokenText),
    Join(JoinTokenText),
}

/// A task to run inside a server's process.
type Work = Box<dyn FnOnce(Arc<ServerContext>) -> BoxFuture<'static, ()> + Send>;

/// Substrings that identify the error messages of injected disk faults.
const DISK_FAULT_MESSAGES: [&str; 3] = ["the disk fails to", "no room for", POWER_FAILURE];

/// The end of the fatal error of a server whose release is too old for the data that it received.
const NEEDS_NEWER_RELEASE: &str = "start a newer one";
/// Part of the fatal error of a server that cannot serialize its state.
const NOT_ENCODED: &str = "cannot be encoded";
/// The capacity of a server's queue of simulator tasks.
const WORK_MAX: usize = 256;

/// The lifecycle state of a simulated process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// No process is running.
    #[default]
    Off,
    /// The process is starting.
    Starting,
    /// The process is serving requests.
    Running,
    /// The process refused to start, with this error.
    Refused(String),
    /// The process exited with this fatal error.
    Fatal(String),
}

impl Server {
    /// Creates the host of a server that has never run.
    pub fn new(datacenter: usize, name: &str, host: &str, disk: Disk, clock: HostClock, config: Config) -> Self {
        Self {
            datacenter,
            name: name.into(),
            host: host.into(),
            disk,
            clock,
            signing: FailingSwitch::default(),
            config,
            process: Mutex::default(),
        }
    }

    /// Makes the server bootstrap its datacenter on its first start.
    pub fn will_bootstrap(&self) {
        let mut process = self.process();
        process.first_start = Some(FirstStart::Bootstrap);
        process.condition.belongs = true;
    }

    /// Makes the server bootstrap a secondary on its first start, and join the primary with `token`.
    pub fn will_join_primary(&self, token: FederationTokenText) {
        let mut process = self.process();
        process.first_start = Some(FirstStart::BootstrapSecondary(token));
        process.condition.belongs = true;
    }

    /// Sets the token with which the server joins when it next starts with an empty data directory. `expires_at` is the
    /// token's expiry in cluster time.
    pub fn will_join(&self, token: JoinTokenText, expires_at: Option<Timestamp>) {
        let mut process = self.process();
        process.first_start = Some(FirstStart::Join(token));
        process.phase = Phase::Off;
        process.condition = ServerCondition {
            belongs: true,
            is_core: process.condition.is_core,
            release: process.condition.release,
            join_token_expires_at: expires_at,
            ..ServerCondition::default()
        };
    }

    /// Records that the operator is removing the server.
    pub fn leaves(&self) {
        self.process().condition.belongs = false;
    }

    /// Whether the operator has added the server and has not removed it.
    pub fn belongs(&self) -> bool {
        self.process().condition.belongs
    }

    /// Whether a fault has damaged the server's disk since it joined.
    pub fn is_damaged(&self) -> bool {
        self.process().condition.is_damaged
    }

    /// Records whether a fault has damaged the server's disk.
    pub fn set_damaged(&self, is_damaged: bool) {
        self.process().condition.is_damaged = is_damaged;
    }

    /// Records that the server has lost durable Raft state.
    pub fn set_lost_durable_state(&self) {
        self.process().condition.has_lost_durable_state = true;
    }

    /// Records that the server's disk was restored from an outdated image whose Raft log ends at index `ends_at`.
    pub fn set_copy(&self, ends_at: Option<u64>) {
        self.process().condition.copy_ends_at = Some(ends_at.unwrap_or_default());
    }

    /// Returns the last log index of the outdated disk image that was restored on this server, if any.
    pub fn copy_ends_at(&self) -> Option<u64> {
        self.process().condition.copy_ends_at
    }

    /// Whether the server runs from an outdated disk image and reports that its peers reject it.
    pub fn is_refused_copy(&self) -> bool {
        let is_refused = |context: Arc<ServerContext>| context.replica.exclusion_reason().is_some();
        self.copy_ends_at().is_some() && self.context().is_some_and(is_refused)
    }

    /// Whether the operator is about to rejoin the server under a new node ID.
    pub fn is_rejoining(&self) -> bool {
        self.process().condition.is_rejoining
    }

    /// Records that the operator is about to rejoin the server, or has given up.
    pub fn set_rejoining(&self, is_rejoining: bool) {
        self.process().condition.is_rejoining = is_rejoining;
    }

    /// Whether the server is one of those whose faults are repaired at the end of the run. The others stay down.
    pub fn is_core(&self) -> bool {
        self.process().condition.is_core
    }

    /// Sets whether the server's faults are repaired at the end of the run.
    pub fn set_core(&self, is_core: bool) {
        self.process().condition.is_core = is_core;
    }

    /// The feature level that the installed release supports.
    pub fn release(&self) -> FeatureLevel {
        self.process().condition.release.unwrap_or(FeatureLevel::SUPPORTED)
    }

    /// Installs a release, which the server runs from its next start on.
    pub fn install(&self, release: FeatureLevel) {
        self.process().condition.release = Some(release);
    }

    /// Returns the node ID under which the server last ran.
    pub fn node(&self) -> Option<NodeId> {
        self.process().node
    }

    /// Whether a startup failure may be transient: either a disk fault caused it, or the server's join did not
    /// complete.
    pub fn is_transient_failure(&self, reason: &str) -> bool {
        if DISK_FAULT_MESSAGES.iter().any(|fails| reason.contains(fails)) {
            return true;
        }

        !self.has_identity()
            && matches!(self.process().phase, Phase::Refused(_))
            && matches!(self.process().first_start, Some(FirstStart::Join(_)))
            && !self.is_damaged()
    }

    /// Returns when the server's join token expires, in cluster time, or `None` if unknown.
    pub fn join_token_expires_at(&self) -> Option<Timestamp> {
        self.process().condition.join_token_expires_at
    }

    /// Whether the durable log, including its purged prefix, ends before the index in the high-water file.
    pub fn log_is_behind_high_water(&self) -> bool {
        let found = self.disk.view().durable;
        let file = found.files.get("snapshots").and_then(|files| files.get("high-water"));
        let promised: Option<HighWater> = file.and_then(|bytes| stored::decode(StoredKind::HighWater, bytes).ok());
        let purged = found.slots.get(&Slot::Purged).and_then(|bytes| stored::decode(StoredKind::Purged, bytes).ok());
        let last = found.log.keys().next_back().copied().max(purged.map(|purged: LogId| purged.index));
        promised.is_none_or(|promised| last < promised.last_index)
    }

    /// Returns the context that the server shares with its API handlers, or `None` if it is not running.
    pub fn context(&self) -> Option<Arc<ServerContext>> {
        self.process().context.clone()
    }

    /// Returns `None` if the server is not running.
    pub(crate) fn steal_keys(&self) -> Option<StolenKeys> {
        self.process().keys.clone()
    }

    /// Returns the lifecycle state of the server's process.
    pub fn phase(&self) -> Phase {
        self.process().phase.clone()
    }

    /// Whether the server is starting or running.
    pub fn is_up(&self) -> bool {
        matches!(self.phase(), Phase::Starting | Phase::Running)
    }

    /// Returns how many times the server has been started.
    pub fn starts(&self) -> u32 {
        self.process().starts
    }

    /// Runs `work` inside the server's process. Returns `None` if the server is not running or exits before the work
    /// completes.
    pub async fn execute<T, F>(&self, work: F) -> Option<T>
    where
        T: Send + 'static,
        F: FnOnce(Arc<ServerContext>) -> BoxFuture<'static, T> + Send + 'static,
    {
        let (reply, replied) = oneshot::channel();
        let work: Work = Box::new(move |context| {
            let working = work(context);
            // The caller may have stopped waiting.
            Box::pin(async move { drop(reply.send(working.await)) })
        });

        let queue = self.process().work.clone()?;
        queue.try_send(work).ok()?;
        drop(queue);
        replied.await.ok()
    }

    /// Requests a graceful shutdown. Returns whether the server was running.
    pub fn stop(&self) -> bool {
        let stop = self.process().stop.take();
        stop.is_some_and(|stop| stop.send(()).is_ok())
    }

    /// Clears the process state after the server was killed.
    pub(super) fn killed(&self) {
        let mut process = self.process();
        (process.context, process.keys, process.stop, process.work) = (None, None, None, None);
        if !matches!(process.phase, Phase::Refused(_) | Phase::Fatal(_)) {
            process.phase = Phase::Off;
        }
    }

    /// Counts a new start (incarnation) of the server process. Call this just before starting the host.
    pub(super) fn starting(&self) {
        let mut process = self.process();
        process.starts += 1;
        process.phase = Phase::Starting;
    }

    /// Whether the server's data directory is initialized.
    pub fn has_identity(&self) -> bool {
        let storage: Arc<dyn StorageBackend> = Arc::new(DiskDataDirectory(self.disk.clone()));
        let contents = DataDirectory::new(Path::new("/"), storage).contents();
        matches!(contents, Ok(DirectoryState::Initialised(_)))
    }

    /// Runs the host's software: one server process, from startup to exit.
    pub(super) async fn run(
        self: Arc<Self>,
        shared: Arc<RunContext>,
        keys: KeyRegistry,
        external_provider: Arc<SimulatedExternalProvider>,
    ) -> turmoil::Result {
        if self.phase() != Phase::Starting {
            return Ok(());
        }

        let program = self.process().takeover.program.take();
        if let Some(program) = program {
            return program(self.config.clone()).await;
        }

        let ports = self.ports(&shared, keys, external_provider);
        if self.recover_if_requested(&shared, &ports).await {
            return Ok(());
        }

        let (mut config, restart) = self.arguments();
        config.key_encryption = self.begin_key_migration(&shared);
        let start = match (self.has_identity(), self.process().first_start.clone()) {
            (true, _) | (_, None) => restart,
            (false, Some(FirstStart::Form(secret_file))) => StartMode::FormOrJoin { secret_file, primary: None },
            (false, Some(FirstStart::Bootstrap)) => StartMode::Bootstrap,
            (false, Some(FirstStart::BootstrapSecondary(token))) => StartMode::BootstrapSecondary(token),
            (false, Some(FirstStart::Join(token))) => StartMode::Join(token),
        };

        let how = match &start {
            StartMode::Restart => "restart",
            StartMode::Restored => "all restored",
            StartMode::Bootstrap => "bootstrap",
            StartMode::BootstrapSecondary(_) => "bootstrap as a secondary",
            StartMode::Reattach(_) => "reattach",
            StartMode::Join(_) => "join",
            StartMode::FormOrJoin { .. } => "form or join",
        };
        shared.note_detail(
            &self.host,
            Kind::Process,
            EventDetail::Life(ProcessLifecycle::Starting),
            format!("starts ({how}), incarnation {}", self.starts()),
        );

        let started = Node::start(config, start, ports).await;
        self.finish_key_migration(&shared, &started);
        match started {
            Ok(node) => self.serve(&shared, node).await,
            Err(error) => self.refuse(&shared, &error),
        }
        Ok(())
    }

    async fn serve(&self, shared: &RunContext, node: Node) {
        let (stop, stopped) = oneshot::channel();
        let (work, mut waiting) = mpsc::channel::<Work>(WORK_MAX);
        let context = node.context().clone();
        let worker = tokio::spawn(async move {
            while let Some(work) = waiting.recv().await {
                tokio::spawn(work(context.clone()));
            }
        });

        {
            let mut process = self.process();
            process.context = Some(node.context().clone());
            process.keys = Some(StolenKeys { tls: node.keys().tls(), server_ca: node.keys().server_ca() });
            process.stop = Some(stop);
            process.work = Some(work);
            process.phase = Phase::Running;
            process.takeover.is_all_restored = false;
            // A server bootstraps only once. If its disk is empty later, it has lost its data and must not bootstrap
            // again.
            process.first_start = process.first_start.take().filter(|start| matches!(start, FirstStart::Join(_)));
            process.node = Some(node.context().identity.node);
        }

        if self.process().condition.has_lost_durable_state {
            let text = format!("{} is serving although it has lost durable Raft state", self.host);
            shared.violate("lost_data_is_refused", text);
        }
        let serves = format!("serves as server {}", node.context().identity.node);
        shared.note_detail(&self.host, Kind::Process, EventDetail::Life(ProcessLifecycle::Serving), serves);

        if stopped.await.is_err() {
            // The sender of the shutdown signal is dropped only when the process is killed.
            return std::future::pending().await;
        }

        {
            let mut process = self.process();
            (process.context, process.keys, process.work) = (None, None, None);
        }
        node.stop().await;
        worker.abort();
        self.process().phase = Phase::Off;
        shared.note_detail(&self.host, Kind::Process, EventDetail::Life(ProcessLifecycle::Gone), "has stopped cleanly");
    }

    fn refuse(&self, shared: &RunContext, error: &dyn std::error::Error) {
        let reason = format_chain(error);
        if matches!(self.phase(), Phase::Fatal(_)) {
            // The startup error is only a consequence of the fatal error, which is already recorded.
            return;
        }

        shared.note_detail(
            &self.host,
            Kind::Process,
            EventDetail::Life(ProcessLifecycle::Refused),
            format!("refuses to start: {reason}"),
        );
        self.process().phase = Phase::Refused(reason);
    }

    fn ports(
        self: &Arc<Self>,
        shared: &Arc<RunContext>,
        keys: KeyRegistry,
        external_provider: Arc<SimulatedExternalProvider>,
    ) -> ServerPorts {
        let start = ProcessIncarnation::new(self.host.as_str(), self.starts().into());
        let disk = self.disk.clone();
        let fatal: FatalHook = {
            let server = self.clone();
            let shared = shared.clone();
            Arc::new(move |reason| server.handle_fatal_error(&shared, reason))
        };

        ServerPorts {
            supports: self.release(),
            wall_clock: Arc::new(self.clock.clone()),
            entropy: Arc::new(SeededEntropy::new(shared.seed, &start)),
            key_factory: Arc::new(FailingKeyFactory::new(
                SeededKeyFactory::new(shared.seed, &start, keys.clone()),
                self.signing.clone(),
            )),
            sealer: Arc::new(SeededSealer::new(shared.seed, &start, keys.clone())),
            executor: Arc::new(InlineExecutor),
            providers: vec![external_provider],
            network: Arc::new(SimulatedNetwork),
            api_servers: Arc::new(SimulatedApiServers { shared: shared.clone(), host: self.host.clone() }),
            identity_providers: Arc::new(shared.openid.clone()),
            open_files: OpenFileLimit::UNLIMITED,
            log_engine: {
                let disk = disk.clone();
                Arc::new(move |_| disk.engine())
            },
            open_storage: Arc::new(move |_| Ok(Arc::new(DiskDataDirectory(disk.clone())) as Arc<dyn StorageBackend>)),
            workers: Arc::new(TaskWorkers),
            fatal,
            observer: Some(Arc::new(Observer::new(self.host.as_str(), shared.clone()))),
            taps: Some(taps(&self.host, shared, keys)),
        }
    }

    /// Handles a fatal error. No further write reaches the disk, and the driver crashes the host after this step.
    fn handle_fatal_error(&self, shared: &RunContext, reason: &str) {
        self.disk.kill();
        shared.note_detail(
            &self.host,
            Kind::Process,
            EventDetail::Life(ProcessLifecycle::Gone),
            format!("exits with a fatal error: {reason}"),
        );

        if self.belongs() && reason.contains(NEEDS_NEWER_RELEASE) {
            // A rolling upgrade must not stop servers that still run the previous release.
            shared.violate("feature_level_respected", format!("{} exits with a fatal error: {reason}", self.host));
        }
        if reason.contains(NOT_ENCODED) {
            shared.violate("accepted_fits_a_snapshot", format!("{} exits with a fatal error: {reason}", self.host));
        }

        self.process().phase = Phase::Fatal(reason.into());
    }

    fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns network hooks that pass a server's outgoing traffic to the invariants if it may contain a private key.
fn taps(host: &str, shared: &Arc<RunContext>, keys: KeyRegistry) -> TapFactory {
    let host: Arc<str> = host.into();
    let shared = shared.clone();
    Arc::new(move |port| {
        let host = host.clone();
        let shared = shared.clone();
        let mut prefilter = SecretPrefilter::new(keys.clone());
        Box::new(move |written| {
            if let Some(bytes) = prefilter.take(written) {
                shared.observe(Observation::Peer(PeerTraffic { host: host.clone(), port, bytes }));
            }
        })
    })
}

/// A `Workers` implementation that runs background work as ordinary async tasks. This is safe in the simulator because
/// the work only waits for channels and the simulated disk.
struct TaskWorkers;

impl Workers for TaskWorkers {
    fn run(&self, _name: &str, work: BoxFuture<'static, ()>) -> std::io::Result<()> {
        tokio::spawn(work);
        Ok(())
    }
}
