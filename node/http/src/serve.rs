//! Serves HTTP/1.1 and HTTP/2 on accepted connections, and enforces the limits that apply before a request is parsed.
//! The acceptor limits the number of connections.

mod activity;

use std::{future::Future, io, sync::Arc, time::Duration};

use axum::{
    Router,
    body::Body,
    extract::ConnectInfo,
    http::{HeaderValue, Method, Request, StatusCode, Version, header::CONNECTION},
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
};
use carrack_base::{
    log,
    tls::{connection::Connection, peer::PeerIdentity},
};
use carrack_ports::Entropy;
use futures::{FutureExt, Stream, StreamExt};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
    service::TowerToHyperService,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    pin,
    sync::watch,
    task::JoinSet,
    time::timeout,
};
use tower::Service;

use self::activity::{Activity, TrackedStream};
use super::response::{REQUEST_ID, request_id_header};
use crate::{
    monitoring::PATHS,
    request::source::{RequestSource, new_request_id},
};

/// Timeout for receiving a request's headers, measured from their first byte.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Idle timeout of a connection. It exceeds the 60 s of common load balancers, which respond with 502 if they reuse a
/// connection that the server is closing.
pub const IDLE_MAX: Duration = Duration::from_secs(75);
/// How long in-flight requests may continue after shutdown starts. This is enough for a typical write, and shorter than
/// the time that the server waits for its tasks. Blocking queries are ended immediately.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server that is shutting down waits for a connection's first request. hyper would otherwise close a
/// connection from which it has read nothing, even though a request may be in transit.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of request headers. The largest known legitimate request has about a dozen.
pub const HEADERS_MAX: usize = 64;
/// Maximum size of the request line and headers. The query string alone can be 8 KiB.
pub const HEAD_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of concurrent streams per HTTP/2 connection. Each stream can be a blocking query.
pub const STREAMS_MAX: u32 = 100;
/// Maximum number of streams that a client may reset before the server accepts them (HTTP/2 Rapid Reset,
/// CVE-2023-44487).
const RESETS_MAX: usize = 20;
/// Maximum number of response bytes that are buffered for a client that is not reading.
const SEND_BUFFER_BYTES_MAX: usize = 256 * 1024;

/// The response body when the listener has reached its connection limit.
const CONNECTION_LIMIT_MESSAGE: &str = "this port has reached its connection limit; retry after some connections have \
    closed. This node's log shows the limit and how it was determined";
/// The response body for a blocking query that is interrupted by shutdown.
const SHUTDOWN_MESSAGE: &str = "this carrack node is shutting down; retry on another node, or here after it restarts";

/// Serves accepted connections until `stopped` becomes true, and returns when the last connection has closed. The
/// listener closes first, so new clients do not wait for a response that will never come.
pub async fn serve<S>(
    router: Router,
    accepted: impl Stream<Item = io::Result<Connection<S>>>,
    stopped: watch::Receiver<bool>,
    entropy: Arc<dyn Entropy>,
) where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let mut connections = JoinSet::new();
    {
        let stop = wait_for_shutdown(stopped.clone());
        pin!(accepted, stop);
        loop {
            tokio::select! {
                () = &mut stop => break,
                Some(_) = connections.join_next(), if !connections.is_empty() => {}
                next = accepted.next() => match next {
                    Some(Ok(connection)) => {
                        let peer = connection.peer().clone();
                        let stop = wait_for_shutdown(stopped.clone());
                        let router = router.clone();
                        let router = if connection.is_health_check_only() { router.layer(from_fn(monitoring_only)) } else { router };
                        connections.spawn(serve_connection(connection, peer, router, stop, entropy.clone()));
                    }
                    // The acceptor handles failed handshakes itself, so they do not appear here.
                    Some(Err(error)) => log::debug!("cannot accept a connection: {error}"),
                    None => break,
                }
            }
        }
    }

    while connections.join_next().await.is_some() {}
}

