//! The service with which proxies and gateways register themselves and find the addresses of other services.

use std::sync::Arc;

use async_stream::stream;
use carrack_authority::spiffe::Name;
use carrack_http::{implement_rpcs, rpcs::RpcStream};
use carrack_proto::{
    catalog::{
        DeregisterRequest, Deregistered, EndpointSelector, Endpoints, PodState, QueryState, Registration,
        RegistrationState, SidecarState, WatchEndpointsRequest, WatchPodRequest, WatchQueryRequest,
        WatchSidecarRequest, discovery_server,
    },
    convert::catalog::{published_endpoints_to_wire, query_to_wire, selector_from_wire},
};
use futures::TryStreamExt;
use tonic::{Request, Response, Status, Streaming};

use super::{
    catalog_watch::{watch_endpoints, watch_query},
    deregistration::Registrants,
    identities::Identities,
    peer_caller, registration,
    sidecar::watch_sidecar,
};

pub(super) struct Discovery {
    identities: Arc<Identities>,
    registrants: Registrants,
}

impl discovery_server::Discovery for Discovery {
    type RegisterStream = RpcStream<RegistrationState>;
    type WatchEndpointsStream = RpcStream<Endpoints>;
    type RegisterWithTagsStream = RpcStream<RegistrationState>;
    type WatchSelectedEndpointsStream = RpcStream<Endpoints>;
    type WatchSidecarStream = RpcStream<SidecarState>;
    type WatchQueryStream = RpcStream<QueryState>;
    type WatchPodStream = RpcStream<PodState>;

    implement_rpcs! {
        Discovery:
        register(Streaming<Registration>) -> RpcStream<RegistrationState>;
        register_with_tags(Streaming<Registration>) -> RpcStream<RegistrationState>;
        deregister(DeregisterRequest) -> Deregistered;
        watch_endpoints(WatchEndpointsRequest) -> RpcStream<Endpoints>;
        watch_selected_endpoints(EndpointSelector) -> RpcStream<Endpoints>;
        watch_sidecar(WatchSidecarRequest) -> RpcStream<SidecarState>;
        watch_query(WatchQueryRequest) -> RpcStream<QueryState>;
        watch_pod(WatchPodRequest) -> RpcStream<PodState>;
    }
}

impl Discovery {
    pub(super) fn new(identities: Arc<Identities>) -> Self {
        Self { identities, registrants: Registrants::default() }
    }

    async fn register(
        &self,
        request: Request<Streaming<Registration>>,
    ) -> Result<Response<RpcStream<RegistrationState>>, Status> {
        registration::register(self.identities.clone(), &self.registrants, request).await
    }

    async fn register_with_tags(
        &self,
        request: Request<Streaming<Registration>>,
    ) -> Result<Response<RpcStream<RegistrationState>>, Status> {
        self.register(request).await
    }

    async fn deregister(&self, request: Request<DeregisterRequest>) -> Result<Response<Deregistered>, Status> {
        let login = self.identities.callers.login_key(&peer_caller(&request)?);
        self.registrants.withdraw(&login, request.get_ref()).await.map(Response::new)
    }

    async fn watch_endpoints(
        &self,
        request: Request<WatchEndpointsRequest>,
    ) -> Result<Response<RpcStream<Endpoints>>, Status> {
        let caller = peer_caller(&request)?;
        let service = Name::parse_service("service", &request.into_inner().service);
        let service = service.map_err(|error| Status::invalid_argument(error.to_string()))?;

        let lists = watch_endpoints(self.identities.clone(), caller, service.into()).await?;
        Ok(Response::new(Box::pin(lists.map_ok(|endpoints| published_endpoints_to_wire(&endpoints)))))
    }

    async fn watch_selected_endpoints(
        &self,
        request: Request<EndpointSelector>,
    ) -> Result<Response<RpcStream<Endpoints>>, Status> {
        let caller = peer_caller(&request)?;
        let selector =
            selector_from_wire(request.get_ref()).map_err(|error| Status::invalid_argument(error.to_string()))?;

        // Each filter is a topic that the server must evaluate, so only that of a prepared query is accepted.
        if !self.identities.api_state.state_cache.has_query_with(&selector) {
            return Err(Status::unavailable("no prepared query on this agent has the requested filter"));
        }

        let lists = watch_endpoints(self.identities.clone(), caller, selector).await?;
        Ok(Response::new(Box::pin(lists.map_ok(|endpoints| published_endpoints_to_wire(&endpoints)))))
    }

    async fn watch_sidecar(
        &self,
        request: Request<WatchSidecarRequest>,
    ) -> Result<Response<RpcStream<SidecarState>>, Status> {
        watch_sidecar(self.identities.clone(), peer_caller(&request)?, request.into_inner()).await.map(Response::new)
    }

    async fn watch_query(
        &self,
        request: Request<WatchQueryRequest>,
    ) -> Result<Response<RpcStream<QueryState>>, Status> {
        let caller = peer_caller(&request)?;

        // Servers ignore the case. All spellings share one topic, so that they cannot fill the agent's cache.
        let query = Name::parse("query", &request.into_inner().query.to_ascii_lowercase());
        let query = query.map_err(|error| Status::invalid_argument(error.to_string()))?;

        let targets = watch_query(self.identities.clone(), caller, query).await?;
        Ok(Response::new(Box::pin(targets.map_ok(|target| query_to_wire(target.as_ref())))))
    }

    /// Needs no login, because only a pod agent gets a state, and all of its callers are in that pod.
    async fn watch_pod(&self, _: Request<WatchPodRequest>) -> Result<Response<RpcStream<PodState>>, Status> {
        let mut states = self.identities.api_state.state_cache.own_pod().watch();
        states.mark_changed();

        Ok(Response::new(Box::pin(stream! {
            while states.changed().await.is_ok() {
                let state = states.borrow_and_update().clone();
                if let Some(state) = state {
                    yield Ok(state);
                }
            }
        })))
    }
}
