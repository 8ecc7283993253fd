//! The gRPC listener (port 8503), which serves joins, agents and leaf certificate requests. It uses TLS 1.3 with the
//! server's certificate.

mod agents;
mod certificates;
mod cluster;
mod federation;
mod formation;
mod forwarded_requests;
mod peer_calls;
mod peer_traffic;

use std::{sync::Arc, time::Duration};

use axum::middleware::{Next, from_fn};
use carrack_authority::id::FeatureLevel;
use carrack_http::{forwarding::message::WAN_MESSAGE_BYTES_MAX, grpc::server_without_timeout};
use carrack_proto::{
    agent::{agents_server::AgentsServer, calls_server::CallsServer},
    server::{
        certificates_server::CertificatesServer, cluster_server::ClusterServer, federation_server::FederationServer,
        formation_server::FormationServer, peer_calls_server::PeerCallsServer,
    },
    traffic::peer_traffic_server::PeerTrafficServer,
};
use carrack_raft::Replica;
use carrack_server::context::ServerContext;
use tokio::sync::watch;
use tonic::{
    Request, Status,
    service::{Routes, interceptor::InterceptedService},
    transport::Server,
};
use tower::util::MapResponseLayer;

pub use self::formation::routes_of_empty_server;
use self::{
    agents::{AgentsService, identify_agent, response_body::install_stream_body},
    certificates::CertificatesService,
    cluster::ClusterService,
    federation::FederationService,
    formation::FormationService,
    forwarded_requests::AgentCallsService,
    peer_calls::PeerCallsService,
    peer_traffic::PeerTrafficService,
};
use crate::{http::ApiState, wan};

/// The maximum message size. It is many times the size of a CSR with its names.
pub const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// The keep-alive timeout of Raft connections, which allows for slow links.
const RAFT_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of any request. The slowest request is a join, which waits for the leader to sign a certificate.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The RPC with which servers find each other's addresses.
const FIND_PATH: &str = "/carrack.server.v1.Cluster/Find";

/// Returns a gRPC server with the connection limits and the request timeout.
pub fn limited_server() -> Server {
    server_without_timeout().timeout(REQUEST_TIMEOUT)
}

/// Returns a gRPC server for the Raft listener, which has no request timeout. On a slow link a snapshot can take hours,
/// and keep-alive responses queue behind it.
pub fn raft_server() -> Server {
    server_without_timeout().http2_keepalive_timeout(Some(RAFT_KEEP_ALIVE_TIMEOUT))
}

/// Returns the services of the gRPC listener.
pub fn routes(context: &Arc<ServerContext>, api_state: &Arc<ApiState>) -> Routes {
    let cluster = ClusterServer::new(ClusterService::new(context.clone()));
    let agents = AgentsServer::new(AgentsService::new(context.clone(), api_state.clone()));
    let certificates = CertificatesServer::new(CertificatesService::new(context.clone()));
    let federation = FederationServer::new(FederationService::new(context.clone()));
    let formation = FormationServer::new(FormationService::for_member(context.clone()));
    let peer_calls = PeerCallsServer::new(PeerCallsService::new(api_state.clone()));
    let peer_traffic = PeerTrafficServer::new(PeerTrafficService(context.clone()));

    let calls = CallsServer::new(AgentCallsService::new(api_state.clone(), context.stopped.clone()));
    let calls = calls.max_decoding_message_size(wan::REQUEST_BYTES_MAX);
    let calls = calls.max_encoding_message_size(WAN_MESSAGE_BYTES_MAX);
    // Authenticate the agent before decoding, so that only agents can make the server allocate such large messages.
    let auth_context = context.clone();
    let calls = InterceptedService::new(calls, move |request: Request<()>| {
        identify_agent(&request, &auth_context)?;
        Ok(request)
    });

    let agents = Routes::new(agents.max_decoding_message_size(MESSAGE_BYTES_MAX)).into_axum_router();
    let agents = agents.route_layer(MapResponseLayer::new(install_stream_body));

    Routes::from(agents)
        .add_service(cluster.max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(certificates.max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(federation.max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(formation.max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(peer_calls.max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(peer_traffic.max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(calls)
}

/// Refuses every request except for peer discovery, until the datacenter has raised its feature level. Clients retry at
/// another server.
pub fn hold_until_migrated(routes: Routes, replica: Replica, progress: watch::Receiver<String>) -> Routes {
    let hold = from_fn(move |request: axum::extract::Request, next: Next| {
        let is_migrated = replica.state().state.cluster().supports(FeatureLevel::OLDEST);
        let is_served = is_migrated || request.uri().path() == FIND_PATH;
        let refusal = (!is_served).then(|| format!("this server is starting: {}", *progress.borrow()));

        async move {
            match refusal {
                Some(reason) => Status::unavailable(reason).into_http(),
                None => next.run(request).await,
            }
        }
    });
    Routes::from(routes.into_axum_router().layer(hold))
}

#[cfg(test)]
mod tests {
    use std::{future::ready, io};

    use parking_lot::Mutex;

    use axum::{Router, http};
    use carrack_base::grpc_client::connect;
    use carrack_ports::BoxedStream;
    use futures::{StreamExt, stream};
    use tower::ServiceExt;

    use super::*;

    /// Returns whether a request that takes ten minutes gets a response.
    async fn allows_slow_request(mut server: Server) -> bool {
        let (client_io, server_io) = tokio::io::duplex(1 << 16);
        let slow = Router::new().fallback(|| async {
            tokio::time::sleep(Duration::from_secs(600)).await;
            [("grpc-status", "0")]
        });
        let accepted = stream::iter([io::Result::Ok(server_io)]).chain(stream::pending());
        tokio::spawn(server.add_routes(slow.into()).serve_with_incoming(accepted));

        let client_io = Mutex::new(Some(Box::new(client_io) as BoxedStream));
        let channel = connect(|endpoint| endpoint, move || ready(Ok(client_io.lock().take().unwrap()))).await;

        let request = http::Request::post("/slow").body(tonic::body::Body::empty()).unwrap();
        channel.unwrap().oneshot(request).await.unwrap().headers()["grpc-status"] == "0"
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_raft_server_has_no_request_timeout() {
        assert!(allows_slow_request(raft_server()).await);
        assert!(!allows_slow_request(limited_server()).await);
    }
}
