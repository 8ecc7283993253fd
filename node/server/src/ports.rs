//! The interfaces through which a server accesses its host. The simulator substitutes its own implementation of each.

use std::{path::PathBuf, sync::Arc};

use carrack_authority::id::FeatureLevel;
use carrack_base::{
    data_directory::{LocalDirectory, OpenStorageBackend, StorageBackend},
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory},
    network::{Network, Tcp},
    open_files::OpenFileLimit,
    system::{SystemClock, SystemEntropy},
    tls::tap::TapFactory,
};
use carrack_integrations::{
    auth::{
        http_client::{ApiClientFactory, HttpsClientFactory},
        provider_client::{HttpsProviders, ProviderClientFactory},
    },
    provider::CaProvider,
};
use carrack_keys::{
    pool::{Executor, SigningThreads},
    sealing::{AgeSealer, Sealer},
};
use carrack_ports::{Entropy, NamedThreads, WallClock, Workers};
use carrack_raft::{
    OpenEngine,
    engine::SledEngine,
    ports::{ApplyObserver, FatalHook, exit_process},
};

/// The host interfaces of one server: clock, randomness, keys, network and disk.
#[derive(Clone)]
pub struct ServerPorts {
    /// The highest feature level that the server supports. It is this build's level, or a lower one to emulate the
    /// previous release.
    pub supports: FeatureLevel,
    pub wall_clock: Arc<dyn WallClock>,
    pub entropy: Arc<dyn Entropy>,
    /// Generates private keys.
    pub key_factory: Arc<dyn KeyFactory>,
    /// Encrypts root keys to their recipients.
    pub sealer: Arc<dyn Sealer>,
    /// Runs signing work outside the async runtime.
    pub executor: Arc<dyn Executor>,
    /// CA providers in addition to `builtin`.
    pub providers: Vec<Arc<dyn CaProvider>>,
    /// Opens and accepts network connections.
    pub network: Arc<dyn Network>,
    /// The client for Kubernetes API servers.
    pub api_servers: Arc<dyn ApiClientFactory>,
    /// The client for the identity providers of `jwt` and `oidc` auth methods.
    pub identity_providers: Arc<dyn ProviderClientFactory>,
    /// The limit on open files and connections.
    pub open_files: OpenFileLimit,
    /// Opens the data directory.
    pub open_storage: OpenStorageBackend,
    /// Returns a function that opens the storage engine of the Raft log at a path.
    pub log_engine: Arc<dyn Fn(PathBuf) -> OpenEngine + Send + Sync>,
    /// Runs blocking file I/O outside the async runtime.
    pub workers: Arc<dyn Workers>,
    /// An observer that is called when log entries are applied.
    pub observer: Option<Arc<dyn ApplyObserver>>,
    /// Hooks that observe the traffic to other servers.
    pub taps: Option<TapFactory>,
    /// The handler that is called when the Raft store can no longer be trusted.
    pub fatal: FatalHook,
}

impl ServerPorts {
    /// Returns the production implementations, which use the real host.
    pub fn for_host() -> std::io::Result<Self> {
        Ok(Self {
            supports: FeatureLevel::SUPPORTED,
            wall_clock: Arc::new(SystemClock),
            entropy: Arc::new(SystemEntropy),
            key_factory: Arc::new(AwsLcKeyFactory),
            sealer: Arc::new(AgeSealer),
            executor: Arc::new(SigningThreads::start_default()?),
            providers: Vec::new(),
            network: Arc::new(Tcp),
            api_servers: Arc::new(HttpsClientFactory),
            identity_providers: Arc::new(HttpsProviders),
            open_files: OpenFileLimit::for_process(),
            open_storage: Arc::new(|path| Ok(Arc::new(LocalDirectory::open(path)?) as Arc<dyn StorageBackend>)),
            log_engine: Arc::new(|path| Box::new(move || Ok(Box::new(SledEngine::open(&path)?)))),
            workers: Arc::new(NamedThreads),
            observer: None,
            taps: None,
            fatal: exit_process(carrack_base::telemetry::logs::flush),
        })
    }
}
