//! The agent's HTTP API for the workloads on its host. It serves Consul's agent routes from memory, with the same
//! response formats and checks as a server.

pub(crate) mod authorize;
mod cache;
pub(crate) mod forwarded_request;
pub mod forwarding;
mod health;
mod leaf;
mod registration;
mod roots;
mod self_without_quorum;
mod services;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    body::Bytes,
    extract::{ConnectInfo, Request},
    http::Method,
    response::{IntoResponse, Response},
    routing::{any, get},
};
use carrack_agent::{
    catalog::Registry,
    certificate_renewal::HttpsProblem,
    data_directory::AgentIdentity,
    leaf_cache::LeafCache,
    server_connection::ServerLink,
    services::Services,
    state_cache::{CacheLookupError, StateCache},
};
use carrack_authority::{
    catalog::CheckStatus::{Critical, Passing, Warning},
    spiffe::Name,
    text::{redacted::Redacted, stable_text::without_denied_prefix},
    x509::signature_cache::SignatureCache,
};
use carrack_base::{
    config::duration,
    log,
    telemetry::{metrics::Metrics, traffic::Traffic},
    tls::peer::ConnectionSlot,
};
use carrack_http::{
    error::{HttpError, UnreadBody},
    forwarding::permits::ForwardingLimits,
    paths::{BOOTSTRAP, is_forwarded_to_server},
    request::{
        body,
        dns_rebinding::{is_loopback, refuse_unknown_host, refuse_web_pages},
        parameters::{Consistency, Parameters},
        path::variable,
        permission::RequiredPermission,
        source::RequestSource,
    },
    response::{self, Freshness},
    unsupported,
};
use carrack_ports::Entropy;
use carrack_proto::convert::agent::TokenPermissions;
use futures::future::BoxFuture;
use tokio::time::Instant;

/// Timeout for fetching a token's permissions or other uncached data from a server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The state that the agent's API handlers share.
pub struct AgentApiState {
    pub identity: AgentIdentity,
    /// The address of the HTTP listener, or else of the HTTPS listener.
    pub address: Option<SocketAddr>,
    pub state_cache: Arc<StateCache>,
    pub leaves: Arc<LeafCache>,
    /// The service instances that are registered with this agent.
    pub registry: Registry,
    /// The registrations from the HTTP API. Their instances are also in `registry`.
    pub services: Arc<Services>,
    pub metrics: Arc<Metrics>,
    pub entropy: Arc<dyn Entropy>,
    /// The connection to the servers, for requests that the agent cannot serve from memory.
    pub link: Arc<ServerLink>,
    pub forwarding: ForwardingLimits,
    /// Additional host names that clients without a token may use in the HTTP `Host` header.
    pub http_names: Vec<String>,
    /// The authorization decisions that have not been reported to a server yet.
    pub traffic: Traffic,
    /// The verified signatures in the chains of authorized clients.
    pub signatures: SignatureCache,
    /// `None` if `listen.https` is disabled.
    pub https_problem: Option<HttpsProblem>,
}

impl AgentApiState {
    /// Returns an error message if the last contact with a server is older than `staleness_max`, so that cached data
    /// must not be served.
    pub(crate) fn staleness_error(&self) -> Option<String> {
        let limit =
            self.state_cache.settings().staleness_max().filter(|limit| self.state_cache.staleness() > *limit)?;
        let last_error =
            self.state_cache.last_contact().last_error.unwrap_or_else(|| "the servers are not responding".into());
        Some(format!(
            "this agent has had no contact with a server for longer than staleness_max ({}), so its cached data may \
             be outdated; last error: {last_error}",
            duration::format(limit)
        ))
    }
}

/// A request to the agent's API that has passed the route's initial checks.
pub struct AgentRequestContext {
    api_state: Arc<AgentApiState>,
    parameters: Parameters,
    variable: Option<String>,
    body: Bytes,
    connection_slot: Option<ConnectionSlot>,
}

pub(crate) type Handler = fn(AgentRequestContext) -> BoxFuture<'static, Result<Response, HttpError>>;
/// A route's methods, path and handler.
pub(crate) type Route = (&'static [Method], &'static str, Handler);

