//! The agent's HTTP API for the workloads on its host. It serves Consul's agent routes from memory, with the same
//! response formats and checks as a server.

mod authorize;
mod cache;
pub(crate) mod forwarded_request;
pub mod forwarding;
mod health;
mod leaf;
mod roots;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    body::Bytes,
    extract::{ConnectInfo, Request},
    http::Method,
    response::{IntoResponse, Response},
    routing::any,
};
use carrack_authority::{redacted::Given, spiffe::Name, stable_text::without_denied_prefix};
use carrack_base::{
    config::duration,
    log,
    telemetry::{metrics::Metrics, traffic::Traffic},
    tls::peer::Place,
};
use carrack_daemon::agent::{
    data_directory::AgentIdentity,
    leaf_cache::LeafCache,
    server_connection::Link,
    state_cache::{Followed, UnknownError},
};
use carrack_proto::convert::agent::RightsTold;
use carrack_raft::ports::Entropy;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::{
    dispatch::variable,
    error::{HttpError, Unread},
    forwarding::permits::Forwarding,
    request::{
        authorization::Need,
        body,
        dns_rebinding::{is_loopback, refuse_foreign_name, refuse_web_pages},
        parameters::{Consistency, Parameters},
    },
    response,
    response::Freshness,
    routes::{BOOTSTRAP, is_answered_by_servers},
    unsupported,
};

/// Timeout for fetching a token's permissions or other uncached data from a server.
const RIGHTS_WITHIN: Duration = Duration::from_secs(5);

/// The state that the agent's API handlers share.
pub struct HostEdge {
    pub identity: AgentIdentity,
    /// The address of the HTTP listener.
    pub address: SocketAddr,
    pub followed: Arc<Followed>,
    pub leaves: Arc<LeafCache>,
    pub metrics: Arc<Metrics>,
    pub entropy: Arc<dyn Entropy>,
    /// The connection to the servers, for requests that the agent cannot serve from memory.
    pub link: Arc<Link>,
    pub forwarding: Forwarding,
    /// Additional host names that clients without a token may use in the HTTP `Host` header.
    pub http_names: Vec<String>,
    /// How long the agent serves cached data after its last contact with a server. `None` means no limit.
    pub staleness_max: Option<Duration>,
    /// The authorization decisions that have not been reported to a server yet.
    pub traffic: Traffic,
}

impl HostEdge {
    /// Returns an error message if the last contact with a server is older than `staleness_max`, so that cached data
    /// must not be served.
    pub(crate) fn too_stale(&self) -> Option<String> {
        let most = self.staleness_max.filter(|most| self.followed.staleness() > *most)?;
        let trouble = self.followed.heard().trouble.unwrap_or_else(|| "the servers are not responding".into());
        Some(format!(
            "this agent has had no contact with a server for longer than staleness_max ({}), so its cached data may be outdated; last error: {trouble}",
            duration::format(most)
        ))
    }
}

/// A request to the agent's API that has passed the route's initial checks.
pub struct HostCall {
    edge: Arc<HostEdge>,
    parameters: Parameters,
    variable: Option<String>,
    body: Bytes,
    place: Option<Place>,
}

pub(crate) type Handler = fn(HostCall) -> BoxFuture<'static, Result<Response, HttpError>>;
/// A route's methods, path and handler.
pub(crate) type Route = (&'static [Method], &'static str, Handler);

/// All routes that the agent serves itself. Each handler that needs a token checks it. The other routes are public, as
/// on a server.
pub static ROUTES: &[Route] = &[
    // py-consul uses PUT for this route.
    (&[Method::POST, Method::PUT], "/v1/agent/connect/authorize", |call| Box::pin(authorize::answer(call))),
    (&[Method::GET], "/v1/agent/connect/ca/roots", |call| Box::pin(roots::read(call))),
    (&[Method::GET], "/v1/connect/ca/roots", |call| Box::pin(roots::read(call))),
    (&[Method::GET], "/v1/agent/connect/ca/leaf/{service}", |call| Box::pin(leaf::read(call))),
    (&[Method::GET], "/v1/agent/self", |call| Box::pin(cache::about(call))),
    (&[Method::GET], "/v1/agent/metrics", |call| Box::pin(health::agent_metrics(call))),
    (&[Method::GET], "/v1/carrack/agent/cache", |call| Box::pin(cache::read(call))),
    (&[Method::GET], "/metrics", |call| Box::pin(health::metrics(call))),
    (&[Method::GET], "/livez", |call| Box::pin(health::live(call))),
    (&[Method::GET], "/readyz", |call| Box::pin(health::ready(call))),
];

