//! Serves the trust bundle in Consul's format. No token is required, because every verifier needs the bundle.

use axum::body::Body;
use carrack_authority::{
    State, WatchKey,
    roots::root::{Ca, Root, RootPhase},
    x509::{CertificateFacts, pem},
};
use carrack_client::ca::{RootEntry, RootsResponse};
use carrack_server::context::ServerContext;
use tokio::time::Instant;

use crate::http::{
    error::HttpError,
    request::{context::RequestContext, parameters::Parameters},
    response::{Freshness, Reply, ResponseBuilder, content_hash},
};

const PEM_CHAIN: &str = "application/pem-certificate-chain";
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

/// The data for the roots response of an agent, or of a server that acts as one.
pub(crate) struct AgentBundle<'a> {
    pub(crate) trust_domain: String,
    pub(crate) cluster: String,
    pub(crate) roots: Vec<&'a Root>,
    pub(crate) index: u64,
    /// How stale the bundle may be.
    pub(crate) freshness: Freshness,
}

impl AgentBundle<'_> {
    /// Returns the response, or `None` if the blocking query should keep waiting for a change.
    pub(crate) fn respond(
        self,
        parameters: &Parameters,
        has_timed_out: bool,
    ) -> Result<Option<ResponseBuilder<RootsResponse>>, HttpError> {
        if !has_timed_out && !parameters.is_newer(self.index) {
            return Ok(None);
        }
        if self.roots.is_empty() {
            return Err(no_root());
        }

        let roots = roots_response(self.trust_domain, &self.cluster, self.roots.iter().copied())?;
        let json = serde_json::to_vec(&roots).map_err(|error| HttpError::Internal(error.to_string()))?;
        let hash = content_hash([json.as_slice()]);
        if !has_timed_out && !parameters.hash_differs(&hash) {
            return Ok(None);
        }

        let response = if parameters.flag("pem")? {
            let certificates = self.roots.iter().map(|root| &root.material.certificate);
            ResponseBuilder::new(PEM_CHAIN, pem::encode_certificates(certificates))
        } else {
            ResponseBuilder::json(&roots, parameters.is_pretty)?
        };
        let response = response.with_index(self.index).with_hash(&hash).with_freshness(self.freshness);
        Ok(Some(response.with_cache(Some(self.freshness.staleness()))))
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

fn no_root() -> HttpError {
    HttpError::Unavailable("CA is uninitialized and unable to sign certificates yet: there is no root".into())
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

/// Builds the response body for these roots.
fn roots_response<'a>(
    trust_domain: String,
    cluster: &str,
    roots: impl Iterator<Item = &'a Root> + Clone,
) -> Result<RootsResponse, HttpError> {
    let active = roots.clone().find(|root| root.phase == RootPhase::Active);
    Ok(RootsResponse {
        active_root_id: active.map(|root| root.material.id.to_string()).unwrap_or_default(),
        trust_domain,
        roots: roots.map(|root| entry(cluster, root)).collect::<Result<_, _>>()?,
    })
}

fn entry(cluster: &str, root: &Root) -> Result<RootEntry, HttpError> {
    let stored = &root.material;
    let facts = CertificateFacts::read(stored.certificate.as_bytes());
    let facts = facts.map_err(|error| HttpError::Internal(format!("root {} cannot be read: {error}", stored.id)))?;
    let cross_certs =
        root.cross_cert.as_ref().map(|cross_cert| vec![pem::encode(pem::CERTIFICATE, &cross_cert.certificate)]);

    Ok(RootEntry {
        id: stored.id.to_string(),
        name: "carrack CA root".into(),
        serial_number: facts.serial.low_64_bits(),
        signing_key_id: facts.key_identifier.iter().map(|octet| format!("{octet:02x}")).collect::<Vec<_>>().join(":"),
        external_trust_domain: cluster.to_owned(),
        not_before: stored.not_before.to_string(),
        not_after: stored.not_after.to_string(),
        root_cert: pem::encode(pem::CERTIFICATE, &stored.certificate),
        intermediate_certs: cross_certs,
        active: root.phase == RootPhase::Active,
        private_key_type: stored.key_kind.consul_type().into(),
        private_key_bits: stored.key_kind.consul_bits(),
        create_index: root.created.0,
        modify_index: root.modified.0,
    })
}
