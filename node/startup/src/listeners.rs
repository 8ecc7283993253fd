//! The listeners of a server. They are bound before the Raft log is opened, served once all components exist, and
//! closed first at shutdown.

use std::{net::SocketAddr, sync::Arc};

use carrack_api::{
    grpc, http, injection, mesh_ca,
    wan::{self, WanService},
};
use carrack_base::{
    config, log,
    network::{Listen, Network},
    open_files::{ListenerFdQuotas, OpenFileLimit},
    telemetry::labels::Port,
    tls::{
        acceptor::{Acceptor, ConnectionLimits},
        client::Alpn,
        clock::TlsClock,
        identity::ServerIdentity,
    },
};
use carrack_http::{
    listen::{AcceptedConnections, ListenError, accept, bind, bind_optional},
    serve::serve,
};
use carrack_server::{
    cluster::{raft_port::attach_peer_server, transport::Transport},
    context::ServerContext,
    keys::{Keyring, text::KeyPurpose},
};
use tokio::{sync::watch, task::JoinSet};
use tokio_stream::StreamExt;
use tonic::service::{Routes, interceptor::InterceptedService};

use super::{
    early_listeners::EarlyListeners,
    server::{ServerTasks, StopSignals},
};

/// The number of listeners that always get a share of the open files, in addition to Raft: WAN, gRPC, HTTP, HTTPS and
/// metrics. The Linkerd, Istio and bundle listeners are rarely used, and count only if enabled.
pub(super) const STANDARD_LISTENER_COUNT: usize = 5;

/// The listeners through which the servers of a datacenter reach each other, bound but not yet served.
pub(super) struct PeerListeners {
    raft: Box<dyn Listen>,
    grpc: Box<dyn Listen>,
    quotas: ListenerFdQuotas,
}

/// The other listeners of a server, bound but not yet served.
pub(super) struct ClientListeners {
    wan: Option<Box<dyn Listen>>,
    http: Option<Box<dyn Listen>>,
    https: Option<Box<dyn Listen>>,
    metrics: Option<Box<dyn Listen>>,
    linkerd: Option<Box<dyn Listen>>,
    istio: Option<Box<dyn Listen>>,
    bundle: Option<Box<dyn Listen>>,
    quotas: ListenerFdQuotas,
    http_connections: Option<usize>,
    https_address: Option<SocketAddr>,
    /// The operator's certificate for the HTTPS listener.
    https_identity: Option<Arc<ServerIdentity>>,
    https_accepts_tls12: bool,
    /// The settings of the admission webhook on the HTTPS listener.
    injection: Option<carrack_inject::Settings>,
}

/// Divides the open files among the configured listeners.
pub(super) fn fd_quotas(listen: &config::Listen, open_files: OpenFileLimit) -> ListenerFdQuotas {
    let optional = [listen.linkerd, listen.istio, listen.bundle].into_iter().flatten().count();
    open_files.for_ports(STANDARD_LISTENER_COUNT + optional)
}

impl PeerListeners {
    pub(super) async fn bind(
        network: &dyn Network,
        listen: &config::Listen,
        quotas: ListenerFdQuotas,
    ) -> Result<Self, ListenError> {
        Ok(Self {
            raft: bind(network, Port::Raft, listen.raft).await?,
            grpc: bind(network, Port::Grpc, listen.grpc).await?,
            quotas,
        })
    }

    /// Spawns the tasks that serve Raft and the gRPC services in `routes` until `stop` is signaled.
    pub(super) fn serve(
        self,
        context: &Arc<ServerContext>,
        transport: &Arc<Transport>,
        clock: &TlsClock,
        routes: Routes,
        stop: &StopSignals,
        tasks: &mut ServerTasks,
    ) {
        let ServerTasks { all_but_raft: tasks, raft_port } = tasks;
        let metrics = &context.metrics;
        let identity = &transport.identity;

        let trust = transport.trust.clone();
        let taps = transport.taps.clone();
        let acceptor =
            Acceptor::members(identity.clone(), trust, clock.clone(), ConnectionLimits::RAFT, metrics.clone(), taps);
        let accepted = accept(acceptor.with_fd_quota(self.quotas.raft), self.raft, raft_port);
        raft_port.spawn(serve_raft(context.clone(), accepted, stop.raft_port.subscribe()));

        let acceptor = Acceptor::agents(identity.clone(), clock, ConnectionLimits::RPC, metrics.clone());
        let accepted = accept(acceptor.with_fd_quota(self.quotas.other), self.grpc, tasks);
        tasks.spawn(serve_routes(routes, Port::Grpc, accepted, stop.all_but_raft.subscribe()));
    }
}