/// All routes that the agent serves itself. Each handler that needs a token checks it. The other routes are public, as
/// on a server.
pub static ROUTES: &[Route] = &[
    // py-consul uses PUT for this route.
    (&[Method::POST, Method::PUT], "/v1/agent/connect/authorize", |request| Box::pin(authorize::handle(request))),
    (&[Method::GET], "/v1/agent/connect/ca/roots", |request| Box::pin(roots::read(request))),
    (&[Method::GET], "/v1/connect/ca/roots", |request| Box::pin(roots::read(request))),
    (&[Method::GET], "/v1/agent/connect/ca/leaf/{service}", |request| Box::pin(leaf::read(request))),
    // An ID can contain slashes, which Consul's Go client does not escape.
    (&[Method::GET], "/v1/agent/services", |request| Box::pin(services::list(request))),
    (&[Method::GET], "/v1/agent/checks", |request| Box::pin(services::list_checks(request))),
    (&[Method::GET], "/v1/agent/service/{*id}", |request| Box::pin(services::read(request))),
    (&[Method::PUT], "/v1/agent/service/register", |request| Box::pin(registration::register(request))),
    (&[Method::PUT], "/v1/agent/service/deregister/{*id}", |request| Box::pin(registration::deregister(request))),
    (&[Method::PUT], "/v1/agent/service/maintenance/{*id}", |request| Box::pin(registration::set_maintenance(request))),
    (&[Method::PUT], "/v1/agent/maintenance", |request| Box::pin(registration::set_node_maintenance(request))),
    (&[Method::PUT], "/v1/agent/check/register", |request| Box::pin(registration::register_check(request))),
    (&[Method::PUT], "/v1/agent/check/deregister/{*id}", |request| Box::pin(registration::deregister_check(request))),
    (&[Method::PUT], "/v1/agent/check/update/{*id}", |request| Box::pin(registration::update_check(request))),
    (&[Method::PUT], "/v1/agent/check/pass/{*id}", |request| Box::pin(registration::set_status(request, Passing))),
    (&[Method::PUT], "/v1/agent/check/warn/{*id}", |request| Box::pin(registration::set_status(request, Warning))),
    (&[Method::PUT], "/v1/agent/check/fail/{*id}", |request| Box::pin(registration::set_status(request, Critical))),
    (&[Method::GET], "/v1/agent/self", |request| Box::pin(cache::about(request))),
    (&[Method::GET], "/v1/agent/metrics", |request| Box::pin(health::agent_metrics(request))),
    (&[Method::GET], "/v1/carrack/agent/cache", |request| Box::pin(cache::read(request))),
    (&[Method::GET], "/metrics", |request| Box::pin(health::metrics(request))),
    (&[Method::GET], "/livez", |request| Box::pin(health::live(request))),
    (&[Method::GET], "/readyz", |request| Box::pin(health::ready(request))),
];

/// Returns the router for the agent's HTTP listener.
pub fn router(api_state: &Arc<AgentApiState>) -> axum::Router {
    let mut router = axum::Router::new();
    for route in ROUTES {
        let api_state = api_state.clone();
        let path = route.1;
        let response = move |request: Request| respond(api_state.clone(), Some(route), request);
        router = router.route(path, any(response));
    }

    let api_state = api_state.clone();
    router.fallback(move |request: Request| respond(api_state.clone(), None, request))
}

/// Returns the router for `listen.metrics`. It serves only the monitoring routes, to clients on any host.
pub fn monitoring_router(api_state: &Arc<AgentApiState>) -> axum::Router {
    let mut router = axum::Router::new();
    for (_, path, handler) in ROUTES.iter().filter(|(_, path, _)| carrack_http::monitoring::PATHS.contains(path)) {
        let api_state = api_state.clone();
        let response = move |request: Request| async move {
            let parameters =
                Parameters::read(request.uri(), request.headers(), api_state.identity.datacenter.as_str())?;
            handler(AgentRequestContext {
                api_state,
                parameters,
                variable: None,
                body: Bytes::new(),
                connection_slot: None,
            })
            .await
        };
        router = router.route(path, get(response));
    }
    router
}

