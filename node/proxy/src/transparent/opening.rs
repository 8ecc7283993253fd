//! Distinguishes a transparent proxy's handshake from all other traffic, including the application's own TLS.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use futures::future::BoxFuture;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    sync::oneshot,
};

use crate::{
    network::{BoxedRelayStream, RelayStream, TransportState},
    tls::{client_hello::ClientHelloParser, mesh::TRANSPARENT_PROTOCOL},
};

/// A proxy sends its ClientHello in one record: a handshake record of TLS 1.0, its length, and the message's type.
const HELLO_START: [Option<u8>; 6] = [Some(22), Some(3), Some(1), None, None, Some(1)];
const RECORD_HEADER_BYTES: usize = 5;
/// Enough for a ClientHello with a post-quantum key share.
const READ_BYTES: usize = 4096;

/// The kind of a connection's first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opening {
    Mesh,
    Plaintext,
    /// The peer has closed its side without sending anything.
    Empty,
}

/// Returns `None` while the bytes could still become a proxy's ClientHello.
fn classify(bytes: &[u8]) -> Option<Opening> {
    if HELLO_START.iter().zip(bytes).any(|(expected, byte)| expected.is_some_and(|expected| expected != *byte)) {
        return Some(Opening::Plaintext);
    }

    let length = u16::from_be_bytes([*bytes.get(3)?, *bytes.get(4)?]);
    let record = bytes.get(..RECORD_HEADER_BYTES + usize::from(length))?;

    match ClientHelloParser::default().push(record) {
        Ok(Some(hello)) if hello.protocols.iter().any(|name| name == TRANSPARENT_PROTOCOL) => Some(Opening::Mesh),
        _ => Some(Opening::Plaintext),
    }
}

/// A connection whose first bytes can be inspected. Reading returns them again.
pub(super) struct Inspected {
    stream: BoxedRelayStream,
    unread: Vec<u8>,
    /// Set while a late ClientHello must fail the connection. It is signaled once the client has sent something else.
    awaited_opening: Option<oneshot::Sender<()>>,
}

impl Inspected {
    pub(super) const fn new(stream: BoxedRelayStream) -> Self {
        Self { stream, unread: Vec::new(), awaited_opening: None }
    }

    pub(super) const fn has_data(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Waits for data or for the end of the stream. The future can be cancelled without losing data.
    pub(super) async fn wait_for_data(&mut self) -> io::Result<()> {
        poll_fn(|context| self.poll_more(context)).await.map(drop)
    }

    /// Waits until the kind of the connection is certain. The future can be cancelled without losing data.
    pub(super) async fn read_opening(&mut self) -> io::Result<Opening> {
        poll_fn(|context| self.poll_opening(context)).await
    }

    /// From now on, a proxy's ClientHello fails the connection, and does not reach the application. The result is signaled if
    /// the client turns out to use plaintext.
    pub(super) fn refuse_late_hello(&mut self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.awaited_opening = Some(sender);
        receiver
    }

    fn poll_opening(&mut self, context: &mut Context<'_>) -> Poll<io::Result<Opening>> {
        loop {
            if let Some(opening) = classify(&self.unread) {
                return Poll::Ready(Ok(opening));
            }
            if ready!(self.poll_more(context))? == 0 {
                return Poll::Ready(Ok(if self.has_data() { Opening::Plaintext } else { Opening::Empty }));
            }
        }
    }

    /// It holds no buffer while it waits, because a silent connection can stay open for long.
    fn poll_more(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut chunk = Vec::with_capacity(READ_BYTES);
        let count = ready!(pin!(self.stream.read_buf(&mut chunk)).poll(context))?;

        self.unread.append(&mut chunk);
        Poll::Ready(Ok(count))
    }
}

impl RelayStream for Inspected {
    fn wait_until_sent(&self) -> BoxFuture<'static, io::Result<()>> {
        self.stream.wait_until_sent()
    }

    fn transport_state(&mut self) -> TransportState {
        self.stream.transport_state()
    }
}

impl AsyncRead for Inspected {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.awaited_opening.is_some() {
            if ready!(self.poll_opening(context))? == Opening::Mesh {
                return Poll::Ready(Err(io::Error::other(
                    "a proxy's ClientHello arrived after the application's greeting",
                )));
            }

            // The receiver may have stopped waiting.
            let _ = self.awaited_opening.take().map(|sender| sender.send(()));
        }

        if self.unread.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }

        let count = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread[..count]);
        self.unread = self.unread.split_off(count);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Inspected {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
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
    use crate::tls::mesh::{ExpectedPeer, MeshTls};
    use carrack_base::tls::clock::TlsClock;
    use carrack_ports::{BoxedStream, WallClock};
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    fn boxed(stream: DuplexStream) -> BoxedRelayStream {
        Box::new(Box::new(stream) as BoxedStream)
    }

    /// Returns the ClientHello of a transparent proxy, or that of a proxy for explicit upstreams.
    async fn hello(is_transparent: bool) -> Vec<u8> {
        let mesh = MeshTls::new(TlsClock::new(|| carrack_base::system::SystemClock.now()));
        let expected = ExpectedPeer::AnyOf([].into());
        let (near, mut far) = duplex(READ_BYTES);

        let handshake = async {
            if is_transparent {
                return mesh.connect_transparent(boxed(near), expected).await;
            }
            mesh.dialer(expected, None).connect(boxed(near)).await
        };
        assert!(futures::poll!(pin!(handshake)).is_pending());

        let mut bytes = Vec::new();
        far.read_to_end(&mut bytes).await.unwrap();
        bytes
    }

    #[tokio::test]
    async fn only_a_complete_hello_with_the_protocol_is_a_mesh_client() {
        let transparent = hello(true).await;
        assert_eq!(classify(&transparent), Some(Opening::Mesh));
        assert!((0..transparent.len()).all(|length| classify(&transparent[..length]).is_none()));

        // The last is a MongoDB message of 790 bytes.
        for other in [&hello(false).await[..], b"G", b"\x16\x03\x01\x00\x01\x01", b"\x16\x03\x00"] {
            assert_eq!(classify(other), Some(Opening::Plaintext), "{other:?}");
        }
    }

    #[tokio::test]
    async fn a_late_hello_never_reaches_the_application_but_other_data_does() {
        for (bytes, is_plaintext) in [(hello(true).await, false), (b"login".to_vec(), true)] {
            let (near, mut far) = duplex(READ_BYTES);
            let mut client = Inspected::new(boxed(near));
            let mut confirmation = client.refuse_late_hello();

            far.write_all(&bytes).await.unwrap();
            drop(far);

            let mut received = Vec::new();
            assert_eq!(client.read_to_end(&mut received).await.is_ok(), is_plaintext);
            assert_eq!(received, if is_plaintext { bytes } else { Vec::new() });
            assert_eq!(confirmation.try_recv().is_ok(), is_plaintext);
        }
    }
}
