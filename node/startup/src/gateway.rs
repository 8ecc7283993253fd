//! Starts a gateway, reloads its route file, and stops it.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use carrack_base::{local_sockets::UnixSockets, log, open_files::OpenFileLimit, system::SystemEntropy};
use carrack_ports::Entropy;
use carrack_proxy::{
    MonitoringServer, ProxyError,
    gateway::{CONNECTIONS_MAX, CatalogOptions, Gateway, GatewayRegistration, RouteTable, RouteTableError},
    listen,
    network::RelayTcp,
};
use tokio::{sync::Notify, task::JoinSet, time::timeout};

/// The interval at which the route file is read.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A connection takes two file descriptors, and more while it tries several addresses.
const DESCRIPTORS_PER_CONNECTION: usize = 3;

#[derive(Clone, Debug)]
pub struct GatewayOptions {
    pub listen: SocketAddr,
    pub route_file: PathBuf,
    /// The listen address for `/metrics`, `/livez` and `/readyz`.
    pub metrics: Option<SocketAddr>,
    /// The path of the agent's socket, which `registration` and catalog routes need.
    pub socket: Option<PathBuf>,
    pub registration: Option<GatewayRegistration>,
}

#[derive(Debug, thiserror::Error)]
pub enum GatewayStartError {
    #[error("cannot load the route file {}", path.display())]
    Routes { path: PathBuf, source: RouteTableError },
    #[error(transparent)]
    Listen(#[from] ProxyError),
}

impl GatewayOptions {
    /// Returns the route table, and the text of its file.
    pub async fn read_routes(&self) -> Result<(RouteTable, String), GatewayStartError> {
        let table =
            RouteTable::read_file(&self.route_file).await.and_then(|text| Ok((self.parse_routes(&text)?, text)));
        table.map_err(|source| GatewayStartError::Routes { path: self.route_file.clone(), source })
    }

    fn parse_routes(&self, text: &str) -> Result<RouteTable, RouteTableError> {
        let table: RouteTable = text.parse()?;
        if self.socket.is_none()
            && let Some((name, _)) = table.catalog_routes().next()
        {
            return Err(RouteTableError::NoSocket(name.clone()));
        }
        Ok(table)
    }

    fn catalog_options(&self) -> Option<CatalogOptions> {
        let socket = self.socket.clone()?;
        let mut shuffle_seed = [0; 32];
        SystemEntropy.fill(&mut shuffle_seed);

        Some(CatalogOptions { socket, sockets: Arc::new(UnixSockets), registration: self.registration, shuffle_seed })
    }
}

/// A gateway with its listeners, which close when this value is dropped.
pub struct RunningGateway {
    gateway: Arc<Gateway>,
    reload: Arc<Notify>,
    tasks: JoinSet<()>,
    _monitoring: Option<MonitoringServer>,
}

impl RunningGateway {
    pub async fn start(options: &GatewayOptions) -> Result<Self, GatewayStartError> {
        let (table, text) = options.read_routes().await?;
        log_warnings(&table);

        let connections_max = OpenFileLimit::for_process().divide_by(DESCRIPTORS_PER_CONNECTION).cap(CONNECTIONS_MAX);
        let gateway = Gateway::with_catalog(Arc::new(RelayTcp), &table, connections_max, options.catalog_options());

        let listener = listen(&RelayTcp, options.listen).await?;
        let monitoring = MonitoringServer::start(options.metrics, gateway.monitoring_router()).await?;

        let reload = Arc::new(Notify::new());
        let mut tasks = JoinSet::new();
        tasks.spawn(gateway.clone().run(listener));
        tasks.spawn(gateway.clone().run_catalog());
        tasks.spawn(watch_routes(gateway.clone(), options.clone(), text, reload.clone()));

        Ok(Self { gateway, reload, tasks, _monitoring: monitoring })
    }

    /// Loads the route file without waiting for the next poll.
    pub fn reload(&self) {
        self.reload.notify_one();
    }

    /// Deregisters the gateway, closes the listener, and waits a limited time for the open connections.
    pub async fn stop(mut self, drain_timeout: Duration) {
        let waited = self.gateway.deregister(drain_timeout).await;

        self.gateway.mark_stopping();
        self.tasks.shutdown().await;
        self.gateway.drain(drain_timeout.saturating_sub(waited)).await;
    }
}

fn log_warnings(table: &RouteTable) {
    for warning in table.warnings() {
        log::warn!("{warning}");
    }
}

async fn watch_routes(gateway: Arc<Gateway>, options: GatewayOptions, text: String, reload: Arc<Notify>) {
    let mut applied = Ok(text.clone());
    let mut previous = Ok(text);

    loop {
        let is_requested = timeout(POLL_INTERVAL, reload.notified()).await.is_ok();
        let current = RouteTable::read_file(&options.route_file).await.map_err(|error| error.to_string());

        // A change must be seen twice, because a file that is being written can be valid but incomplete.
        if is_requested || (current == previous && current != applied) {
            match current.clone().and_then(|text| options.parse_routes(&text).map_err(|error| error.to_string())) {
                Ok(table) => {
                    log_warnings(&table);
                    gateway.set_routes(&table);
                    log::info!(routes = table.iter().len(), "reloaded the route file");
                }
                Err(error) => {
                    gateway.mark_routes_outdated();
                    let path = options.route_file.display();
                    log::error!(%path, error, "cannot load the route file; the previous routes stay in use");
                }
            }
            applied.clone_from(&current);
        }

        previous = current;
    }
}
