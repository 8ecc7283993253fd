//! Dispatches HTTP requests. It checks the peer address, the method and the token, in that order, then reads the body
//! and calls the route's handler. This is the only place where errors are logged and converted to responses.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering},
};

use axum::{
    extract::{ConnectInfo, Request},
    http::{HeaderMap, Method, StatusCode, Uri},
    response::{IntoResponse, Response},
    routing::any,
};
use carrack_authority::{
    Rejection, State, cluster::member::Member, id::RequestId, spiffe::Name, text::redacted::Redacted,
};
use carrack_base::{log, tls::peer::ConnectionSlot};
use carrack_client::endpoints::LOG_OUT;
use carrack_http::{
    error::{HttpError, RETRY_AFTER, UnreadBody},
    forwarding::message::AttestedCaller,
    monitoring,
    paths::{BOOTSTRAP, is_vault_path},
    request::{
        body,
        dns_rebinding::{is_loopback, refuse_unknown_host, refuse_web_pages},
        parameters::{Consistency, Parameters, PresentedSecret},
        path::variable,
        source::{RequestSource, new_request_id},
        vault::{read_token, refuse_wrapped_key, requests_wrapping},
    },
    response, unsupported,
};
use carrack_server::{
    audit::trail::{AuditAction, Refusal, RequestTrail},
    backup::ARCHIVE_BYTES_MAX,
    http_error::map_propose_error,
    service::login::oidc::description::person,
};
use tokio::time::{Duration, Instant, timeout_at};

use super::{
    ca::{jwt_svids, trust_bundles},
    forwarding::{outbound::ForwardableRequest, remote},
    operator::backup::ARCHIVE_START,
    request::{
        authorization::{Caller, PathVariable, RoutePermission, request_namespace},
        context::{NamespaceUse, RequestContext, Route, ServerRead, map_read_error},
    },
    routes::ROUTES,
    state::{ApiState, Listener},
    vault,
};

/// Timeout for the linearizable read that looks up a token that this server has not applied yet.
const TOKEN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The paths that the bundle listener serves to other trust domains.
const BUNDLE_LISTENER_PATHS: [&str; 3] =
    [trust_bundles::BUNDLE, jwt_svids::OPENID_CONFIGURATION_PATH, jwt_svids::JWKS_PATH];

/// The paths that a server still serves after its removal from the cluster. All other paths would return stale state.
const SERVED_AFTER_REMOVAL: [&str; 5] = ["/livez", "/readyz", "/metrics", "/v1/agent/metrics", "/v1/carrack/status"];

