//! The types with which proxies, agents and servers count live traffic. Each of them adds up the [`Counts`] of a
//! [`Pair`] for a while, and passes the sum on.

mod counts;

use std::time::Duration;

use carrack_authority::spiffe::{Name, SpiffeId, SpiffePath, SpiffeUri, TrustDomain};
pub use carrack_proto::traffic::Cause;
use carrack_proto::traffic::{self as wire, pair::Peer as WirePeer};
use tokio::time::Instant;

pub use self::counts::Counts;

/// The interval at which an agent sends its counts to a server.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which an agent updates the time of a failure that continues.
pub const FAILURE_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The size limits of the state of an agent's proxies. A pod has one proxy, and any tenant can start pods.
pub const HOST_REPORT_BYTES_MAX: usize = 56 << 10;
pub const POD_REPORT_BYTES_MAX: usize = 16 << 10;
/// Maximum number of upstreams, and of ports, in a proxy's status.
pub const LISTED_MAX: usize = 64;

const TEXT_BYTES_MAX: usize = 600;
/// A longer SPIFFE ID counts as unidentified, so that a pair has a small bound.
const PEER_ID_BYTES_MAX: usize = 512;

/// The side of a connection on which the reporting service is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Source,
    Destination,
}

/// The other side of a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Peer {
    Id(SpiffeUri),
    /// The connection has no TLS. Only a transparent pod has such peers.
    Plaintext,
    /// The connection failed before the peer's identity was known.
    Unidentified,
}

impl Peer {
    pub fn from_id(id: SpiffeUri) -> Self {
        if id.as_str().len() > PEER_ID_BYTES_MAX { Self::Unidentified } else { Self::Id(id) }
    }

    /// Returns the service and its datacenter, if the peer is a service of `own_domain`.
    pub fn service(&self, own_domain: &TrustDomain) -> Option<(Name, Name)> {
        let Self::Id(id) = self else { return None };
        if id.trust_domain() != own_domain {
            return None;
        }

        match id.to_spiffe_id()?.path {
            SpiffePath::Service { service, datacenter, .. } => Some((service, datacenter)),
            _ => None,
        }
    }
}

impl From<&SpiffeId> for Peer {
    fn from(id: &SpiffeId) -> Self {
        Self::from_id(id.into())
    }
}

/// One service's view of its traffic with one peer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pair {
    pub service: Name,
    pub role: Role,
    pub peer: Peer,
}

impl Pair {
    pub fn to_wire(&self) -> wire::Pair {
        let peer = match &self.peer {
            Peer::Id(id) => Some(WirePeer::SpiffeId(id.to_string())),
            Peer::Plaintext => Some(WirePeer::Plaintext(true)),
            Peer::Unidentified => None,
        };
        wire::Pair { service: self.service.to_string(), is_outbound: self.role == Role::Source, peer }
    }

    /// Returns `None` if a name is invalid.
    pub fn from_wire(pair: &wire::Pair) -> Option<Self> {
        let peer = match &pair.peer {
            Some(WirePeer::SpiffeId(id)) => Peer::from_id(id.parse().ok()?),
            Some(WirePeer::Plaintext(_)) => Peer::Plaintext,
            None => Peer::Unidentified,
        };

        let role = if pair.is_outbound { Role::Source } else { Role::Destination };
        Some(Self { service: Name::parse_service("service", &pair.service).ok()?, role, peer })
    }
}

/// One failed connection or request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub cause: Cause,
    detail: String,
    /// The application's port, or 0 if it is unknown.
    port: u16,
    pub at: Instant,
}

impl Failure {
    pub fn new(cause: Cause, detail: &str, port: Option<u16>) -> Self {
        Self { cause, detail: bounded_text(detail), port: port.unwrap_or_default(), at: Instant::now() }
    }

    pub fn to_wire(&self) -> wire::Failure {
        let cause = self.cause.into();
        let port = self.port.into();
        wire::Failure { cause, detail: self.detail.clone(), port, age_ms: age_ms(self.at) }
    }

    pub fn from_wire(failure: &wire::Failure) -> Self {
        let port = u16::try_from(failure.port).ok();
        Self { at: time_of_age(failure.age_ms), ..Self::new(failure.cause(), &failure.detail, port) }
    }
}

/// Returns the stable name of a cause in the API.
pub const fn cause_name(cause: Cause) -> &'static str {
    match cause {
        Cause::Denied => "denied",
        Cause::DeniedRequest => "denied_request",
        Cause::CertificateRejected => "certificate_rejected",
        Cause::Undecided => "undecided",
        Cause::ApplicationDown => "application_down",
        Cause::ServerError => "server_error",
        Cause::InvalidRequest => "invalid_request",
        Cause::NoInstance => "no_instance",
        Cause::Unreachable => "unreachable",
        Cause::NoRoute => "no_route",
        Cause::Handshake => "handshake",
        Cause::Reset => "reset",
    }
}

/// Truncates a description that a proxy or an application has chosen.
pub fn bounded_text(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}

pub fn age_ms(time: Instant) -> u64 {
    u64::try_from(time.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// An age beyond a day is limited, because nothing that old matters, and the clock may not reach back further.
pub fn time_of_age(age_ms: u64) -> Instant {
    let age = Duration::from_millis(age_ms).min(Duration::from_secs(86_400));
    let now = Instant::now();
    now.checked_sub(age).unwrap_or(now)
}
