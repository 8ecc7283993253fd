//! Records for external CAs: the providers that hold root keys outside the servers, and the root whose CSR is waiting
//! to be signed by a company CA.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    id::{KeyId, NodeId, Revision},
    key::{Der, KeyKind},
    roots::root::SealedKey,
    spiffe::Name,
    time::Timestamp,
};

/// Maximum number of recorded CA providers. Each root in the trust bundle may use a different one.
pub const EXTERNAL_PROVIDERS_MAX: usize = 16;
/// Maximum length of a provider's location.
pub const LOCATION_BYTES_MAX: usize = 1024;

/// An external CA provider, as configured by an operator. Two providers of the same kind coexist while the root
/// migrates from one to the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "OutsideProvider")]
pub struct ExternalProvider {
    /// The name by which roots refer to this provider.
    pub id: String,
    /// The provider type, such as `vault`.
    pub kind: String,
    /// The provider's location, for display. It contains no secrets.
    pub location: String,
    /// The provider's settings as JSON. They contain credentials, so they are sealed to the servers.
    pub settings: SealedKey,
    /// The time at which an operator configured the provider.
    pub written_at: Timestamp,
    pub created: Revision,
    pub modified: Revision,
}

/// A write of a provider's settings, which states whether their credentials are new.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProviderWrite {
    /// The revision of the record to replace.
    pub expected: Revision,
    pub provider: ExternalProvider,
    /// The IDs of the stored providers, including this one, that may have the same credentials.
    pub shares_credentials_with: BTreeSet<String>,
}

/// The record of which servers could read the credentials of each provider. It contains nothing derived from a secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialHistory {
    /// For each provider ID, its current credentials and those at the publication of each of its roots. The inner key
    /// is the revision at which the provider began to use them.
    pub versions: BTreeMap<String, BTreeMap<Revision, CredentialVersion>>,
    /// The revoked servers for which an operator has confirmed that their credentials are harmless.
    pub dismissed_servers: BTreeSet<NodeId>,
}

/// One set of credentials of a provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialVersion {
    /// The revision from which this datacenter's servers could read the credentials.
    pub known_since: Revision,
    /// Whether the credentials may come from a former primary that had revoked one of its servers.
    pub is_exposed_by_former_primary: bool,
}

/// Extends [`CredentialHistory`] to lost servers and to the servers of former primaries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialHolders {
    /// The credentials that a former primary may have had, identified by their `known_since`.
    pub inherited: BTreeSet<Revision>,
    /// The servers that a sole survivor has removed, until an operator confirms that their disks are destroyed.
    pub lost_servers: BTreeSet<NodeId>,
    /// The holders for which an operator has confirmed that their credentials are harmless.
    pub dismissed: BTreeSet<CredentialHolder>,
    /// The next node ID when this datacenter last gave up the primary role with a provider. The servers with a lower ID
    /// may have its credentials.
    pub next_node_as_primary: NodeId,
}

/// Servers that may have provider credentials and are out of the operator's control, other than this datacenter's
/// revoked servers. A revision is that of the removal or the takeover.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CredentialHolder {
    /// A revoked server of the other datacenter with this cluster ID.
    RevokedServer(Uuid, NodeId),
    RevokedDatacenter(Name, Revision),
    /// A removed datacenter whose keys no operator has revoked or dismissed.
    RemovedDatacenter(Name, Revision),
    /// The primary that a promotion has replaced.
    LostPrimary(Name, Revision),
    /// This datacenter's servers from before a recovery.
    LostGeneration(Revision),
    /// A server of this datacenter that was lost with the quorum.
    LostServer(NodeId),
}

/// A root that has a key but no certificate yet. A company CA signs its CSR out of band.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestedRoot {
    /// The identifier of the root's public key.
    pub key: KeyId,
    /// The CA provider that holds the private key.
    pub provider: String,
    pub key_kind: KeyKind,
    /// The PKCS#10 request.
    pub csr: Der,
    /// The sealed private key, if the provider stores it in the replicated state.
    pub sealed_key: Option<SealedKey>,
    pub requested_at: Timestamp,
    pub created: Revision,
    pub modified: Revision,
}
