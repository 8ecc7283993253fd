//! Runs the application's Kubernetes probes. The proxy accepts every TCP connection, so a direct probe would pass for a
//! dead application, and strict mode would refuse its plaintext.
//!
//! Any client can request a probe, so the request is fixed, and the response has only the result.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use axum::{
    Router,
    http::{HeaderMap, StatusCode, header::USER_AGENT},
    routing::get,
};
use carrack_authority::transparent::probe::{PROBE_PATH, PodProbe, ProbeAction};
use carrack_base::{
    grpc_probe::{self, GrpcProbeError},
    http_probe::{HttpProbe, HttpProbeClient, HttpProbeError},
    log,
};
use carrack_ports::error_chain::format_chain;
use futures::{
    FutureExt,
    future::{BoxFuture, WeakShared},
};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::TransparentOptions;
use crate::{application::close, network::RelayNetwork};

/// The kubelet's limit.
const REQUESTS_MAX: usize = 10;
/// Applications recognize probes by this prefix, for example to omit them from their logs.
const USER_AGENT_PREFIX: &str = "kube-probe/";
const DEFAULT_USER_AGENT: &str = "kube-probe/1";
/// The HTTP client manages these headers itself.
const CONNECTION_HEADERS: [&str; 4] = ["connection", "content-length", "transfer-encoding", "upgrade"];

#[derive(Debug, thiserror::Error)]
enum ProbeFailure {
    #[error(transparent)]
    Connection(#[from] io::Error),
    #[error(transparent)]
    Http(#[from] HttpProbeError),
    #[error("the response has the status {0}")]
    Status(u16),
    #[error("the application has redirected the probe {REQUESTS_MAX} times")]
    TooManyRedirects,
    #[error(transparent)]
    Grpc(#[from] GrpcProbeError),
    #[error("the application did not respond in time")]
    Timeout,
}

pub(crate) struct Probes {
    network: Arc<dyn RelayNetwork>,
    /// The address that the kubelet would use.
    address: IpAddr,
    http: HttpProbeClient,
    probes: Vec<ServedProbe>,
}

struct ServedProbe {
    definition: PodProbe,
    /// Concurrent callers share one run, so other clients can neither delay the kubelet nor flood the application.
    running: Mutex<Option<WeakShared<BoxFuture<'static, bool>>>>,
    /// The cause of the last failure, which is logged only when it changes.
    last_failure: Mutex<Option<String>>,
}

impl Probes {
    pub(crate) fn new(network: Arc<dyn RelayNetwork>, options: &TransparentOptions) -> Self {
        let serve = |definition: &PodProbe| ServedProbe {
            definition: definition.clone(),
            running: Mutex::default(),
            last_failure: Mutex::default(),
        };
        let address = options.addresses.first().copied().unwrap_or(Ipv4Addr::LOCALHOST.into());

        Self { network, address, http: HttpProbeClient::default(), probes: options.probes.iter().map(serve).collect() }
    }

    pub(crate) fn into_router(self) -> Router {
        let probes = Arc::new(self);

        (0..probes.probes.len()).fold(Router::new(), |router, number| {
            let probes = probes.clone();
            let respond = move |headers: HeaderMap| async move {
                let has_passed = probes.join_or_start(number, user_agent(&headers)).await;
                if has_passed { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
            };
            router.route(&format!("{PROBE_PATH}{number}"), get(respond))
        })
    }

    fn join_or_start(self: &Arc<Self>, number: usize, user_agent: String) -> impl Future<Output = bool> + use<> {
        let mut running = self.probes[number].running.lock();
        if let Some(run) = running.as_ref().and_then(WeakShared::upgrade) {
            return run;
        }

        let run = self.clone().run(number, user_agent).boxed().shared();
        *running = run.downgrade();
        run
    }

    async fn run(self: Arc<Self>, number: usize, user_agent: String) -> bool {
        let ServedProbe { definition, running, last_failure } = &self.probes[number];

        let limit = Duration::from_secs(definition.timeout_seconds.into());
        let result = timeout(limit, self.probe(definition, &user_agent)).await.unwrap_or(Err(ProbeFailure::Timeout));
        running.lock().take();

        let failure = result.err().map(|failure| format_chain(&failure));
        let previous = std::mem::replace(&mut *last_failure.lock(), failure.clone());
        if let Some(reason) = failure.as_ref().filter(|_| previous != failure) {
            log::info!(probe = number, port = definition.port, reason, "a probe of the application has failed");
        }
        failure.is_none()
    }

    async fn probe(&self, definition: &PodProbe, user_agent: &str) -> Result<(), ProbeFailure> {
        let address = SocketAddr::new(self.address, definition.port);

        match &definition.action {
            ProbeAction::Tcp => close(self.network.connect(address).await?).await,
            ProbeAction::Grpc { service } => self.probe_grpc(address, service).await?,
            ProbeAction::Http { scheme, target, headers } => {
                let headers = request_headers(headers, user_agent);
                self.probe_http(HttpProbe::new(&format!("{scheme}://{address}{target}"), &headers, true)?).await?;
            }
        }
        Ok(())
    }

    /// Like the kubelet, it follows redirects on the same host, and accepts any other redirect as a success.
    async fn probe_http(&self, mut request: HttpProbe) -> Result<(), ProbeFailure> {
        for _ in 0..REQUESTS_MAX {
            let response =
                self.http.request(&request, vec![SocketAddr::new(self.address, request.target().port)]).await?;

            match response.redirect.filter(|next| next.target().host == request.target().host) {
                Some(next) => request = next,
                None if (200..400).contains(&response.status) => return Ok(()),
                None => return Err(ProbeFailure::Status(response.status)),
            }
        }
        Err(ProbeFailure::TooManyRedirects)
    }

    async fn probe_grpc(&self, address: SocketAddr, service: &str) -> Result<(), ProbeFailure> {
        let stream = Box::new(self.network.connect(address).await?);
        Ok(grpc_probe::check(stream, &format!("http://{address}"), service).await?)
    }
}

/// Passes on only the kubelet's version, because the caller is not authenticated.
fn user_agent(headers: &HeaderMap) -> String {
    let is_version = |version: &str| {
        version.len() <= 8 && version.bytes().all(|byte| byte.is_ascii_digit() || b".+".contains(&byte))
    };

    match headers.get(USER_AGENT).and_then(|value| value.to_str().ok()) {
        Some(text) if text.strip_prefix(USER_AGENT_PREFIX).is_some_and(is_version) => text.into(),
        _ => DEFAULT_USER_AGENT.into(),
    }
}

fn request_headers(configured: &[(String, String)], user_agent: &str) -> Vec<(String, String)> {
    let is_managed = |name: &str| CONNECTION_HEADERS.iter().any(|managed| name.eq_ignore_ascii_case(managed));
    let mut headers = Vec::from_iter(configured.iter().filter(|(name, _)| !is_managed(name)).cloned());

    if !headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(USER_AGENT.as_str())) {
        headers.push((USER_AGENT.to_string(), user_agent.into()));
    }
    headers
}
