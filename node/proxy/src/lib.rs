//! A sidecar proxy for programs that do not speak TLS. It represents a service in mTLS connections with the agent's
//! current leaf, and has the agent authorize each client. Local traffic is plaintext, on addresses that the operator
//! configures.
//!
//! Start at [`Proxy::start`]. `inbound` accepts mTLS connections for the local program, and `upstream` opens them on
//! its behalf. Both select an address with `endpoints` and copy bytes with `relay`. `agent` and `trust` watch the agent
//! for the proxy's leaf, the trust bundles and the revocations. `discovery` has the clients for the service catalog,
//! and `registration` reports the health of the local program to it. On a port that is declared as HTTP, `http` replaces
//! the inbound relay, and authorizes each request. `sidecar` takes the listeners from a registration instead of flags.
//! Each connection's result goes to `record`, and `traffic` reports the counts and the proxy's state to the agent.
//!
//! In a Kubernetes pod, `transparent` adds the listeners to which [`redirect`] sends the application's own connections.
//!
//! The [`gateway`] uses the same relay to forward TLS connections by SNI, without terminating them.

mod accept;
mod agent;
mod application;
mod discovery;
mod endpoints;
pub mod gateway;
mod health;
mod http;
mod inbound;
mod listeners;
mod metered;
mod metrics;
mod monitoring_server;
pub mod network;
mod options;
mod pending_hellos;
mod record;
mod registration;
mod relay;
mod sidecar;
pub mod tls;
mod traffic;
mod transparent;
mod trust;
mod upstream;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use axum::Router;
use carrack_authority::spiffe::Name;
use carrack_base::{
    local_sockets::{LocalSockets, UnixSockets},
    log,
    system::SystemClock,
    transparent::MeshCache,
};
use carrack_ports::WallClock;
use futures::future::BoxFuture;
use tokio::{sync::watch, task::JoinSet, time::sleep};

use self::{
    accept::ConnectionTracker,
    agent::{AgentClient, ProxyIdentity, SharedAgent},
    discovery::{Registrar, SidecarResult, watch_pod, watch_sidecar},
    health::{Health, Phase},
    inbound::InboundClients,
    listeners::Listeners,
    metrics::ProxyMetrics,
    registration::{ApplicationCheck, PodHealth, RegisteredListener, SidecarRegistration},
    sidecar::SidecarListeners,
    traffic::Reporter,
    transparent::{ClientReport, Interception, Probes},
    upstream::RouteBuilder,
};
pub use self::{
    discovery::{
        DeregisterError, NoSidecar, RegistrationSelector, SidecarInbound, SidecarSelector, SidecarSettings, deregister,
        read_sidecar,
    },
    endpoints::GATEWAY_HANDSHAKES_MAX,
    http::HttpOptions,
    monitoring_server::MonitoringServer,
    options::{
        ParseUpstreamError, REMOTES_MAX, RemoteGroup, Remotes, SniRequired, Upstream, UpstreamError, UpstreamTarget,
    },
    registration::{
        CheckUrl, FollowPod, InvalidCheckUrl, InvalidFollowPod, InvalidRegistration, RegistrationOptions,
        ValidatedRegistration,
    },
    transparent::{RedirectError, TransparentOptions, redirect},
};
use crate::network::{RelayListener, RelayNetwork, RelayTcp};

/// Maximum number of connections per listener. Each takes two file descriptors, and about 200 KiB while it is busy.
const CONNECTIONS_MAX: usize = 4096;

/// The configuration of a proxy.
#[derive(Clone, Debug)]
pub struct ProxyOptions {
    /// The service that the proxy represents. If `None`, the agent must provide exactly one identity.
    pub service: Option<Name>,
    /// The namespace that the user specified, unless it is `default`. Without `service`, the proxy accepts only an
    /// identity in that namespace.
    pub namespace: Option<Name>,
    /// The listen address for other services, and the `host:port` of the local program.
    pub inbound: Option<(SocketAddr, String)>,
    /// The addresses of the proxy's pod, on which it tries the local program's port first.
    pub pod_addresses: Vec<IpAddr>,
    pub http: HttpOptions,
    /// Registers the inbound listener in the catalog.
    pub registration: Option<RegistrationOptions>,
    /// The services that local programs reach through the proxy.
    pub upstreams: Vec<Upstream>,
    /// Takes the service, the inbound listener and the upstreams from a registration on the agent.
    pub sidecar_for: Option<SidecarSelector>,
    /// Serves the connections that the pod's redirect rules intercept.
    pub transparent: Option<TransparentOptions>,
    /// The path of the agent's socket.
    pub socket: PathBuf,
}

/// The host facilities that a proxy needs. The simulator provides its own implementation of each.
#[derive(Clone)]
pub struct ProxyPorts {
    pub wall_clock: Arc<dyn WallClock>,
    /// The network for inbound and outbound connections.
    pub network: Arc<dyn RelayNetwork>,
    /// The connector for the agent's socket.
    pub sockets: Arc<dyn LocalSockets>,
}

