//! A connection that is closed when the peer's certificate expires or the peer is no longer trusted.

use std::{
    future::Future,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use rustls::{CommonState, pki_types::CertificateDer};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::sleep,
};

use super::{
    clock::TlsClock,
    error::explain,
    peer::{Acceptance, PeerRefusal, VerifiedServer},
    peer_policy::{LiveRule, PeerSide},
    tap::Tap,
};

/// A stream that fails once its termination future completes. The future is polled on each read, so termination takes
/// effect only while the stream is being read.
pub struct RevocableStream<S> {
    inner: S,
    termination: Option<Pin<Box<dyn Future<Output = io::Error> + Send>>>,
    is_terminated: bool,
    tap: Option<Tap>,
}

impl<S> RevocableStream<S> {
    /// Wraps a stream so that it fails with the error from `termination` once that future completes. Data written to
    /// the stream is also copied to `tap`, the simulator's plaintext observer.
    pub(super) fn new(
        inner: S,
        termination: impl Future<Output = io::Error> + Send + 'static,
        tap: Option<Tap>,
    ) -> Self {
        Self { inner, termination: Some(Box::pin(termination)), is_terminated: false, tap }
    }

    pub fn inner(&self) -> &S {
        &self.inner
    }

    pub(super) fn inner_mut(&mut self) -> &mut S {
        &mut self.inner
    }

    /// Copies the first `sent` bytes of `slices` to the simulator's plaintext observer, if there is one.
    fn write_to_tap(&mut self, slices: &[io::IoSlice<'_>], mut sent: usize) {
        let Some(tap) = &mut self.tap else { return };
        for slice in slices {
            let length = sent.min(slice.len());
            tap(&slice[..length]);
            sent -= length;
        }
    }

    fn poll_termination(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        let Some(termination) = &mut self.termination else { return Poll::Pending };
        let error = ready!(termination.as_mut().poll(context));

        self.termination = None;
        self.is_terminated = true;
        Poll::Ready(error)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RevocableStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_terminated {
            return Poll::Ready(Err(closed_error()));
        }
        if let Poll::Ready(error) = self.poll_termination(context) {
            return Poll::Ready(Err(error));
        }

        Pin::new(&mut self.inner).poll_read(context, buffer).map_err(explain)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RevocableStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_terminated {
            return Poll::Ready(Err(closed_error()));
        }

        let sent = ready!(Pin::new(&mut self.inner).poll_write(context, bytes))?;
        self.write_to_tap(&[io::IoSlice::new(bytes)], sent);
        Poll::Ready(Ok(sent))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.is_terminated {
            return Poll::Ready(Err(closed_error()));
        }

        let sent = ready!(Pin::new(&mut self.inner).poll_write_vectored(context, slices))?;
        self.write_to_tap(slices, sent);
        Poll::Ready(Ok(sent))
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

fn closed_error() -> io::Error {
    io::Error::new(
        io::ErrorKind::ConnectionAborted,
        "the connection was closed because the peer's certificate expired, the peer is no longer trusted, or the \
         connection was evicted",
    )
}

/// A connected peer server, with the data needed to verify it again.
pub(super) struct PeerConnection {
    pub(super) server: VerifiedServer,
    presented: Vec<CertificateDer<'static>>,
    rule: Arc<dyn LiveRule>,
    side: PeerSide,
    clock: TlsClock,
}

impl PeerConnection {
    /// Identifies the peer of a completed handshake. The rule has already accepted the peer, and runs again here to
    /// obtain its identity.
    pub(super) fn from_session(
        session: &CommonState,
        rule: Arc<dyn LiveRule>,
        side: PeerSide,
        clock: &TlsClock,
    ) -> io::Result<Self> {
        let presented = session.peer_certificates().unwrap_or_default().to_vec();
        let verified = rule.verify(&presented, clock.now(), side);
        let server = verified.map_err(|refusal| io::Error::new(io::ErrorKind::InvalidData, refusal))?;
        Ok(Self { server, presented, rule, side, clock: clock.clone() })
    }

    /// Waits until the connection must be closed, because the certificate has expired or the rule now rejects the peer.
    /// Returns the reason.
    pub(super) async fn wait_until_invalid(self) -> io::Error {
        let mut changes = self.rule.changes();
        // Verify once immediately, in case the trust data changed between the handshake and this subscription.
        changes.mark_changed();

        let expiry = wait_for_expiry(&self.server, &self.clock);
        tokio::pin!(expiry);

        loop {
            tokio::select! {
                biased;
                () = &mut expiry => return aborted(&PeerRefusal::expired(&self.server)),
                changed = changes.changed() => if changed.is_err() { std::future::pending::<()>().await },
            }

            if let Err(refusal) = self.rule.verify(&self.presented, self.clock.now(), self.side) {
                return aborted(&refusal);
            }
        }
    }
}

/// Waits until the peer's certificate expires. Never completes if the peer was accepted by its recorded key.
async fn wait_for_expiry(server: &VerifiedServer, clock: &TlsClock) {
    match server.acceptance {
        // `not_after` is inclusive, so the certificate is still valid during that second.
        Acceptance::Certificate { not_after } => sleep(not_after.since(clock.now()) + LAST_SECOND).await,
        Acceptance::RecordedKey { .. } => std::future::pending().await,
    }
}

const LAST_SECOND: std::time::Duration = std::time::Duration::from_secs(1);

fn aborted(refusal: &PeerRefusal) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, refusal.clone())
}
