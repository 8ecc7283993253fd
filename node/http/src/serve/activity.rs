//! Detects connections that are idle (no request for a minute) or too slow (request headers that never complete).

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::Notify,
    time::{Instant, sleep_until},
};

use super::{HEAD_TIMEOUT, IDLE_MAX};

/// The start of the HTTP/2 connection preface (RFC 9113 section 3.4). Later bytes on such a connection are frames, not
/// HTTP/1 request headers.
const HTTP_2_PREFACE_START: &[u8] = b"PRI ";

/// Tracks the activity of one connection. The connection's stream and its requests both update it.
#[derive(Clone)]
pub(super) struct Activity(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    changed: Notify,
}

struct State {
    in_flight: usize,
    /// The last time that a request finished or response bytes were sent.
    last: Instant,
    /// When the first byte of the still incomplete request headers arrived.
    head_since: Option<Instant>,
    has_received_request: bool,
    protocol: Protocol,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Unknown,
    Http1,
    Http2,
}

/// A guard for an in-flight request. It is dropped when the request completes or is cancelled.
pub(super) struct InFlight(Activity);

impl Activity {
    pub(super) fn new() -> Self {
        let last = Instant::now();
        let state =
            State { in_flight: 0, last, head_since: None, has_received_request: false, protocol: Protocol::Unknown };
        Self(Arc::new(Shared { state: Mutex::new(state), changed: Notify::new() }))
    }

    /// Records that a request's headers are complete, and returns its in-flight guard.
    pub(super) fn begin(&self) -> InFlight {
        let mut state = self.0.state.lock();
        state.in_flight += 1;
        state.has_received_request = true;
        state.head_since = None;
        drop(state);

        self.0.changed.notify_one();
        InFlight(self.clone())
    }

    /// Completes when the connection exceeds the idle timeout or the header timeout.
    pub(super) async fn timed_out(&self) {
        loop {
            let deadline = self.0.state.lock().deadline();
            match deadline {
                Some(deadline) if deadline <= Instant::now() => return,
                Some(deadline) => tokio::select! {
                    () = sleep_until(deadline) => {}
                    () = self.0.changed.notified() => {}
                },
                None => self.0.changed.notified().await,
            }
        }
    }

    /// Completes when the connection's first request has started, or immediately if it already has.
    pub(super) async fn first_request(&self) {
        while !self.0.state.lock().has_received_request {
            self.0.changed.notified().await;
        }
    }

    fn received(&self, bytes: &[u8]) {
        let mut state = self.0.state.lock();
        if state.protocol == Protocol::Unknown {
            let is_http_2 = HTTP_2_PREFACE_START.starts_with(&bytes[..bytes.len().min(HTTP_2_PREFACE_START.len())]);
            state.protocol = if is_http_2 { Protocol::Http2 } else { Protocol::Http1 };
        }

        if state.protocol == Protocol::Http1 && state.in_flight == 0 && state.head_since.is_none() {
            state.head_since = Some(Instant::now());
            drop(state);
            self.0.changed.notify_one();
        }
    }

    /// Records that bytes were sent. On HTTP/2 they could be a ping reply, which must not keep the connection alive, so
    /// only response bodies count as activity there.
    fn sent(&self) {
        let mut state = self.0.state.lock();
        if state.protocol != Protocol::Http2 {
            state.last = Instant::now();
        }
    }

    /// Wraps a response body so that sending each of its frames counts as activity.
    pub(super) fn track_body(&self, body: Body) -> Body {
        Body::new(TrackedBody { body, activity: self.clone() })
    }
}

impl State {
    fn deadline(&self) -> Option<Instant> {
        let idle = (self.in_flight == 0).then(|| self.last + IDLE_MAX);
        let head = self.head_since.map(|since| since + HEAD_TIMEOUT);
        idle.into_iter().chain(head).min()
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut state = self.0.0.state.lock();
        state.in_flight -= 1;
        state.last = Instant::now();
        drop(state);
        self.0.0.changed.notify_one();
    }
}

struct TrackedBody {
    body: Body,
    activity: Activity,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if polled.is_ready() {
            self.activity.0.state.lock().last = Instant::now();
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A stream wrapper that reports reads and writes to an [`Activity`].
pub(super) struct TrackedStream<S> {
    stream: S,
    activity: Activity,
}

impl<S> TrackedStream<S> {
    pub(super) fn new(stream: S, activity: Activity) -> Self {
        Self { stream, activity }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        if polled.is_ready() && buffer.filled().len() > before {
            self.activity.received(&buffer.filled()[before..]);
        }
        polled
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        if matches!(polled, Poll::Ready(Ok(_))) {
            self.activity.sent();
        }
        polled
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