/// Returns the router for the agent's HTTP listener.
pub fn router(edge: &Arc<HostEdge>) -> axum::Router {
    let mut router = axum::Router::new();
    for route in ROUTES {
        let (edge, path) = (edge.clone(), route.1);
        let answer = move |request: Request| respond(edge.clone(), Some(route), request);
        router = router.route(path, any(answer));
    }
    let edge = edge.clone();
    router.fallback(move |request: Request| respond(edge.clone(), None, request))
}

async fn respond(edge: Arc<HostEdge>, route: Option<&'static Route>, request: Request) -> Response {
    let (method, path) = (request.method().clone(), route.map_or("unknown", |(_, path, _)| path));
    let answered = match route {
        Some((_, path, _)) if is_for_other_datacenter(&edge, &request) && is_answered_by_servers(path) => {
            forwarding::ask(edge, request).await
        }
        Some(route) => answer(edge, route, request).await,
        None if request.uri().path() == BOOTSTRAP => {
            Err(HttpError::BootstrapNotLocal("").before_body(&Unread::of(&request)))
        }
        None if is_answered_by_servers(request.uri().path()) => forwarding::ask(edge, request).await,
        None => Err(unsupported::explain(request.uri().path()).before_body(&Unread::of(&request))),
    };
    let mut response = answered.unwrap_or_else(|error| {
        log::debug!(%method, path, "request refused: {error}");
        error.into_response()
    });
    response::add_default_policy(&mut response);
    response
}

/// Returns whether `?dc=` names another datacenter. An invalid query counts as local, so that [`enter`] reports the
/// error.
fn is_for_other_datacenter(edge: &HostEdge, request: &Request) -> bool {
    // Skips parsing for the usual request of a proxy.
    request.uri().query().is_some()
        && Parameters::read(request.uri(), request.headers(), edge.identity.datacenter.as_str())
            .is_ok_and(|parameters| parameters.other_datacenter.is_some())
}

async fn answer(edge: Arc<HostEdge>, route: &Route, mut request: Request) -> Result<Response, HttpError> {
    let unread = Unread::of(&request);
    let entered = enter(&edge, route, &mut request).await;
    let (variable, parameters) = entered.map_err(|error| error.before_body(&unread))?;
    let (mut parts, body) = request.into_parts();
    let place = parts.extensions.remove();
    let body = body::read(body, &parts.headers, body::BODY_BYTES_MAX).await;
    let body = body.map_err(|error| error.before_body(&unread))?;
    let (_, _, handler) = route;
    handler(HostCall { edge, parameters, variable, body, place }).await
}

/// Runs all checks that do not need the request body. Returns the path variable and the request parameters.
async fn enter(
    edge: &HostEdge,
    (methods, ..): &Route,
    request: &mut Request,
) -> Result<(Option<String>, Parameters), HttpError> {
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|ConnectInfo(peer)| *peer);
    if !peer.is_some_and(is_loopback) {
        return Err(HttpError::PermissionDenied("an agent serves only clients on its own machine".into()));
    }
    refuse_web_pages(request.method(), request.headers())?;
    if !methods.contains(request.method()) {
        let allowed: Vec<_> = methods.iter().map(Method::as_str).collect();
        let (method, allowed) = (request.method().to_string(), allowed.join(", "));
        return Err(HttpError::MethodNotAllowed { method, allowed });
    }
    let variable = variable(request).await?;
    let mut parameters = Parameters::read(request.uri(), request.headers(), edge.identity.datacenter.as_str())?;
    parameters.compile_filter(&[])?;
    if parameters.secret.is_none() {
        refuse_foreign_name(request.uri(), request.headers(), edge.identity.node.as_str(), &edge.http_names)?;
    }
    if let Some(datacenter) = &parameters.other_datacenter {
        return Err(HttpError::BadRequest(format!(
            "`dc` names the datacenter `{}`, but this route describes the machine that receives the request: send the request to a server or agent in that datacenter",
            Given::new(datacenter)
        )));
    }
    Ok((variable, parameters))
}

