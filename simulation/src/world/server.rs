//! A simulated server host. It owns the disk and clock, which survive restarts, and runs the server process.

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
    keys::pool::InlineExecutor,
    open_files::OpenFileLimit,
    tls::tap::TapFactory,
};
use carrack_daemon::server::{
    ServerPorts,
    context::ServerContext,
    enroll::{federation_token::FederationTokenText, join_token::JoinTokenText},
};
use carrack_proto::stored::{
    self, Kind as StoredKind,
    v1::{HighWater, LogId},
};
use carrack_raft::{
    engine::Slot,
    error_chain::format_chain,
    ports::{FatalHook, Workers},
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
        failing::{FailingKeyFactory, FailingSwitch},
        keys::SeededKeyFactory,
        outside::SimulatedExternalProvider,
        registry::KeyRegistry,
        sealer::SeededSealer,
        sieve::SecretPrefilter,
    },
    disk::Disk,
    invariants::{
        Observer,
        observations::{Observation, PeerTraffic},
    },
    trace::{EventDetail, Kind, ProcessLifecycle},
};

/// The host of a simulated server, whether or not the server is running.
pub struct Server {
    /// The number of its datacenter.
    pub datacenter: usize,
    /// Its name in the datacenter.
    pub name: String,
    /// Its host.
    pub host: String,
    /// Its disk.
    pub disk: Disk,
    /// Its clock.
    pub clock: HostClock,
    /// Whether its keys sign.
    pub signing: FailingSwitch,
    config: Config,
    process: Mutex<Process>,
}

/// The state of a server's process.
#[derive(Default)]
struct Process {
    first_start: Option<FirstStart>,
    starts: u32,
    context: Option<Arc<ServerContext>>,
    stop: Option<oneshot::Sender<()>>,
    work: Option<mpsc::Sender<Work>>,
    phase: Phase,
    node: Option<NodeId>,
    standing: ServerCondition,
    takeover: takeover::Arguments,
}

/// The simulator's record of a server's membership, disk damage and installed release, kept across restarts.
#[derive(Clone, Copy, Debug, Default)]
struct ServerCondition {
    /// The operator has made it a member and has not removed it.
    belongs: bool,
    /// A fault has damaged its disk.
    is_damaged: bool,
    /// It has lost what it had promised to keep: it must not serve under its id.
    is_forgetful: bool,
    /// Its disk is an old copy, whose log ends with this entry.
    copy_ends_at: Option<u64>,
    /// The operator is about to join it again.
    is_rejoining: bool,
    /// When its join token ends, by the log's time; `None`: nobody could say.
    join_token_ends_at: Option<Timestamp>,
    /// It is one of those that are healed at the end.
    is_core: bool,
    /// What the release supports that is installed; `None`: the newest one.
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

/// How an operation that a fault hits says so.
const DISK_FAILS: [&str; 2] = ["the disk fails to", "no room for"];

/// How a server ends its last words that is too old for what it was given.
const NEEDS_NEWER: &str = "start a newer one";
/// What a server says whose state has no stored form.
const NOT_ENCODED: &str = "cannot be encoded";
/// The most work that waits to be done inside of one server.
const WORK_MAX: usize = 256;

/// The lifecycle state of a simulated process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// There is none.
    #[default]
    Off,
    /// It starts.
    Starting,
    /// It serves.
    Running,
    /// It refused to start, for this reason.
    Refused(String),
    /// It ended itself, for this reason.
    Fatal(String),
}

impl Server {
    /// A server that has never run.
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

    /// Lets the first start create the datacenter.
    pub fn will_bootstrap(&self) {
        let mut process = self.process();
        process.first_start = Some(FirstStart::Bootstrap);
        process.standing.belongs = true;
    }

    /// Lets the first start create a secondary, which joins the primary with this token.
    pub fn will_join_primary(&self, token: FederationTokenText) {
        let mut process = self.process();
        process.first_start = Some(FirstStart::BootstrapSecondary(token));
        process.standing.belongs = true;
    }

