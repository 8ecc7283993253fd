//! The ACME server (RFC 8555, with the renewal information of RFC 9773). An account stands for one service through
//! external account binding, so there are no challenges, and the server never connects to a client.
//!
//! Start at [`handle`], which routes each request. A client registers in `accounts`, creates an order in `orders`,
//! submits its CSR in `finalize`, and downloads the result from `certificates`. `request` authenticates these calls.

mod accounts;
mod certificates;
mod finalize;
pub mod monitoring;
mod nonces;
mod orders;
pub mod problem;
mod request;
mod slots;

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use carrack_authority::{State, access::acme::AcmeCredential};
use carrack_base::{config::HostPort, identifiers::parse_uuid, tls::identity::ServerIdentity};
use carrack_http::request::source::RequestSource;
use serde_json::{Value, json};
use tokio::{sync::Semaphore, time::Instant};

pub use self::{finalize::finalize_for_peer, nonces::Nonces};
use self::{
    problem::{Problem, ProblemType},
    request::AcmeRequest,
};
use crate::{
    audit::trail::{AuditAction, Refusal, RequestTrail},
    context::ServerContext,
    keys::AcmeKey,
};

/// The path below which all ACME resources are.
pub const PREFIX: &str = "/acme/";
/// The paths that only the other servers of the datacenter can call.
pub const PEER_NONCE_PATH: &str = "/acme-peer/nonce";
pub const PEER_FINALIZE_PATH: &str = "/acme-peer/finalize";
/// How long a request waits for a leader. Half of the clients give up after one 503, and they time out after 30 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of concurrent requests. It is far below the issuance service's limit, so agents are not starved.
const IN_FLIGHT_MAX: usize = 512;

/// One server's ACME state that is not replicated.
pub struct AcmeService {
    pub nonces: Nonces,
    permits: Semaphore,
    /// The certificate and the address of the HTTPS listener, if it is enabled.
    pub listener: OnceLock<(Arc<ServerIdentity>, SocketAddr)>,
}

impl Default for AcmeService {
    fn default() -> Self {
        Self { nonces: Nonces::default(), permits: Semaphore::new(IN_FLIGHT_MAX), listener: OnceLock::new() }
    }
}

/// Returns a credential's alias of this server's directory, with a host name that the HTTPS certificate is valid for.
/// certbot and Caddy keep one account per directory URL, so two credentials on a host need different URLs.
pub fn directory_url(context: &ServerContext, state: &State, credential: &AcmeCredential) -> Option<String> {
    let (certificate, address) = context.acme.listener.get()?;
    let bound = Some(address.ip()).filter(|ip| !ip.is_unspecified()).map(|ip| ip.to_string());
    let advertised =
        state.cluster().member(context.identity.node).and_then(|member| member.addresses.grpc.parse::<HostPort>().ok());

    let mut hosts = bound.into_iter().chain(advertised.map(|grpc| grpc.host));
    let host = hosts.find(|host| certificate.is_valid_for(host)).or_else(|| certificate.first_dns_name())?;
    Some(format!("https://{}{PREFIX}{}/directory", HostPort { host, port: address.port() }, credential.id))
}

pub enum AcmeBody {
    Empty,
    Json(Value),
    CertificateChain(String),
}

/// A successful response.
pub struct AcmeResponse {
    pub status: u16,
    pub location: Option<String>,
    pub retry_after: Option<Duration>,
    pub body: AcmeBody,
}

impl AcmeResponse {
    const fn new(status: u16, body: AcmeBody) -> Self {
        Self { status, location: None, retry_after: None, body }
    }

    const fn json(value: Value) -> Self {
        Self::new(200, AcmeBody::Json(value))
    }

    fn created(self) -> Self {
        Self { status: 201, ..self }
    }
}

/// An HTTP request for an ACME resource.
pub struct AcmeCall<'a> {
    /// The URL of [`PREFIX`], with the host that the client has used.
    pub base: &'a str,
    pub method: &'a str,
    /// The path after [`PREFIX`].
    pub path: &'a str,
    pub body: &'a [u8],
    pub source: RequestSource,
}

