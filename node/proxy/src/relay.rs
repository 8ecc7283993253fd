//! Copies bytes between two connections and propagates how each stream ends: EOF becomes a half-close, and an error
//! becomes a reset.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    task::{Context, Poll, ready},
    time::Duration,
};

use carrack_base::log;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf},
    time::{Instant, sleep, timeout_at},
};

use crate::network::{RelayStream, TransportState};

/// Maximum size of one read: four TLS records.
const COPY_BYTES: usize = 64 * 1024;
/// How long a reset is delayed to deliver the data that arrived before it, such as an error response.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between the checks for a dead peer that no read or write reveals.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

enum Failure {
    Read(io::Error),
    Write(io::Error),
}

pub(super) struct Relay<'a> {
    client: Side<'a>,
    server: Side<'a>,
}

impl<'a> Relay<'a> {
    pub(super) fn new(client: &'a mut dyn RelayStream, server: &'a mut dyn RelayStream) -> Self {
        Self { client: Side::new(client), server: Side::new(server) }
    }

    pub(super) fn has_client_data(&self) -> bool {
        self.client.has_sent_data.load(Relaxed)
    }

    /// Returns whether the server's connection has failed before it delivered any data.
    pub(super) fn has_server_failed_silently(&self) -> bool {
        self.server.has_failed.load(Relaxed) && !self.server.has_sent_data.load(Relaxed)
    }

    /// Relays until both directions have closed. After an error, or if this future is cancelled, dropping the connections
    /// resets them.
    pub(super) async fn run(&self) -> io::Result<()> {
        let result = tokio::select! {
            biased;
            result = self.copy() => result,
            error = self.wait_for_dead_peer() => Err((error, Instant::now())),
        };
        let Err((error, failed_at)) = result else { return Ok(()) };

        let survivor = if self.client.has_failed.load(Relaxed) { &self.server } else { &self.client };
        let flushed = survivor.stream.lock().wait_until_sent();
        if let Ok(Err(error)) = timeout_at(failed_at + DRAIN_TIMEOUT, flushed).await {
            log::debug!(%error, "cannot flush queued data before resetting the connection");
        }
        Err(error)
    }

    /// Copies in both directions. Returns the first error, with its time.
    async fn copy(&self) -> Result<(), (io::Error, Instant)> {
        let mut to_server = pin!(forward(&self.client, &self.server));
        let mut to_client = pin!(forward(&self.server, &self.client));
        let (first, opposite) = tokio::select! {
            result = &mut to_server => (result, to_client),
            result = &mut to_client => (result, to_server),
        };

        match first {
            Ok(()) => opposite.await.map_err(|(Failure::Read(error) | Failure::Write(error))| (error, Instant::now())),
            Err(Failure::Read(error)) => Err((error, Instant::now())),
            Err(Failure::Write(error)) => {
                let failed_at = Instant::now();
                // The failed connection may still hold received data. The first error is the one to report.
                let _ = timeout_at(failed_at + DRAIN_TIMEOUT, opposite).await;
                Err((error, failed_at))
            }
        }
    }

    async fn wait_for_dead_peer(&self) -> io::Error {
        loop {
            sleep(CHECK_INTERVAL).await;

            for (side, other) in [(&self.client, &self.server), (&self.server, &self.client)] {
                if let Err(error) = check_peer(side, other) {
                    return side.fail(error);
                }
            }
        }
    }
}

fn check_peer(side: &Side<'_>, other: &Side<'_>) -> io::Result<()> {
    match side.transport_state() {
        TransportState::Unresponsive => {
            Err(io::Error::new(io::ErrorKind::TimedOut, "the peer no longer acknowledges packets"))
        }
        // A half-closed side is no longer read, so no read reports its reset. The other side must first accept the
        // remaining data, because the kernel does not wait long for a paused reader once the socket is closed.
        TransportState::Closed
            if side.is_half_closed.load(Relaxed) && other.transport_state() != TransportState::Sending =>
        {
            Err(io::Error::new(io::ErrorKind::ConnectionReset, "the peer of a half-closed connection is gone"))
        }
        TransportState::Idle | TransportState::Sending | TransportState::Closed => Ok(()),
    }
}

