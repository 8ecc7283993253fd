//! Copies bytes between two connections and propagates how each stream ends: EOF becomes a half-close, and an error
//! becomes a reset.

use std::{
    io,
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use carrack_base::{log, network::relay::RelayStream};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split},
    time::{Instant, timeout_at},
};

/// Buffer size per direction: four TLS records.
const COPY_BYTES: usize = 64 * 1024;
/// How long a reset is delayed to deliver the data that arrived before it, such as an error response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

enum Failure {
    Read(io::Error),
    Write(io::Error),
}

/// Relays until both directions have ended. After an error, or if this future is cancelled, dropping the connections
/// resets them.
pub(super) async fn relay(one: &mut dyn RelayStream, other: &mut dyn RelayStream) -> io::Result<()> {
    let (one_failed, other_failed) = (AtomicBool::new(false), AtomicBool::new(false));
    let (error, deadline) = {
        let ((one_reader, one_writer), (other_reader, other_writer)) = (split(&mut *one), split(&mut *other));
        let mut forth = pin!(forward((one_reader, &one_failed), (other_writer, &other_failed)));
        let mut back = pin!(forward((other_reader, &other_failed), (one_writer, &one_failed)));
        let (first, is_forth) = tokio::select! {
            ended = &mut forth => (ended, true),
            ended = &mut back => (ended, false),
        };
        let opposite = async { if is_forth { back.await } else { forth.await } };
        let deadline = || Instant::now() + DRAIN_TIMEOUT;
        match first {
            Ok(()) => match opposite.await {
                Ok(()) => return Ok(()),
                Err(Failure::Read(error) | Failure::Write(error)) => (error, deadline()),
            },
            Err(Failure::Read(error)) => (error, deadline()),
            Err(Failure::Write(error)) => {
                let deadline = deadline();
                // The failed connection may still hold received data. The first error is the one to report.
                let _ = timeout_at(deadline, opposite).await;
                (error, deadline)
            }
        }
    };
    let survivor = if one_failed.into_inner() { other.wait_until_sent() } else { one.wait_until_sent() };
    if let Ok(Err(error)) = timeout_at(deadline, survivor).await {
        log::debug!(%error, "cannot flush queued data before resetting the connection");
    }
    Err(error)
}

/// Copies bytes from the source to the destination. Each connection is paired with a flag that is set if it fails.
async fn forward(
    (mut source, source_failed): (impl AsyncRead + Unpin, &AtomicBool),
    (mut destination, destination_failed): (impl AsyncWrite + Unpin, &AtomicBool),
) -> Result<(), Failure> {
    let read_failed = |error| {
        source_failed.store(true, Ordering::Relaxed);
        Failure::Read(error)
    };
    let write_failed = |error| {
        destination_failed.store(true, Ordering::Relaxed);
        Failure::Write(error)
    };
    let mut buffer = Vec::with_capacity(COPY_BYTES);
    loop {
        buffer.clear();
        // A TLS stream that ends without close_notify is an error here.
        match source.read_buf(&mut buffer).await.map_err(read_failed)? {
            // The kernel reports a reset only once. If a write has already consumed the error, a read returns EOF.
            0 if source_failed.load(Ordering::Relaxed) => {
                return Err(Failure::Read(io::ErrorKind::ConnectionReset.into()));
            }
            0 => return destination.shutdown().await.map_err(write_failed),
            _ => {
                destination.write_all(&buffer).await.map_err(write_failed)?;
                destination.flush().await.map_err(write_failed)?;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use carrack_ports::BoxedStream;
    use tokio::io::duplex;

    use super::*;

    #[tokio::test]
    async fn after_a_failed_write_the_received_data_is_relayed_without_a_clean_end() {
        let ((mut client, one), (mut server, other)) = (duplex(100), duplex(1));
        let (mut one, mut other): (BoxedStream, BoxedStream) = (Box::new(one), Box::new(other));
        client.write_all(b"last words").await.unwrap();
        drop(client);
        server.write_all(b"x").await.unwrap();
        let mut received = [0; 10];
        let (relayed, read) = tokio::join!(relay(&mut one, &mut other), server.read_exact(&mut received));
        assert_eq!((relayed.unwrap_err().kind(), read.unwrap()), (io::ErrorKind::BrokenPipe, 10));
        assert!(futures::poll!(pin!(server.read_u8())).is_pending(), "the server must not see a clean end");
    }
}