/// Handles a request, and records a denial in the audit log.
pub async fn handle(context: &ServerContext, key: &AcmeKey, call: AcmeCall<'_>) -> Result<AcmeResponse, Problem> {
    let busy =
        |_| Problem::rate_limited("this server is at its limit of concurrent ACME requests", Duration::from_secs(1));
    let _permit = context.acme.permits.try_acquire().map_err(busy)?;
    check_available(context)?;

    let segments = Vec::from_iter(call.path.split('/'));
    let action = match segments[..] {
        ["new-account" | "key-change"] | ["account", _] => "acme-account.write",
        ["revoke-certificate"] => "certificate.revoke",
        _ => "certificate.issue",
    };
    let trail = RequestTrail::new(call.source.clone(), AuditAction::IfDenied(action));
    trail.set_target(PREFIX, None);

    let request = AcmeRequest { context, key, call: &call, trail: &trail, deadline: Instant::now() + REQUEST_TIMEOUT };
    let result = route(&request, &segments).await;
    if let Some(problem) = result.as_ref().err().filter(|problem| problem.is_denial()) {
        trail.refuse(context, Refusal::Denied, &problem.detail);
    }
    result
}

fn check_available(context: &ServerContext) -> Result<(), Problem> {
    let state = &context.replica.state().state;
    let superseded =
        state.cluster().superseded_by().map(|promoted| format!("the datacenter `{promoted}` has replaced this one"));

    let reason = context.removal_reason().map(str::to_owned).or(superseded);
    reason.map_or(Ok(()), |reason| Err(Problem::unavailable(reason)))
}

async fn route(request: &AcmeRequest<'_>, segments: &[&str]) -> Result<AcmeResponse, Problem> {
    // An alias grants nothing, so it need not belong to a credential.
    let segments = match segments {
        [alias, "directory"] if parse_uuid(alias).is_some() => &segments[1..],
        _ => segments,
    };

    let method = request.call.method;
    if method == "POST" && matches!(segments, ["directory" | "new-nonce"]) {
        request.authenticate().await?;
    }

    match (method, segments) {
        ("GET" | "HEAD" | "POST", ["directory"]) => Ok(directory(request)),
        ("HEAD" | "POST", ["new-nonce"]) => Ok(AcmeResponse::new(200, AcmeBody::Empty)),
        ("GET", ["new-nonce"]) => Ok(AcmeResponse::new(204, AcmeBody::Empty)),
        ("GET", ["renewal-info", id]) => certificates::renewal_information(request, id).await,
        ("POST", ["new-account"]) => accounts::create(request).await,
        ("POST", ["account", id]) => accounts::update(request, id).await,
        ("POST", ["account", id, "orders"]) => orders::list(request, id).await,
        ("POST", ["key-change"]) => accounts::change_key(request).await,
        ("POST", ["new-order"]) => orders::create(request).await,
        ("POST", ["order", id]) => orders::read(request, id).await,
        ("POST", ["order", id, "finalize"]) => finalize::finalize(request, id).await,
        ("POST", ["authorization", id, position]) => orders::authorization(request, id, position).await,
        ("POST", ["certificate", id]) => certificates::download(request, id).await,
        ("POST", ["revoke-certificate"]) => certificates::revoke(request).await,
        ("POST", _) => Err(Problem::not_found(format!("no such resource; start at {}", request.url("directory")))),
        _ => {
            let detail = "GET is allowed only for the directory, a nonce and renewal information; send a signed POST";
            Err(ProblemType::Malformed.with(detail).status(405))
        }
    }
}

fn directory(request: &AcmeRequest<'_>) -> AcmeResponse {
    AcmeResponse::json(json!({
        "newNonce": request.url("new-nonce"),
        "newAccount": request.url("new-account"),
        "newOrder": request.url("new-order"),
        "revokeCert": request.url("revoke-certificate"),
        "keyChange": request.url("key-change"),
        "renewalInfo": request.url("renewal-info"),
        "meta": { "externalAccountRequired": true },
    }))
}