impl ProxyPorts {
    /// Returns the implementations for a real host.
    pub fn for_host() -> Self {
        Self { wall_clock: Arc::new(SystemClock), network: Arc::new(RelayTcp), sockets: Arc::new(UnixSockets) }
    }
}

/// An error while starting a proxy.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// A listener cannot be bound.
    #[error("cannot listen on {address}; use another address, or stop the process that is using it")]
    Listen { address: SocketAddr, source: io::Error },
    #[error(transparent)]
    Sni(#[from] SniRequired),
    #[error(transparent)]
    Registration(#[from] InvalidRegistration),
}

/// A sidecar proxy. Its futures are boxed, because an `async fn` is compiled, with everything that it starts, in each
/// crate that awaits it.
pub struct Proxy {
    options: ProxyOptions,
    network: Arc<dyn RelayNetwork>,
    agent: SharedAgent,
    metrics: Arc<ProxyMetrics>,
    health: Arc<Health>,
    connections: ConnectionTracker,
    /// It stays empty unless the proxy is transparent.
    mesh: Arc<MeshCache>,
    reporter: Arc<Reporter>,
    registrar: Option<Arc<Registrar>>,
    /// Stopping this task deregisters the proxy.
    registration_task: JoinSet<()>,
    /// The tasks that stop when draining starts.
    inbound_tasks: JoinSet<()>,
    /// The tasks that run until draining has finished.
    tasks: JoinSet<()>,
}

impl Proxy {
    pub fn new(options: ProxyOptions, ports: ProxyPorts) -> Self {
        let network = ports.network.clone();
        let agent = Arc::new(AgentClient::new(
            options.socket.clone(),
            options.service.clone(),
            options.namespace.clone(),
            ports,
        ));
        let registrar = options.registration.is_some().then(|| Arc::new(Registrar::new(agent.socket().clone())));
        let health = Arc::new(Health::new(agent.clone(), options.inbound.is_some(), registrar.clone()));

        let metrics = Arc::<ProxyMetrics>::default();
        let reporter = Arc::new(Reporter {
            agent: agent.clone(),
            health: health.clone(),
            metrics: metrics.clone(),
            listeners: OnceLock::new(),
            is_transparent: options.transparent.is_some(),
        });

        Self {
            options,
            network,
            agent,
            metrics,
            health,
            connections: ConnectionTracker::default(),
            mesh: Arc::default(),
            reporter,
            registrar,
            registration_task: JoinSet::new(),
            inbound_tasks: JoinSet::new(),
            tasks: JoinSet::new(),
        }
    }

    /// Returns the router for `/metrics`, the health endpoints and the probes. It works before the proxy has started.
    pub fn monitoring_router(&self) -> Router {
        let metrics = self.metrics.clone();
        let router = metrics::router(move || metrics.text()).merge(self.health.router());

        let Some(options) = &self.options.transparent else { return router };
        router.merge(Probes::new(self.network.clone(), options).into_router())
    }

    /// Waits for the proxy's certificate, opens the listeners, and returns the service that the proxy represents.
    pub fn start(&mut self) -> BoxFuture<'_, Result<Name, ProxyError>> {
        Box::pin(async {
            self.tasks.spawn(self.reporter.clone().run());

            // The listeners open last, so that clients never wait on a proxy that cannot serve them.
            let sidecar = self.wait_for_sidecar().await;
            let identity = self.wait_for_identity().await;
            let listeners = self.prepare_listeners(&identity);

            self.start_interception(&identity, &listeners).await?;
            self.start_inbound(&listeners).await?;
            for upstream in &self.options.upstreams {
                listeners.open_upstream(upstream, &mut self.tasks).await?;
            }

            if let Some((settings, results)) = sidecar {
                let mut sidecar = SidecarListeners::new(listeners, self.options.http.ports.clone());
                sidecar.apply(&settings).await?;
                self.tasks.spawn(sidecar.follow(results));
            }
            self.start_registration(&identity.service)?;

            self.health.set_phase(Phase::Listening);
            Ok(identity.service)
        })
    }

    /// Closes the inbound listener, and waits up to `timeout` for all connections to close. The upstream listeners stay
    /// open meanwhile, because the application may need them to finish its requests. The process must then exit, which
    /// resets any remaining connections.
    ///
    /// A registered proxy first deregisters, and keeps accepting clients for a part of `timeout`.
    pub fn drain(mut self, timeout: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.health.set_phase(Phase::Draining);
            let waited = self.deregister(timeout).await;
            self.inbound_tasks.shutdown().await;

            self.connections.drain(timeout.saturating_sub(waited)).await;
            self.tasks.shutdown().await;

            self.reporter.finish().await;
        })
    }

    /// Deregisters the proxy, and waits for the change to reach its clients. Returns the duration of that wait.
    async fn deregister(&mut self, drain_timeout: Duration) -> Duration {
        let Some(registrar) = &self.registrar else { return Duration::ZERO };

        log::info!("deregistering from the catalog before closing the listener");
        self.registration_task.shutdown().await;

        let delay = registrar.deregistration_delay(drain_timeout);
        sleep(delay).await;
        delay
    }

    /// Returns the first settings of `--sidecar-for` and their changes. They decide which identity the proxy needs.
    async fn wait_for_sidecar(&mut self) -> Option<(SidecarSettings, watch::Receiver<SidecarResult>)> {
        let selector = self.options.sidecar_for.clone()?;
        let (sender, mut results) = watch::channel(Err(NoSidecar::NotReceived));
        self.tasks.spawn(watch_sidecar(self.agent.socket().clone(), selector, sender));

        let settings = sidecar::first_settings(&mut results).await;
        self.agent.request_service(settings.service.clone());
        Some((settings, results))
    }

    async fn wait_for_identity(&mut self) -> ProxyIdentity {
        let agent = self.agent.clone();
        self.tasks.spawn(async move { agent.watch_certificate().await });
        let identity = self.agent.identity().await;

        // Watch the trust bundles only after the certificate has arrived, so that a missing identity is logged only once.
        let agent = self.agent.clone();
        let (sender, mut has_trust) = watch::channel(false);
        self.tasks.spawn(async move { trust::watch(&agent, sender).await });
        // Cannot fail, because the task that watches the trust bundles never exits.
        let _ = has_trust.wait_for(|has_trust| *has_trust).await;

        identity
    }

    /// Also starts to authorize clients, if the proxy can have any.
    fn prepare_listeners(&mut self, identity: &ProxyIdentity) -> Arc<Listeners> {
        let clients = InboundClients::new(
            self.agent.clone(),
            identity.service.clone(),
            self.mesh.clone(),
            self.metrics.clone(),
            self.health.clone(),
        );

        if self.options.inbound.is_some() || self.options.transparent.is_some() || self.options.sidecar_for.is_some() {
            self.tasks.spawn(clients.clone().watch_agent());
        }

        let listeners = Arc::new(Listeners {
            network: self.network.clone(),
            clients,
            routes: Arc::new(RouteBuilder::new(self.agent.clone(), identity.clone(), self.network.clone())),
            connections: self.connections.clone(),
            pod_addresses: self.options.pod_addresses.clone(),
            http_connection_age: self.options.http.connection_age,
            request_reports: Default::default(),
            client_report: Default::default(),
            opened: Default::default(),
        });
        self.reporter.listeners.get_or_init(|| listeners).clone()
    }

    async fn start_interception(&mut self, identity: &ProxyIdentity, listeners: &Listeners) -> Result<(), ProxyError> {
        let Some(options) = self.options.transparent.clone() else { return Ok(()) };

        let report = ClientReport::new(self.agent.clone(), identity, &options);
        listeners.client_report.get_or_init(|| report.clone());

        let declared = self.options.http.ports.clone().into_iter();
        let http_ports = declared.map(|port| (port, listeners.start_http(port, Some(report.clone())))).collect();

        let interception = Interception {
            options,
            network: self.network.clone(),
            mesh: self.mesh.clone(),
            clients: listeners.clients.clone(),
            report,
            http_ports,
        };
        interception.start(&mut self.tasks, &mut self.inbound_tasks, &self.connections).await
    }

    async fn start_inbound(&mut self, listeners: &Listeners) -> Result<(), ProxyError> {
        let Some((address, to)) = self.options.inbound.clone() else { return Ok(()) };
        let mut listener = listen(&*self.network, address).await?;
        if let Some(registrar) = &self.registrar {
            listener =
                RegisteredListener::wrap(listener, address, self.network.clone(), registrar.registered_address());
        }

        let http = self.options.http.declared_port(&to).map(|port| listeners.start_http(port, None));
        let inbound = listeners.inbound(to, http);

        self.tasks.spawn(inbound.clone().run_health_check());
        self.inbound_tasks.spawn(inbound.accept(listener, self.connections.clone()));
        Ok(())
    }

    fn start_registration(&mut self, service: &Name) -> Result<(), ProxyError> {
        let (Some(options), Some(registrar)) = (&self.options.registration, &self.registrar) else { return Ok(()) };
        let settings = options.validate(self.options.inbound.as_ref())?;

        let pod = options.follow_pod.map(|mode| {
            let (sender, states) = watch::channel(None);
            self.tasks.spawn(watch_pod(self.agent.socket().clone(), sender));
            PodHealth::new(mode, states)
        });

        let check = ApplicationCheck::new(&self.network, &settings, &self.options.pod_addresses);
        let registration = SidecarRegistration::new(service, &settings, check, pod, self.health.clone());
        self.registration_task.spawn(registration.run(registrar.clone()));
        Ok(())
    }
}

/// Binds a listener of a proxy or a gateway.
pub async fn listen(network: &dyn RelayNetwork, address: SocketAddr) -> Result<Box<dyn RelayListener>, ProxyError> {
    network.listen(address).await.map_err(|source| ProxyError::Listen { address, source })
}
