//! A stream with a limited write rate.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use carrack_ports::BoxedStream;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Sleep, sleep},
};

/// The maximum size of one write.
const CHUNK_BYTES: usize = 4096;
/// How often a stalled link rechecks its rate.
const STALL_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Bytes per second. Zero stalls the link.
#[derive(Clone)]
pub(crate) struct Rate(Arc<AtomicU64>);

impl Rate {
    pub(crate) fn new(rate: u64) -> Self {
        Self(Arc::new(AtomicU64::new(rate)))
    }

    pub(crate) fn set(&self, rate: u64) {
        self.0.store(rate, Ordering::Relaxed);
    }
}

pub(crate) struct SlowStream {
    stream: BoxedStream,
    rate: Rate,
    pause: Pin<Box<Sleep>>,
}

impl SlowStream {
    pub(crate) fn new(stream: BoxedStream, rate: Rate) -> Self {
        Self { stream, rate, pause: Box::pin(sleep(Duration::ZERO)) }
    }
}

impl AsyncRead for SlowStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for SlowStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.pause.as_mut().poll(cx));

            let rate = self.rate.0.load(Ordering::Relaxed);
            if rate > 0 {
                let written =
                    ready!(Pin::new(&mut self.stream).poll_write(cx, &bytes[..bytes.len().min(CHUNK_BYTES)]))?;
                self.pause = Box::pin(sleep(Duration::from_secs(written as u64) / u32::try_from(rate).unwrap()));
                return Poll::Ready(Ok(written));
            }

            self.pause = Box::pin(sleep(STALL_POLL_INTERVAL));
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
