//! Serves the HTTP requests that another server of the datacenter forwards because of their `server` parameter.

use std::sync::Arc;

use axum::Router;
use carrack_authority::{id::NodeId, x509::ServerId};
use carrack_http::{
    forwarding::message::{request_from_wire, response_to_wire},
    implement_rpcs,
};
use carrack_proto::{
    agent::CallRequest,
    convert::agent::{call_from_wire, call_response_to_wire},
    server::{PeerCallRequest, PeerCallResponse, peer_calls_server},
};
use tonic::{Request, Response, Status};

use super::cluster::authenticate_member;
use crate::http::{
    self, ApiState, Listener,
    forwarding::inbound::{Forwarder, handle_forwarded},
};

pub(super) struct PeerCallsService {
    api_state: Arc<ApiState>,
    router: Router,
}

impl peer_calls_server::PeerCalls for PeerCallsService {
    implement_rpcs! {
        PeerCallsService:
        call(PeerCallRequest) -> PeerCallResponse;
    }
}

impl PeerCallsService {
    pub(super) fn new(api_state: Arc<ApiState>) -> Self {
        Self { router: http::router(&api_state, Listener::Peers), api_state }
    }

    async fn call(&self, request: Request<PeerCallRequest>) -> Result<Response<PeerCallResponse>, Status> {
        let context = &self.api_state.context;
        authenticate_member(context, &request, request.get_ref().node_id)?;

        let PeerCallRequest { node_id, request } = request.into_inner();
        let forwarded = call_from_wire(&CallRequest { request }).and_then(request_from_wire);
        let forwarded = forwarded.map_err(|error| Status::invalid_argument(error.to_string()))?;

        let cluster = context.identity.cluster;
        let datacenter = context.identity.datacenter.clone();
        let forwarder = Forwarder::Server(ServerId { cluster, datacenter, node: NodeId(node_id) });
        let response = handle_forwarded(&self.api_state, &self.router, forwarded, forwarder).await;
        Ok(Response::new(PeerCallResponse { response: call_response_to_wire(&response_to_wire(response)).response }))
    }
}
