//! The replicated records of a datacenter's servers: their identities, addresses and keys.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    id::{Digest, FeatureLevel, KeyId, NodeId, Revision, StoreId},
    key::Der,
    spiffe::Name,
    time::Timestamp,
};

/// Maximum number of servers in a datacenter: enough for five voters and their replacements at the same time.
pub const MEMBERS_MAX: usize = 11;
/// Maximum number of unused, unexpired join tokens. An operator creates one per server.
pub const JOIN_TOKENS_MAX: usize = 32;
pub const JOIN_TOKEN_TTL_MAX: Duration = Duration::from_secs(30 * 86_400);
/// Maximum number of removed servers whose name and store ID are retained. Older records are dropped, but their node
/// IDs are still never reused.
pub const REMOVED_MEMBERS_MAX: usize = 1_000;
/// Maximum node ID of the first server, so that the ID counter can never overflow.
pub const FIRST_NODE_MAX: u64 = 1 << 32;
/// Maximum length of an address: a DNS name (253 bytes), a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 259;
/// Maximum length of a sealing recipient. An age X25519 recipient has 62 characters, and a plugin recipient may have
/// more.
pub const RECIPIENT_BYTES_MAX: usize = 256;

/// A server's advertised addresses, each as `host:port`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Addresses {
    /// Raft and cluster traffic.
    pub raft: String,
    /// gRPC for agents and joining servers.
    pub grpc: String,
    /// WAN traffic with the servers of other datacenters, if this server accepts it.
    pub wan: Option<String>,
}

/// A pending request for a server certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerCertificateRequest {
    /// The PKCS#10 request.
    pub csr: Der,
    /// SHA-256 of the request's SubjectPublicKeyInfo.
    pub public_key: Digest,
    /// The index of the log entry that recorded the request.
    pub revision: Revision,
}

/// A server certificate, with the parsed fields that the state machine needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerCertificate {
    pub certificate: Der,
    /// SHA-256 of the certificate's SubjectPublicKeyInfo.
    pub public_key: Digest,
    /// The server CA root that signed the certificate.
    pub root: KeyId,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}

/// A server in this datacenter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node ID, which is never reused.
    pub node: NodeId,
    /// The name, unique among the datacenter's servers.
    pub name: Name,
    /// The ID of the server's on-disk Raft store. No other store may be used with this node ID.
    pub store: StoreId,
    pub addresses: Addresses,
    /// The age recipient that root keys are sealed to.
    pub sealing_recipient: String,
    /// The highest feature level that the server supports.
    pub supports: FeatureLevel,
    /// The certificate that the server may use on the Raft port.
    pub certificate: Option<ServerCertificate>,
    /// The key of the previous certificate, if it differs from the current key. A server that was down until after that
    /// certificate expired authenticates with this key until it has replicated the new certificate. Otherwise, renewal
    /// would lock out the servers that need it.
    pub former_key: Option<Digest>,
    /// The pending request for a new certificate.
    pub request: Option<ServerCertificateRequest>,
    /// Whether an operator has requested the server's removal.
    pub is_leaving: bool,
    pub admitted_at: Timestamp,
    pub created: Revision,
    pub modified: Revision,
}

/// The tombstone of a removed server. Its node ID and store are rejected permanently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedMember {
    pub node: NodeId,
    /// The server's name at the time of removal.
    pub name: Name,
    pub store: StoreId,
    pub removed_at: Timestamp,
}

/// A one-time token with which one named server may join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// SHA-256 of a domain separation tag and the secret.
    pub secret: Digest,
    /// The name that the joining server must have.
    pub node_name: Name,
    /// The deadline for using the token, or for retrying a join that used it.
    pub expires_at: Timestamp,
    /// The public key digest and the assigned node ID of the server that used the token.
    pub consumed: Option<(Digest, NodeId)>,
    pub created: Revision,
}

/// A server's join request, after verification by the receiving server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmitServer {
    /// SHA-256 of a domain separation tag and the token's secret, or the fingerprint of the shared join secret.
    pub secret: Digest,
    pub name: Name,
    pub store: StoreId,
    pub addresses: Addresses,
    /// The age recipient that root keys will be sealed to.
    pub sealing_recipient: String,
    /// The highest feature level that the joining server supports.
    pub supports: FeatureLevel,
    /// The CSR for the joining server's certificate.
    pub csr: Der,
    /// SHA-256 of the request's SubjectPublicKeyInfo.
    pub public_key: Digest,
}
