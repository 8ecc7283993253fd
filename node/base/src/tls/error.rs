//! Typed causes of a failed TLS connection, so that callers can tell a trust problem from a network failure.

use std::{error::Error, io};

use carrack_ports::error_chain::{find_cause, readable_message};
use rustls::AlertDescription;

use super::peer::PeerRefusal;

/// A TLS failure with a peer that was reachable.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TlsFailure {
    /// The other datacenter does not list this datacenter as a member of its federation.
    #[error(
        "this datacenter has not finished joining, or was removed from the federation. If it stays missing from \
         `carrack federation list` in the primary, restart one of its servers with `--join-primary` and a new \
         federation token"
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
    /// Searches `error` and its causes for a TLS failure. Returns `None` for other errors, such as a refused connection
    /// or a timeout.
    pub fn find(error: &(dyn Error + 'static)) -> Option<Self> {
        find_cause(error).cloned().or_else(|| find_cause(error).cloned().map(Self::Refused))
    }
}

/// Replaces a rustls error, which prints as `Debug` text, with a readable one. This must happen at the stream level,
/// because the HTTP/2 layer keeps only an error's text.
pub(super) fn explain(error: io::Error) -> io::Error {
    if let Some(refusal) = PeerRefusal::find_in(&error) {
        return io::Error::new(error.kind(), refusal.clone());
    }

    match find_cause::<rustls::Error>(&error) {
        Some(tls) => io::Error::new(error.kind(), TlsFailure::Protocol(readable_message(tls))),
        None => error,
    }
}

/// Makes a TLS error readable, like [`explain`], for the first read after a handshake with another datacenter. A
/// `handshake_failure` alert there means that this datacenter is not federated; see
/// `From<PeerRefusal> for rustls::Error`.
pub(super) fn explain_wan_rejection(error: io::Error) -> io::Error {
    match find_cause(&error) {
        Some(rustls::Error::AlertReceived(AlertDescription::HandshakeFailure)) => {
            io::Error::new(error.kind(), TlsFailure::NotFederated)
        }
        _ => explain(error),
    }
}
