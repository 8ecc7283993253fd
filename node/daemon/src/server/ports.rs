//! What a server needs from the machine. The simulator has its own of each.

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

/// The ports of one server.
#[derive(Clone)]
pub struct ServerPorts {
    /// The highest feature level that the server supports: that of this build, or less to run as an older release does.
    pub supports: FeatureLevel,
    /// The machine's clock.
    pub wall_clock: Arc<dyn WallClock>,
    /// Random bytes.
    pub entropy: Arc<dyn Entropy>,
    /// Makes private keys.
    pub key_maker: Arc<dyn KeyMaker>,
    /// Seals root keys.
    pub sealer: Arc<dyn Sealer>,
    /// Where signing is done.
    pub executor: Arc<dyn Executor>,
    /// CA providers beside `builtin`.
    pub providers: Vec<Arc<dyn CaProvider>>,
    /// Connections.
    pub network: Arc<dyn Network>,
    /// The API servers of Kubernetes clusters.
    pub api_servers: Arc<dyn ApiServers>,
    /// How many files and connections it may have open.
    pub open_files: OpenFiles,
    /// Where the server keeps everything.
    pub place: OpenPlace,
    /// Work with files beside the async tasks.
    pub workers: Arc<dyn Workers>,
    /// Who looks on when entries are applied.
    pub observer: Option<Arc<dyn ApplyObserver>>,
    /// Who looks on at what is said to other servers.
    pub taps: Option<Taps>,
    /// What happens when the store cannot be trusted any more.
    pub fatal: Fatal,
}

impl ServerPorts {
    /// Those of a real machine.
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
