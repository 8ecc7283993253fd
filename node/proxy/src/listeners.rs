//! Opens the proxy's inbound and upstream listeners, whether flags or a registration define them.

use std::{
    net::IpAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use carrack_authority::catalog::InstanceFilter;
use carrack_base::network::relay::RelayNetwork;
use carrack_proto::traffic::{InboundPort, ProxyStatus};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::{task::JoinSet, time::Instant};

use crate::{
    ProxyError, Upstream, UpstreamTarget,
    accept::ConnectionTracker,
    application::Application,
    http::{HttpPort, RequestReport},
    inbound::{Inbound, InboundClients},
    listen,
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
    pub(crate) request_reports: Mutex<RequestReports>,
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

/// One report for each HTTP port of each inbound listener, and the tasks that send them.
#[derive(Default)]
pub(crate) struct RequestReports {
    reports: Vec<Arc<RequestReport>>,
    tasks: JoinSet<()>,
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

        let mut request_reports = self.request_reports.lock();
        request_reports.tasks.spawn(report.clone().run());
        request_reports.reports.push(report.clone());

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

    /// Stops the reports, and sends what they have counted since their last one.
    pub(crate) async fn finish_reports(&self) {
        let RequestReports { reports, mut tasks } = std::mem::take(&mut *self.request_reports.lock());

        tasks.shutdown().await;
        join_all(reports.iter().map(|report| report.send_before_exit())).await;
    }
}