impl ClientListeners {
    /// Binds every configured listener except the early ones. The error names the first one that fails.
    pub(super) async fn bind(
        network: &dyn Network,
        listen: &config::Listen,
        quotas: ListenerFdQuotas,
        https_identity: Option<Arc<ServerIdentity>>,
        https_accepts_tls12: bool,
        injection: Option<carrack_inject::Settings>,
    ) -> Result<Self, ListenError> {
        Ok(Self {
            wan: bind_optional(network, Port::Wan, listen.wan).await?,
            http: None,
            https: bind_optional(network, Port::Https, listen.https).await?,
            metrics: None,
            linkerd: bind_optional(network, Port::Linkerd, listen.linkerd).await?,
            istio: bind_optional(network, Port::Istio, listen.istio).await?,
            bundle: bind_optional(network, Port::Bundle, listen.bundle).await?,
            quotas,
            http_connections: listen.http_connections,
            https_address: listen.https,
            https_identity,
            https_accepts_tls12,
            injection,
        })
    }

    /// Takes over the HTTP and metrics listeners.
    pub(super) async fn take_over(&mut self, early: EarlyListeners) {
        for (port, listener) in early.hand_over().await {
            if port == Port::Http {
                self.http = Some(listener);
            } else {
                self.metrics = Some(listener);
            }
        }
    }

    /// Spawns the tasks that serve every listener until the server stops.
    pub(super) fn serve(
        self,
        context: &Arc<ServerContext>,
        transport: &Arc<Transport>,
        clock: &TlsClock,
        wan: WanService,
        (api_state, keys): (Arc<http::ApiState>, &Keyring),
        tasks: &mut JoinSet<()>,
    ) {
        let quota = self.quotas.other;
        let http_connections = self.http_connections;
        let stopped = context.stopped.clone();
        let metrics = &context.metrics;
        let identity = &transport.identity;

        if let Some(listener) = self.wan {
            let trust = transport.wan_trust.clone();
            let metrics = metrics.clone();
            let taps = transport.taps.clone();
            let acceptor = Acceptor::wan(identity.clone(), trust, clock.clone(), ConnectionLimits::WAN, metrics, taps);
            let accepted = accept(acceptor.with_fd_quota(quota.clone()), listener, tasks);
            tasks.spawn(serve_wan(context.clone(), wan, api_state.clone(), accepted, stopped.clone()));
        }

        let meshes = context.login.kubernetes.meshes();
        if let (Some(listener), Some(linkerd), Some(mesh)) = (self.linkerd, &context.issuance.linkerd, &meshes.linkerd)
        {
            let observer = mesh_ca::linkerd::handshake_observer(context, linkerd, mesh.clone());
            let acceptor = Acceptor::linkerd(linkerd.leaf.tls_identity.clone(), clock, observer, metrics.clone());
            let accepted = accept(acceptor.with_fd_quota(quota.clone()), listener, tasks);
            let service = Routes::new(mesh_ca::linkerd::service(context.clone(), linkerd.clone(), mesh.clone()));
            tasks.spawn(serve_routes(service, Port::Linkerd, accepted, stopped.clone()));
        }

        if let (Some(listener), Some(mesh)) = (self.istio, &meshes.istio) {
            let observer = mesh_ca::istio::handshake_observer(mesh.clone());
            let acceptor =
                Acceptor::istio(identity.clone(), clock, self.https_accepts_tls12, observer, metrics.clone());
            let accepted = accept(acceptor.with_fd_quota(quota.clone()), listener, tasks);
            let service = Routes::new(mesh_ca::istio::service(context.clone(), mesh.clone()));
            tasks.spawn(serve_routes(service, Port::Istio, accepted, stopped.clone()));
        }

        if let (Some(listener), Some(leaf)) = (self.bundle, &context.federation.bundle_leaf) {
            let acceptor = Acceptor::public_with_tls12(Port::Bundle, leaf.tls_identity.clone(), clock, metrics.clone());
            let accepted = accept(acceptor.with_fd_quota(quota.clone()), listener, tasks);
            let router = http::router(&api_state, http::Listener::Bundle);
            tasks.spawn(serve(router, accepted, stopped.clone(), context.entropy.clone()));
        }

        let plain = |port, limits| Acceptor::plain(port, limits, metrics.clone());
        let https = self.https_identity.unwrap_or_else(|| identity.clone());
        if let Some(address) = self.https_address {
            context.acme.listener.get_or_init(|| (https.clone(), address));
        }
        let https = if self.https_accepts_tls12 {
            Acceptor::public_with_tls12(Port::Https, https, clock, metrics.clone())
        } else {
            Acceptor::public(Port::Https, https, clock, Alpn::Http2OrHttp1, ConnectionLimits::HTTP, metrics.clone())
        };

        for (listener, acceptor, kind) in [
            (self.https, https, http::Listener::Https),
            (self.http, plain(Port::Http, ConnectionLimits::loopback(http_connections)), http::Listener::LoopbackHttp),
            (self.metrics, plain(Port::Metrics, ConnectionLimits::HTTP), http::Listener::Monitoring),
        ] {
            if let Some(listener) = listener {
                let accepted = accept(acceptor.with_fd_quota(quota.clone()), listener, tasks);
                let mut router =
                    carrack_ui::mount(http::router(&api_state, kind), context, kind, keys.text(KeyPurpose::UiSession));
                if let Some(settings) = self.injection.as_ref().filter(|_| kind == http::Listener::Https) {
                    router = injection::mount(router, settings.clone(), context.clone());
                }

                tasks.spawn(serve(router, accepted, stopped.clone(), context.entropy.clone()));
            }
        }

        tasks.spawn(keep_leaves_fresh(api_state, stopped));
    }
}

