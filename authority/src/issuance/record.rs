//! The issuance log's record of a leaf: its identity, its holder, the grant that authorized it, its issuer and its
//! validity period.

use std::{fmt, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    access::acl::AccessorId,
    id::{Digest, KeyId, NodeId, Serial},
    roots::mesh::MeshKind,
    spiffe::{DEFAULT_NAMESPACE, Identity, Name, SpiffeId, SpiffePath},
    time::Timestamp,
};

/// Maximum time that a proposal may be in flight. A deadline further in the future is rejected.
pub const DEADLINE_MAX: Duration = Duration::from_secs(60);
/// How far a leaf's `not_before` is set before the signing time, to tolerate verifiers whose clocks are behind.
pub const BACKDATING: Duration = Duration::from_secs(60);
/// Maximum length of a slot name, which distinguishes the leaves that one agent, client or server holds for the same
/// identity.
pub const SLOT_BYTES_MAX: usize = 64;
/// Maximum number of unexpired issuance records in a datacenter. It bounds the memory that the state uses.
pub const ISSUANCES_MAX: usize = 5_000_000;
/// Maximum number of unexpired leaves per token: 5 % of the datacenter's limit. A leaf is renewed twice within its
/// lifetime, so 10,000 instances that share a token have about 30,000.
pub const ISSUANCES_PER_TOKEN_MAX: u64 = 250_000;
/// Maximum number of login tokens, and of leaves, in one `Command::Release`.
pub const RELEASE_BATCH_MAX: usize = 1024;
/// The value of `superseded_by` in the record of a released leaf. The stored format has no other field for it.
pub(super) const RELEASED: u64 = u64::MAX;

/// A pod that receives leaves from its node's agent. It can outlive that agent and its login token.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServedPod {
    /// The auth method of the pod's Kubernetes cluster.
    pub method: Name,
    /// The Kubernetes node.
    pub node: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// The result of an auth method's review of a workload's credentials.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Review {
    pub method: Name,
    /// SHA-256 of the auth method's response.
    pub digest: Digest,
}

/// A Kubernetes service account in the cluster of an auth method.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ServiceAccount {
    pub method: Name,
    /// `NAMESPACE/NAME`.
    pub name: String,
}

/// The credential that authorized the issuance of a leaf.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Grant {
    /// An ACL token.
    Token(AccessorId),
    /// A review by an auth method.
    Review(Arc<Review>),
    /// An agent that requests its own certificate.
    Agent(Name),
    /// A server that requests the certificate that Linkerd proxies expect from their identity service.
    Server(NodeId),
    /// The service account in a PodCertificateRequest.
    ServiceAccount(Arc<ServiceAccount>),
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(accessor) => write!(f, "token {accessor}"),
            Self::Review(review) => write!(f, "review {} {}", review.method, review.digest),
            Self::Agent(node) => write!(f, "agent {node}"),
            Self::Server(node) => write!(f, "server {node}"),
            Self::ServiceAccount(account) => write!(f, "serviceaccount {} {}", account.method, account.name),
        }
    }
}

/// The agent, client, server or pod that holds a leaf.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename = "Keeper")]
pub enum HolderId {
    /// An agent, identified by its node name.
    Agent(Name),
    /// A client that requested the leaf directly with a login or ACL token, without an agent.
    Login(AccessorId),
    /// A server that acts as an agent.
    Server(NodeId),
    /// A Kubernetes pod, as `NAMESPACE/NAME`. The slot starts with its UID.
    Pod(Arc<str>),
}

/// The location where a leaf is held. The receiving server derives it from the authenticated peer. A newer leaf with
/// the same holder and identity supersedes the previous one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Holder {
    pub id: HolderId,
    /// Distinguishes multiple leaves that one agent, client or server holds for the same identity.
    pub slot: Arc<str>,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.id {
            HolderId::Agent(node) => write!(f, "agent {node}")?,
            HolderId::Login(accessor) => write!(f, "login {accessor}")?,
            HolderId::Server(node) => write!(f, "server {node}")?,
            HolderId::Pod(pod) => write!(f, "pod {pod}")?,
        }
        write!(f, " slot {}", self.slot)
    }
}

/// A signed leaf that is proposed for the issuance log. The leaf is not released until it is recorded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuance {
    /// The leaf's serial number, which is also the idempotency key.
    pub serial: Serial,
    /// The leaf's only identity.
    pub identity: Arc<Identity>,
    /// The credential that authorized the leaf.
    pub grant: Arc<Grant>,
    /// SHA-256 of the leaf's SubjectPublicKeyInfo.
    pub public_key: Digest,
    /// SHA-256 of the certificate.
    pub certificate: Digest,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub issuer: KeyId,
    pub holder: Arc<Holder>,
    /// The time after which the command is rejected, because the forwarding server has stopped waiting.
    pub deadline: Timestamp,
}

impl Issuance {
    /// Returns the mesh if the leaf belongs to a Linkerd or Istio proxy.
    pub fn mesh(&self) -> Option<MeshKind> {
        matches!(*self.grant, Grant::Review(_)).then(|| match *self.identity {
            Identity::LinkerdDns(_) => MeshKind::Linkerd,
            Identity::Spiffe(_) => MeshKind::Istio,
        })
    }

    /// Returns the time at which the kubelet starts to renew a pod's certificate: after half of its lifetime.
    pub fn pod_refresh_at(&self) -> Timestamp {
        self.not_before.plus(self.not_after.since(self.not_before) / 2).floor_to_second()
    }
}

/// A leaf that has been recorded in the issuance log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuanceRecord {
    pub issuance: Issuance,
    /// The position in the issuance log. Sequence numbers start at 1 and have no gaps.
    pub sequence: u64,
    /// The cluster time of the Raft log entry that recorded the leaf.
    pub recorded_at: Timestamp,
    /// The index of the Raft log entry that recorded the leaf.
    pub index: u64,
    /// The head of the hash chain after this record.
    pub hash: Digest,
    /// The sequence number of the leaf that superseded this one, or a marker if the leaf was released. `None` while the
    /// leaf is current.
    pub superseded_by: Option<u64>,
}

impl IssuanceRecord {
    /// Returns whether the leaf's use has ended without a renewal by the same holder.
    pub const fn is_released(&self) -> bool {
        matches!(self.superseded_by, Some(RELEASED))
    }

    /// Returns the sequence number of the leaf that superseded this one.
    pub fn successor(&self) -> Option<u64> {
        self.superseded_by.filter(|_| !self.is_released())
    }
}

impl Issuance {
    /// Returns the namespace of the leaf's service, unless that is `default` or the leaf is not for a service.
    pub fn namespace(&self) -> Option<&str> {
        let Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) = &*self.identity else {
            return None;
        };
        Some(service.namespace()).filter(|namespace| *namespace != DEFAULT_NAMESPACE)
    }
}
