//! Serves the trust bundle in Consul's format. No token is required, because every verifier needs the bundle.

use axum::body::Body;
use carrack_authority::{State, WatchKey, roots::root::Ca, x509::pem};
use carrack_client::ca::RootsResponse;
use carrack_http::{
    error::HttpError,
    response::{Reply, ResponseBuilder},
    roots::{AgentBundle, PEM_CHAIN, no_root, roots_response},
};
use carrack_server::context::ServerContext;
use tokio::time::Instant;

use crate::http::request::context::RequestContext;

const ROOTS_WATCH_KEY: WatchKey = WatchKey::Roots(Ca::Mesh);

/// `GET /v1/connect/ca/roots`
pub(crate) async fn read(request: RequestContext) -> Reply<RootsResponse> {
    if !request.parameters.flag("pem")? {
        return request.read(ROOTS_WATCH_KEY, |view| roots(&request.api_state.context, view.state())).await;
    }

    let (view, index) = request.watched(ROOTS_WATCH_KEY).await?;
    let response = ResponseBuilder::new(PEM_CHAIN, Body::from(bundle_pem(&request.api_state.context, view.state())?));
    Ok(response.with_index(index).with_freshness(view.freshness))
}

/// `GET /v1/agent/connect/ca/roots`. Reads this server's local applied state, without contacting the leader.
pub(crate) async fn read_as_agent(request: RequestContext) -> Reply<RootsResponse> {
    let deadline = Instant::now() + request.wait();
    loop {
        let view = request.local_view()?;
        let state = view.state();
        let index = view.state().modified(&ROOTS_WATCH_KEY);
        check_not_on_hold(&request.api_state.context, state)?;

        let (trust_domain, cluster) = cluster_names(state);
        let roots = state.roots().mesh().bundle();
        let bundle = AgentBundle {
            trust_domain,
            cluster,
            roots: roots.iter().map(|root| &**root).collect(),
            index: index.0,
            freshness: view.freshness,
        };

        if let Some(response) = bundle.respond(&request.parameters, Instant::now() >= deadline)? {
            return Ok(response);
        }

        drop(view);
        request.wait_for(ROOTS_WATCH_KEY, index, deadline).await?;
    }
}

/// Returns the roots as PEM. An empty bundle is an error, because a client would accept the empty file and silently
/// trust no peer.
pub(crate) fn bundle_pem(context: &ServerContext, state: &State) -> Result<String, HttpError> {
    check_not_on_hold(context, state)?;
    let roots = state.roots().mesh().bundle();
    if roots.is_empty() {
        return Err(no_root());
    }
    Ok(pem::encode_certificates(roots.iter().map(|root| &root.material.certificate)))
}

/// Fails while a recovered datacenter waits for later revocations, so that verifiers keep the trust bundle they have.
pub(crate) fn check_not_on_hold(context: &ServerContext, state: &State) -> Result<(), HttpError> {
    context.hold_reason(state).map_or(Ok(()), |reason| Err(HttpError::Unavailable(reason)))
}

fn roots(context: &ServerContext, state: &State) -> Result<RootsResponse, HttpError> {
    check_not_on_hold(context, state)?;
    let (trust_domain, cluster) = cluster_names(state);
    let bundle = state.roots().mesh().bundle();
    roots_response(trust_domain, &cluster, bundle.iter().map(|root| &**root))
}

/// Returns the trust domain and the cluster id.
fn cluster_names(state: &State) -> (String, String) {
    let cluster = state.cluster().identity();
    let trust_domain = cluster.map(|cluster| cluster.trust_domain.to_string());
    (trust_domain.unwrap_or_default(), cluster.map(|cluster| cluster.id.to_string()).unwrap_or_default())
}
