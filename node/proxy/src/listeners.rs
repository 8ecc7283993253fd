//! Opens the proxy's inbound and upstream listeners, whether flags or a registration define them.

use std::{
    net::IpAddr,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use carrack_authority::catalog::InstanceFilter;
use carrack_proto::traffic::{InboundPort, ProxyStatus};
use futures::future::{OptionFuture, join, join_all};
use parking_lot::Mutex;
use tokio::{task::JoinSet, time::Instant};
use tonic::Status;

use crate::{
    ProxyError, Upstream, UpstreamTarget,
    accept::ConnectionTracker,
    application::Application,
    http::{HttpPort, RequestReport},
    inbound::{Inbound, InboundClients},
    listen,
    network::RelayNetwork,
    transparent::ClientReport,
    upstream::{Outbound, QueryRouter, RouteBuilder, RouteSource},
};

/// The parts that all listeners of one proxy share.
pub(crate) struct Listeners {
    pub(crate) network: Arc<dyn RelayNetwork>,
    pub(crate) clients: Arc<InboundClients>,
    pub(crate) routes: Arc<RouteBuilder>,
    pub(crate) connections: ConnectionTracker,
    pub(crate) pod_addresses: Vec<IpAddr>,
    pub(crate) http_connection_age: Duration,
    /// One report for each HTTP port of each inbound listener.
    pub(crate) request_reports: Mutex<Vec<Arc<RequestReport>>>,
    pub(crate) client_report: OnceLock<Arc<ClientReport>>,
    pub(crate) opened: Mutex<OpenedListeners>,
}

/// The listeners that the proxy reports to its agent.
#[derive(Default)]
pub(crate) struct OpenedListeners {
    inbound: Weak<Inbound>,
    upstreams: Vec<Weak<Outbound>>,
    intercepted_http_ports: Vec<u16>,
    changed_at: Option<Instant>,
}

impl Listeners {
    /// Opens an upstream's listener, and spawns the tasks that serve it. Its connections outlast those tasks.
    pub(crate) async fn open_upstream(&self, upstream: &Upstream, tasks: &mut JoinSet<()>) -> Result<(), ProxyError> {
        let routes = if let UpstreamTarget::Query(query) = &upstream.target {
            let router = Arc::new(QueryRouter::new(query.clone(), upstream.listen, self.routes.clone()));
            tasks.spawn(router.clone().run());
            RouteSource::Query(router)
        } else {
            RouteSource::Fixed(self.routes.build(upstream, &InstanceFilter::default())?)
        };
        let outbound = Outbound::new(self.clients.agent.clone(), upstream, routes, self.clients.metrics.clone());

        let listener = listen(&*self.network, upstream.listen).await?;
        tasks.spawn(outbound.clone().run(listener, self.connections.clone()));

        let mut opened = self.opened.lock();
        opened.upstreams.retain(|upstream| upstream.strong_count() > 0);
        opened.upstreams.push(Arc::downgrade(&outbound));
        opened.changed_at = Some(Instant::now());
        Ok(())
    }

    /// Returns the inbound side for the application at `to`.
    pub(crate) fn inbound(&self, to: String, http: Option<Arc<HttpPort>>) -> Arc<Inbound> {
        let application = Application::new(self.network.clone(), &to, &self.pod_addresses);
        let inbound = Inbound::new(self.clients.clone(), application, to, http);

        let mut opened = self.opened.lock();
        opened.inbound = Arc::downgrade(&inbound);
        opened.changed_at = Some(Instant::now());
        inbound
    }

    /// Adds the listeners to a status, and returns the time at which the last one was opened.
    pub(crate) fn describe(&self, status: &mut ProxyStatus) -> Option<Instant> {
        let opened = self.opened.lock();

        let intercepted = opened.intercepted_http_ports.iter();
        status.ports = intercepted.map(|port| InboundPort { number: (*port).into(), is_http: true }).collect();
        if let Some(inbound) = opened.inbound.upgrade() {
            inbound.describe(status);
        }

        status.upstreams =
            opened.upstreams.iter().filter_map(Weak::upgrade).map(|upstream| upstream.status()).collect();
        opened.changed_at
    }

    /// Starts to report the requests of a declared port.
    pub(crate) fn start_http(&self, port: u16, intercepted: Option<Arc<ClientReport>>) -> Arc<HttpPort> {
        let InboundClients { agent, service, metrics, health, .. } = &*self.clients;
        let report = Arc::new(RequestReport::new(agent.clone(), service.clone(), port));
        self.request_reports.lock().push(report.clone());

        if intercepted.is_some() {
            self.opened.lock().intercepted_http_ports.push(port);
        }

        let connection_age = self.http_connection_age;
        Arc::new(HttpPort {
            port,
            connection_age,
            health: health.clone(),
            metrics: metrics.clone(),
            report,
            intercepted,
        })
    }

    /// Sends the decided requests and the clients of each port. One failed report does not hold up the others.
    pub(crate) async fn send_reports(&self) -> Result<(), Status> {
        let requests = self.request_reports.lock().clone();
        let clients = OptionFuture::from(self.client_report.get().map(|report| report.send()));

        let (requests, clients) = join(join_all(requests.iter().map(|report| report.send())), clients).await;
        requests.into_iter().chain(clients).collect()
    }
}