async fn respond(api_state: Arc<AgentApiState>, route: Option<&'static Route>, mut request: Request) -> Response {
    carrack_http::monitoring::accept_head(&mut request);
    let method = request.method().clone();
    let path = route.map_or("unknown", |(_, path, _)| path);
    let request_id = request.extensions().get::<RequestSource>().map(|source| source.id);

    let result = match route {
        Some((_, path, _)) if is_for_other_datacenter(&api_state, &request) && is_forwarded_to_server(path) => {
            forwarding::forward(api_state, request).await
        }
        Some(route) => dispatch(api_state, route, request).await,
        None if request.uri().path() == BOOTSTRAP => {
            Err(HttpError::BootstrapNotLocal("").before_body(&UnreadBody::for_request(&request)))
        }
        None if is_forwarded_to_server(request.uri().path()) => forwarding::forward(api_state, request).await,
        None => Err(unsupported::explain(request.uri().path()).before_body(&UnreadBody::for_request(&request))),
    };

    let mut response = result.unwrap_or_else(|error| {
        log::debug!(request_id = request_id.map(log::display), %method, path, "request refused: {error}");
        error.into_response()
    });
    response::add_default_policy(&mut response);
    response
}

/// Returns whether `?dc=` names another datacenter. An invalid query counts as local, so that [`check_request_head`]
/// reports the error.
fn is_for_other_datacenter(api_state: &AgentApiState, request: &Request) -> bool {
    // Skips parsing for the usual request of a proxy.
    request.uri().query().is_some()
        && Parameters::read(request.uri(), request.headers(), api_state.identity.datacenter.as_str())
            .is_ok_and(|parameters| parameters.other_datacenter.is_some())
}

async fn dispatch(api_state: Arc<AgentApiState>, route: &Route, mut request: Request) -> Result<Response, HttpError> {
    let unread = UnreadBody::for_request(&request);
    let head = check_request_head(&api_state, route, &mut request).await;
    let (variable, parameters) = head.map_err(|error| error.before_body(&unread))?;

    let (mut parts, body) = request.into_parts();
    let connection_slot = parts.extensions.remove();
    let body = body::read(body, &parts.headers, body::BODY_BYTES_MAX).await;
    let body = body.map_err(|error| error.before_body(&unread))?;

    let (_, _, handler) = route;
    handler(AgentRequestContext { api_state, parameters, variable, body, connection_slot }).await
}

/// Runs all checks that do not need the request body. Returns the path variable and the request parameters.
async fn check_request_head(
    api_state: &AgentApiState,
    (methods, path, _): &Route,
    request: &mut Request,
) -> Result<(Option<String>, Parameters), HttpError> {
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|ConnectInfo(peer)| *peer);
    if !peer.is_some_and(is_loopback) {
        return Err(HttpError::PermissionDenied("an agent accepts requests only from clients on the same host".into()));
    }
    refuse_web_pages(request.method(), request.headers())?;

    if !methods.contains(request.method()) {
        let allowed: Vec<_> = methods.iter().map(Method::as_str).collect();
        let method = request.method().to_string();
        let allowed = allowed.join(", ");
        return Err(HttpError::MethodNotAllowed { method, allowed });
    }

    let variable = variable(request).await?;
    let mut parameters = Parameters::read(request.uri(), request.headers(), api_state.identity.datacenter.as_str())?;
    if !services::FILTERED_PATHS.contains(path) {
        parameters.compile_filter(&[])?;
    }
    if parameters.secret.is_none() {
        refuse_unknown_host(request.uri(), request.headers(), api_state.identity.node.as_str(), &api_state.http_names)?;
    }

    if let Some(datacenter) = &parameters.other_datacenter {
        return Err(HttpError::BadRequest(format!(
            "the `dc` parameter names the datacenter `{}`, but this endpoint returns information only about the \
             local node: send the request to a server or agent in that datacenter",
            Redacted::new(datacenter)
        )));
    }
    Ok((variable, parameters))
}

