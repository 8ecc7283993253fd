//! What clients of a host ask its agent, and the agent does not know: a server answers as its own HTTPS port does. The client's own token is
//! in the request, and is checked here; that an agent has sent it gives no right.

use std::sync::Arc;

use async_stream::stream;
use axum::Router;
use carrack_authority::stable_text::RATE_LIMITED;
use carrack_daemon::server::federation::forwarding::{request_from_wire, response_to_wire};
use carrack_proto::{
    agent::{CallRequest, CallResponse, calls_server},
    convert::agent::{call_from_wire, called_to_wire},
};
use tokio::{
    sync::{Semaphore, watch},
    time::sleep,
};
use tonic::{Request, Response, Status};

use crate::{
    http,
    http::{Edge, Listener, forwarding::inbound::answer_forwarded, serve::DRAIN_WITHIN},
    rpcs::{Answers, rpcs},
};

/// The most requests of all agents at once. Each may be a query that waits for minutes, and takes about 10 KiB.
const CALLS_MAX: usize = 16_384;

/// The service on one server.
pub(super) struct Calls {
    edge: Arc<Edge>,
    router: Router,
    places: Arc<Semaphore>,
    stopped: watch::Receiver<bool>,
}

impl Calls {
    pub(super) fn new(edge: Arc<Edge>, stopped: watch::Receiver<bool>) -> Self {
        let router = http::router(&edge, Listener::Agents);
        Self { edge, router, places: Arc::new(Semaphore::new(CALLS_MAX)), stopped }
    }
}

impl calls_server::Calls for Calls {
    type CallStream = Answers<CallResponse>;

    rpcs! {
        Calls:
        call(CallRequest) -> Answers<CallResponse>;
    }
}

impl Calls {
    async fn call(&self, request: Request<CallRequest>) -> Result<Response<Answers<CallResponse>>, Status> {
        let place = self.places.clone().try_acquire_owned();
        let place = place.map_err(|_| Status::resource_exhausted(RATE_LIMITED))?;
        let forwarded = call_from_wire(request.get_ref()).and_then(request_from_wire);
        let forwarded = forwarded.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let (edge, router, mut stopped) = (self.edge.clone(), self.router.clone(), self.stopped.clone());
        Ok(Response::new(Box::pin(stream! {
            let _place = place;
            // As on the HTTP ports: what is under way has a moment, and a query that waits for a change is cut off.
            let cut_off = async {
                // An error means that the server itself is gone: that is an end too.
                drop(stopped.wait_for(|stopped| *stopped).await);
                sleep(DRAIN_WITHIN).await;
            };
            tokio::select! {
                answered = answer_forwarded(&edge, &router, forwarded) => {
                    yield Ok(called_to_wire(&response_to_wire(answered)));
                }
                () = cut_off => yield Err(Status::unavailable("this server stops")),
            }
        })))
    }
}
