//! The interfaces through which a server accesses its host. The simulator substitutes its own implementation of each.

use std::sync::Arc;

use carrack_authority::id::FeatureLevel;
use carrack_base::{
    data_directory::{LocalDirectory, OpenPlace, Place},
    keys::{
        aws_lc::AwsLcKeyMaker,
        pool::{Executor, SigningThreads},
        sealing::{AgeSealer, Sealer},
        secret::KeyMaker,
    },
    network::{Network, Tcp},
    open_files::OpenFiles,
    system::{MachineClock, MachineEntropy},
    tls::tap::Taps,
};
use carrack_integrations::{
    auth::http_client::{ApiServers, Https},
    provider::CaProvider,
};
use carrack_raft::ports::{ApplyObserver, Entropy, Fatal, NamedThreads, WallClock, Workers, exit_process};

/// The host interfaces of one server: clock, randomness, keys, network and disk.
#[derive(Clone)]
pub struct ServerPorts {
    /// The highest feature level that the server supports. It is this build's level, or a lower one to emulate an older
    /// release.
    pub supports: FeatureLevel,
    pub wall_clock: Arc<dyn WallClock>,
    pub entropy: Arc<dyn Entropy>,
    /// Generates private keys.
    pub key_maker: Arc<dyn KeyMaker>,
    /// Encrypts root keys to their recipients.
    pub sealer: Arc<dyn Sealer>,
    /// Runs signing work outside the async runtime.
    pub executor: Arc<dyn Executor>,
    /// CA providers in addition to `builtin`.
    pub providers: Vec<Arc<dyn CaProvider>>,
    /// Opens and accepts network connections.
    pub network: Arc<dyn Network>,
    /// The client for Kubernetes API servers.
    pub api_servers: Arc<dyn ApiServers>,
    /// The limit on open files and connections.
    pub open_files: OpenFiles,
    /// Opens the data directory.
    pub place: OpenPlace,
    /// Runs blocking file I/O outside the async runtime.
    pub workers: Arc<dyn Workers>,
    /// An observer that is called when log entries are applied.
    pub observer: Option<Arc<dyn ApplyObserver>>,
    /// Hooks that observe the traffic to other servers.
    pub taps: Option<Taps>,
    /// The handler that is called when the Raft store can no longer be trusted.
    pub fatal: Fatal,
}

impl ServerPorts {
    /// Returns the production implementations, which use the real host.
    pub fn of_machine() -> std::io::Result<Self> {
        Ok(Self {
            supports: FeatureLevel::SUPPORTED,
            wall_clock: Arc::new(MachineClock),
            entropy: Arc::new(MachineEntropy),
            key_maker: Arc::new(AwsLcKeyMaker),
            sealer: Arc::new(AgeSealer),
            executor: Arc::new(SigningThreads::start_default()?),
            providers: Vec::new(),
            network: Arc::new(Tcp),
            api_servers: Arc::new(Https),
            open_files: OpenFiles::of_process(),
            place: Arc::new(|path| Ok(Arc::new(LocalDirectory::open(path)?) as Arc<dyn Place>)),
            workers: Arc::new(NamedThreads),
            observer: None,
            taps: None,
            fatal: exit_process(),
        })
    }
}
