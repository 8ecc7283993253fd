//! Typed causes of a failed TLS connection, so that callers can tell a trust problem from a network failure.

use std::{error::Error, io};

use carrack_raft::error_chain::{find_cause, message_of};
use rustls::AlertDescription;

use super::peer::PeerRefusal;

/// The peer was reachable, and TLS failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TlsFailure {
    /// The other datacenter does not have this one in its federation.
    #[error(
        "this datacenter was removed from the federation, or has not finished joining; check `carrack federation list` in the primary. \
         A removed datacenter joins again with a new federation token and empty data directories"
    )]
    NotFederated,
    /// This process rejected the peer's certificate.
    #[error(transparent)]
    Refused(PeerRefusal),
    /// The peer sent an alert or violated the protocol.
    #[error("{0}")]
    Protocol(String),
}

impl TlsFailure {
    /// The TLS failure among `error` and its causes. `None` for other errors, such as a refused connection or a timeout.
    pub fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        find_cause(error).cloned().or_else(|| find_cause(error).cloned().map(Self::Refused))
    }
}

/// Replaces a rustls error, which prints `Debug` text. This must happen at the stream, because HTTP/2 keeps only the text.
pub(super) fn explain(error: io::Error) -> io::Error {
    if let Some(refusal) = PeerRefusal::inside(&error) {
        return io::Error::new(error.kind(), refusal.clone());
    }
    match find_cause::<rustls::Error>(&error) {
        Some(tls) => io::Error::new(error.kind(), TlsFailure::Protocol(message_of(tls))),
        None => error,
    }
}

/// Like [`explain`], for the first read after a handshake with another datacenter. See `From<PeerRefusal> for rustls::Error`.
pub(super) fn explain_wan_rejection(error: io::Error) -> io::Error {
    match find_cause(&error) {
        Some(rustls::Error::AlertReceived(AlertDescription::HandshakeFailure)) => {
            io::Error::new(error.kind(), TlsFailure::NotFederated)
        }
        _ => explain(error),
    }
}
