//! One request and its response, in either version of HTTP.

use std::{error::Error, future::poll_fn, sync::Arc, time::Duration};

use carrack_authority::text::redacted::Redacted;
use carrack_base::live_traffic::{self, Cause};
use carrack_ports::error_chain::format_chain;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Uri, Version,
    body::{Body, Incoming},
    header::{CONNECTION, CONTENT_TYPE, EXPECT, HeaderValue},
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};
use tonic::Code;

use super::{
    Failure,
    body::{RequestBody, ResponseBody, ResponseSource},
    head::Head,
    rejection::{GRPC_STATUS, Rejection},
    session::{Half, OpenRequest, ResponseWait, Session},
};
use crate::metrics::{RequestLabels, RequestOutcome};

/// Limits for discarding the body of a rejected HTTP/1 request. Beyond them, the proxy closes the connection instead.
const DISCARD_BYTES_MAX: usize = 4 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request with `Expect: 100-continue` waits for an application that ignores the header. curl waits as long.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);
/// The gRPC codes that count as a failure of the server, as in OpenTelemetry's semantic conventions.
const GRPC_SERVER_ERRORS: [Code; 6] =
    [Code::Unknown, Code::DeadlineExceeded, Code::Unimplemented, Code::Internal, Code::Unavailable, Code::DataLoss];

