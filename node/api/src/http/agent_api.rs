//! What an agent answers the workloads of its host, from memory: the routes of Consul's agent, in the shapes and with the checks of a
//! server's.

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

/// How long a token that is not known here may take to be judged by a server.
const RIGHTS_WITHIN: Duration = Duration::from_secs(5);

/// What an agent answers from.
pub struct HostEdge {
    pub identity: AgentIdentity,
    /// Where it listens.
    pub address: SocketAddr,
    pub followed: Arc<Followed>,
    pub leaves: Arc<LeafCache>,
    pub metrics: Arc<Metrics>,
    pub entropy: Arc<dyn Entropy>,
    /// The way to the servers, for what is not known here.
    pub link: Arc<Link>,
    pub forwarding: Forwarding,
    /// Names of this machine, beside the agent's own.
    pub http_names: Vec<String>,
    /// How long it answers by what it knows while no server is heard; `None`: always.
    pub staleness_max: Option<Duration>,
    /// What it has decided, until a server has heard of it.
    pub traffic: Traffic,
}

impl HostEdge {
    /// Why nothing is answered by what is known, if no server was heard for longer than that may be.
    pub(crate) fn too_stale(&self) -> Option<String> {
        let most = self.staleness_max.filter(|most| self.followed.staleness() > *most)?;
        let trouble = self.followed.heard().trouble.unwrap_or_else(|| "they are silent".into());
        Some(format!(
            "no server was heard for longer than staleness_max ({}), and what this agent knows may have changed; the servers: {trouble}",
            duration::format(most)
        ))
    }
}

/// A request that was admitted to its route.
pub struct HostCall {
    edge: Arc<HostEdge>,
    parameters: Parameters,
    variable: Option<String>,
    body: Bytes,
    place: Option<Place>,
}

pub(crate) type Handler = fn(HostCall) -> BoxFuture<'static, Result<Response, HttpError>>;
/// The methods of a path, and what answers them.
pub(crate) type Route = (&'static [Method], &'static str, Handler);

/// Every route. Whatever needs a token asks `HostCall::rights` for it; the others are public, as on a server.
pub static ROUTES: &[Route] = &[
    // PUT is py-consul's method for it.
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

/// The routes of an agent's listener.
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

/// Whether `?dc=` names another datacenter. An invalid query counts as local: `enter` reports what is wrong with it.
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

/// Everything that is looked at before the body.
async fn enter(
    edge: &HostEdge,
    (methods, ..): &Route,
    request: &mut Request,
) -> Result<(Option<String>, Parameters), HttpError> {
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|ConnectInfo(peer)| *peer);
    if !peer.is_some_and(is_loopback) {
        return Err(HttpError::PermissionDenied("an agent serves clients on its own machine alone".into()));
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
            "`dc` names the datacenter `{}`, but this is about the machine that is asked: ask a server or agent there",
            Given::new(datacenter)
        )));
    }
    Ok((variable, parameters))
}

/// What is not known here, as HTTP has it.
fn of_unknown(error: UnknownError) -> HttpError {
    match error {
        UnknownError::Nobody => HttpError::AclNotFound,
        UnknownError::Refused(reason) => HttpError::PermissionDenied(without_denied_prefix(&reason).into()),
        UnknownError::Unavailable(_) | UnknownError::NoAnswer(_) => HttpError::Unavailable(error.to_string()),
    }
}

impl HostCall {
    /// Refuses to answer while what is known here may be of before the agent started or slept, or staler than the request takes.
    fn fresh(&self) -> Result<(), HttpError> {
        let followed = &self.edge.followed;
        if let Some(reason) = followed.not_fresh() {
            return Err(HttpError::Unavailable(reason));
        }
        if let Some(reason) = self.edge.too_stale() {
            return Err(HttpError::Unavailable(reason));
        }
        self.parameters.take_staleness(followed.staleness(), || {
            let trouble = followed.heard().trouble.unwrap_or_else(|| "they are silent".into());
            format!("no server is heard: {trouble}")
        })
    }

    /// What the caller's token may do.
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

    /// Authenticates the caller, and returns the namespace that the request names, or else the token's.
    async fn namespace(&self) -> Result<Name, HttpError> {
        let rights = self.rights().await?;
        Ok(self.parameters.single_namespace()?.unwrap_or(&rights.namespace).clone())
    }

    /// Ends when what the caller's token may do is told anew.
    async fn rights_change(&self) {
        match self.parameters.secret.as_ref().and_then(|secret| secret.as_uuid()) {
            Some(secret) => self.edge.followed.rights_change(secret).await,
            None => std::future::pending().await,
        }
    }

    /// How long this request may wait, with its jitter.
    fn wait(&self) -> Duration {
        self.parameters.waits_with_jitter(&*self.edge.entropy)
    }

    /// How stale an answer may be, as Consul's agents say it: for how long no server was heard.
    fn age(&self) -> Duration {
        self.edge.followed.staleness()
    }

    /// The same for what a server would have been asked: it follows one that has a leader, or knows of none.
    fn freshness(&self) -> Freshness {
        let is_leader_known = self.edge.followed.heard().server.is_some();
        Freshness { consistency: Consistency::Stale, is_leader_known, last_contact: self.age() }
    }

    /// Refuses whose token lacks one of these; gives what it may do.
    async fn expect(&self, needs: &[Need<'_>]) -> Result<Arc<RightsTold>, HttpError> {
        let rights = self.rights().await?;
        needs.iter().try_for_each(|need| need.check(rights.accessor, &rights.authorizer))?;
        Ok(rights)
    }

    /// Refuses who may not read this agent.
    async fn expect_agent_read(&self) -> Result<(), HttpError> {
        self.expect(&[Need::AgentRead(&self.edge.identity.node)]).await.map(drop)
    }
}
