//! The network abstraction for `carrack proxy`. Its connections close with a TCP reset unless they were shut down
//! first, so a truncated stream never looks complete. `SO_LINGER` is set to zero when the socket opens, because a
//! killed process has no chance to set it later.

mod send_queue;

use std::{
    io::{self, IoSlice},
    net::SocketAddr,
    pin::Pin,
    sync::Once,
    task::{Context, Poll},
    time::Duration,
};

use carrack_base::{
    log,
    network::{bind, enable_nodelay, lookup},
};
use carrack_ports::{BoxedStream, Stream};
use futures::future::{BoxFuture, FutureExt, ready};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
};

use crate::network::send_queue::SendQueue;

/// TCP keepalive settings. A dead peer on an idle connection is detected after 30 s + 3 × 10 s.
const KEEP_ALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(10)).with_retries(3);

/// The same limits for a connection with unacknowledged data, which keepalive does not cover. `TCP_USER_TIMEOUT` is no
/// alternative, because Linux also applies it to a live peer that has paused reading.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(60);
const UNANSWERED_RETRIES_MIN: u8 = 3;

/// The state of a TCP connection, as far as reads and writes do not reveal it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransportState {
    /// No data is known to be waiting for an acknowledgement.
    Idle,
    /// The peer has not acknowledged all data yet. It may have paused reading.
    Sending,
    /// The peer no longer responds to retransmissions or window probes.
    Unresponsive,
    /// The connection was reset, has timed out, or was shut down by both sides. Received data may still be unread.
    Closed,
}

impl From<SendQueue> for TransportState {
    fn from(queue: SendQueue) -> Self {
        if queue.queued_bytes == 0 {
            Self::Idle
        } else if queue.unanswered_retries >= UNANSWERED_RETRIES_MIN && queue.since_last_ack >= UNRESPONSIVE_AFTER {
            Self::Unresponsive
        } else {
            Self::Sending
        }
    }
}

/// A connection that is reset if it is dropped before its write side was shut down.
pub trait RelayStream: Stream {
    /// Waits until the kernel has sent all flushed data. A reset discards the data that is still queued.
    fn wait_until_sent(&self) -> BoxFuture<'static, io::Result<()>>;

    /// Queries the kernel, without consuming data or a pending error.
    fn transport_state(&mut self) -> TransportState;

    /// Returns the address that the client of an accepted connection used, before the kernel redirected it.
    fn original_destination(&self) -> io::Result<SocketAddr> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

pub type BoxedRelayStream = Box<dyn RelayStream>;

/// Simulated and in-memory streams have no kernel send queue, so waiting for their data to be sent returns immediately.
impl RelayStream for BoxedStream {
    fn wait_until_sent(&self) -> BoxFuture<'static, io::Result<()>> {
        ready(Ok(())).boxed()
    }