/// Builds the router for one listener.
pub(crate) fn router(api_state: &Arc<ApiState>, listener: Listener) -> axum::Router {
    let mut paths: BTreeMap<&'static str, Vec<&'static Route>> = BTreeMap::new();
    for route in ROUTES.iter().filter(|route| is_served(listener, route)) {
        paths.entry(route.path).or_default().push(route);
    }

    let mut router = axum::Router::new();
    for (path, routes) in paths {
        let routes: Arc<[&'static Route]> = routes.into();
        let api_state = api_state.clone();
        let handler = move |request: Request| respond(api_state.clone(), listener, Some(routes.clone()), request);
        router = router.route(path, any(handler));
    }

    let api_state = api_state.clone();
    router.fallback(move |request: Request| respond(api_state.clone(), listener, None, request))
}

fn is_served(listener: Listener, route: &Route) -> bool {
    match listener {
        Listener::LoopbackHttp | Listener::Https => true,
        Listener::Monitoring => monitoring::PATHS.contains(&route.path),
        Listener::Bundle => BUNDLE_LISTENER_PATHS.contains(&route.path),
        Listener::Wan => route.is_forwardable,
        Listener::Peers => route.is_per_server,
        // ACL bootstrap is allowed only on a server's own machine, so it cannot be forwarded by an agent.
        Listener::Agents => route.is_forwardable && route.path != BOOTSTRAP,
    }
}

/// Handles one HTTP request. The future that checks the caller and reads the body is boxed and freed when it completes,
/// so each of a server's thousands of blocking queries holds only the memory that its handler needs.
fn respond(
    api_state: Arc<ApiState>,
    listener: Listener,
    routes: Option<Arc<[&'static Route]>>,
    mut request: Request,
) -> impl Future<Output = Response> + Send {
    monitoring::accept_head(&mut request);
    let method = request.method().clone();
    let path = routes.as_ref().map_or("unknown", |routes| routes[0].path);
    let is_vault_api = routes.as_ref().is_some_and(|routes| routes[0].is_vault_api);
    let route = routes.iter().flat_map(|routes| routes.iter()).find(|route| route.method == method);

    let source = request.extensions_mut().remove().unwrap_or_else(|| RequestSource {
        id: new_request_id(&*api_state.context.entropy),
        address: None,
        via: None,
    });
    let trail = Arc::new(RequestTrail::new(source, route.map_or(AuditAction::READ, |route| route.audit)));
    trail.set_target(path, None);
    if method == Method::GET {
        trail.set_effect();
    }

    let admission = match routes {
        Some(routes) => Ok(Box::pin(admit(api_state.clone(), listener, routes, request, trail.clone()))),
        None => Err(unsupported::explain(request.uri().path()).before_body(&UnreadBody::for_request(&request))),
    };

    async move {
        let result = match admission {
            Ok(admission) => execute(admission).await,
            Err(error) => Err(error),
        };

        if result.is_ok() && trail.records_success() {
            Box::pin(trail.succeed(&api_state.context)).await;
        }
        if let Ok(response) = &result {
            log::debug!(request_id = %trail.source.id, %method, path, status = response.status().as_u16(), "request served");
        }

        let mut response = result.unwrap_or_else(|error| {
            log(trail.source.id, &method, path, &error);
            trail.refuse(&api_state.context, refusal(&error), &error);
            if is_vault_api { vault::error_response(error) } else { error.into_response() }
        });
        response::add_default_policy(&mut response);
        response
    }
}

/// Logs a failed request. The query string and path variables are omitted: the query can contain a token, and users
/// paste tokens into paths by mistake.
fn log(request_id: RequestId, method: &Method, path: &'static str, error: &HttpError) {
    let (status, code) = error.status_and_code();
    if status.is_server_error() {
        log::warn!(%request_id, %method, path, status = status.as_u16(), code, "request failed: {error}");
    } else {
        log::debug!(%request_id, %method, path, status = status.as_u16(), code, "request refused: {error}");
    }
}

fn refusal(error: &HttpError) -> Refusal {
    match error {
        HttpError::OutcomeUnknown(_) => Refusal::OutcomeUnknown,
        _ if error.status_and_code().0 == StatusCode::FORBIDDEN => Refusal::Denied,
        _ => Refusal::Failed,
    }
}

/// An HTTP request that passed the dispatcher's checks. The variant says which datacenter handles it.
enum AdmittedRequest {
    /// The request was forwarded to another datacenter, which returned this response.
    Forwarded(Response),
    /// The request is handled locally.
    Local(RequestContext),
    /// The request is tried locally first, and forwarded to the primary datacenter if only the primary can handle it.
    LocalOrPrimary(RequestContext, Box<(ForwardableRequest, Parameters)>),
    /// The request names this secondary, but the primary executes it.
    ForSecondary(RequestContext, String),
}

async fn admit(
    api_state: Arc<ApiState>,
    listener: Listener,
    routes: Arc<[&'static Route]>,
    mut request: Request,
    trail: Arc<RequestTrail>,
) -> Result<AdmittedRequest, HttpError> {
    let unread = UnreadBody::for_request(&request);
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|ConnectInfo(peer)| *peer);
    let head = check_head(&api_state, listener, &routes, peer, &mut request, &trail).await;
    let CheckedHead { route, text, mut variable, mut parameters } = head.map_err(|error| error.before_body(&unread))?;

    let (parts, body) = request.into_parts();
    // The caller of a request for another datacenter is not authorized yet, so it must not get a backup's body limit.
    let forwarded_max = parameters.other_datacenter.as_ref().map_or(usize::MAX, |_| body::CONFIG_ENTRY_BODY_BYTES_MAX);
    let bytes_max = route.body_bytes_max.min(forwarded_max);
    // Only the routes for backups have this limit.
    let start = (bytes_max == ARCHIVE_BYTES_MAX).then_some(ARCHIVE_START);
    let body = body::read_checked(body, &parts.headers, bytes_max, start).await;
    let body = body.map_err(|error| error.before_body(&unread))?;

    let secondary = parameters.other_datacenter.take();
    if let Some(datacenter) = &secondary {
        let request = ForwardableRequest::new(parts.clone(), body.clone(), trail.source.clone());
        if let Some(response) = forward(&api_state, route, &parameters, request, datacenter).await? {
            trail.set_forwarded();
            return Ok(AdmittedRequest::Forwarded(response));
        }
        variable = admit_locally(&api_state, route, &mut parameters, text.as_deref()).await?;
    }

    if let Some(server) = other_server(&api_state, listener, route, &parameters)? {
        trail.set_forwarded();
        let request = ForwardableRequest::new(parts, body, trail.source.clone());
        return request.forward_to_peer(&api_state, &parameters, &server).await.map(AdmittedRequest::Forwarded);
    }

    // On the other routes, the handler authorizes the caller, and the request is admitted when it proposes a command.
    if matches!(route.audit, AuditAction::Always(_)) && route.permission.permission().is_some() {
        trail.admit(&api_state.context).await.map_err(map_propose_error)?;
    }

    let admitted = RequestContext { api_state, route, peer, parameters, variable, body, trail };
    Ok(match secondary {
        Some(secondary) => AdmittedRequest::ForSecondary(admitted, secondary),
        // Requests that other datacenters forwarded can be forwarded again. They cannot loop, because only a secondary
        // forwards them, and only to the primary.
        None if route.falls_back_to_primary => {
            let request = ForwardableRequest::new(parts, admitted.body.clone(), admitted.trail.source.clone());
            let fallback = Box::new((request, admitted.parameters.clone()));
            AdmittedRequest::LocalOrPrimary(admitted, fallback)
        }
        None => AdmittedRequest::Local(admitted),
    })
}

/// Forwards a request to the datacenter that it names. Returns `None` if this server must execute it.
async fn forward(
    api_state: &Arc<ApiState>,
    route: &Route,
    parameters: &Parameters,
    request: ForwardableRequest,
    datacenter: &str,
) -> Result<Option<Response>, HttpError> {
    // The route's filter for forwarded bodies (`forward_filter`) parses the body, so the caller must be authorized first.
    if route.forward_filter.is_some()
        && let Err(refusal) = check_caller(api_state, &api_state.context.replica.state().state, route, parameters, None)
    {
        if parameters.secret.is_none() {
            return Err(refusal);
        }
        if let Some(refusal) = request.remote_refusal(api_state, parameters, datacenter).await? {
            return Ok(Some(refusal));
        }
    }

    remote::forward(api_state, route, parameters, request, datacenter).await
}

/// Returns the server that the `server` parameter names, unless it is this one. A request is forwarded at most once.
fn other_server(
    api_state: &ApiState,
    listener: Listener,
    route: &Route,
    parameters: &Parameters,
) -> Result<Option<Arc<Member>>, HttpError> {
    let is_forwardable = route.is_per_server && listener != Listener::Peers;
    let Some(name) = parameters.text("server").filter(|_| is_forwardable) else { return Ok(None) };

    let applied = api_state.context.replica.state();
    let server = applied.state.cluster().members().find(|member| member.name.as_str() == name).ok_or_else(|| {
        let name = Redacted::new(name);
        HttpError::BadRequest(format!("this datacenter has no server `{name}`; `carrack members list` lists them"))
    })?;
    Ok(Some(server.clone()).filter(|server| server.node != api_state.context.identity.node))
}

/// A request that passed the checks that run before its body is read.
struct CheckedHead {
    route: &'static Route,
    /// The path variable before it is parsed.
    text: Option<String>,
    variable: PathVariable,
    parameters: Parameters,
}

/// Runs all checks that precede reading the request body.
async fn check_head(
    api_state: &ApiState,
    listener: Listener,
    routes: &[&'static Route],
    peer: Option<SocketAddr>,
    request: &mut Request,
    trail: &RequestTrail,
) -> Result<CheckedHead, HttpError> {
    admit_peer(listener, peer)?;
    refuse_web_pages(request.method(), request.headers())?;

    let route = *routes.iter().find(|route| route.method == *request.method()).ok_or_else(|| {
        let allowed: Vec<&str> = routes.iter().map(|route| route.method.as_str()).collect();
        HttpError::MethodNotAllowed { method: request.method().to_string(), allowed: allowed.join(", ") }
    })?;
    if let Some(removal) = api_state.context.removal_reason().filter(|_| !SERVED_AFTER_REMOVAL.contains(&route.path)) {
        return Err(HttpError::Unavailable(removal.to_owned()));
    }

    let text = variable(request).await?;
    let mut parameters = read_parameters(api_state, request.uri(), request.headers())?;
    if let Some(caller) = request.extensions().get::<AttestedCaller>() {
        parameters.secret = Some((*caller).into());
    }

    trail.set_target(route.path, text.clone());
    if let Some(secret) = &parameters.secret {
        trail.set_token(secret.digest());
    }

    let namespace = parameters.namespace.clone().unwrap_or_else(Name::default_namespace);
    let mut variable = PathVariable::parse(route.permission, text.as_deref(), &namespace)?;
    if matches!(variable, PathVariable::Service(_) | PathVariable::Destination(_)) {
        parameters.single_namespace()?;
    }

    if listener == Listener::LoopbackHttp && parameters.secret.is_none() {
        let context = &api_state.context;
        refuse_unknown_host(
            request.uri(),
            request.headers(),
            context.identity.name.as_str(),
            &context.settings.http_names,
        )?;
    }

    match &parameters.other_datacenter {
        // The primary relays these reads between secondaries.
        Some(_)
            if route.server_read == ServerRead::ByPrimary
                && api_state.context.replica.state().state.cluster().primary().is_none() => {}
        Some(datacenter) => refuse_hops(listener, datacenter)?,
        None => {
            variable = admit_locally(api_state, route, &mut parameters, text.as_deref()).await?;
            if parameters.secret.is_some() && route.permission != RoutePermission::Public {
                request.extensions().get::<ConnectionSlot>().into_iter().for_each(ConnectionSlot::mark_authenticated);
            }
        }
    }

    Ok(CheckedHead { route, text, variable, parameters })
}

/// Runs the checks for a request that this datacenter executes, and completes its parameters. Returns the parsed path
/// variable.
async fn admit_locally(
    api_state: &ApiState,
    route: &Route,
    parameters: &mut Parameters,
    text: Option<&str>,
) -> Result<PathVariable, HttpError> {
    let (namespace, variable) = admit_caller(api_state, route, parameters, text).await?;
    refuse_namespace(route, parameters)?;
    parameters.compile_filter(route.rows)?;
    parameters.namespace = Some(namespace);
    Ok(variable)
}

async fn execute(
    admission: impl Future<Output = Result<AdmittedRequest, HttpError>> + Unpin,
) -> Result<Response, HttpError> {
    match admission.await? {
        AdmittedRequest::Forwarded(response) => Ok(response),
        AdmittedRequest::Local(request) => (request.route.handler)(request).await,
        AdmittedRequest::LocalOrPrimary(request, fallback) => Box::pin(handle_or_forward(request, *fallback)).await,
        AdmittedRequest::ForSecondary(request, secondary) => Box::pin(handle_for_secondary(request, secondary)).await,
    }
}

async fn handle_for_secondary(request: RequestContext, secondary: String) -> Result<Response, HttpError> {
    let api_state = request.api_state.clone();
    let route = request.route;

    let response = (route.handler)(request).await?;
    if let Some(table) = route.table {
        remote::wait_for_secondary(&api_state, &secondary, table).await;
    }
    Ok(response)
}

async fn handle_or_forward(
    request: RequestContext,
    (forwardable, parameters): (ForwardableRequest, Parameters),
) -> Result<Response, HttpError> {
    let api_state = request.api_state.clone();
    let route = request.route;
    let trail = request.trail.clone();

    let result = (route.handler)(request).await;
    match primary_to_forward_to(&api_state, &result) {
        Some(_) if is_workload_logout(&api_state, route, &parameters) => result,
        Some(primary) if has_local_token(&api_state, &parameters) => Err(local_token_error(&primary, result)),
        Some(primary) => {
            trail.set_forwarded();
            if matches!(parameters.secret, Some(PresentedSecret::Digest(_))) {
                return Ok(remote::RUN_IN_PRIMARY.into_response());
            }
            forwardable.forward_to(&api_state, route, &parameters, primary.as_str()).await
        }
        None => result,
    }
}

/// Returns the primary datacenter if the request must be forwarded to it. That is the case for a write to global data,
/// and for an object that was not found locally but may not have been replicated yet.
fn primary_to_forward_to(api_state: &ApiState, result: &Result<Response, HttpError>) -> Option<Name> {
    match result {
        Err(HttpError::Rejected(Rejection::InSecondary { primary, .. })) => Some(primary.clone()),
        Err(HttpError::NotFound(_)) => api_state.context.replica.state().state.cluster().primary().cloned(),
        _ => None,
    }
}

/// Returns whether the caller's token is local to this datacenter. The secret of a local token must not be sent to
/// another datacenter.
fn has_local_token(api_state: &ApiState, parameters: &Parameters) -> bool {
    let applied = api_state.context.replica.state();
    let caller = Caller::identify(parameters.secret.as_ref(), &applied.state, api_state.context.replica.cluster_time());
    caller.is_ok_and(|caller| caller.token().is_ok_and(|token| token.is_local))
}

/// Returns whether a workload is logging out. A secondary forwards only a person's logout, because a saved login or a
/// UI session is bound to one address. A workload gets an error that names the primary.
fn is_workload_logout(api_state: &ApiState, route: &Route, parameters: &Parameters) -> bool {
    if route.path != LOG_OUT.operation.path {
        return false;
    }

    let applied = api_state.context.replica.state();
    let caller = Caller::identify(parameters.secret.as_ref(), &applied.state, api_state.context.replica.cluster_time());
    !caller.is_ok_and(|caller| caller.token().is_ok_and(|token| person(token, &applied.state).is_some()))
}

/// Returns the error for a request that only the primary datacenter can handle, but that uses a local token.
fn local_token_error(primary: &Name, result: Result<Response, HttpError>) -> HttpError {
    match result {
        Err(HttpError::Rejected(Rejection::InSecondary { what, .. })) => HttpError::PermissionDenied(format!(
            "{what} can be changed only in the primary datacenter `{primary}`, where this datacenter's local tokens \
             are not valid; use a global token, which is valid in every datacenter"
        )),
        Err(error) => error,
        Ok(_) => HttpError::PermissionDenied("a local token is not valid in the primary datacenter".into()),
    }
}

/// Rejects a request that names a non-default namespace if the route would act outside that namespace.
fn refuse_namespace(route: &Route, parameters: &Parameters) -> Result<(), HttpError> {
    let namespace = parameters.explicit_namespace.as_ref().filter(|namespace| !namespace.is_default());
    let Some(namespace) = namespace.filter(|_| route.namespace_use == NamespaceUse::Refused) else { return Ok(()) };

    let reason = if matches!(route.permission, RoutePermission::AclRead | RoutePermission::AclWrite) {
        format!(
            "auth methods and binding rules exist only in the `default` namespace (to bind into the requested \
             namespace, set BindName to `{namespace}/NAME`)"
        )
    } else {
        "this route is not scoped to a namespace".into()
    };
    Err(HttpError::BadRequest(format!(
        "{} {} cannot apply to the namespace `{namespace}`: {reason}; send the request without ?ns= and X-Consul-Namespace",
        route.method, route.path
    )))
}

/// Rejects a request that arrived from another datacenter and whose `?dc=` names a datacenter other than this one.
fn refuse_hops(listener: Listener, datacenter: &str) -> Result<(), HttpError> {
    if listener != Listener::Wan {
        return Ok(());
    }
    let datacenter = Redacted::new(datacenter);
    Err(HttpError::BadRequest(format!(
        "the request was forwarded to the wrong datacenter: it is addressed to `{datacenter}`"
    )))
}

/// Restricts the plaintext listener to loopback clients, regardless of the address that it is bound to.
fn admit_peer(listener: Listener, peer: Option<SocketAddr>) -> Result<(), HttpError> {
    if listener != Listener::LoopbackHttp || peer.is_some_and(is_loopback) {
        return Ok(());
    }
    Err(HttpError::PermissionDenied("this listener has no TLS and accepts only loopback clients".into()))
}

fn read_parameters(api_state: &ApiState, uri: &Uri, headers: &HeaderMap) -> Result<Parameters, HttpError> {
    let mut parameters = Parameters::read(uri, headers, api_state.context.identity.datacenter.as_str())?;
    if is_vault_path(uri.path()) {
        refuse_wrapped_key(uri.path(), headers)?;
        read_token(&mut parameters, headers)?;
        parameters.requests_wrapping = requests_wrapping(headers);
    }
    Ok(parameters)
}

/// Checks the route's permission on one version of the state. Returns the request's namespace and the parsed path
/// variable.
fn check_caller(
    api_state: &ApiState,
    state: &State,
    route: &Route,
    parameters: &Parameters,
    text: Option<&str>,
) -> Result<(Name, PathVariable), HttpError> {
    let context = api_state.authorization_context(route);
    let namespace = request_namespace(parameters, state, context.now);
    let variable = PathVariable::parse(route.permission, text, &namespace)?;
    route.permission.check(parameters, &namespace, &variable, state, context)?;
    Ok((namespace, variable))
}

/// Rejects a caller that lacks the route's permission, before the body is read. Returns the request's namespace and the
/// parsed path variable.
///
/// If the check fails on the local state, it is repeated after a linearizable read, so a new token or permission works
/// on every server immediately.
async fn admit_caller(
    api_state: &ApiState,
    route: &Route,
    parameters: &Parameters,
    text: Option<&str>,
) -> Result<(Name, PathVariable), HttpError> {
    let replica = &api_state.context.replica;
    let check = |applied: &carrack_raft::AppliedState| check_caller(api_state, &applied.state, route, parameters, text);
    let refusal = match check(&replica.state()) {
        Err(refusal) => refusal,
        admitted => return admitted,
    };

    let may_be_new = parameters.secret.as_ref().is_some_and(|secret| secret.digest().is_some());
    let must_catch_up = route.needs_catch_up && !api_state.context.cluster.has_caught_up.load(Ordering::Acquire);
    if !may_be_new || (parameters.consistency == Consistency::Stale && !must_catch_up) {
        return Err(refusal);
    }

    let _permit = api_state.lookups.try_acquire().map_err(|_| HttpError::RateLimited { retry_after: RETRY_AFTER })?;
    let deadline = Instant::now() + TOKEN_LOOKUP_TIMEOUT;
    match timeout_at(deadline, replica.read_linearizable(deadline)).await {
        Ok(Ok(applied)) => check(&applied).map_err(|refusal| retryable_while_starting(refusal, &applied.state)),
        // Without a leader, it is unknown whether the token exists. Return a retryable error, because a permanent
        // rejection would make the client discard the token.
        Ok(Err(error)) => Err(map_read_error(error)),
        Err(_) => Err(HttpError::NoLeader),
    }
}

/// Replaces the rejection of a token with a retryable error while a new datacenter does not have its tokens yet.
fn retryable_while_starting(refusal: HttpError, state: &State) -> HttpError {
    if !matches!(refusal, HttpError::AclNotFound | HttpError::PermissionDenied(_)) || state.has_initial_tokens() {
        return refusal;
    }

    HttpError::Unavailable("this datacenter is still starting, and cannot check tokens yet; try again shortly".into())
}
