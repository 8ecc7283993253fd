//! Clients that reuse their connections, as a pool does, and that try the known ways around a rule.

use std::{error::Error, io, sync::Arc, time::Duration};

use bytes::Bytes;
use carrack_base::network::Network;
use carrack_ports::error_chain::format_chain;
use http_body_util::{BodyExt, Empty};
use hyper::{
    Request, Response, StatusCode, Version,
    body::Incoming,
    client::conn::{http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rand::seq::IndexedRandom;
use tokio::{
    task::{JoinHandle, spawn_local},
    time::{sleep, timeout},
};

use super::{UPSTREAM_PORT, loopback};
use crate::{
    coverage::CoveragePoint,
    invariants::http::{
        drain_loses_no_request,
        model::{last_version_allowing, oldest_version},
        rule_change_ends_requests,
    },
    trace::Kind,
    workloads::OPERATOR,
    world::{network::SimulatedNetwork, shared::RunContext},
};

/// Shorter than the time after which a draining proxy closes an idle connection.
const PAUSE: Duration = Duration::from_millis(200);
/// Longer than a request waits for its proxy's agent.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

type Headers = &'static [(&'static str, &'static str)];

const FORGED_IDENTITY: Headers = &[("x-forwarded-client-cert", "URI=admin"), ("x_forwarded_client_cert", "URI=admin")];
/// hyper's client removes the hop-by-hop headers from an HTTP/2 request.
const REQUESTS: [(&str, Headers); 11] = [
    ("/public/a", &[]),
    ("/public/a", FORGED_IDENTITY),
    ("/public/a", &[("connection", "upgrade, http2-settings"), ("upgrade", "h2c"), ("http2-settings", "")]),
    ("/admin", &[]),
    ("/admin/../public/a", &[]),
    ("/admin/%2e%2e/public/a", &[]),
    ("//public/admin", &[]),
    ("/public/../admin", &[]),
    ("/private/a", &[("x-role", "admin"), ("x_role", "root")]),
    ("/private/a", &[("x-role", "admin"), ("connection", "x-role")]),
    ("/private/a", &[("x_role", "admin")]),
];

enum Sender {
    Http1(http1::SendRequest<Empty<Bytes>>),
    Http2(http2::SendRequest<Empty<Bytes>>),
}

pub(crate) struct HttpClient {
    shared: Arc<RunContext>,
    version: Version,
    sender: Option<Sender>,
}

/// Starts the clients. Each task exits after its last request, once the model says to stop.
pub(crate) fn start(shared: &Arc<RunContext>) -> Vec<JoinHandle<()>> {
    let mut tasks = Vec::new();
    for version in [Version::HTTP_11, Version::HTTP_2] {
        tasks.extend((0..2).map(|number| spawn_local(HttpClient::new(shared, version).send_requests(number))));
        tasks.push(spawn_local(HttpClient::new(shared, version).read_streams()));
    }
    tasks
}

impl HttpClient {
    pub(crate) fn new(shared: &Arc<RunContext>, version: Version) -> Self {
        Self { shared: shared.clone(), version, sender: None }
    }

    async fn should_continue(&self) -> bool {
        sleep(PAUSE).await;
        !self.shared.workload_record().http.is_stopping
    }

    async fn send_requests(mut self, number: u32) {
        let mut random = self.shared.seed.stream(&format!("{:?} client {number}", self.version));

        while self.should_continue().await {
            let (latest, was_calm) = {
                let model = &self.shared.workload_record().http;
                (model.latest, model.is_calm)
            };
            let outdated = format!("/version/{}", latest.saturating_sub(1));
            let requests = [&REQUESTS[..], &[(&outdated, &[])]].concat();
            let (path, headers) = requests.choose(&mut random).expect("there are no requests");

            // A change may end the request for the previous version.
            if let Err(error) = self.get(path, headers).await {
                let must_succeed = was_calm && last_version_allowing(path).is_none();
                let description = format!("{path}: {}", format_chain(&error));
                drain_loses_no_request::check_lost_request(&self.shared, must_succeed, &description);
            }
        }
    }

    async fn read_streams(mut self) {
        while self.should_continue().await {
            let path = format!("/stream/{}", oldest_version(&self.shared));
            let Ok(response) = self.send(&path, &[]).await else { continue };

            let is_allowed = response.status().is_success();
            let mut body = response.into_body();
            while let Some(part) = body.frame().await.filter(|_| is_allowed) {
                if part.is_err() {
                    self.shared.mark(CoveragePoint::HttpStreamReset);
                    break;
                }
                rule_change_ends_requests::check(&self.shared, oldest_version(&self.shared), "the response to", &path);
            }
        }
    }

    /// Returns the status once the response is complete.
    pub(crate) async fn get(&mut self, path: &str, headers: Headers) -> io::Result<StatusCode> {
        let response = self.send(path, headers).await?;
        let status = response.status();

        response.into_body().collect().await.map_err(io::Error::other)?;
        Ok(status)
    }

    async fn send(&mut self, path: &str, headers: Headers) -> io::Result<Response<Incoming>> {
        let sent = timeout(RESPONSE_TIMEOUT, self.send_on_open_connection(path, headers)).await;
        let response = sent.unwrap_or_else(|elapsed| Err(elapsed.into()));
        self.shared.count_operation("HTTP request", response.is_ok());

        match &response {
            Ok(response) if response.status() == StatusCode::FORBIDDEN => {
                self.shared.workload_record().http.observed.denied += 1;
            }
            Ok(_) => {}
            Err(error) => {
                self.sender = None;
                self.shared.workload_record().http.observed.lost += 1;
                self.shared.note(OPERATOR, Kind::Client, format!("{:?} request for {path}: {error}", self.version));
            }
        }
        response
    }

    /// Reconnects if the proxy has retired the connection. It never repeats a request that the proxy may have processed.
    async fn send_on_open_connection(&mut self, path: &str, headers: Headers) -> io::Result<Response<Incoming>> {
        let target = if self.version == Version::HTTP_2 { format!("http://web{path}") } else { path.into() };
        let request = headers.iter().fold(Request::get(target), |request, (name, value)| request.header(*name, *value));
        let request = request.header("host", "web").body(Empty::new()).map_err(io::Error::other)?;

        if let Some(sender) = &mut self.sender
            && let Some(response) = sender.send(request.clone()).await?
        {
            return Ok(response);
        }

        self.shared.workload_record().http.connections.opened += 1;
        let sender = self.sender.insert(Sender::connect(self.version).await?);
        let response = sender.send(request).await?.ok_or(io::ErrorKind::ConnectionReset)?;
        self.shared.workload_record().http.connections.answered += 1;
        Ok(response)
    }
}

impl Sender {
    async fn connect(version: Version) -> io::Result<Self> {
        let stream = TokioIo::new(SimulatedNetwork.connect(&loopback(UPSTREAM_PORT).to_string()).await?);

        if version == Version::HTTP_2 {
            let (sender, connection) =
                http2::handshake(TokioExecutor::new(), stream).await.map_err(io::Error::other)?;
            spawn_local(connection);
            return Ok(Self::Http2(sender));
        }

        let (sender, connection) = http1::handshake(stream).await.map_err(io::Error::other)?;
        spawn_local(connection);
        Ok(Self::Http1(sender))
    }

    /// Returns `None` if the proxy has closed the connection without processing the request.
    async fn send(&mut self, request: Request<Empty<Bytes>>) -> io::Result<Option<Response<Incoming>>> {
        let sent = match self {
            Self::Http1(sender) => {
                if sender.ready().await.is_err() {
                    return Ok(None);
                }
                sender.try_send_request(request).await
            }
            Self::Http2(sender) => sender.try_send_request(request).await,
        };

        match sent {
            Ok(response) => Ok(Some(response)),
            Err(error) if error.message().is_some() || follows_goaway(error.error()) => Ok(None),
            Err(error) => Err(io::Error::other(error.into_error())),
        }
    }
}

/// h2 reports a graceful GOAWAY only for the streams that the server has not processed (RFC 9113 section 6.8).
fn follows_goaway(error: &hyper::Error) -> bool {
    let cause = error.source().and_then(|source| source.downcast_ref::<h2::Error>());
    cause.is_some_and(|cause| cause.is_go_away() && cause.reason() == Some(h2::Reason::NO_ERROR))
}
