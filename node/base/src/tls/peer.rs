//! The identity of a connection's peer, and the reasons for rejecting a peer.

use std::{net::SocketAddr, sync::Arc};

use carrack_authority::{
    id::{Digest, NodeId},
    spiffe::Name,
    time::Timestamp,
    x509::{CertificateError, ServerId},
};
use uuid::Uuid;

use super::channel_binding::ChannelBinding;
pub use super::connection_limits::ConnectionSlot;

/// The identity of a connection's peer. Handlers read it from the request's extensions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The peer's source address.
    pub address: SocketAddr,
    /// The server ID that the peer authenticated as. `None` on ports without mTLS.
    pub server: Option<Arc<ServerId>>,
    /// The SHA-256 digest of the SubjectPublicKeyInfo of the key that an agent authenticated with. The replicated state
    /// maps the key to an agent; the certificate's other contents are ignored.
    pub agent_key: Option<Digest>,
    /// The value over which a peer proves that it knows the join secret. Set only on the gRPC port.
    pub binding: Option<ChannelBinding>,
    /// The connection's slot on its listener. A handler marks it as authenticated once a request identifies the client,
    /// which protects the connection from eviction.
    pub slot: ConnectionSlot,
}

impl PeerIdentity {
    /// Returns the identity of an unauthenticated client.
    pub fn unauthenticated(address: SocketAddr) -> Self {
        Self { address, server: None, agent_key: None, binding: None, slot: ConnectionSlot::default() }
    }
}

/// A server whose certificate was verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedServer {
    pub id: ServerId,
    /// Whether the server was accepted by a valid certificate or by the cluster's record of its key or certificate.
    pub acceptance: Acceptance,
}

impl VerifiedServer {
    /// Returns the certificate's expiry time if the certificate has expired and the server was accepted by its recorded
    /// key.
    pub(super) fn expired_at(&self, now: Timestamp) -> Option<Timestamp> {
        match self.acceptance {
            Acceptance::RecordedKey { not_after } if not_after < now => Some(not_after),
            _ => None,
        }
    }
}

/// The basis on which a peer server was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acceptance {
    /// The peer has a valid certificate. The connection is closed when the certificate expires.
    Certificate {
        /// The expiry time of the certificate (inclusive).
        not_after: Timestamp,
    },
    /// The peer's public key is the one that the replicated state records for this member, or its expired certificate
    /// is newer than the recorded certificate. Certificate expiry does not close the connection.
    RecordedKey {
        /// The expiry time of the certificate.
        not_after: Timestamp,
    },
}

/// The reason why a peer was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerRefusal {
    /// This server has not loaded its server CA bundle yet.
    #[error("this server has no server CA bundle yet")]
    NoTrust,
    /// The peer's chain is longer than any chain that carrack issues.
    #[error("the peer presented {count} certificates, and the limit is {count_max}")]
    ChainTooLong { count: usize, count_max: usize },
    /// A workload's leaf does not chain to the trust bundle, or has the wrong key usage.
    #[error("the leaf certificate does not verify against the trust bundle: {reason}")]
    Leaf { reason: String },
    /// The certificate does not chain to the server CA, or has the wrong key usage.
    #[error("the certificate does not verify against the server CA: {reason}")]
    Chain { reason: String },
    /// No presented certificate is the pinned root.
    #[error(
        "none of the presented certificates is the pinned server CA root: the server belongs to a different cluster \
         than the token, or its server CA was replaced; check the address, or create a new token"
    )]
    NotPinned,
    /// The certificate cannot be parsed.
    #[error("the certificate cannot be read")]
    Unreadable(#[source] CertificateError),
    /// The certificate does not contain exactly one server ID.
    #[error("the certificate must have exactly one URI SAN with a server ID, but has [{names}]")]
    NotAServer {
        /// The certificate's URI SANs, truncated.
        names: String,
    },
    /// The peer belongs to another cluster.
    #[error(
        "the peer is a server of a different cluster ({found}, expected {expected}); check the address, and whether \
         that datacenter was bootstrapped again"
    )]
    OtherCluster { found: Uuid, expected: Uuid },
    /// The peer belongs to another datacenter.
    #[error("the peer is a server of datacenter {found}, but the expected datacenter is {expected}")]
    OtherDatacenter { found: Name, expected: Name },
    /// The peer was removed from this cluster.
    #[error("server {node} was removed from the cluster, and its ID is never accepted again")]
    Removed { node: NodeId },
    /// The peer belongs to another datacenter, which has removed it.
    #[error(
        "{server} was removed from its datacenter, and its ID is never accepted again; to bring the server back, \
         join it to that datacenter as a new member (see `carrack members list` there)"
    )]
    RemoteRemoved { server: ServerId },
    /// An operator has revoked the server of another datacenter.
    #[error("an operator has revoked {server}, so no request is forwarded to it")]
    RemoteRevoked { server: ServerId },
    /// The peer is not the server that was dialed.
    #[error("expected server {expected} at this address, but the peer is server {found}")]
    OtherServer { found: NodeId, expected: NodeId },
    /// The certificate has expired, its key is not the recorded one, and it is not newer than the recorded certificate.
    #[error(
        "the certificate of server {node} expired at {not_after} by this host's clock; correct the clock if it is \
         wrong, otherwise run `carrack status` on that server"
    )]
    Expired { node: NodeId, not_after: Timestamp },
    /// The certificate expired while the connection was open.
    #[error("the connection was closed because the certificate of {server} expired at {not_after}")]
    ExpiredWhileConnected { server: ServerId, not_after: Timestamp },
    /// The peer belongs to a datacenter that is not trusted.
    #[error(
        "the peer claims to be a server of datacenter {datacenter} (cluster {cluster}), which is not in this \
         federation: it never joined, or was removed; `carrack federation list` shows the federated datacenters"
    )]
    UnknownDatacenter { datacenter: Name, cluster: Uuid },
    /// The peer uses the name of a known datacenter, but belongs to another cluster.
    #[error(
        "the peer claims to be a server of datacenter {datacenter} in cluster {found}, but the federated datacenter \
         with that name is cluster {expected}; if the datacenter was recreated, remove the old one (see `carrack \
         federation list`) and join it again; otherwise give it another name"
    )]
    DatacenterClusterMismatch {
        datacenter: Name,
        /// The peer's cluster.
        found: Uuid,
        /// The cluster that is recorded for this datacenter name.
        expected: Uuid,
    },
    /// A server of this datacenter connected over the WAN port.
    #[error(
        "server {node} belongs to this datacenter ({datacenter}); servers in the same datacenter connect to \
         listen.raft, not listen.wan"
    )]
    OwnDatacenter { node: NodeId, datacenter: Name },
    /// The certificate does not chain to the server CA of the datacenter that it claims, or has the wrong key usage.
    #[error(
        "the peer claims to be a server of datacenter {datacenter}, but its certificate does not verify against \
         that datacenter's server CA: {reason}; if its server CA was replaced after it expired, the datacenters must \
         be federated again (docs/guides/servers.md)"
    )]
    RemoteChain {
        /// The datacenter that the certificate claims.
        datacenter: Name,
        reason: String,
    },
    /// The certificate of another datacenter's server has expired.
    #[error(
        "the certificate of {server} expired at {not_after} by this host's clock; correct the clock if it is wrong, \
         otherwise that server's datacenter must renew the certificate (see `carrack status` there)"
    )]
    RemoteExpired { server: ServerId, not_after: Timestamp },
}