    fn transport_state(&mut self) -> TransportState {
        TransportState::Idle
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

/// The production network for proxies: TCP with keepalive and reset on drop. Servers and agents use [`carrack_base::network::Tcp`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RelayTcp;

impl RelayNetwork for RelayTcp {
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn RelayListener>>> {
        async move { Ok(Box::new(Listener(bind(address)?)) as Box<dyn RelayListener>) }.boxed()
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        let address = address.to_owned();
        async move { lookup::resolve(&address).await }.boxed()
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

struct ResettingStream {
    socket: TcpStream,
    /// Set by each write, so that the send queue of an idle connection is not queried.
    may_have_queued_data: bool,
}

impl ResettingStream {
    fn open(stream: TcpStream) -> io::Result<BoxedRelayStream> {
        stream.set_zero_linger()?;
        SockRef::from(&stream).set_tcp_keepalive(&KEEP_ALIVE)?;
        enable_nodelay(&stream);
        Ok(Box::new(Self { socket: stream, may_have_queued_data: false }))
    }

    fn writer(&mut self) -> Pin<&mut TcpStream> {
        self.may_have_queued_data = true;
        Pin::new(&mut self.socket)
    }
}

impl RelayStream for ResettingStream {
    /// Sets `TCP_NOTSENT_LOWAT` to one byte, so that the socket becomes writable only when no unsent data remains. The
    /// descriptor is duplicated because tokio has cached the readiness of the original. Systems other than Linux wait
    /// only for space in the send buffer, so there the peer can receive the reset before the last data.
    fn wait_until_sent(&self) -> BoxFuture<'static, io::Result<()>> {
        let duplicate = SockRef::from(&self.socket).try_clone();
        async move {
            let duplicate = duplicate?;
            #[cfg(target_os = "linux")]
            duplicate.set_tcp_notsent_lowat(1)?;
            TcpStream::from_std(duplicate.into())?.writable().await
        }
        .boxed()
    }

    fn transport_state(&mut self) -> TransportState {
        static WARNING: Once = Once::new();

        // A closed socket has no peer address.
        let Ok(peer) = self.socket.peer_addr() else { return TransportState::Closed };
        if !self.may_have_queued_data {
            return TransportState::Idle;
        }

        match self.socket.local_addr().and_then(|local| SendQueue::query(local, peer)) {
            Ok(queue) => {
                self.may_have_queued_data = queue.queued_bytes > 0;
                queue.into()
            }
            Err(_) if self.socket.peer_addr().is_err() => TransportState::Closed,
            Err(error) => {
                WARNING.call_once(|| {
                    log::warn!(
                        %error,
                        "cannot read socket diagnostics, which need Linux and AF_NETLINK; a connection with data in \
                         flight can take 15 minutes to detect an unreachable peer"
                    );
                });
                TransportState::Idle
            }
        }
    }

    #[cfg(target_os = "linux")]
    fn original_destination(&self) -> io::Result<SocketAddr> {
        let socket = SockRef::from(&self.socket);

        // The IPv4 client of a dual-stack listener has an IPv4 entry in the kernel's connection table.
        let is_ipv4 = self.socket.local_addr()?.ip().to_canonical().is_ipv4();
        let address = if is_ipv4 { socket.original_dst_v4() } else { socket.original_dst_v6() }?;
        address.as_socket().ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

impl AsyncRead for ResettingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(context, buffer)
    }
}

impl AsyncWrite for ResettingStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.writer().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.writer().poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The stream is complete, so the kernel must deliver the rest of it even after the socket is closed.
        SockRef::from(&self.socket).set_linger(None)?;
        self.writer().poll_shutdown(context)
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

    #[test]
    fn a_peer_is_unresponsive_only_after_a_minute_and_several_unanswered_retries() {
        let state = |unanswered_retries, seconds| {
            let since_last_ack = Duration::from_secs(seconds);
            TransportState::from(SendQueue { queued_bytes: 1, unanswered_retries, since_last_ack })
        };

        assert_eq!(state(8, 60), TransportState::Unresponsive);
        assert_eq!(state(8, 59), TransportState::Sending);
        // The window probes to a paused reader are up to two minutes apart.
        assert_eq!(state(1, 120), TransportState::Sending);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_transport_state_shows_a_paused_reader_and_a_reset() {
        let (mut near, socket, far) = pair().await;
        assert_eq!(near.transport_state(), TransportState::Idle);

        near.write_all(b"request").await.unwrap();
        fill(socket);
        assert_eq!(near.transport_state(), TransportState::Sending);

        drop(far);
        near.read_u8().await.unwrap_err();
        assert_eq!(near.transport_state(), TransportState::Closed);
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
        let written = fill(socket);
        let mut received = Vec::new();

        let reset = async move {
            near.wait_until_sent().await.unwrap();
            drop(near);
        };
        let ((), read) = tokio::join!(reset, far.read_to_end(&mut received));

        assert_eq!((read.unwrap_err().kind(), received.len()), (io::ErrorKind::ConnectionReset, written));
    }
}