/// Converts a failed lookup in the agent's cache into an HTTP error.
fn map_lookup_error(error: CacheLookupError) -> HttpError {
    match error {
        CacheLookupError::TokenNotFound => HttpError::AclNotFound,
        CacheLookupError::Refused(reason) => HttpError::PermissionDenied(without_denied_prefix(&reason).into()),
        CacheLookupError::Unavailable(_) | CacheLookupError::NoResponse(_) => HttpError::Unavailable(error.to_string()),
    }
}

impl AgentRequestContext {
    /// Returns the ID at the end of the path.
    fn path_id(&self) -> &str {
        self.variable.as_deref().unwrap_or_default()
    }

    /// Fails if the cached data may predate the agent's start or a suspension, or is staler than the agent or the
    /// request allows.
    fn check_fresh(&self) -> Result<(), HttpError> {
        let state_cache = &self.api_state.state_cache;
        if let Some(reason) = state_cache.stale_reason() {
            return Err(HttpError::Unavailable(reason));
        }
        if let Some(reason) = self.api_state.staleness_error() {
            return Err(HttpError::Unavailable(reason));
        }

        self.parameters.check_staleness(state_cache.staleness(), || {
            let last_error =
                state_cache.last_contact().last_error.unwrap_or_else(|| "the servers are not responding".into());
            format!("this agent has no contact with a server: {last_error}")
        })
    }

    /// Returns the permissions of the caller's token.
    async fn permissions(&self) -> Result<Arc<TokenPermissions>, HttpError> {
        self.check_fresh()?;
        let secret = self
            .parameters
            .secret
            .as_ref()
            .ok_or_else(|| HttpError::PermissionDenied("anonymous token: this request needs a token".into()))?;
        let secret = secret.as_uuid().ok_or(HttpError::AclNotFound)?;

        let permissions = self
            .api_state
            .state_cache
            .permissions(secret, Instant::now() + LOOKUP_TIMEOUT)
            .await
            .map_err(map_lookup_error)?;
        self.connection_slot.iter().for_each(ConnectionSlot::mark_authenticated);
        Ok(permissions)
    }

    /// Authenticates the caller, and returns the namespace that the request names, or else the token's namespace.
    async fn namespace(&self) -> Result<Name, HttpError> {
        let permissions = self.permissions().await?;
        Ok(self.parameters.single_namespace()?.unwrap_or(&permissions.namespace).clone())
    }

    /// Waits until a server sends an update of the caller's permissions.
    async fn permissions_changed(&self) {
        match self.parameters.secret.as_ref().and_then(|secret| secret.as_uuid()) {
            Some(secret) => self.api_state.state_cache.wait_for_permission_change(secret).await,
            None => std::future::pending().await,
        }
    }

    /// Returns how long this request may block, including jitter.
    fn wait_time(&self) -> Duration {
        self.parameters.wait_time_with_jitter(&*self.api_state.entropy)
    }

    /// Returns the time since the last contact with a server, which is reported as the response's age, as Consul agents
    /// do.
    fn age(&self) -> Duration {
        self.api_state.state_cache.staleness()
    }

    /// Returns the freshness headers for a route that Consul would forward to a server. The leader counts as known
    /// while the agent has a stream to a server, because a server without a leader closes its streams.
    fn freshness(&self) -> Freshness {
        let is_leader_known = self.api_state.state_cache.last_contact().server.is_some();
        Freshness { consistency: Consistency::Stale, is_leader_known, last_contact: self.age() }
    }

    /// Checks that the caller's token grants every permission in `needs`, and returns the token's permissions.
    async fn require(&self, needs: &[RequiredPermission<'_>]) -> Result<Arc<TokenPermissions>, HttpError> {
        let permissions = self.permissions().await?;
        needs.iter().try_for_each(|need| need.check(permissions.accessor, &permissions.authorizer))?;
        Ok(permissions)
    }

    /// Checks that the caller's token has `agent:read` on this agent.
    async fn require_agent_read(&self) -> Result<(), HttpError> {
        self.require(&[RequiredPermission::AgentRead(&self.api_state.identity.node)]).await.map(drop)
    }
}
