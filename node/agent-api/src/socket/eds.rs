//! Envoy's endpoint discovery service (EDS): streams the addresses of services from the catalog.
//!
//! This file connects a gRPC stream to the agent's watches. `subscription` decides which lists a client receives, and
//! `resources` defines their names and encoding.

mod resources;
mod subscription;

use std::{sync::Arc, time::Duration};

use async_stream::{stream, try_stream};
use carrack_authority::{catalog::PublishedEndpoints, text::redacted::Redacted};
use carrack_base::{local_sockets::Caller, log, log_limiter::LogLimiter};
use carrack_http::{implement_rpcs, rpcs::RpcStream};
use carrack_proto::{
    envoy_endpoints::endpoint_discovery_service_server::EndpointDiscoveryService,
    envoy_secrets::{DiscoveryRequest, DiscoveryResponse},
};
use futures::{TryFutureExt, future::Either};
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status, Streaming};

pub use self::resources::{EndpointResource, OVERPROVISIONING_PERCENT};
use self::{
    resources::fail_warnings,
    subscription::{EndpointLists, Subscription},
};
use super::{catalog_watch::watch_endpoints, identities::Identities, peer_caller};

/// How long the agent waits for a stream's first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before a failed watch is opened again, on a stream whose other resources still work.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct EndpointDiscovery {
    identities: Arc<Identities>,
    log_limiter: Arc<LogLimiter>,
}

impl EndpointDiscoveryService for EndpointDiscovery {
    type StreamEndpointsStream = RpcStream<DiscoveryResponse>;

    implement_rpcs! {
        EndpointDiscovery:
        stream_endpoints(Streaming<DiscoveryRequest>) -> RpcStream<DiscoveryResponse>;
    }
}

impl EndpointDiscovery {
    pub(super) fn new(identities: Arc<Identities>) -> Self {
        Self { identities, log_limiter: Arc::default() }
    }

    async fn stream_endpoints(
        &self,
        request: Request<Streaming<DiscoveryRequest>>,
    ) -> Result<Response<RpcStream<DiscoveryResponse>>, Status> {
        let discovery = self.clone();
        let caller = peer_caller(&request)?;
        let mut requests = request.into_inner();

        Ok(Response::new(Box::pin(try_stream! {
            let first = timeout(FIRST_REQUEST_TIMEOUT, requests.message()).await.unwrap_or(Ok(None))?;
            let first = first.ok_or_else(|| Status::invalid_argument("the client sent no request on its EDS stream"))?;
            let mut subscription = Subscription::new(&first, |resource| discovery.watch(caller.clone(), resource))?;

            loop {
                let event = tokio::select! {
                    biased;
                    request = requests.message() => Either::Left(request),
                    response = subscription.next_response() => Either::Right(response),
                };

                match event {
                    Either::Left(request) => {
                        let Some(request) = request? else { break };
                        discovery.log_rejection(&caller, &request);
                        subscription.update(&request, |resource| discovery.watch(caller.clone(), resource))?;
                    }
                    Either::Right(response) => {
                        let response = response?;
                        yield response;
                    }
                }
            }
        })))
    }

    /// Watches a resource's endpoints, and tries again after each failure.
    fn watch(&self, caller: Caller, resource: EndpointResource) -> EndpointLists {
        let Self { identities, log_limiter } = self.clone();
        let datacenter = &identities.api_state.identity.datacenter;
        let service = resource.catalog_service(datacenter);
        let omits_warnings = resource.only_passing && resource.is_local(datacenter);

        Box::pin(stream! {
            loop {
                let lists = watch_endpoints(identities.clone(), caller.clone(), service.clone().into()).try_flatten_stream();
                for await list in lists {
                    if let Err(error) = &list && let Some(suppressed) = log_limiter.admit(error.code().description()) {
                        log::warn!(%caller, %service, error = error.message(), suppressed, "cannot send a service's \
                            addresses to Envoy, which keeps any that it has");
                    }
                    yield if omits_warnings { list.map(|list| PublishedEndpoints { endpoints: fail_warnings(&list.endpoints), ..list }) } else { list };
                }

                sleep(RETRY_INTERVAL).await;
            }
        })
    }

    fn log_rejection(&self, caller: &Caller, request: &DiscoveryRequest) {
        if let Some(error) = &request.error_detail
            && let Some(suppressed) = self.log_limiter.admit("rejected")
        {
            let error = Redacted::new(&error.message);
            log::error!(%caller, %error, suppressed, "Envoy rejected an EDS response and keeps its previous addresses");
        }
    }
}
