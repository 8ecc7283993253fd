//! ACL tokens. Only a digest of each secret is stored, so a copy of the state does not reveal a usable token.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::{
    access::acl::PolicyId,
    id::{Digest, Revision},
    spiffe::{Name, service_name},
    time::Timestamp,
};

/// Maximum number of tokens in a datacenter.
pub const TOKENS_MAX: usize = 1_000_000;
/// Maximum length of each of a token's lists of policies, roles, service identities and node identities. It also limits
/// the list of datacenters of a policy or service identity.
pub const TOKEN_LINKS_MAX: usize = 128;

/// The public ID of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct AccessorId(pub Uuid);

impl AccessorId {
    /// The anonymous token, which applies to requests without a token. The ID is the same as in Consul.
    pub const ANONYMOUS: Self = Self(Uuid::from_u128(2));

    /// Returns whether the ID is in the range that Consul reserves.
    pub const fn is_reserved(self) -> bool {
        self.0.as_u128() < 256
    }
}

impl fmt::Display for AccessorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Returns the digest under which a token secret is stored: the SHA-256 of a domain separation tag and the secret's 16
/// bytes.
pub fn secret_digest(secret: &Uuid) -> Digest {
    tagged_digest(b"carrack token secret v1\0", secret.as_bytes())
}

/// Returns the digest under which a join token's secret is stored.
pub fn join_secret_digest(secret: &[u8]) -> Digest {
    tagged_digest(b"carrack join token secret v1\0", secret)
}

/// Returns the digest under which a federation token's secret is stored.
pub fn federation_secret_digest(secret: &[u8]) -> Digest {
    tagged_digest(b"carrack federation token secret v1\0", secret)
}

/// Returns the digest under which an agent token's secret is stored.
pub fn agent_secret_digest(secret: &[u8]) -> Digest {
    tagged_digest(b"carrack agent token secret v1\0", secret)
}

fn tagged_digest(tag: &[u8], secret: &[u8]) -> Digest {
    Digest(Sha256::new().chain_update(tag).chain_update(secret).finalize().into())
}

/// A service that a token may act as, in some or all datacenters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServiceIdentity {
    #[serde(deserialize_with = "service_name")]
    pub service: Name,
    /// The datacenters in which the identity is valid. An empty list means all datacenters.
    pub datacenters: Vec<Name>,
}

/// A node that a token may act as, in one datacenter.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeIdentity {
    pub node: Name,
    pub datacenter: Name,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RoleId(pub Uuid);

impl fmt::Display for RoleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An ACL token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub accessor: AccessorId,
    /// The digest of the token's secret.
    pub secret: Digest,
    pub description: String,
    pub policies: Vec<PolicyId>,
    /// The services that the token may act as.
    pub service_identities: Vec<ServiceIdentity>,
    /// The nodes that the token may act as.
    pub node_identities: Vec<NodeIdentity>,
    /// The token's roles, including its [namespace](super::namespace) unless that is `default`. Feature level 1 has no
    /// roles and rejects a token that names one.
    pub roles: Vec<RoleId>,
    /// The auth method whose login created the token. Feature level 1 has no auth methods and rejects a token that
    /// names one.
    pub auth_method: Option<Name>,
    /// Whether the token is valid only in this datacenter.
    pub is_local: bool,
    pub expires_at: Option<Timestamp>,
    /// The time at which the token was created. Set by the state machine.
    pub created_at: Timestamp,
    pub created: Revision,
    pub modified: Revision,
}

impl Token {
    /// Returns the management token that an ACL bootstrap creates.
    pub fn initial_management(accessor: AccessorId, secret: &Uuid, now: Timestamp) -> Self {
        Self {
            accessor,
            secret: secret_digest(secret),
            description: "Bootstrap Token (Global Management)".into(),
            policies: vec![PolicyId::GLOBAL_MANAGEMENT],
            service_identities: Vec::new(),
            node_identities: Vec::new(),
            roles: Vec::new(),
            auth_method: None,
            is_local: false,
            expires_at: None,
            created_at: now,
            created: Revision::default(),
            modified: Revision::default(),
        }
    }

    /// Returns the initial anonymous token, which applies to requests without a token. It has no permissions until an
    /// operator attaches policies. Its secret is the nil UUID, which clients cannot present.
    pub fn anonymous() -> Self {
        Self {
            accessor: AccessorId::ANONYMOUS,
            secret: secret_digest(&Uuid::nil()),
            description: "Anonymous Token".into(),
            policies: Vec::new(),
            service_identities: Vec::new(),
            node_identities: Vec::new(),
            roles: Vec::new(),
            auth_method: None,
            is_local: false,
            expires_at: None,
            created_at: Timestamp::EPOCH,
            created: Revision::default(),
            modified: Revision::default(),
        }
    }

    /// Returns whether this is the anonymous token with its required accessor ID, secret, locality and expiry.
    pub fn is_anonymous(&self) -> bool {
        let anonymous = Self::anonymous();
        let fixed_fields = |token: &Self| (token.accessor, token.secret, token.is_local, token.expires_at);
        fixed_fields(self) == fixed_fields(&anonymous)
    }
}