/// Converts a failed lookup in the agent's cache into an HTTP error.
fn of_unknown(error: UnknownError) -> HttpError {
    match error {
        UnknownError::Nobody => HttpError::AclNotFound,
        UnknownError::Refused(reason) => HttpError::PermissionDenied(without_denied_prefix(&reason).into()),
        UnknownError::Unavailable(_) | UnknownError::NoAnswer(_) => HttpError::Unavailable(error.to_string()),
    }
}

impl HostCall {
    /// Fails if the cached data may predate the agent's start or a suspension, or is staler than the agent or the
    /// request allows.
    fn fresh(&self) -> Result<(), HttpError> {
        let followed = &self.edge.followed;
        if let Some(reason) = followed.not_fresh() {
            return Err(HttpError::Unavailable(reason));
        }
        if let Some(reason) = self.edge.too_stale() {
            return Err(HttpError::Unavailable(reason));
        }
        self.parameters.take_staleness(followed.staleness(), || {
            let trouble = followed.heard().trouble.unwrap_or_else(|| "the servers are not responding".into());
            format!("this agent has no contact with a server: {trouble}")
        })
    }

    /// Returns the permissions of the caller's token.
    async fn rights(&self) -> Result<Arc<RightsTold>, HttpError> {
        self.fresh()?;
        let secret = self
            .parameters
            .secret
            .as_ref()
            .ok_or_else(|| HttpError::PermissionDenied("anonymous token: this request needs a token".into()))?;
        let secret = secret.as_uuid().ok_or(HttpError::AclNotFound)?;
        let rights = self.edge.followed.rights(secret, Instant::now() + RIGHTS_WITHIN).await.map_err(of_unknown)?;
        self.place.iter().for_each(Place::keep);
        Ok(rights)
    }

    /// Authenticates the caller, and returns the namespace that the request names, or else the token's namespace.
    async fn namespace(&self) -> Result<Name, HttpError> {
        let rights = self.rights().await?;
        Ok(self.parameters.single_namespace()?.unwrap_or(&rights.namespace).clone())
    }

    /// Waits until a server sends an update of the caller's permissions.
    async fn rights_change(&self) {
        match self.parameters.secret.as_ref().and_then(|secret| secret.as_uuid()) {
            Some(secret) => self.edge.followed.rights_change(secret).await,
            None => std::future::pending().await,
        }
    }

    /// Returns how long this request may block, including jitter.
    fn wait(&self) -> Duration {
        self.parameters.waits_with_jitter(&*self.edge.entropy)
    }

    /// Returns the time since the last contact with a server, which is reported as the response's age, as Consul agents
    /// do.
    fn age(&self) -> Duration {
        self.edge.followed.staleness()
    }

    /// Returns the freshness headers for a route that Consul would forward to a server. The leader counts as known
    /// while the agent has a stream to a server, because a server without a leader closes its streams.
    fn freshness(&self) -> Freshness {
        let is_leader_known = self.edge.followed.heard().server.is_some();
        Freshness { consistency: Consistency::Stale, is_leader_known, last_contact: self.age() }
    }

    /// Checks that the caller's token has all of `needs`, and returns its permissions.
    async fn expect(&self, needs: &[Need<'_>]) -> Result<Arc<RightsTold>, HttpError> {
        let rights = self.rights().await?;
        needs.iter().try_for_each(|need| need.check(rights.accessor, &rights.authorizer))?;
        Ok(rights)
    }

    /// Checks that the caller's token has `agent:read` on this agent.
    async fn expect_agent_read(&self) -> Result<(), HttpError> {
        self.expect(&[Need::AgentRead(&self.edge.identity.node)]).await.map(drop)
    }
}
