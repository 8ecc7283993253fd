//! The gRPC port (8503): first contact of joining servers, and leaf certificates. TLS 1.3 with the server's certificate.

mod agents;
mod certificates;
mod cluster;
mod federation;
mod forwarded_requests;

use std::{sync::Arc, time::Duration};

use carrack_daemon::server::{context::Context, federation::wan::WAN_MESSAGE_BYTES_MAX};
use carrack_proto::{
    agent::{agents_server::AgentsServer, calls_server::CallsServer},
    server::{
        certificates_server::CertificatesServer, cluster_server::ClusterServer, federation_server::FederationServer,
    },
};
use tonic::{
    Request,
    service::{Routes, interceptor::InterceptedService},
    transport::Server,
};

use self::{
    agents::{Agents, agent_of},
    certificates::Certificates,
    cluster::Cluster,
    federation::Federation,
    forwarded_requests::Calls,
};
use crate::{http::Edge, wan};

/// The largest message: a CSR and its names fit many times.
pub const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// The most requests of one connection at once.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 256;
/// The most streams that a connection may reset before they are answered (CVE-2023-44487).
pub const PENDING_RESETS_MAX: usize = 32;
/// How often an idle connection is probed, and how long it has to answer.
const KEEP_ALIVE: Duration = Duration::from_secs(20);
/// How long a server on a slow link has to answer a probe.
const SLOW_LINK_ANSWERS_WITHIN: Duration = Duration::from_secs(60);
/// The longest any request takes: a joiner waits for the leader's signature.
const REQUEST_WITHIN: Duration = Duration::from_secs(60);

/// A gRPC server with this port's limits.
pub fn limited_server() -> Server {
    unhurried_server().timeout(REQUEST_WITHIN)
}

/// The same without a limit on the time of a request, for the Raft port: a snapshot may take hours on a slow link, where the answer to a
/// probe waits behind it.
pub fn raft_server() -> Server {
    unhurried_server().http2_keepalive_timeout(Some(SLOW_LINK_ANSWERS_WITHIN))
}

/// The same for the agent's socket, on which streams last as long as the program at the other end.
pub fn host_server() -> Server {
    unhurried_server()
}

fn unhurried_server() -> Server {
    Server::builder()
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
        .http2_max_pending_accept_reset_streams(Some(PENDING_RESETS_MAX))
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
}

/// The services of this port.
pub fn routes(context: &Arc<Context>, edge: &Arc<Edge>) -> Routes {
    let cluster = ClusterServer::new(Cluster::new(context.clone()));
    let agents = AgentsServer::new(Agents::new(context.clone(), edge.clone()));
    let certificates = CertificatesServer::new(Certificates::new(context.clone()));
    let federation = FederationServer::new(Federation::new(context.clone()));
    let calls = CallsServer::new(Calls::new(edge.clone(), context.stopped.clone()));
    let calls = calls.max_decoding_message_size(wan::REQUEST_BYTES_MAX);
    let calls = calls.max_encoding_message_size(WAN_MESSAGE_BYTES_MAX);
    // Memory for so large a message is taken for agents alone.
    let known = context.clone();
    let calls = InterceptedService::new(calls, move |request: Request<()>| {
        agent_of(&request, &known)?;
        Ok(request)
    });
    Routes::new(cluster.max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(certificates.max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(agents.max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(federation.max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(calls)
}

#[cfg(test)]
mod tests {
    use std::{future::ready, io, sync::Mutex};

    use axum::{Router, http};
    use carrack_daemon::server::grpc_client::connect;
    use carrack_raft::ports::BoxedStream;
    use futures::{StreamExt, stream};
    use tower::ServiceExt;

    use super::*;

    /// Whether a request is answered that takes ten minutes.
    async fn waits_long(mut server: Server) -> bool {
        let (near, far) = tokio::io::duplex(1 << 16);
        let slow = Router::new().fallback(|| async {
            tokio::time::sleep(Duration::from_secs(600)).await;
            [("grpc-status", "0")]
        });
        let accepted = stream::iter([io::Result::Ok(far)]).chain(stream::pending());
        tokio::spawn(server.add_routes(slow.into()).serve_with_incoming(accepted));
        let near = Mutex::new(Some(Box::new(near) as BoxedStream));
        let channel = connect(|endpoint| endpoint, move || ready(Ok(near.lock().unwrap().take().unwrap()))).await;
        let request = http::Request::post("/slow").body(tonic::body::Body::empty()).unwrap();
        channel.unwrap().oneshot(request).await.unwrap().headers()["grpc-status"] == "0"
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_may_take_longer_than_the_request_of_a_client() {
        assert!(waits_long(raft_server()).await);
        assert!(!waits_long(limited_server()).await);
    }
}