async fn serve_raft(context: Arc<ServerContext>, accepted: AcceptedConnections, stopped: watch::Receiver<bool>) {
    let service = InterceptedService::new(context.replica.service(), attach_peer_server);
    let serving =
        grpc::raft_server().add_service(service).serve_with_incoming_shutdown(accepted, wait_for_stop(stopped));
    if let Err(error) = serving.await {
        log::error!(%error, "the Raft listener failed and no longer serves requests");
    }
}

async fn serve_wan(
    context: Arc<ServerContext>,
    service: WanService,
    api_state: Arc<http::ApiState>,
    accepted: AcceptedConnections,
    stopped: watch::Receiver<bool>,
) {
    // Another datacenter looks for new addresses only if no known server accepts its connection.
    let accepted = accepted.filter(move |_| context.replica.exclusion_reason().is_none());

    let forwarded_requests = wan::forwarded_request_service(&api_state, service.parts());
    let reports = wan::reports(&api_state, service.parts());
    let server =
        wan::limited_server().add_service(wan::service(service)).add_service(forwarded_requests).add_service(reports);

    if let Err(error) = server.serve_with_incoming_shutdown(accepted, wait_for_stop(stopped)).await {
        log::error!(%error, "the WAN listener failed and no longer serves requests");
    }
}

pub(super) async fn serve_routes(
    service: Routes,
    port: Port,
    accepted: AcceptedConnections,
    stopped: watch::Receiver<bool>,
) {
    let mut builder = grpc::limited_server();
    if port == Port::Istio {
        builder = builder.max_connection_age(mesh_ca::istio::CONNECTION_AGE_MAX);
    }

    let server = builder.add_routes(service);
    if let Err(error) = server.serve_with_incoming_shutdown(accepted, wait_for_stop(stopped)).await {
        log::error!(%port, %error, "a gRPC listener failed and no longer serves requests");
    }
}

async fn keep_leaves_fresh(api_state: Arc<http::ApiState>, stopped: watch::Receiver<bool>) {
    tokio::select! {
        () = api_state.keep_leaves_fresh() => {}
        () = wait_for_stop(stopped) => {}
    }
}

pub(super) async fn wait_for_stop(mut stopped: watch::Receiver<bool>) {
    // An error means that the server was dropped, which also counts as a stop.
    drop(stopped.wait_for(|stopped| *stopped).await);
}