    /// Lets the next start without data join with this token, which ends then by the log's time.
    pub fn will_join(&self, token: JoinTokenText, ends_at: Option<Timestamp>) {
        let mut process = self.process();
        process.first_start = Some(FirstStart::Join(token));
        process.phase = Phase::Off;
        process.standing = ServerCondition {
            belongs: true,
            is_core: process.standing.is_core,
            release: process.standing.release,
            join_token_ends_at: ends_at,
            ..ServerCondition::default()
        };
    }

    /// The operator removes it.
    pub fn leaves(&self) {
        self.process().standing.belongs = false;
    }

    /// Whether the operator has made it a member and has not removed it.
    pub fn belongs(&self) -> bool {
        self.process().standing.belongs
    }

    /// Whether a fault has damaged its disk since it joined.
    pub fn is_damaged(&self) -> bool {
        self.process().standing.is_damaged
    }

    /// Notes that a fault has damaged its disk.
    pub fn set_damaged(&self, is_damaged: bool) {
        self.process().standing.is_damaged = is_damaged;
    }

    /// Notes that it has lost entries which it had promised to keep.
    pub fn set_forgetful(&self) {
        self.process().standing.is_forgetful = true;
    }

    /// Notes that its disk is an old copy.
    pub fn set_copy(&self, ends_at: Option<u64>) {
        self.process().standing.copy_ends_at = Some(ends_at.unwrap_or_default());
    }

    /// Where its log ended, if its disk is an old copy.
    pub fn copy_ends_at(&self) -> Option<u64> {
        self.process().standing.copy_ends_at
    }

    /// Whether it runs from an old copy, and says that the others refuse it.
    pub fn is_refused_copy(&self) -> bool {
        let is_refused = |context: Arc<ServerContext>| context.replica.exclusion_reason().is_some();
        self.copy_ends_at().is_some() && self.context().is_some_and(is_refused)
    }

    /// Whether the operator is about to join it again.
    pub fn is_rejoining(&self) -> bool {
        self.process().standing.is_rejoining
    }

    /// Notes that the operator is about to join it again, or has given it up.
    pub fn set_rejoining(&self, is_rejoining: bool) {
        self.process().standing.is_rejoining = is_rejoining;
    }

    /// Whether it is one of those that are healed at the end.
    pub fn is_core(&self) -> bool {
        self.process().standing.is_core
    }

    /// Makes it one of those that are healed at the end.
    pub fn set_core(&self, is_core: bool) {
        self.process().standing.is_core = is_core;
    }

    /// The feature level that the installed release supports.
    pub fn release(&self) -> FeatureLevel {
        self.process().standing.release.unwrap_or(FeatureLevel::SUPPORTED)
    }

    /// Installs a release; its next start runs it.
    pub fn install(&self, release: FeatureLevel) {
        self.process().standing.release = Some(release);
    }

    /// Its id, when it last ran.
    pub fn node(&self) -> Option<NodeId> {
        self.process().node
    }

    /// Whether the refusal may be over at the next try: nobody answered its join, or its disk failed while it was
    /// opened.
    pub fn may_try_again(&self, reason: &str) -> bool {
        if DISK_FAILS.iter().any(|fails| reason.contains(fails)) {
            return true;
        }
        !self.has_identity()
            && matches!(self.process().phase, Phase::Refused(_))
            && matches!(self.process().first_start, Some(FirstStart::Join(_)))
            && !self.is_damaged()
    }

    /// When its join token ends, by the log's time; `None`: nobody could say.
    pub fn join_token_ends_at(&self) -> Option<Timestamp> {
        self.process().standing.join_token_ends_at
    }

    /// Whether its log, with what was purged of it, ends before the index that its high-water file promises.
    pub fn log_is_behind_high_water(&self) -> bool {
        let found = self.disk.view().durable;
        let file = found.files.get("snapshots").and_then(|files| files.get("high-water"));
        let promised: Option<HighWater> = file.and_then(|bytes| stored::decode(StoredKind::HighWater, bytes).ok());
        let purged = found.slots.get(&Slot::Purged).and_then(|bytes| stored::decode(StoredKind::Purged, bytes).ok());
        let last = found.log.keys().next_back().copied().max(purged.map(|purged: LogId| purged.index));
        promised.is_none_or(|promised| last < promised.last_index)
    }

