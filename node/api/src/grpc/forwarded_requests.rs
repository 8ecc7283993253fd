//! Serves the HTTP requests that agents forward because they cannot handle them locally. The server responds as it does
//! on its HTTPS listener. Only the client's own token authorizes a request: the forwarding agent adds no permissions.

use std::sync::{Arc, atomic::Ordering};

use async_stream::stream;
use axum::{Router, http::HeaderMap};
use carrack_authority::text::stable_text::RATE_LIMITED;
use carrack_http::{
    forwarding::message::{ForwardedRequest, is_read, request_from_wire, response_to_wire},
    implement_rpcs,
    request::parameters::Parameters,
    rpcs::RpcStream,
    serve::DRAIN_TIMEOUT,
};
use carrack_proto::{
    agent::{CallRequest, CallResponse, calls_server},
    convert::agent::{call_from_wire, call_response_to_wire},
};
use carrack_server::agent_feed::pod_quota::{PodLimits, PodQuota};
use tokio::{
    sync::{Semaphore, watch},
    time::sleep,
};
use tonic::{Request, Response, Status};

use super::agents::{identify_agent, pod_restrictions::pod_of};
use crate::{
    audited_rpc::peer_address,
    http::{
        self, ApiState, Listener,
        forwarding::inbound::{Forwarder, handle_forwarded},
    },
};

/// The maximum number of concurrent forwarded requests of each kind from all agents. Each uses about 10 KiB.
const FORWARDED_REQUESTS_MAX: usize = 16_384;
const POD_REQUESTS: PodLimits = PodLimits {
    resource: "forwarded requests",
    per_pod: 64,
    per_namespace: FORWARDED_REQUESTS_MAX / 8,
    total: FORWARDED_REQUESTS_MAX / 2,
};
const POD_BLOCKING_QUERIES: PodLimits = PodLimits { resource: "blocking queries", per_pod: 512, ..POD_REQUESTS };

/// The implementation of the `AgentCallsService` gRPC service for agents.
pub(super) struct AgentCallsService {
    api_state: Arc<ApiState>,
    router: Router,
    /// Blocking queries last minutes, so they must not use the permits of logins and signing requests.
    blocking: RequestPool,
    non_blocking: RequestPool,
    stopped: watch::Receiver<bool>,
}

struct RequestPool {
    permits: Arc<Semaphore>,
    pod_quota: PodQuota,
}

impl RequestPool {
    fn new(pod_limits: PodLimits) -> Self {
        Self { permits: Arc::new(Semaphore::new(FORWARDED_REQUESTS_MAX)), pod_quota: PodQuota::new(pod_limits) }
    }
}

impl AgentCallsService {
    pub(super) fn new(api_state: Arc<ApiState>, stopped: watch::Receiver<bool>) -> Self {
        let router = http::router(&api_state, Listener::Agents);
        let blocking = RequestPool::new(POD_BLOCKING_QUERIES);
        Self { api_state, router, blocking, non_blocking: RequestPool::new(POD_REQUESTS), stopped }
    }

    /// An agent without a current server sends reads to any server. Apply the conditions for opening a stream, so that
    /// the agent does not serve the empty or outdated state of a server that has just started.
    fn check_current(&self) -> Result<(), Status> {
        let context = &self.api_state.context;
        if !context.cluster.has_caught_up.load(Ordering::Acquire) {
            return Err(Status::unavailable("this server has just started and has not caught up with the leader yet"));
        }

        match context.hold_reason(&context.replica.state().state) {
            Some(reason) => Err(Status::unavailable(reason)),
            None => Ok(()),
        }
    }

    /// An invalid request counts as not blocking, because the router refuses it immediately.
    fn pool_for(&self, request: &ForwardedRequest) -> &RequestPool {
        let Ok(uri) = request.path_and_query.parse() else { return &self.non_blocking };
        let parameters = Parameters::read(&uri, &HeaderMap::new(), self.api_state.context.identity.datacenter.as_str());

        if parameters.is_ok_and(|parameters| parameters.is_blocking()) { &self.blocking } else { &self.non_blocking }
    }
}

impl calls_server::Calls for AgentCallsService {
    type CallStream = RpcStream<CallResponse>;

    implement_rpcs! {
        AgentCallsService:
        call(CallRequest) -> RpcStream<CallResponse>;
    }
}

impl AgentCallsService {
    async fn call(&self, request: Request<CallRequest>) -> Result<Response<RpcStream<CallResponse>>, Status> {
        let agent = identify_agent(&request, &self.api_state.context)?;
        let pod = pod_of(&agent, &self.api_state.context)?;

        let forwarder = Forwarder::Agent(agent.node.clone(), peer_address(&request));
        let forwarded = call_from_wire(request.get_ref()).and_then(request_from_wire);
        let forwarded = forwarded.map_err(|error| Status::invalid_argument(error.to_string()))?;
        if is_read(&forwarded) {
            self.check_current()?;
        }

        let pool = self.pool_for(&forwarded);
        let permit = pool.permits.clone().try_acquire_owned().map_err(|_| Status::resource_exhausted(RATE_LIMITED))?;
        let pod_permit = pool.pod_quota.try_acquire(pod.as_ref())?;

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