/// Middleware for connections beyond the connection limit. It serves only the monitoring routes, and closes the
/// connection after one response to free its slot.
async fn monitoring_only(request: Request<Body>, next: Next) -> Response {
    let mut response = if PATHS.contains(&request.uri().path()) {
        next.run(request).await
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, CONNECTION_LIMIT_MESSAGE).into_response()
    };

    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

async fn wait_for_shutdown(mut stopped: watch::Receiver<bool>) {
    // An error means that the server dropped the sender, which also counts as shutdown.
    drop(stopped.wait_for(|stopped| *stopped).await);
}

/// Serves one connection until the peer closes it, it times out, or `stop` completes and the in-flight requests finish.
pub async fn serve_connection<S>(
    stream: S,
    peer: PeerIdentity,
    router: Router,
    stop: impl Future<Output = ()> + Send + 'static,
    entropy: Arc<dyn Entropy>,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let activity = Activity::new();
    let stop = stop.shared();
    let address = peer.address;
    let tracked = TrackedStream::new(stream, activity.clone());

    let request_activity = activity.clone();
    let request_stop = stop.clone();
    let response_activity = activity.clone();
    let service = tower::service_fn(move |mut request: Request<_>| {
        let mut router = router.clone();
        let in_flight = request_activity.begin();

        request.extensions_mut().insert(ConnectInfo(peer.address));
        request.extensions_mut().insert(peer.slot.clone());
        let request_id = new_request_id(&*entropy);
        request.extensions_mut().insert(RequestSource { id: request_id, address: Some(peer.address.ip()), via: None });

        let stop = request_stop.clone();
        let is_blocking = is_blocking_query(&request);
        let is_http_2 = request.version() == Version::HTTP_2;
        let activity = response_activity.clone();
        let call = router.call(request.map(Body::new));

        async move {
            let result = tokio::select! {
                biased;
                result = call => result,
                () = stop, if is_blocking => Ok((StatusCode::SERVICE_UNAVAILABLE, SHUTDOWN_MESSAGE).into_response()),
            };
            drop(in_flight);

            result.map(|mut response| {
                log::debug!(%request_id, peer = %address, status = response.status().as_u16(), "sent a response");
                response.headers_mut().insert(REQUEST_ID, request_id_header(request_id));
                if is_http_2 { response.map(|body| activity.track_body(body)) } else { response }
            })
        }
    });

    let builder = limits();
    let connection = builder.serve_connection(TokioIo::new(tracked), TowerToHyperService::new(service));
    pin!(connection, stop);

    let outcome = tokio::select! {
        outcome = connection.as_mut() => Some(outcome),
        () = activity.timed_out() => None,
        () = &mut stop => {
            let first_request = timeout(FIRST_REQUEST_TIMEOUT, activity.first_request());
            tokio::select! {
                outcome = connection.as_mut() => Some(outcome),
                _ = first_request => {
                    connection.as_mut().graceful_shutdown();
                    timeout(DRAIN_TIMEOUT, connection.as_mut()).await.ok()
                }
            }
        }
    };

    if let Some(Err(error)) = outcome {
        log::debug!(peer = %address, "a connection failed: {error}");
    }
}

/// Returns whether a request is a blocking query, which can stay open for minutes.
fn is_blocking_query<B>(request: &Request<B>) -> bool {
    let parameters = request.uri().query().into_iter().flat_map(|query| query.split('&'));
    let mut values = parameters.filter_map(|parameter| parameter.split_once('='));
    request.method() == Method::GET && values.any(|(name, value)| (name == "index" && value != "0") || name == "hash")
}

fn limits() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        // hyper's timeout includes the idle time before a request's first byte, so use the idle timeout here. The
        // `activity` module enforces the shorter header timeout.
        .header_read_timeout(IDLE_MAX)
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEAD_BYTES_MAX);

    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(u32::try_from(HEAD_BYTES_MAX).expect("16 KiB fits in a u32"))
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(RESETS_MAX)
        .max_send_buf_size(SEND_BUFFER_BYTES_MAX)
        .keep_alive_interval(IDLE_MAX / 2)
        .keep_alive_timeout(HEAD_TIMEOUT);
    builder
}

#[cfg(test)]
mod tests;
