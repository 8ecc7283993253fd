//! A connection wrapper that counts bytes while the connection is open, so that the metrics include long-lived and
//! aborted connections.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::network::{BoxedRelayStream, RelayStream, TransportState};

/// Maximum number of bytes that accumulate before the counter is updated. It is also updated whenever a read would
/// block.
const UNREPORTED_BYTES_MAX: u64 = 1 << 20;

/// A byte-counting connection to the local program.
pub(super) struct Metered {
    stream: BoxedRelayStream,
    bytes: Counter,
    unreported: u64,
}

impl Metered {
    pub(super) fn new(stream: BoxedRelayStream, bytes: Counter) -> Self {
        Self { stream, bytes, unreported: 0 }
    }

    fn add_bytes(&mut self, bytes: usize) {
        self.unreported += bytes as u64;
        if self.unreported >= UNREPORTED_BYTES_MAX {
            self.flush_count();
        }
    }

    fn flush_count(&mut self) {
        if self.unreported > 0 {
            self.bytes.inc_by(std::mem::take(&mut self.unreported));
        }
    }
}

impl Drop for Metered {
    fn drop(&mut self) {
        self.flush_count();
    }
}

impl RelayStream for Metered {
    fn wait_until_sent(&self) -> BoxFuture<'static, io::Result<()>> {
        self.stream.wait_until_sent()
    }

    fn transport_state(&mut self) -> TransportState {
        self.stream.transport_state()
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_pending() {
            self.flush_count();
        } else {
            self.add_bytes(buffer.filled().len() - before);
        }
        read
    }
}

impl AsyncWrite for Metered {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        if let Poll::Ready(Ok(count)) = written {
            self.add_bytes(count);
        }
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices).map_ok(|count| {
            self.add_bytes(count);
            count
        })
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use carrack_ports::BoxedStream;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn bytes_are_counted_while_the_connection_is_open_and_on_drop() {
        let (near, mut far) = duplex(100);
        let bytes = Counter::default();
        let mut metered = Metered::new(Box::new(Box::new(near) as BoxedStream), bytes.clone());

        metered.write_all(b"hello").await.unwrap();
        far.write_all(b"you").await.unwrap();
        metered.read_exact(&mut [0; 3]).await.unwrap();
        assert!(futures::poll!(std::pin::pin!(metered.read_u8())).is_pending());
        assert_eq!(bytes.get(), 8, "a pending read must update the counter");

        metered.write_all(b"more").await.unwrap();
        drop(metered);
        assert_eq!(bytes.get(), 12, "dropping the connection must count the last write");
    }
}
