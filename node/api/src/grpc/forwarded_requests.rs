//! Serves the HTTP requests that agents forward because they cannot handle them locally. The server responds as it does
//! on its HTTPS listener. Only the client's own token authorizes a request: the forwarding agent adds no permissions.

use std::sync::Arc;

use async_stream::stream;
use axum::Router;
use carrack_authority::text::stable_text::RATE_LIMITED;
use carrack_proto::{
    agent::{CallRequest, CallResponse, calls_server},
    convert::agent::{call_from_wire, call_response_to_wire},
};
use carrack_server::{
    agent_feed::pod_quota::{PodLimits, PodQuota},
    federation::forwarding::{request_from_wire, response_to_wire},
};
use tokio::{
    sync::{Semaphore, watch},
    time::sleep,
};
use tonic::{Request, Response, Status};

use super::agents::{authenticate_agent, pod_restrictions::pod_of};
use crate::{
    audited_rpc::peer_address,
    http,
    http::{
        ApiState, Listener,
        forwarding::inbound::{Forwarder, handle_forwarded},
        serve::DRAIN_TIMEOUT,
    },
    rpcs::{RpcStream, rpcs},
};

/// The maximum number of concurrent forwarded requests from all agents. Each may be a blocking query that lasts
/// minutes, and uses about 10 KiB.
const FORWARDED_REQUESTS_MAX: usize = 16_384;
const POD_REQUESTS: PodLimits = PodLimits {
    resource: "forwarded requests",
    per_pod: 64,
    per_namespace: FORWARDED_REQUESTS_MAX / 8,
    total: FORWARDED_REQUESTS_MAX / 2,
};

/// The implementation of the `AgentCallsService` gRPC service for agents.
pub(super) struct AgentCallsService {
    api_state: Arc<ApiState>,
    router: Router,
    permits: Arc<Semaphore>,
    pod_quota: PodQuota,
    stopped: watch::Receiver<bool>,
}

impl AgentCallsService {
    pub(super) fn new(api_state: Arc<ApiState>, stopped: watch::Receiver<bool>) -> Self {
        let router = http::router(&api_state, Listener::Agents);
        Self {
            api_state,
            router,
            permits: Arc::new(Semaphore::new(FORWARDED_REQUESTS_MAX)),
            pod_quota: PodQuota::new(POD_REQUESTS),
            stopped,
        }
    }
}

impl calls_server::Calls for AgentCallsService {
    type CallStream = RpcStream<CallResponse>;

    rpcs! {
        AgentCallsService:
        call(CallRequest) -> RpcStream<CallResponse>;
    }
}

impl AgentCallsService {
    async fn call(&self, request: Request<CallRequest>) -> Result<Response<RpcStream<CallResponse>>, Status> {
        let permit = self.permits.clone().try_acquire_owned();
        let permit = permit.map_err(|_| Status::resource_exhausted(RATE_LIMITED))?;

        let agent = authenticate_agent(&request, &self.api_state.context)?;
        let pod = pod_of(&agent, &self.api_state.context)?;
        let pod_permit = self.pod_quota.try_acquire(pod.as_ref())?;

        let forwarder = Forwarder::Agent(agent.node.clone(), peer_address(&request));
        let forwarded = call_from_wire(request.get_ref()).and_then(request_from_wire);
        let forwarded = forwarded.map_err(|error| Status::invalid_argument(error.to_string()))?;

        let api_state = self.api_state.clone();
        let router = self.router.clone();
        let mut stopped = self.stopped.clone();
        Ok(Response::new(Box::pin(stream! {
            let _permit = permit;
            let _pod_permit = pod_permit;
            // As on the HTTP listeners, in-flight requests get a grace period at shutdown, and blocking queries are
            // then aborted.
            let drain_expired = async {
                // An error means that the server was dropped, which also counts as a stop.
                drop(stopped.wait_for(|stopped| *stopped).await);
                sleep(DRAIN_TIMEOUT).await;
            };

            tokio::select! {
                response = handle_forwarded(&api_state, &router, forwarded, forwarder) => {
                    yield Ok(call_response_to_wire(&response_to_wire(response)));
                }
                () = drain_expired => yield Err(Status::unavailable("this server is shutting down")),
            }
        })))
    }
}
