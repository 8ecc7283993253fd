//! Issuers, the per-server intermediate CA certificates that sign leaves, and the requests for them. Neither record
//! contains a private key.

use serde::{Deserialize, Serialize};

use crate::{
    id::{KeyId, NodeId, Revision, Serial},
    key::{Der, KeyKind},
    time::Timestamp,
};

/// Maximum number of recorded issuers. Each server has one or two live issuers, and retired issuers are kept until they
/// expire.
pub const ISSUERS_MAX: usize = 1024;

/// Maximum number of unexpired issuers per server. A server renews its issuer twice per issuer lifetime and once per
/// root rotation. A server that floods requests exhausts only its own quota.
pub const ISSUERS_PER_SERVER_MAX: usize = 64;

/// Whether an issuer may still sign.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum IssuerPhase {
    /// Leaves signed by the issuer are accepted into the issuance log.
    Live,
    /// The issuer may no longer sign, because it was replaced or its server was removed.
    Retired,
}

/// A server's intermediate CA certificate, with a path length constraint of 0.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuer {
    /// The issuer's subject key identifier.
    pub id: KeyId,
    /// The server that holds the private key.
    pub node: NodeId,
    /// The root that signed the issuer.
    pub root: KeyId,
    pub certificate: Der,
    pub key_kind: KeyKind,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub phase: IssuerPhase,
    pub created: Revision,
    pub modified: Revision,
}

/// The fields of an issuer's certificate that its withdrawal needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerReference {
    pub id: KeyId,
    /// The authority key identifier in the issuer's leaves. It can differ from `id` under an external CA provider.
    pub key_identifier: KeyId,
    pub root: KeyId,
    pub serial: Serial,
    pub not_after: Timestamp,
}

/// A server's pending request for an issuer under one root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuerRequest {
    /// The requesting server, which generated the key.
    pub node: NodeId,
    /// The root that should sign the issuer.
    pub root: KeyId,
    /// The PKCS#10 request.
    pub csr: Der,
    /// The subject key identifier of the requested key.
    pub key: KeyId,
    pub key_kind: KeyKind,
    /// The index of the log entry that recorded the request.
    pub revision: Revision,
}

/// An issuer certificate that the leader signed for a pending request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedIssuer {
    /// The requesting server.
    pub node: NodeId,
    /// The revision of the pending request. The command is rejected if a newer request has replaced it.
    pub expected: Revision,
    pub certificate: Der,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
}