    /// What the running server shares with its edges.
    pub fn context(&self) -> Option<Arc<ServerContext>> {
        self.process().context.clone()
    }

    /// Where its process is in its life.
    pub fn phase(&self) -> Phase {
        self.process().phase.clone()
    }

    /// Whether a process serves or starts.
    pub fn is_up(&self) -> bool {
        matches!(self.phase(), Phase::Starting | Phase::Running)
    }

    /// How often it was started.
    pub fn starts(&self) -> u32 {
        self.process().starts
    }

    /// Does something inside of the server's process, on its time; `None` if there is none, or if it ended meanwhile.
    pub async fn execute<T, F>(&self, work: F) -> Option<T>
    where
        T: Send + 'static,
        F: FnOnce(Arc<ServerContext>) -> BoxFuture<'static, T> + Send + 'static,
    {
        let (reply, replied) = oneshot::channel();
        let work: Work = Box::new(move |context| {
            let working = work(context);
            // Whoever asked may have given up.
            Box::pin(async move { drop(reply.send(working.await)) })
        });
        let queue = self.process().work.clone()?;
        queue.try_send(work).ok()?;
        drop(queue);
        replied.await.ok()
    }

    /// Tells the process to end cleanly; whether there is one that serves.
    pub fn stop(&self) -> bool {
        let stop = self.process().stop.take();
        stop.is_some_and(|stop| stop.send(()).is_ok())
    }

    /// Forgets the process: it was killed.
    pub(super) fn killed(&self) {
        let mut process = self.process();
        (process.context, process.stop, process.work) = (None, None, None);
        if !matches!(process.phase, Phase::Refused(_) | Phase::Fatal(_)) {
            process.phase = Phase::Off;
        }
    }

    /// Notes that a process begins: its host is about to be started.
    pub(super) fn starting(&self) {
        let mut process = self.process();
        process.starts += 1;
        process.phase = Phase::Starting;
    }

    /// Whether its data directory is that of a server.
    pub fn has_identity(&self) -> bool {
        let place: Arc<dyn StorageBackend> = Arc::new(DiskDataDirectory(self.disk.clone()));
        let contents = DataDirectory::new(Path::new("/"), place).contents();
        matches!(contents, Ok(DirectoryState::Initialised(_)))
    }

    /// The software of its host: one process of the server, from its start to its end.
    pub(super) async fn run(
        self: Arc<Self>,
        shared: Arc<RunContext>,
        keys: KeyRegistry,
        outside: Arc<SimulatedExternalProvider>,
    ) -> turmoil::Result {
        if self.phase() != Phase::Starting {
            return Ok(());
        }
        let ports = self.ports(&shared, keys, outside);
        if self.recover_if_requested(&shared, &ports).await {
            return Ok(());
        }
        let (config, restart) = self.arguments();
        let start = match (self.has_identity(), self.process().first_start.clone()) {
            (true, _) | (_, None) => restart,
            (false, Some(FirstStart::Form(secret_file))) => StartMode::FormOrJoin { secret_file, primary: None },
            (false, Some(FirstStart::Bootstrap)) => StartMode::Bootstrap,
            (false, Some(FirstStart::BootstrapSecondary(token))) => StartMode::BootstrapSecondary(token),
            (false, Some(FirstStart::Join(token))) => StartMode::Join(token),
        };
        let how = match &start {
            StartMode::Restart | StartMode::Restored => "again",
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
            format!("starts ({how}), start {}", self.starts()),
        );
        match Node::start(config, start, ports).await {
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
            process.stop = Some(stop);
            process.work = Some(work);
            process.phase = Phase::Running;
            // Only a server that never was one creates the datacenter: an empty disk later is a lost one.
            process.first_start = process.first_start.take().filter(|start| matches!(start, FirstStart::Join(_)));
            process.node = Some(node.context().identity.node);
        }
        if self.process().standing.is_forgetful {
            let text = format!("{} serves, although its log has lost its end", self.host);
            shared.violate("lost_data_is_refused", text);
        }
        let serves = format!("serves as server {}", node.context().identity.node);
        shared.note_detail(&self.host, Kind::Process, EventDetail::Life(ProcessLifecycle::Serving), serves);
        if stopped.await.is_err() {
            // The sender is dropped with the process only.
            return std::future::pending().await;
        }
        {
            let mut process = self.process();
            (process.context, process.work) = (None, None);
        }
        node.stop().await;
        worker.abort();
        self.process().phase = Phase::Off;
        shared.note_detail(&self.host, Kind::Process, EventDetail::Life(ProcessLifecycle::Gone), "has stopped cleanly");
    }