/// Copies bytes from the source to the destination, and then forwards the end of the stream.
async fn forward<'a>(source: &Side<'a>, mut destination: &Side<'a>) -> Result<(), Failure> {
    let read_failed = move |error| Failure::Read(source.fail(error));
    let write_failed = move |error| Failure::Write(destination.fail(error));

    // A TLS stream that closes without close_notify is a read error.
    while let Some(chunk) = read_chunk(source).await.map_err(read_failed)? {
        source.has_sent_data.store(true, Relaxed);
        destination.write_all(&chunk).await.map_err(write_failed)?;
        destination.flush().await.map_err(write_failed)?;
    }

    // The kernel reports a reset only once. If a write has already consumed the error, a read returns EOF.
    if source.has_failed.load(Relaxed) {
        return Err(Failure::Read(io::ErrorKind::ConnectionReset.into()));
    }

    destination.shutdown().await.map_err(write_failed)?;
    source.is_half_closed.store(true, Relaxed);
    Ok(())
}

/// Returns `None` at the end of the stream. It holds no buffer while it waits, because most connections are idle.
async fn read_chunk(mut source: &Side<'_>) -> io::Result<Option<Vec<u8>>> {
    poll_fn(|context| {
        let mut chunk = Vec::with_capacity(COPY_BYTES);
        let count = ready!(pin!(source.read_buf(&mut chunk)).poll(context))?;
        Poll::Ready(Ok((count > 0).then_some(chunk)))
    })
    .await
}

/// One connection of a relay. Both directions and the periodic check share it, within one task.
struct Side<'a> {
    stream: Mutex<&'a mut dyn RelayStream>,
    has_sent_data: AtomicBool,
    /// The peer has closed its stream, and the relay has forwarded all of it.
    is_half_closed: AtomicBool,
    has_failed: AtomicBool,
}

impl<'a> Side<'a> {
    fn new(stream: &'a mut dyn RelayStream) -> Self {
        Self {
            stream: Mutex::new(stream),
            has_sent_data: AtomicBool::new(false),
            is_half_closed: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
        }
    }

    fn transport_state(&self) -> TransportState {
        self.stream.lock().transport_state()
    }

    /// Records that this side caused `error`.
    fn fail(&self, error: io::Error) -> io::Error {
        self.has_failed.store(true, Relaxed);
        error
    }
}

impl AsyncRead for &Side<'_> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut **self.stream.lock()).poll_read(context, buffer)
    }
}

impl AsyncWrite for &Side<'_> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut **self.stream.lock()).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut **self.stream.lock()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut **self.stream.lock()).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use carrack_ports::BoxedStream;
    use tokio::io::duplex;

    use super::*;

    #[tokio::test]
    async fn after_a_failed_write_the_received_data_is_relayed_without_a_clean_end() {
        let (mut client, client_side) = duplex(100);
        let (mut server, server_side) = duplex(1);
        let mut client_side: BoxedStream = Box::new(client_side);
        let mut server_side: BoxedStream = Box::new(server_side);
        client.write_all(b"last words").await.unwrap();
        drop(client);
        server.write_all(b"x").await.unwrap();

        let mut received = [0; 10];
        let relay = Relay::new(&mut client_side, &mut server_side);
        let (relayed, read) = tokio::join!(relay.run(), server.read_exact(&mut received));

        assert_eq!((relayed.unwrap_err().kind(), read.unwrap()), (io::ErrorKind::BrokenPipe, 10));
        assert!(futures::poll!(pin!(server.read_u8())).is_pending(), "the server must not see a clean end");
    }
}
