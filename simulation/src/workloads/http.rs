//! The programs of an HTTP run: two instances of `web` behind proxies with `--http-port`, and clients behind the proxy
//! of `api`. They use the agent's socket, but run on the operator's host, because a proxy must outlive its agent.

mod application;
pub(super) mod clients;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use carrack_authority::spiffe::Name;
use carrack_proxy::{HttpOptions, Proxy, ProxyOptions, ProxyPorts};
use futures::future::LocalBoxFuture;
use http_body_util::{BodyExt, Empty};
use hyper::Request;
use tokio::{task::spawn_local, time::Instant};
use tower::ServiceExt;

use super::{OPERATOR, agent::programs::FIRST_USER};
use crate::{
    invariants::http::drain_loses_no_request::DRAIN_TIMEOUT,
    trace::Kind,
    world::{
        agent::{AgentHost, SOCKET},
        network::SimulatedRelayNetwork,
        shared::RunContext,
    },
};

/// Each service, with the Unix user that its proxies run as.
pub(super) const API: (&str, u32) = ("api", FIRST_USER);
pub(super) const WEB: (&str, u32) = ("web", FIRST_USER + 1);

const UPSTREAM_PORT: u16 = 12_000;
/// The ports of each instance's proxy and application.
const INSTANCE_PORTS: [(u16, u16); 2] = [(11_000, 10_000), (11_001, 10_001)];

/// The proxies of a run.
pub(super) struct Deployment {
    shared: Arc<RunContext>,
    instances: Vec<Proxy>,
    _client_proxy: Proxy,
    /// A future that reads the metrics, for each proxy that the run has had.
    metrics: Vec<LocalBoxFuture<'static, String>>,
}

impl Deployment {
    pub(super) async fn start(shared: &Arc<RunContext>) -> Self {
        let remotes = INSTANCE_PORTS.map(|(port, _)| loopback(port).to_string()).join(",");
        let upstream = format!("{}={}@{remotes}", WEB.0, loopback(UPSTREAM_PORT));
        let upstreams = vec![upstream.parse().expect("the simulated upstream is invalid")];
        let client_proxy = start_proxy(shared, API.1, ProxyOptions { upstreams, ..options_of(API.0) }).await;

        let metrics = vec![read_metrics_later(&client_proxy)];
        let mut deployment =
            Self { shared: shared.clone(), instances: Vec::new(), _client_proxy: client_proxy, metrics };
        for (index, (_, port)) in INSTANCE_PORTS.into_iter().enumerate() {
            spawn_local(application::run(shared.clone(), loopback(port)));
            deployment.start_instance(index).await;
        }
        deployment
    }

    async fn start_instance(&mut self, index: usize) {
        let (mesh_port, port) = INSTANCE_PORTS[index];
        // An age limit also moves clients, so half of the runs have none.
        let connection_age = Duration::from_secs(self.shared.scenario.seed % 2 * 5);
        let options = ProxyOptions {
            inbound: Some((loopback(mesh_port), loopback(port).to_string())),
            http: HttpOptions { ports: vec![port], connection_age },
            ..options_of(WEB.0)
        };

        let proxy = start_proxy(&self.shared, WEB.1, options).await;
        self.metrics.push(read_metrics_later(&proxy));
        self.instances.insert(index, proxy);
    }

    /// Drains the proxy of an instance, and starts it again. Returns the duration of the drain.
    pub(super) async fn restart(&mut self, index: usize) -> Duration {
        self.shared.note(OPERATOR, Kind::Client, format!("the proxy of instance {index} drains"));
        let started_at = Instant::now();
        self.instances.remove(index).drain(DRAIN_TIMEOUT).await;
        let duration = started_at.elapsed();

        self.start_instance(index).await;
        duration
    }

    pub(super) async fn into_metrics(self) -> String {
        futures::future::join_all(self.metrics).await.concat()
    }
}

pub(super) fn agent(shared: &RunContext) -> &AgentHost {
    shared.agents.values().next().expect("an HTTP run has no agent")
}

fn options_of(service: &str) -> ProxyOptions {
    ProxyOptions {
        service: Some(Name::parse("service", service).expect("a simulated service name is invalid")),
        namespace: None,
        inbound: None,
        pod_addresses: Vec::new(),
        sidecar_for: None,
        transparent: None,
        http: HttpOptions::default(),
        registration: None,
        upstreams: Vec::new(),
        socket: SOCKET.into(),
    }
}

async fn start_proxy(shared: &RunContext, user: u32, options: ProxyOptions) -> Proxy {
    let ports = ProxyPorts {
        wall_clock: Arc::new(agent(shared).clock.clone()),
        network: Arc::new(SimulatedRelayNetwork),
        sockets: Arc::new(agent(shared).sockets.for_user(user)),
    };

    let mut proxy = Proxy::new(options, ports);
    proxy.start().await.expect("failed to start the proxy");
    proxy
}

/// The future reads `/metrics` when it is polled, even if the proxy has drained by then.
fn read_metrics_later(proxy: &Proxy) -> LocalBoxFuture<'static, String> {
    let router = proxy.monitoring_router();

    Box::pin(async move {
        let request = Request::get("/metrics").body(Empty::<bytes::Bytes>::new()).expect("the request is invalid");
        let Ok(response) = router.oneshot(request).await;
        let body = response.into_body().collect().await.expect("failed to read the metrics");
        String::from_utf8_lossy(&body.to_bytes()).into_owned()
    })
}

fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}
