//! A connection that hyper and the proxy share within one task. The proxy looks ahead in the stream, checks the peer,
//! and takes the connection back after an upgrade.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Instant,
};

use crate::network::{BoxedRelayStream, RelayStream, TransportState};

/// Maximum number of bytes that the proxy reads ahead of hyper. It exceeds the first frames of an HTTP/2 server.
const LOOKAHEAD_BYTES_MAX: usize = 1024;

#[derive(Clone)]
pub(super) struct Transport(Arc<Mutex<State>>);

struct State {
    stream: BoxedRelayStream,
    /// Received bytes that the next read returns first.
    unread: Bytes,
    /// The time of the first byte since [`Transport::forget_first_byte`].
    first_byte_at: Option<Instant>,
    is_write_blocked: bool,
    /// Whether a failed write waits, so that the error surfaces only after the received data has been read.
    defers_write_errors: bool,
    write_error: Option<io::ErrorKind>,
}

impl Transport {
    pub(super) fn for_client(stream: BoxedRelayStream) -> Self {
        Self::new(stream, false)
    }

    /// An application may reject an upload and close its connection. hyper would drop that response if a write failed.
    pub(super) fn for_application(stream: BoxedRelayStream) -> Self {
        Self::new(stream, true)
    }

    fn new(stream: BoxedRelayStream, defers_write_errors: bool) -> Self {
        Self(Arc::new(Mutex::new(State {
            stream,
            unread: Bytes::new(),
            first_byte_at: None,
            is_write_blocked: false,
            defers_write_errors,
            write_error: None,
        })))
    }

    /// Makes writes fail again, for a relay that handles such errors itself.
    pub(super) fn report_write_errors(&self) {
        self.0.lock().defers_write_errors = false;
    }

    /// Returns whether hyper still holds data that the connection has not accepted.
    pub(super) fn is_write_blocked(&self) -> bool {
        self.0.lock().is_write_blocked
    }

    pub(super) fn first_byte_at(&self) -> Option<Instant> {
        self.0.lock().first_byte_at
    }

    pub(super) fn forget_first_byte(&self) {
        self.0.lock().first_byte_at = None;
    }

    /// Returns bytes that hyper has read but not consumed.
    pub(super) fn put_back(&self, bytes: &[u8]) {
        let mut state = self.0.lock();
        state.unread = [bytes, &state.unread].concat().into();
    }

    /// Reads ahead until it is known whether the stream starts with `prefix`.
    pub(super) fn poll_starts_with(&self, context: &mut Context<'_>, prefix: &[u8]) -> Poll<io::Result<bool>> {
        let mut state = self.0.lock();
        while state.unread.len() < prefix.len() && prefix.starts_with(&state.unread) {
            if ready!(state.poll_read_ahead(context))? == 0 {
                break;
            }
        }
        Poll::Ready(Ok(state.unread.starts_with(prefix)))
    }

    /// Reads ahead until the stream ends. If more data comes first than fits the lookahead, it stays pending.
    pub(super) fn poll_end_of_stream(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        while state.unread.len() < LOOKAHEAD_BYTES_MAX {
            if ready!(state.poll_read_ahead(context))? == 0 {
                return Poll::Ready(Ok(()));
            }
        }
        Poll::Pending
    }

    pub(super) fn has_unread_data(&self) -> bool {
        !self.0.lock().unread.is_empty()
    }
}

impl State {
    fn poll_read_ahead(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut storage = [0; LOOKAHEAD_BYTES_MAX];
        let mut buffer = ReadBuf::new(&mut storage);
        let count = ready!(self.poll_stream(context, &mut buffer))?;

        self.unread = [&self.unread, buffer.filled()].concat().into();
        Poll::Ready(Ok(count))
    }

    fn poll_stream(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<usize>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;

        let count = buffer.filled().len() - before;
        if count > 0 {
            self.first_byte_at.get_or_insert_with(Instant::now);
            return Poll::Ready(Ok(count));
        }

        // The kernel reports a reset only once. If a write has already consumed the error, a read returns EOF.
        Poll::Ready(self.write_error.map_or(Ok(0), |kind| Err(kind.into())))
    }

    fn record_write(&mut self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        let written = match written {
            // The connection is closed, so the read side wakes the task.
            Poll::Ready(Err(error)) if self.defers_write_errors => {
                self.write_error = Some(error.kind());
                Poll::Pending
            }
            written => written,
        };

        self.is_write_blocked = written.is_pending();
        written
    }
}

impl RelayStream for Transport {
    fn wait_until_sent(&self) -> BoxFuture<'static, io::Result<()>> {
        self.0.lock().stream.wait_until_sent()
    }

    fn transport_state(&mut self) -> TransportState {
        self.0.lock().stream.transport_state()
    }
}

impl AsyncRead for Transport {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        if state.unread.is_empty() {
            return state.poll_stream(context, buffer).map_ok(drop);
        }

        let count = state.unread.len().min(buffer.remaining());
        buffer.put_slice(&state.unread[..count]);
        state.unread.advance(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Transport {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.0.lock();
        let written = Pin::new(&mut state.stream).poll_write(context, bytes);
        state.record_write(written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.0.lock();
        let written = Pin::new(&mut state.stream).poll_write_vectored(context, slices);
        state.record_write(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.lock().stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_shutdown(context)
    }
}