    fn refuse(&self, shared: &RunContext, error: &dyn std::error::Error) {
        let reason = format_chain(error);
        if matches!(self.phase(), Phase::Fatal(_)) {
            // It has ended itself, and what its start met afterwards is that.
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
        outside: Arc<SimulatedExternalProvider>,
    ) -> ServerPorts {
        let start = ProcessIncarnation::new(self.host.as_str(), self.starts().into());
        let (disk, dying) = (self.disk.clone(), (self.clone(), shared.clone()));
        let fatal: FatalHook = Arc::new(move |reason| dying.0.die(&dying.1, reason));
        ServerPorts {
            supports: self.release(),
            wall_clock: Arc::new(self.clock.clone()),
            entropy: Arc::new(SeededEntropy::new(shared.seed, &start)),
            key_maker: Arc::new(FailingKeyFactory::new(
                SeededKeyFactory::new(shared.seed, &start, keys.clone()),
                self.signing.clone(),
            )),
            sealer: Arc::new(SeededSealer::new(shared.seed, &start, keys.clone())),
            executor: Arc::new(InlineExecutor),
            providers: vec![outside],
            network: Arc::new(SimulatedNetwork),
            api_servers: Arc::new(SimulatedApiServers(shared.clone())),
            open_files: OpenFileLimit::UNLIMITED,
            place: Arc::new(move |_| Ok(Arc::new(DiskDataDirectory(disk.clone())) as Arc<dyn StorageBackend>)),
            workers: Arc::new(TaskWorkers),
            fatal,
            observer: Some(Arc::new(Observer::new(self.host.as_str(), shared.clone()))),
            taps: Some(taps(&self.host, shared, keys)),
        }
    }

    /// The process ends itself: nothing more reaches its disk, and the driver ends its host after this step.
    fn die(&self, shared: &RunContext, reason: &str) {
        self.disk.kill();
        shared.note_detail(
            &self.host,
            Kind::Process,
            EventDetail::Life(ProcessLifecycle::Gone),
            format!("ends itself: {reason}"),
        );
        if self.belongs() && reason.contains(NEEDS_NEWER) {
            // An upgrade that is under way stops no server of the former release.
            shared.violate("nothing_above_the_level", format!("{} ends itself: {reason}", self.host));
        }
        if reason.contains(NOT_ENCODED) {
            shared.violate("accepted_fits_a_snapshot", format!("{} ends itself: {reason}", self.host));
        }
        self.process().phase = Phase::Fatal(reason.into());
    }

    fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Shows the invariants what the server says to others, where a key may be in it.
fn taps(host: &str, shared: &Arc<RunContext>, keys: KeyRegistry) -> TapFactory {
    let (host, shared): (Arc<str>, _) = (host.into(), shared.clone());
    Arc::new(move |port| {
        let (host, shared, mut sieve) = (host.clone(), shared.clone(), SecretPrefilter::new(keys.clone()));
        Box::new(move |written| {
            if let Some(bytes) = sieve.take(written) {
                shared.saw(Observation::Said(PeerTraffic { host: host.clone(), port, bytes }));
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
