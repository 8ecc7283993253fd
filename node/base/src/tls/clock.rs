//! The time source for certificate validation. Servers use cluster time instead of the local clock, so that a wrong
//! local clock cannot cause a certificate to be wrongly accepted or rejected.

use std::{fmt, sync::Arc, time::Duration};

use carrack_authority::time::Timestamp;
use rustls::{pki_types::UnixTime, time_provider::TimeProvider};

/// The clock for TLS certificate validation. Servers supply cluster time. Clients have no Raft log and supply their
/// wall clock.
#[derive(Clone)]
pub struct TlsClock(Arc<dyn Fn() -> Timestamp + Send + Sync>);

impl TlsClock {
    /// Creates a clock that calls `now` for the current time.
    pub fn new(now: impl Fn() -> Timestamp + Send + Sync + 'static) -> Self {
        Self(Arc::new(now))
    }

    pub fn now(&self) -> Timestamp {
        (self.0)()
    }
}

impl fmt::Debug for TlsClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TlsClock({})", self.now())
    }
}

impl TimeProvider for TlsClock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(unix(self.now()))
    }
}

/// Converts a timestamp to the time type of rustls and webpki.
pub(super) fn unix(time: Timestamp) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_millis(time.0))
}

/// Converts the time type of rustls and webpki to a timestamp.
pub(super) fn timestamp(time: UnixTime) -> Timestamp {
    Timestamp::from_seconds(time.as_secs())
}
