//! Drives the two connections of an HTTP/1 client, and relays their bytes after an upgrade.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use carrack_base::log;
use futures::future::BoxFuture;
use hyper::{
    Method, Request, Response, StatusCode, Version,
    body::{Body, Incoming},
    client::conn::http1 as client,
    header::{CONNECTION, CONTENT_LENGTH, HeaderValue, TRANSFER_ENCODING, UPGRADE},
    server::conn::http1 as server,
    service::Service,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::AsyncWrite;

use super::{
    Failure, HEAD_BYTES_MAX, HEADERS_MAX,
    body::{RequestBody, ResponseBody},
    exchange::{self, Abort, RequestRecord},
    session::{OpenRequest, Protocol, Session},
    transport::Transport,
};
use crate::{metrics::RequestOutcome, relay::Relay};

/// Size limit of each of hyper's buffers.
const BUFFER_BYTES_MAX: usize = HEAD_BYTES_MAX as usize;

pub(super) async fn serve(session: &Arc<Session>) -> Result<(), Failure> {
    let mut connections = Connections::open(session).await.map_err(io::Error::other)?;
    let served = poll_fn(|context| connections.poll(context)).await?;

    let Connections { forwarder, from_client, to_application, .. } = connections;
    session.check_failure()?;
    if let Err(error) = served {
        return check_rejected_by_parser(session, error);
    }

    // The request stays open, so that a changed rule ends the relay.
    let Some(_request) = forwarder.upgraded.lock().take() else { return Ok(()) };
    session.client.put_back(&from_client.into_parts().read_buf);
    if let Some(to_application) = to_application {
        session.application.put_back(&to_application.into_parts().read_buf);
    }

    session.set_protocol(Protocol::Upgraded);
    session.application.report_write_errors();
    let (mut client, mut application) = (session.client.clone(), session.application.clone());
    Ok(Relay::new(&mut client, &mut application).run().await?)
}

/// hyper has already responded to a request that it cannot parse. Any other error resets the connection.
fn check_rejected_by_parser(session: &Arc<Session>, error: hyper::Error) -> Result<(), Failure> {
    if !error.is_parse() {
        return Err(io::Error::other(error).into());
    }

    let status =
        if error.is_parse_too_large() { StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE } else { StatusCode::BAD_REQUEST };
    drop(RequestRecord::new(session, RequestOutcome::Invalid, Some(status)));

    log::info!(client = &*session.peer, reason = %error, "rejected a request that is not valid HTTP, on a port that --http-port declares");
    Ok(())
}

struct Connections {
    forwarder: Arc<Forwarder>,
    from_client: server::Connection<TokioIo<Transport>, SharedForwarder>,
    /// `None` once the application's connection can no longer carry requests.
    to_application: Option<client::Connection<TokioIo<Transport>, RequestBody>>,
    is_half_closed: bool,
    is_closing: bool,
}

impl Connections {
    async fn open(session: &Arc<Session>) -> hyper::Result<Self> {
        let (sender, to_application) = client::Builder::new()
            .preserve_header_case(true)
            .allow_spaces_after_header_name_in_responses(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .max_headers(HEADERS_MAX)
            .max_buf_size(BUFFER_BYTES_MAX)
            .handshake(TokioIo::new(session.application.clone()))
            .await?;
        let forwarder =
            Arc::new(Forwarder { session: session.clone(), sender: sender.into(), upgraded: Mutex::default() });

        // hyper's own timeout would also close idle connections.
        let from_client = server::Builder::new()
            .preserve_header_case(true)
            .auto_date_header(false)
            .header_read_timeout(None)
            .half_close(true)
            .max_headers(HEADERS_MAX)
            .max_header_size(HEAD_BYTES_MAX as usize)
            .max_buf_size(BUFFER_BYTES_MAX)
            .serve_connection(TokioIo::new(session.client.clone()), SharedForwarder(forwarder.clone()));

        Ok(Self {
            forwarder,
            from_client,
            to_application: Some(to_application),
            is_half_closed: false,
            is_closing: false,
        })
    }

    /// Is ready with hyper's result for the client's connection.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<hyper::Result<()>>> {
        self.poll_application(context);
        if let Poll::Ready(served) = self.from_client.poll_without_shutdown(context) {
            // hyper can report the end of a connection while it still holds the end of the last response.
            if served.is_err() || !self.forwarder.session.client.is_write_blocked() {
                return Poll::Ready(Ok(served));
            }
        }

        self.close_if_idle(context);
        self.forward_half_close(context)?;
        Poll::Pending
    }

    fn poll_application(&mut self, context: &mut Context<'_>) {
        // An error also reaches the request that it affects.
        let finished = self.to_application.take_if(|connection| connection.poll_without_shutdown(context).is_ready());

        if let Some(connection) = finished {
            self.forwarder.session.application.put_back(&connection.into_parts().read_buf);
        }
    }

    fn close_if_idle(&mut self, context: &mut Context<'_>) {
        let session = &self.forwarder.session;
        if self.is_closing || session.has_open_requests() {
            return;
        }

        if self.to_application.is_none() || session.must_close_idle() {
            self.is_closing = true;
            Pin::new(&mut self.from_client).graceful_shutdown();
            context.waker().wake_by_ref();
        }
    }

    /// Forwards the end of the client's stream. Only the application knows whether that cancels the request.
    fn forward_half_close(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let session = &self.forwarder.session;
        if self.is_half_closed || !session.awaits_only_response() {
            return Ok(());
        }

        // A pipelined request must reach the application first.
        if session.client.poll_end_of_stream(context)?.is_ready() && !session.client.has_unread_data() {
            session.record_client_closed();

            // If the application has closed its connection, the response reports that.
            self.is_half_closed = Pin::new(&mut session.application.clone()).poll_shutdown(context).is_ready();
        }
        Ok(())
    }
}

/// Handles the requests of one connection, which hyper passes on one at a time.
struct Forwarder {
    session: Arc<Session>,
    sender: tokio::sync::Mutex<client::SendRequest<RequestBody>>,
    /// The request after which the application has switched protocols.
    upgraded: Mutex<Option<Arc<OpenRequest>>>,
}

struct SharedForwarder(Arc<Forwarder>);

impl Service<Request<Incoming>> for SharedForwarder {
    type Response = Response<ResponseBody>;
    type Error = Abort;
    type Future = BoxFuture<'static, Result<Response<ResponseBody>, Abort>>;

    fn call(&self, received: Request<Incoming>) -> Self::Future {
        Box::pin(self.0.clone().respond(self.0.session.open_request(), received))
    }
}

impl Forwarder {
    async fn respond(
        self: Arc<Self>,
        request: Arc<OpenRequest>,
        received: Request<Incoming>,
    ) -> Result<Response<ResponseBody>, Abort> {
        let (version, is_connect) = (received.version(), received.method() == Method::CONNECT);
        let mut offers_upgrade = false;

        let send = |forwarded: Request<RequestBody>| {
            offers_upgrade = forwarded.headers().contains_key(UPGRADE);
            self.send(forwarded)
        };
        let mut response = exchange::respond(request.clone(), received, send).await?;

        // The rules do not see the requests of any other protocol.
        let is_websocket =
            response.headers().get(UPGRADE).is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"websocket"));
        let may_switch = offers_upgrade && (is_websocket || self.session.rules().is_none());

        let is_switching = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if is_switching && !may_switch {
            return Err(Abort::UnrequestedUpgrade);
        }
        if is_switching || (is_connect && response.status().is_success()) {
            *self.upgraded.lock() = Some(request);
            return Ok(response);
        }

        self.adjust_framing(&mut response, version);
        Ok(response)
    }

    async fn send(&self, forwarded: Request<RequestBody>) -> hyper::Result<Response<Incoming>> {
        let mut sender = self.sender.lock().await;
        sender.ready().await?;
        sender.send_request(forwarded).await
    }

    /// The response keeps its other hop-by-hop headers, because the two connections end together.
    fn adjust_framing(&self, response: &mut Response<ResponseBody>, client_version: Version) {
        let is_chunked = response.headers().contains_key(TRANSFER_ENCODING);
        if is_chunked {
            response.headers_mut().remove(CONTENT_LENGTH);
        }

        let ends_with_connection = !is_chunked && response.body().size_hint().exact().is_none();
        if ends_with_connection || self.session.must_retire() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            response.headers_mut().remove("keep-alive");
        }

        // hyper would otherwise add `keep-alive`, even to `Connection: close`.
        let is_closing = response.headers().get(CONNECTION).is_some_and(|value| value == "close");
        if is_closing && client_version == Version::HTTP_10 {
            *response.version_mut() = Version::HTTP_10;
        }
    }
}