/// The reason why an exchange ends without a complete response. In HTTP/2, hyper resets the stream with the code of the
/// first `h2::Error` among the sources.
#[derive(Debug, thiserror::Error)]
pub(super) enum Abort {
    #[error("the intentions no longer allow the request")]
    Denied,
    #[error("cannot read the request body")]
    Client(#[source] hyper::Error),
    #[error("the client has reset the stream")]
    Truncated,
    #[error("the application has not completed its response")]
    Application(#[source] hyper::Error),
    #[error("the application has not received the request")]
    Refused(#[source] h2::Error),
    #[error("the application has switched protocols, although the request had no such upgrade")]
    UnrequestedUpgrade,
}

impl Abort {
    /// Classifies an error from the application's connection. Unless it affects only one HTTP/2 stream, the session
    /// records it, so that the client sees a failed connection too.
    pub(super) fn from_application(error: hyper::Error, session: &Session) -> Self {
        let cause = error.source().and_then(|source| source.downcast_ref::<h2::Error>());
        let is_unsent = error.is_canceled() || error.is_closed();

        // A client retries a refused stream on a new connection, even if the request is not idempotent.
        if session.is_http2() && (is_unsent || cause.is_some_and(|cause| cause.is_go_away() && cause.is_remote())) {
            return Self::Refused(h2::Reason::REFUSED_STREAM.into());
        }

        let affects_only_stream = cause.is_some_and(|cause| !cause.is_go_away() && !cause.is_io());
        if !affects_only_stream {
            let is_clean = is_unsent || error.is_incomplete_message();
            session.record_failure(Failure::Application { reason: format_chain(&error), is_clean });
        }
        Self::Application(error)
    }
}

/// Counts a request when it is dropped, so that a cancelled request counts too.
pub(super) struct RequestRecord {
    session: Arc<Session>,
    labels: RequestLabels,
    /// Whether the request is a gRPC call whose response has started.
    needs_grpc_status: bool,
    /// The time until the application's response headers.
    latency: Option<Duration>,
    /// The request and the reason, if the proxy has rejected it.
    rejection: Option<String>,
}

impl RequestRecord {
    pub(super) fn new(session: &Arc<Session>, outcome: RequestOutcome, status: Option<StatusCode>) -> Self {
        let peer = session.peer.clone();
        let status = status.map(|status| status.as_u16());

        let labels = RequestLabels { peer, port: session.port.port, outcome, status, grpc_status: None };
        Self { session: session.clone(), labels, needs_grpc_status: false, latency: None, rejection: None }
    }

    /// An application might echo a client's value, so only gRPC's own codes become labels.
    pub(super) fn read_grpc_status(&mut self, headers: &HeaderMap) {
        self.labels.grpc_status = headers.get(GRPC_STATUS).map(|status| Code::from_bytes(status.as_bytes()) as u8);
    }

    /// Sets the status of a gRPC call that ends without one.
    pub(super) fn end_call(&mut self, code: Code) {
        self.labels.grpc_status.get_or_insert(code as u8);
    }

    fn count_live(&self) {
        let traffic = &self.session.traffic;
        if self.session.end_wait_for_response() == ResponseWait::CountedAsFailed {
            return;
        }

        match self.failure() {
            // The servers add refused connections to the requests, and this cause is one of those.
            Some(failure) if failure.cause == Cause::Undecided => traffic.refuse_with(failure),
            Some(failure) => {
                traffic.count_request(self.latency);
                traffic.fail(failure);
            }
            None => {
                traffic.count_request(self.latency);
                traffic.succeed();
            }
        }
    }

    /// Returns `None` if the request has succeeded. A client's mistake, such as status 404, counts as a success.
    fn failure(&self) -> Option<live_traffic::Failure> {
        let RequestLabels { outcome, status, grpc_status, port, .. } = self.labels;
        let grpc_code = grpc_status.map(|code| Code::from_i32(code.into()));
        let rejection = || self.rejection.clone().unwrap_or_default();

        let (cause, detail) = match (outcome, status, grpc_code) {
            (RequestOutcome::Denied, ..) => (Cause::DeniedRequest, rejection()),
            (RequestOutcome::Invalid, ..) => (Cause::InvalidRequest, rejection()),
            (RequestOutcome::Undecided, ..) => (Cause::Undecided, rejection()),
            (_, None, _) => (Cause::ServerError, "the request ended without a response".into()),
            (_, Some(status @ 500..), _) => (Cause::ServerError, format!("status {status}")),
            (_, _, Some(code)) if GRPC_SERVER_ERRORS.contains(&code) => {
                (Cause::ServerError, format!("gRPC status {}", code as u8))
            }
            _ => return None,
        };
        Some(live_traffic::Failure::new(cause, &detail, Some(port)))
    }
}

impl Drop for RequestRecord {
    fn drop(&mut self) {
        // The status 200 alone would count a broken stream as a success.
        if self.needs_grpc_status {
            self.end_call(if self.session.has_application_failed() { Code::Unavailable } else { Code::Cancelled });
        }
        self.session.port.metrics.requests.count(&self.labels);

        self.count_live();
    }
}

struct Exchange {
    request: Arc<OpenRequest>,
    record: RequestRecord,
    /// The method and the target as the client sent them.
    line: (Method, Uri),
    is_grpc: bool,
}

/// Authorizes a request, and passes it to `send` if it is allowed.
pub(super) async fn respond<F: Future<Output = hyper::Result<Response<Incoming>>>>(
    request: Arc<OpenRequest>,
    received: Request<Incoming>,
    send: impl FnOnce(Request<RequestBody>) -> F,
) -> Result<Response<ResponseBody>, Abort> {
    let started_at = Instant::now();
    let (mut parts, incoming) = received.into_parts();
    let is_http2 = parts.version == Version::HTTP_2;
    let awaits_continue = !is_http2 && expects_continue(&parts.headers);

    let mut exchange = Exchange {
        record: RequestRecord::new(&request.session, RequestOutcome::Undecided, None),
        line: (parts.method.clone(), parts.uri.clone()),
        is_grpc: is_http2 && is_grpc(&parts.headers),
        request: request.clone(),
    };

    let head = Head { method: parts.method, uri: parts.uri, version: parts.version, headers: parts.headers };
    let head = match request.admit(head).await {
        Ok(head) => head,
        Err(rejection) => {
            let is_denied = matches!(rejection, Rejection::Denied(_));
            let mut response = exchange.reject(&rejection);

            let stays_open = is_http2 || (is_denied && discard(incoming, awaits_continue).await);
            if !stays_open {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            return Ok(response);
        }
    };
    exchange.record.labels.outcome = RequestOutcome::Allowed;

    // The extensions keep the case of the header names.
    Head { method: parts.method, uri: parts.uri, version: parts.version, headers: parts.headers } = head;
    let body = RequestBody { incoming, request: request.clone(), is_http2, permission: None };
    let mut forwarded = Request::from_parts(parts, body);
    if awaits_continue {
        forwarded.body_mut().permission = Some(wait_for_continue(&mut forwarded));
    }

    let sent = tokio::select! {
        biased;
        () = poll_fn(|context| request.poll_denied(context, Half::Response)) => return Err(Abort::Denied),
        sent = send(forwarded) => sent,
    };
    match sent {
        Ok(response) => Ok(exchange.forward(response, started_at)),
        Err(error) if !is_http2 && error.source().is_some_and(|source| source.is::<Abort>()) => {
            let mut response = exchange.reject(&Rejection::Malformed("the body is malformed or incomplete"));
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            Ok(response)
        }
        Err(error) => Err(Abort::from_application(error, &request.session)),
    }
}

impl Exchange {
    fn reject(mut self, rejection: &Rejection) -> Response<ResponseBody> {
        let kind = if let Rejection::Denied(_) = rejection { "denied a request" } else { "rejected a request" };
        let (method, uri) = &self.line;
        self.request.session.log_rejection(kind, method, uri, rejection);

        // The query may contain secrets.
        let method = Redacted::new(method.as_str());
        let path = Redacted::new(uri.path());
        self.record.rejection = Some(format!("{method} {path}: {rejection}"));

        let labels = &mut self.record.labels;
        labels.outcome = rejection.outcome();
        labels.status = Some(rejection.status().as_u16());
        labels.grpc_status = self.is_grpc.then(|| rejection.grpc_status());

        let response = if self.is_grpc { rejection.to_grpc_response() } else { rejection.to_response() };
        response.map(|text| ResponseBody { request: self.request, source: ResponseSource::Proxy(text) })
    }

    fn forward(self, response: Response<Incoming>, started_at: Instant) -> Response<ResponseBody> {
        let Self { request, mut record, is_grpc, .. } = self;
        let Session { port, peer, .. } = &*request.session;
        let latency = started_at.elapsed();
        port.metrics.requests.observe_response(peer, port.port, latency);

        record.latency = Some(latency);
        record.labels.status = Some(response.status().as_u16());
        if is_grpc {
            record.read_grpc_status(response.headers());
        }

        // Any other response is counted now, because it can last for days.
        record.needs_grpc_status =
            is_grpc && response.status() == StatusCode::OK && record.labels.grpc_status.is_none();
        let record = record.needs_grpc_status.then_some(record);
        response.map(|incoming| ResponseBody { request, source: ResponseSource::Application(incoming, record) })
    }
}

/// Reads the body of a rejected request. Returns whether the connection can carry another request.
async fn discard(body: Incoming, awaits_continue: bool) -> bool {
    if body.is_end_stream() {
        return true;
    }
    if awaits_continue || body.size_hint().lower() > DISCARD_BYTES_MAX as u64 {
        return false;
    }

    let mut body = Limited::new(body, DISCARD_BYTES_MAX);
    let read_to_end = async {
        while let Some(frame) = body.frame().await {
            if frame.is_err() {
                return false;
            }
        }
        true
    };
    timeout(DISCARD_TIMEOUT, read_to_end).await.unwrap_or(false)
}

/// Lets the application decide whether the client sends its body.
fn wait_for_continue(request: &mut Request<RequestBody>) -> BoxFuture<'static, ()> {
    let continued = Arc::new(Notify::new());
    let sender = continued.clone();
    hyper::ext::on_informational(request, move |response| {
        if response.status() == StatusCode::CONTINUE {
            sender.notify_one();
        }
    });

    // The body is read after a timeout too.
    Box::pin(async move { drop(timeout(CONTINUE_TIMEOUT, continued.notified()).await) })
}

fn expects_continue(headers: &HeaderMap) -> bool {
    headers.get(EXPECT).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"))
}

/// gRPC-Web is not included, because its clients understand HTTP status codes.
fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    matches!(content_type.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}
