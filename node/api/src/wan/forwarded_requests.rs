//! Serves client requests that servers of other datacenters forward. Each request carries the client's own ACL token,
//! which this datacenter checks.

use std::sync::Arc;

use axum::Router;
use carrack_base::{log, tls::wan_port::name_datacenter};
use carrack_daemon::server::federation::{
    forwarding::{request_from_wire, response_to_wire},
    wan::WAN_MESSAGE_BYTES_MAX,
};
use carrack_proto::wan::{CallRequest, CallResponse, calls_server};
use tokio::{sync::watch, time::sleep};
use tonic::{Request, Response, Status, service::interceptor::InterceptedService};

use super::{Named, REQUEST_BYTES_MAX, WanParts, ended, malformed, peer, quotas::Shares, stopping};
use crate::{
    http::{self, Edge, Listener, serve::DRAIN_WITHIN},
    rpcs::rpcs,
};

/// The `Calls` gRPC service, which runs forwarded requests through the HTTP router.
pub struct Calls {
    edge: Arc<Edge>,
    router: Router,
    shares: Arc<Shares>,
    stopped: watch::Receiver<bool>,
}

impl Calls {
    fn new(edge: Arc<Edge>, parts: &WanParts) -> Self {
        let router = http::router(&edge, Listener::Wan);
        Self { edge, router, shares: parts.shares.clone(), stopped: parts.stopped.clone() }
    }
}

/// Returns the service, wrapped in the interceptor that identifies the caller's datacenter.
pub fn calls(edge: &Arc<Edge>, parts: &WanParts) -> InterceptedService<calls_server::CallsServer<Calls>, Named> {
    let server = calls_server::CallsServer::new(Calls::new(edge.clone(), parts));
    let server = server.max_decoding_message_size(REQUEST_BYTES_MAX).max_encoding_message_size(WAN_MESSAGE_BYTES_MAX);
    InterceptedService::new(server, name_datacenter)
}

impl calls_server::Calls for Calls {
    rpcs! {
        Calls:
        call(CallRequest) -> CallResponse;
    }
}

impl Calls {
    async fn call(&self, request: Request<CallRequest>) -> Result<Response<CallResponse>, Status> {
        let peer = peer(&request)?;
        let share = self.shares.of(&peer.datacenter);
        let _place = share.call()?;
        let forwarded = request_from_wire(request.into_inner()).map_err(malformed)?;
        log::debug!(datacenter = %peer.datacenter, server = %peer.node, method = %forwarded.method, "received a forwarded request");
        let answer = http::forwarding::inbound::answer_forwarded(&self.edge, &self.router, forwarded);
        // Shutdown works as on the HTTP ports: in-flight requests get a grace period, then blocking queries are
        // aborted.
        let cut_off = async {
            ended(self.stopped.clone()).await;
            sleep(DRAIN_WITHIN).await;
        };
        tokio::select! {
            answered = answer => Ok(Response::new(response_to_wire(answered))),
            () = cut_off => Err(stopping()),
        }
    }
}
