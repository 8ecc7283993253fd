//! Runs servers inside the test process, so that a test can inject dependencies such as a skewed clock or a key
//! factory.

use std::{
    collections::BTreeMap,
    fs::File,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use carrack_authority::{
    id::FeatureLevel, issuance::issuer::IssuerPhase, plan::upgrade::upgrade, spiffe::Name, time::Timestamp,
};
use carrack_base::{
    config,
    config::{Config, Layers, LogFormat, LogSettings, Purpose},
    system::SystemClock,
    telemetry::{logs, logs::FILTER_VARIABLE},
};
use carrack_ports::WallClock;
use carrack_raft::ports::FatalHook;
use carrack_server::{
    ServerPorts,
    enroll::{
        federation_token::create_federation_token, join_token::create_join_token, one_time_token::TOKEN_TTL_DEFAULT,
    },
};
use carrack_startup::{Server, StartMode};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::{http::Http, ports::free_address, raft_timing};

/// Timeout for a condition on a busy machine. After a server restart, a root rotation can wait 60 s for agents to
/// reconnect, so this is twice that.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The names of the servers, in the order in which they join.
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// The system clock plus an offset that the test controls.
#[derive(Clone, Debug, Default)]
pub struct SkewedClock(Arc<AtomicI64>);

impl SkewedClock {
    /// Sets the offset in seconds. A negative offset puts the clock behind.
    pub fn set_ahead(&self, seconds: i64) {
        self.0.store(seconds * 1000, Ordering::SeqCst);
    }
}

impl WallClock for SkewedClock {
    fn now(&self) -> Timestamp {
        Timestamp(SystemClock.now().0.saturating_add_signed(self.0.load(Ordering::SeqCst)))
    }
}

/// An in-process server that can be stopped and restarted.
pub struct InProcessNode {
    /// The node name.
    pub name: String,
    /// The server's wall clock.
    pub clock: SkewedClock,
    /// The highest feature level that the server claims to support when it next starts.
    pub supports: FeatureLevel,
    /// The server, while it runs.
    pub server: Option<Server>,
    /// The first error with which the server's process would have exited.
    pub fatal_error: Arc<OnceLock<String>>,
    config: Config,
}

/// Extra settings for every server, as key and value pairs.
type Settings = Vec<(&'static str, String)>;

/// A datacenter of in-process servers.
pub struct Datacenter {
    /// The servers.
    pub nodes: Vec<InProcessNode>,
    name: String,
    settings: Settings,
    directory: TempDir,
}

impl InProcessNode {
    fn new(name: &str, datacenter: &str, settings: &Settings, directory: &Path) -> Self {
        let address = || free_address().to_string();
        let mut flags = BTreeMap::from([
            ("data_dir", directory.join(name).display().to_string()),
            ("node_name", name.to_owned()),
            ("datacenter", datacenter.to_owned()),
            ("without_recovery", "true".to_owned()),
            ("listen.raft", address()),
            ("listen.grpc", address()),
            ("listen.wan", address()),
            ("listen.http", address()),
            ("listen.https", "off".to_owned()),
        ]);
        flags.extend(settings.iter().map(|(key, value)| (*key, value.clone())));

        let timing = raft_timing::SLOW.into_iter().filter(|_| cfg!(debug_assertions));
        let environment = timing.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let layers = Layers { file: None, environment, flags, ..Layers::default() };
        let config = config::load(&layers, Purpose::Bootstrap).expect("invalid settings").config;

        Self {
            name: name.into(),
            clock: SkewedClock::default(),
            supports: FeatureLevel::SUPPORTED,
            server: None,
            fatal_error: Arc::default(),
            config,
        }
    }

    /// Returns the path of the data directory.
    pub fn data_directory(&self) -> &PathBuf {
        &self.config.data_dir
    }

    /// Returns a client for the server's plain HTTP listener.
    ///
    /// # Panics
    /// Panics if the listener is disabled.
    pub fn client(&self) -> Http {
        Http::new(self.config.listen.http.expect("the HTTP listener is disabled"))
    }

    /// Starts the server.
    pub async fn start(&mut self, start: StartMode) -> anyhow::Result<()> {
        // A child process of another test inherits this process's file descriptors until it calls `exec`. It can
        // therefore still hold the lock on a stopped server's data directory.
        let lock = self.config.data_dir.join("lock");
        // Unlock explicitly. Closing the file is not enough, because another test's child may have inherited it.
        let is_unused = |file: File| file.try_lock().is_ok() && file.unlock().is_ok();
        until("the data directory is unlocked", || File::open(&lock).map_or(true, is_unused)).await?;

        // When a test's tokio runtime shuts down, it drops the server's tasks one by one, and the server reports a
        // fatal error. That error must not exit the process, which other tests share.
        let name = self.name.clone();
        let fatal_error = self.fatal_error.clone();
        let fatal: FatalHook = Arc::new(move |reason| {
            tracing::error!("server {name} hit a fatal error: {reason}");
            fatal_error.get_or_init(|| reason.to_owned());
        });
        let wall_clock = Arc::new(self.clock.clone());
        let ports = ServerPorts { wall_clock, fatal, supports: self.supports, ..ServerPorts::for_host()? };

        self.server = Some(Server::start(self.config.clone(), start, ports).await?);
        Ok(())
    }

    /// Stops the server gracefully.
    pub async fn stop(&mut self) {
        if let Some(server) = self.server.take() {
            server.stop().await;
        }
    }

    /// The running server.
    ///
    /// # Panics
    /// Panics if the server is not running.
    pub fn running(&self) -> &Server {
        self.server.as_ref().expect("the server is not running")
    }
}

impl Datacenter {
    /// Forms a datacenter of `size` servers, and waits until all of them can issue certificates.
    pub async fn form(size: usize) -> anyhow::Result<Self> {
        Self::bootstrap(size, "dc1", Settings::new(), StartMode::Bootstrap, FeatureLevel::SUPPORTED).await
    }

    /// Forms a datacenter of one server that claims to support at most `level`.
    pub async fn form_at(level: FeatureLevel) -> anyhow::Result<Self> {
        Self::bootstrap(1, "dc1", Settings::new(), StartMode::Bootstrap, level).await
    }

    /// Forms a datacenter of one server at the previous release's feature level, and upgrades that server.
    pub async fn form_mid_upgrade(name: &str, start: StartMode) -> anyhow::Result<Self> {
        let mut datacenter = Self::bootstrap(1, name, Settings::new(), start, FeatureLevel::OLDEST).await?;

        let node = &mut datacenter.nodes[0];
        node.stop().await;
        node.supports = FeatureLevel::SUPPORTED;
        node.start(StartMode::Restart).await?;

        let replica = &node.running().context().replica;
        until("the server has announced its feature level", || upgrade(&replica.state().state).can_finish()).await?;
        Ok(datacenter)
    }

    /// Like [`Self::form`], for a secondary datacenter with extra settings.
    pub async fn form_secondary(
        size: usize,
        name: &str,
        settings: &[(&'static str, &str)],
        primary: &Self,
    ) -> anyhow::Result<Self> {
        let context = primary.nodes[0].running().context();
        let datacenter = Name::parse("datacenter", name)?;
        let token = create_federation_token(context, datacenter, TOKEN_TTL_DEFAULT).await?.0;
        let settings = settings.iter().map(|(key, value)| (*key, (*value).to_owned())).collect();
        Self::bootstrap(size, name, settings, StartMode::BootstrapSecondary(token), FeatureLevel::SUPPORTED).await
    }

    async fn bootstrap(
        size: usize,
        name: &str,
        settings: Settings,
        start: StartMode,
        level: FeatureLevel,
    ) -> anyhow::Result<Self> {
        show_logs();

        let directory = tempfile::tempdir()?;
        let mut first = InProcessNode::new(NAMES[0], name, &settings, directory.path());
        first.supports = level;
        first.start(start).await?;

        let mut datacenter = Self { nodes: vec![first], name: name.into(), settings, directory };
        datacenter.wait_until_all_issue().await?;
        for name in &NAMES[1..size] {
            datacenter.add(name).await?;
        }
        Ok(datacenter)
    }

    /// Adds a server, and waits until all servers are voters and can issue certificates.
    pub async fn add(&mut self, name: &str) -> anyhow::Result<()> {
        self.add_at(name, FeatureLevel::SUPPORTED).await
    }

    /// Like [`Self::add`], for a server that claims to support at most `level`.
    pub async fn add_at(&mut self, name: &str, level: FeatureLevel) -> anyhow::Result<()> {
        let mut node = InProcessNode::new(name, &self.name, &self.settings, self.directory.path());
        node.supports = level;
        let first = self.nodes[0].running().context();
        let token = create_join_token(first, Name::parse("node name", name)?, TOKEN_TTL_DEFAULT, None, None).await?.0;

        node.start(StartMode::Join(token)).await?;
        self.nodes.push(node);
        self.wait_until_all_issue().await
    }

    /// Waits until every running server sees all servers as voters with a live issuer.
    pub async fn wait_until_all_issue(&self) -> anyhow::Result<()> {
        let size = self.nodes.len();
        until("every server is a voter and has an issuer", || {
            self.nodes.iter().filter_map(|node| node.server.as_ref()).all(|server| {
                let context = server.context();
                let applied = context.replica.state();
                let live =
                    applied.state.issuance().issuers().filter(|issuer| issuer.phase == IssuerPhase::Live).count();
                context.replica.status().leadership.membership.voters.len() == size
                    && live >= size
                    && context.issuance.service.issuer().is_some()
            })
        })
        .await
    }

    /// Waits for a leader, and returns its index in `nodes`.
    pub async fn leader(&self) -> anyhow::Result<usize> {
        let mut leader_index = None;
        until("a leader is ready to accept commands", || {
            leader_index = self.nodes.iter().position(|node| {
                node.server
                    .as_ref()
                    .is_some_and(|server| server.context().replica.status().leadership.is_ready_leader())
            });
            leader_index.is_some()
        })
        .await?;

        leader_index.ok_or_else(|| anyhow::anyhow!("there is no leader"))
    }
}

/// Prints the servers' logs if [`FILTER_VARIABLE`] sets a filter. Use it to debug a failing test.
fn show_logs() {
    if let Ok(level) = std::env::var(FILTER_VARIABLE) {
        // Another test in this process may have initialized logging already.
        drop(logs::init(&LogSettings { format: LogFormat::Json, level }, None));
    }
}

/// Waits until a condition holds.
pub async fn until(description: &str, mut condition: impl FnMut() -> bool) -> anyhow::Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        anyhow::ensure!(
            Instant::now() < deadline,
            "timed out after {} s waiting until: {description}",
            TIMEOUT.as_secs()
        );
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