impl PeerRefusal {
    /// Returns the stable reason code for metrics.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NoTrust => "no_trust",
            Self::ChainTooLong { .. } => "chain_too_long",
            Self::Chain { .. } | Self::RemoteChain { .. } => "chain",
            Self::NotPinned => "not_pinned",
            Self::Unreadable(_) => "unreadable",
            Self::NotAServer { .. } => "not_a_server",
            Self::OtherCluster { .. } | Self::DatacenterClusterMismatch { .. } => "other_cluster",
            Self::OtherDatacenter { .. } => "other_datacenter",
            Self::Removed { .. } | Self::RemoteRemoved { .. } | Self::RemoteRevoked { .. } => "removed",
            Self::OtherServer { .. } => "other_server",
            Self::Expired { .. } | Self::RemoteExpired { .. } => "expired",
            Self::ExpiredWhileConnected { .. } => "ended",
            Self::UnknownDatacenter { .. } => "unknown_datacenter",
            Self::OwnDatacenter { .. } => "own_datacenter",
            Self::Leaf { .. } => "leaf",
        }
    }

    /// Creates the refusal for a server whose certificate expired while it was connected.
    pub(super) fn expired(server: &VerifiedServer) -> Self {
        let (Acceptance::Certificate { not_after } | Acceptance::RecordedKey { not_after }) = server.acceptance;
        Self::ExpiredWhileConnected { server: server.id.clone(), not_after }
    }

    /// Attributes a chain error to the remote datacenter whose server CA was used. Other refusals are returned
    /// unchanged.
    pub(super) fn for_remote_datacenter(self, datacenter: &Name) -> Self {
        match self {
            Self::Chain { reason } => Self::RemoteChain { datacenter: datacenter.clone(), reason },
            other => other,
        }
    }

    /// Extracts the refusal, if any, from the I/O error of a failed handshake or a closed connection.
    pub fn find_in(error: &std::io::Error) -> Option<&Self> {
        let inner = error.get_ref()?;
        if let Some(refusal) = inner.downcast_ref() {
            return Some(refusal);
        }

        match inner.downcast_ref::<rustls::Error>()? {
            rustls::Error::InvalidCertificate(rustls::CertificateError::Other(other)) | rustls::Error::Other(other) => {
                other.0.downcast_ref()
            }
            _ => None,
        }
    }
}

/// Converts a refusal to a rustls error. The error's variant selects the TLS alert, which is all that the peer learns.
/// A datacenter outside the federation receives `handshake_failure`; every other rejected peer receives
/// `certificate_unknown`.
impl From<PeerRefusal> for rustls::Error {
    fn from(refusal: PeerRefusal) -> Self {
        let is_outside =
            matches!(refusal, PeerRefusal::UnknownDatacenter { .. } | PeerRefusal::DatacenterClusterMismatch { .. });
        let refusal = rustls::OtherError(Arc::new(refusal));

        if is_outside {
            Self::Other(refusal)
        } else {
            Self::InvalidCertificate(rustls::CertificateError::Other(refusal))
        }
    }
}
