//! The HTTP listener for the metrics and health checks of a proxy or a gateway.

use std::{net::SocketAddr, sync::Arc};

use axum::Router;
use carrack_base::{
    network::{Listen, Network, Tcp},
    open_files::OpenFileLimit,
    system::SystemEntropy,
    telemetry::{labels::Port, metrics::Metrics},
    tls::acceptor::{Acceptor, ConnectionLimits},
};
use carrack_http::{listen::accept, serve::serve};
use tokio::{sync::watch, task::JoinSet};

use crate::ProxyError;

/// The process's open file limit is divided by this number to get the listener's share.
const OPEN_FILES_DIVISOR: usize = 16;

/// Serves requests until it is dropped.
pub struct MonitoringServer {
    _tasks: JoinSet<()>,
    _stop: watch::Sender<bool>,
}

impl MonitoringServer {
    /// Starts the server, if an address is configured.
    pub async fn start(address: Option<SocketAddr>, router: Router) -> Result<Option<Self>, ProxyError> {
        let Some(address) = address else { return Ok(None) };
        let listener = Tcp.listen(address).await.map_err(|source| ProxyError::Listen { address, source })?;
        Ok(Some(Self::spawn(listener, router)))
    }

    fn spawn(listener: Box<dyn Listen>, router: Router) -> Self {
        let quota = OpenFileLimit::for_process().divide_by(OPEN_FILES_DIVISOR).for_one_port();
        let acceptor = Acceptor::plain(Port::Metrics, ConnectionLimits::HTTP, Arc::new(Metrics::unregistered()));

        let mut tasks = JoinSet::new();
        let stop = watch::Sender::new(false);
        let accepted = accept(acceptor.with_fd_quota(quota), listener, &mut tasks);
        tasks.spawn(serve(router, accepted, stop.subscribe(), Arc::new(SystemEntropy)));

        Self { _tasks: tasks, _stop: stop }
    }
}
