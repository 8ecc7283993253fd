//! The listeners of a server. They are bound before the Raft log is opened, served once all components exist, and
//! closed first at shutdown.

use std::{io, net::SocketAddr, sync::Arc};

use carrack_api::{grpc, http, mesh_ca, wan, wan::WanService};
use carrack_base::{
    config, log,
    network::{Listen, Network},
    open_files::{OpenFiles, Shares},
    telemetry::labels::Port,
    tls::{
        acceptor::{Acceptor, Limits},
        client::Alpn,
        clock::TlsClock,
        connection::Connection,
        raft_port::name_peer,
    },
};
use carrack_daemon::server::{cluster::transport::Transport, context::Context};
use carrack_raft::ports::BoxedStream;
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::{Routes, interceptor::InterceptedService};

use super::server::{Stop, Tasks};

/// The maximum number of accepted connections that wait to be served. The queue absorbs a burst while the server is
/// busy.
const ACCEPTED_MAX: usize = 64;

/// The number of listeners that always get a share of the open files, in addition to Raft: WAN, gRPC, HTTP, HTTPS and
/// metrics. The Linkerd, Istio and bundle listeners are rarely used, and count only if enabled.
const PORTS_BESIDE_RAFT: usize = 5;

/// A listener cannot be opened.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} for {port}: set `listen.{port}` to another address, or stop the process that uses this one")]
pub struct ListenError {
    pub port: Port,
    pub address: SocketAddr,
    pub source: io::Error,
}

/// The listeners of a server, bound but not yet served.
pub(super) struct Bound {
    raft: Box<dyn Listen>,
    wan: Option<Box<dyn Listen>>,
    grpc: Box<dyn Listen>,
    http: Option<Box<dyn Listen>>,
    https: Option<Box<dyn Listen>>,
    metrics: Option<Box<dyn Listen>>,
    linkerd: Option<Box<dyn Listen>>,
    istio: Option<Box<dyn Listen>>,
    bundle: Option<Box<dyn Listen>>,
    shares: Shares,
    http_connections: Option<usize>,
}

type Accepted = ReceiverStream<io::Result<Connection<BoxedStream>>>;

impl Bound {
    /// Binds every configured listener. The error names the first one that fails.
    pub(super) async fn bind(
        network: &dyn Network,
        listen: &config::Listen,
        open_files: OpenFiles,
    ) -> Result<Self, ListenError> {
        Ok(Self {
            raft: bind(network, Port::Raft, listen.raft).await?,
            grpc: bind(network, Port::Grpc, listen.grpc).await?,
            wan: bind_if(network, Port::Wan, listen.wan).await?,
            http: bind_if(network, Port::Http, listen.http).await?,
            https: bind_if(network, Port::Https, listen.https).await?,
            metrics: bind_if(network, Port::Metrics, listen.metrics).await?,
            linkerd: bind_if(network, Port::Linkerd, listen.linkerd).await?,
            istio: bind_if(network, Port::Istio, listen.istio).await?,
            bundle: bind_if(network, Port::Bundle, listen.bundle).await?,
            shares: open_files.for_ports(
                PORTS_BESIDE_RAFT + [listen.linkerd, listen.istio, listen.bundle].into_iter().flatten().count(),
            ),
            http_connections: listen.http_connections,
        })
    }

