//! The network abstraction for `carrack proxy`. Its connections close with a TCP reset unless they were shut down
//! first, so a truncated stream never looks complete. `SO_LINGER` is set to zero when the socket opens, because a
//! killed process has no chance to set it later.

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use carrack_ports::{BoxedStream, Stream};
use futures::future::{BoxFuture, FutureExt, ready};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream, lookup_host},
};

use super::enable_nodelay;

/// TCP keepalive settings. A dead peer on an idle connection is detected after 30 s + 3 × 10 s.
const KEEP_ALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(10)).with_retries(3);

/// A connection that is reset if it is dropped before its write side was shut down.
pub trait RelayStream: Stream {
    /// Waits until the kernel has sent all flushed data. A reset discards the data that is still queued.
    fn wait_until_sent(&self) -> BoxFuture<'static, io::Result<()>>;
}

pub type BoxedRelayStream = Box<dyn RelayStream>;

/// Simulated and in-memory streams have no kernel send queue, so waiting for their data to be sent returns immediately.
impl RelayStream for BoxedStream {
    fn wait_until_sent(&self) -> BoxFuture<'static, io::Result<()>> {
        ready(Ok(())).boxed()
    }
}

/// Resolves names, and opens the connections and listeners of a proxy.
pub trait RelayNetwork: Send + Sync {
    /// Listens on a local address.
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn RelayListener>>>;

    /// Returns all addresses of `host:port`.
    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

    /// Connects to one address.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<BoxedRelayStream>>;
}

/// A listener of a proxy.
pub trait RelayListener: Send {
    /// Returns the next connection and its source address.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedRelayStream, SocketAddr)>>;
}

/// The production network for proxies: TCP with keepalive and reset on drop. Servers and agents use [`super::Tcp`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RelayTcp;

impl RelayNetwork for RelayTcp {
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn RelayListener>>> {
        async move { Ok(Box::new(Listener(TcpListener::bind(address).await?)) as Box<dyn RelayListener>) }.boxed()
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let address = address.to_owned();
        async move { Ok(lookup_host(address).await?.collect()) }.boxed()
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<BoxedRelayStream>> {
        async move { ResettingStream::open(TcpStream::connect(address).await?) }.boxed()
    }
}

struct Listener(TcpListener);

impl RelayListener for Listener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedRelayStream, SocketAddr)>> {
        async {
            let (stream, address) = self.0.accept().await?;
            Ok((ResettingStream::open(stream)?, address))
        }
        .boxed()
    }
}

struct ResettingStream(TcpStream);

impl ResettingStream {
    fn open(stream: TcpStream) -> io::Result<BoxedRelayStream> {
        stream.set_zero_linger()?;
        SockRef::from(&stream).set_tcp_keepalive(&KEEP_ALIVE)?;
        enable_nodelay(&stream);
        Ok(Box::new(Self(stream)))
    }
}

impl RelayStream for ResettingStream {
    /// Sets `TCP_NOTSENT_LOWAT` to one byte, so that the socket becomes writable only when no unsent data remains. The
    /// descriptor is duplicated because tokio has cached the readiness of the original. Systems other than Linux wait
    /// only for space in the send buffer, so there the peer can receive the reset before the last data.
    fn wait_until_sent(&self) -> BoxFuture<'static, io::Result<()>> {
        let duplicate = SockRef::from(&self.0).try_clone();
        async move {
            let duplicate = duplicate?;
            #[cfg(target_os = "linux")]
            duplicate.set_tcp_notsent_lowat(1)?;
            TcpStream::from_std(duplicate.into())?.writable().await
        }
        .boxed()
    }
}

impl AsyncRead for ResettingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for ResettingStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The stream is complete, so the kernel must deliver the rest of it even after the socket is closed.
        SockRef::from(&self.0).set_linger(None)?;
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Returns a proxy socket, a duplicate of its descriptor, and the peer socket.
    async fn pair() -> (BoxedRelayStream, socket2::Socket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let duplicate = SockRef::from(&near).try_clone().unwrap();
        (ResettingStream::open(near).unwrap(), duplicate, listener.accept().await.unwrap().0)
    }

    /// Writes until the peer's receive buffer and the local send buffer are full.
    fn fill(socket: socket2::Socket) -> usize {
        std::iter::from_fn(|| socket.send(&[7; 65_536]).ok()).sum()
    }

    #[tokio::test]
    async fn relay_sockets_use_keep_alive() {
        let (_near, socket, _far) = pair().await;
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(30));
    }

    #[tokio::test]
    async fn relay_sockets_deliver_queued_data_after_a_shutdown() {
        let (mut near, socket, mut far) = pair().await;
        let written = fill(socket);
        near.shutdown().await.unwrap();
        drop(near);
        assert_eq!(far.read_to_end(&mut Vec::new()).await.unwrap(), written);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn relay_sockets_can_send_queued_data_before_a_reset() {
        let (near, socket, mut far) = pair().await;
        let (written, mut received) = (fill(socket), Vec::new());
        let reset = async move {
            near.wait_until_sent().await.unwrap();
            drop(near);
        };
        let ((), read) = tokio::join!(reset, far.read_to_end(&mut received));
        assert_eq!((read.unwrap_err().kind(), received.len()), (io::ErrorKind::ConnectionReset, written));
    }
}