    /// Spawns the tasks that serve every listener until `stop` is signaled.
    pub(super) fn serve(
        self,
        context: &Arc<Context>,
        transport: &Arc<Transport>,
        clock: &TlsClock,
        wan: WanService,
        stop: &Stop,
        tasks: &mut Tasks,
    ) {
        let (Shares { raft, other: share }, http_connections) = (self.shares, self.http_connections);
        let stopped = stop.all_but_raft.subscribe();
        let Tasks { all_but_raft: tasks, raft_port } = tasks;
        let metrics = &context.metrics;
        let (identity, trust) = (&transport.identity, &transport.trust);
        let public =
            |port, alpn, limits| Acceptor::public(port, identity.clone(), clock, alpn, limits, metrics.clone());
        let (limits, taps) = (Limits::RAFT, transport.taps.clone());
        let members =
            Acceptor::members(identity.clone(), trust.clone(), clock.clone(), limits, metrics.clone(), taps.clone());
        let accepted = accept(members.within(raft), self.raft, raft_port);
        raft_port.spawn(serve_raft(context.clone(), accepted, stop.raft_port.subscribe()));
        let agents = Acceptor::agents(identity.clone(), clock, Limits::RPC, metrics.clone());
        let accepted = accept(agents.within(share.clone()), self.grpc, tasks);
        let edge = http::Edge::new(context.clone());
        tasks.spawn(serve_grpc(context.clone(), edge.clone(), accepted, stopped.clone()));
        if let Some(listener) = self.wan {
            let (trust, metrics) = (transport.wan_trust.clone(), metrics.clone());
            let others = Acceptor::wan(identity.clone(), trust, clock.clone(), Limits::WAN, metrics, taps);
            let accepted = accept(others.within(share.clone()), listener, tasks);
            tasks.spawn(serve_wan(wan, edge.clone(), accepted, stopped.clone()));
        }
        let meshes = context.kubernetes.meshes();
        if let (Some(listener), Some(linkerd), Some(mesh)) = (self.linkerd, &context.linkerd, &meshes.linkerd) {
            let (shown, metrics) = (linkerd.leaf.shown.clone(), metrics.clone());
            let acceptor = Acceptor::public(Port::Linkerd, shown, clock, Alpn::Http2, Limits::RPC, metrics);
            let accepted = accept(acceptor.within(share.clone()), listener, tasks);
            let service = Routes::new(mesh_ca::linkerd::service(context.clone(), linkerd.clone(), mesh.clone()));
            tasks.spawn(serve_proxies(service, Port::Linkerd, accepted, stopped.clone()));
        }
        if let (Some(listener), Some(mesh)) = (self.istio, &meshes.istio) {
            let accepted = accept(public(Port::Istio, Alpn::Http2, Limits::RPC).within(share.clone()), listener, tasks);
            let service = Routes::new(mesh_ca::istio::service(context.clone(), mesh.clone()));
            tasks.spawn(serve_proxies(service, Port::Istio, accepted, stopped.clone()));
        }
        if let (Some(listener), Some(leaf)) = (self.bundle, &context.bundle_leaf) {
            let acceptor = Acceptor::bundle_endpoint(leaf.shown.clone(), clock, metrics.clone());
            let accepted = accept(acceptor.within(share.clone()), listener, tasks);
            let router = http::router(&edge, http::Listener::Bundle);
            tasks.spawn(http::serve::serve(router, accepted, stopped.clone()));
        }
        let plain = |port, limits| Acceptor::plain(port, limits, metrics.clone());
        for (listener, acceptor, kind) in [
            (self.https, public(Port::Https, Alpn::Http2OrHttp1, Limits::HTTP), http::Listener::Https),
            (self.http, plain(Port::Http, Limits::loopback(http_connections)), http::Listener::LoopbackHttp),
            (self.metrics, plain(Port::Metrics, Limits::HTTP), http::Listener::Monitoring),
        ] {
            if let Some(listener) = listener {
                let accepted = accept(acceptor.within(share.clone()), listener, tasks);
                tasks.spawn(http::serve::serve(http::router(&edge, kind), accepted, stopped.clone()));
            }
        }
        tasks.spawn(keep_leaves_fresh(edge, stopped));
    }
}

async fn bind(network: &dyn Network, port: Port, address: SocketAddr) -> Result<Box<dyn Listen>, ListenError> {
    network.listen(address).await.map_err(|source| ListenError { port, address, source })
}

async fn bind_if(
    network: &dyn Network,
    port: Port,
    address: Option<SocketAddr>,
) -> Result<Option<Box<dyn Listen>>, ListenError> {
    match address {
        Some(address) => bind(network, port, address).await.map(Some),
        None => Ok(None),
    }
}

/// Spawns the acceptor and returns its stream of connections. The acceptor exits when the stream is dropped.
fn accept(acceptor: Acceptor, listener: Box<dyn Listen>, tasks: &mut JoinSet<()>) -> Accepted {
    let (accepted, connections) = mpsc::channel(ACCEPTED_MAX);
    tasks.spawn(acceptor.run(listener, accepted));
    ReceiverStream::new(connections)
}

async fn serve_raft(context: Arc<Context>, accepted: Accepted, stopped: watch::Receiver<bool>) {
    let service = InterceptedService::new(context.replica.service(), name_peer);
    let serving = grpc::raft_server().add_service(service).serve_with_incoming_shutdown(accepted, ended(stopped));
    if let Err(error) = serving.await {
        log::error!(%error, "the Raft listener failed and no longer serves requests");
    }
}

async fn serve_grpc(context: Arc<Context>, edge: Arc<http::Edge>, accepted: Accepted, stopped: watch::Receiver<bool>) {
    let routes = grpc::routes(&context, &edge);
    let serving = grpc::limited_server().add_routes(routes).serve_with_incoming_shutdown(accepted, ended(stopped));
    if let Err(error) = serving.await {
        log::error!(%error, "the gRPC listener failed and no longer serves requests");
    }
}

async fn serve_wan(service: WanService, edge: Arc<http::Edge>, accepted: Accepted, stopped: watch::Receiver<bool>) {
    let calls = wan::calls(&edge, service.parts());
    let reports = wan::reports(&edge, service.parts());
    let server = wan::limited_server().add_service(wan::service(service)).add_service(calls).add_service(reports);
    if let Err(error) = server.serve_with_incoming_shutdown(accepted, ended(stopped)).await {
        log::error!(%error, "the WAN listener failed and no longer serves requests");
    }
}

async fn serve_proxies(service: Routes, port: Port, accepted: Accepted, stopped: watch::Receiver<bool>) {
    let server = grpc::limited_server().add_routes(service);
    if let Err(error) = server.serve_with_incoming_shutdown(accepted, ended(stopped)).await {
        log::error!(%port, %error, "the listener for mesh proxies failed and no longer serves requests");
    }
}

async fn keep_leaves_fresh(edge: Arc<http::Edge>, stopped: watch::Receiver<bool>) {
    tokio::select! {
        () = edge.keep_leaves_fresh() => {}
        () = ended(stopped) => {}
    }
}

async fn ended(mut stopped: watch::Receiver<bool>) {
    // An error means that the server was dropped, which also counts as a stop.
    drop(stopped.wait_for(|stopped| *stopped).await);
}
