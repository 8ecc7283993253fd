//! Multi-datacenter federation: the records of the other datacenters in the trust domain, and the messages with which
//! secondaries replicate the primary's tables.
//!
//! A secondary keeps a [`Cursor`] for each [`Table`]. The primary computes the next [`Change`] after that cursor in
//! [`next_update`], which is the place to start reading. The secondary's leader commits the change together with the
//! new cursor, as a [`ReplicationUpdate`].

mod history;
mod read;
mod servers;

use std::{collections::BTreeSet, fmt, time::Duration};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use self::{
    history::ChangeHistory,
    read::{TableUpdate, next_update, table_keys},
    servers::{KnownServers, NEW_SERVERS_PER_REPORT_MAX},
};
use crate::{
    access::{
        acl::{AccessorId, Policy, PolicyId, Role, Token},
        intention::{Intention, IntentionKey},
        people::ReplicatedCreator,
    },
    cluster::member::MEMBERS_MAX,
    id::{Digest, KeyId, NodeId, Revision},
    issuance::{
        service_names::{AssignedNames, ServiceNames},
        trust::{FederatedBundle, JwtKey},
    },
    key::Der,
    recovery::history::Succession,
    revocation::{Revocation, RevokedIssuer, exposure::Withdrawals, tombstone::Tombstone},
    roots::{
        ca_config::{CaConfig, LeafLifetimes},
        mesh::LinkerdAnchors,
        root::Root,
        rotation::TaintedRoot,
    },
    spiffe::{Name, TrustDomain},
    time::Timestamp,
};

/// Maximum number of other datacenters. Each of their servers may hold a connection to each local server.
pub const DATACENTERS_MAX: usize = 64;
/// Maximum number of WAN addresses of one datacenter: one per server.
pub const WAN_ADDRESSES_MAX: usize = MEMBERS_MAX;
/// Maximum total size of one datacenter's server CA roots, enough for six of the roots that carrack generates. The list
/// of all datacenters is replicated as one change, which must fit in a secondary's Raft log regardless of what any
/// datacenter reports.
pub const SERVER_ROOTS_BYTES_MAX: usize = 4 * 1024;
/// Maximum number of unused, unexpired federation tokens. An operator creates one per datacenter.
pub const FEDERATION_TOKENS_MAX: usize = 32;
/// Maximum TTL of a federation token, which limits the exposure of an unused secret.
pub const FEDERATION_TOKEN_TTL_MAX: Duration = Duration::from_secs(7 * 86_400);
/// Maximum number of unexpired issuers signed for one other datacenter. A datacenter that floods requests exhausts only
/// its own quota.
pub const REMOTE_ISSUERS_MAX: usize = 256;
/// Maximum number of unexpired issuers signed for one server in another datacenter. A server that floods requests
/// cannot exhaust the quota of the other servers in its datacenter.
pub const REMOTE_ISSUERS_PER_SERVER_MAX: usize = REMOTE_ISSUERS_MAX / MEMBERS_MAX;

/// Another datacenter in the same trust domain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Datacenter {
    /// The name, unique in the trust domain.
    pub name: Name,
    /// The cluster ID. It distinguishes a recreated datacenter from an earlier one with the same name.
    pub cluster: Uuid,
    /// The roots of the datacenter's server CA, used to authenticate its servers.
    pub server_roots: Vec<Der>,
    /// The `host:port` addresses at which other datacenters reach its servers.
    pub wan_addresses: Vec<String>,
    /// Whether this is the primary datacenter, which holds the trust domain's root key.
    pub is_primary: bool,
    /// The time at which the datacenter joined, or at which the local datacenter first learned of it.
    pub joined_at: Timestamp,
    pub created: Revision,
    pub modified: Revision,
}

/// A datacenter together with its list of servers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownDatacenter {
    pub datacenter: Datacenter,
    /// The datacenter's servers, or `None` if it has not reported them.
    pub servers: Option<KnownServers>,
}

/// A one-time token with which one named datacenter may join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FederationToken {
    /// SHA-256 of a domain separation tag and the secret.
    pub secret: Digest,
    /// The name that the joining datacenter must have.
    pub datacenter: Name,
    /// The deadline for using the token, or for retrying a join that used it.
    pub expires_at: Timestamp,
    /// The ID of the cluster that used the token.
    pub consumed: Option<Uuid>,
    pub created: Revision,
}

/// A datacenter's join request, after verification by the receiving server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmitDatacenter {
    /// SHA-256 of a domain separation tag and the token's secret.
    pub secret: Digest,
    pub facts: DatacenterInfo,
}

/// The identity and addresses that a datacenter reports for itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "DatacenterFacts")]
pub struct DatacenterInfo {
    pub name: Name,
    /// The datacenter's cluster ID.
    pub cluster: Uuid,
    /// The roots of the datacenter's server CA.
    pub server_roots: Vec<Der>,
    /// The addresses at which other datacenters reach its servers.
    pub wan_addresses: Vec<String>,
}

impl From<Datacenter> for DatacenterInfo {
    fn from(Datacenter { name, cluster, server_roots, wan_addresses, .. }: Datacenter) -> Self {
        Self { name, cluster, server_roots, wan_addresses }
    }
}

/// An issuer that the primary signed for a server in another datacenter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteIssuer {
    /// The issuer's subject key identifier.
    pub id: KeyId,
    pub datacenter: Name,
    /// The server's node ID within its datacenter.
    pub node: NodeId,
    /// The root that signed the issuer.
    pub root: KeyId,
    pub certificate: Der,
    pub not_before: Timestamp,
    pub not_after: Timestamp,
    pub created: Revision,
}

/// A table that secondaries replicate from the primary. Each table has its own stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Table {
    /// Roots and CA configuration.
    Ca,
    Datacenters,
    /// Policies, roles, DNS names of services, JWT-SVID keys and federated trust bundles.
    Policies,
    /// Global tokens, which are valid in every datacenter.
    Tokens,
    Intentions,
    /// Revoked leaves and tombstones.
    Revocations,
    RevokedIssuers,
}

impl Table {
    pub const ALL: [Self; 7] = [
        Self::Ca,
        Self::Datacenters,
        Self::Policies,
        Self::Tokens,
        Self::Intentions,
        Self::Revocations,
        Self::RevokedIssuers,
    ];

    /// Returns the table's name in status output and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Ca => "ca",
            Self::Datacenters => "datacenters",
            Self::Policies => "policies",
            Self::Tokens => "tokens",
            Self::Intentions => "intentions",
            Self::Revocations => "revocations",
            Self::RevokedIssuers => "revoked-issuers",
        }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A secondary's replication position in one table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The primary's revision up to which all changes have been replicated. Zero if nothing has been replicated.
    pub revision: Revision,
    /// During a full sync, the primary's revision when the sync started. Incremental replication resumes from that
    /// revision once the sync completes.
    pub reading: Option<Revision>,
    /// During a full sync, the last record key that was received. Otherwise, the last key received among the changes of
    /// the cursor's revision, or `None` if all of them were received.
    pub after: Option<Uuid>,
}

/// The key range covered by one page of a full sync. Within the range, the table contains exactly the records sent with
/// the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// The exclusive lower bound, or `None` for the start of the table.
    pub after: Option<Uuid>,
    /// The inclusive upper bound, or `None` for the end of the table.
    pub upto: Option<Uuid>,
}

impl Page {
    /// Returns whether `key` is within the page's range.
    pub fn contains(&self, key: Uuid) -> bool {
        self.after.is_none_or(|after| key > after) && self.upto.is_none_or(|upto| key <= upto)
    }
}

/// The primary's roots and CA configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaTable {
    /// The trust domain of the roots.
    pub trust_domain: TrustDomain,
    pub config: CaConfig,
    /// All roots that have not been pruned, without their sealed keys.
    pub roots: Vec<Root>,
    /// The number of the most recent root activation.
    pub activation: u64,
}

/// Emergency controls that the primary sets for every datacenter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Switches")]
pub struct EmergencyControls {
    /// Whether issuance is halted in every datacenter.
    pub is_halted: bool,
    /// The retired roots that are marked as untrustworthy.
    pub tainted: Vec<TaintedRoot>,
}

/// The primary's settings for leaf lifetimes and rotations. A secondary needs the latter once it is promoted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotationSettings {
    pub period: Option<Duration>,
    pub linkerd: LinkerdAnchors,
    pub istio: Option<IstioAnchors>,
    pub leaf_lifetimes: LeafLifetimes,
}

/// The trust bundle that an operator has confirmed for every Istio proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IstioAnchors {
    pub roots: BTreeSet<KeyId>,
    /// Whether the confirmation is newer than the last revocation of a root.
    pub is_after_revocation: bool,
}

/// The payload of a replication update for one table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// No change. This is a heartbeat from the primary.
    Nothing,
    /// The whole CA table without [`EmergencyControls`]. This legacy form remains in older Raft logs.
    Ca(Box<CaTable>),
    /// All datacenters without their servers. This legacy form remains in older Raft logs.
    Datacenters(Vec<Datacenter>),
    /// A batch of policies.
    Policies {
        /// The key range during a full sync, or `None` for incremental changes.
        page: Option<Page>,
        /// Created or updated policies.
        put: Vec<Policy>,
        deleted: Vec<PolicyId>,
    },
    /// A batch of tokens.
    Tokens {
        /// The key range during a full sync, or `None` for incremental changes.
        page: Option<Page>,
        /// Created or updated tokens.
        put: Vec<Token>,
        deleted: Vec<AccessorId>,
    },
    /// All datacenters with their servers. The table is small, so it is always sent whole.
    DatacentersAndServers(Vec<KnownDatacenter>),
    /// A batch of intentions.
    Intentions {
        /// The key range during a full sync, or `None` for incremental changes.
        page: Option<Page>,
        /// Created or updated intentions.
        put: Vec<Intention>,
        deleted: Vec<IntentionKey>,
    },
    /// A batch of leaf revocations. There are no deletions, because a revocation is never undone and expires on its
    /// own.
    Revocations {
        /// The key range during a full sync, or `None` for incremental changes.
        page: Option<Page>,
        /// Created or updated revocations.
        put: Vec<Revocation>,
    },
    /// All revoked issuers. The table is small, so it is always sent whole. A revocation is never undone and expires on
    /// its own.
    RevokedIssuers(Vec<RevokedIssuer>),
    /// The CA table and the emergency controls. There are few roots, so the table is always sent whole.
    CaAndSwitches(Box<CaTable>, EmergencyControls),
    /// A batch of policies, roles, DNS names of services, JWT-SVID keys and federated trust bundles.
    PoliciesAndRoles {
        /// The key range across all of these record types during a full sync, or `None` for incremental changes.
        page: Option<Page>,
        /// Created or updated policies.
        put: Vec<Policy>,
        /// Created or updated roles.
        roles: Vec<Role>,
        /// Created or updated DNS names of services.
        names: Vec<ServiceNames>,
        /// Created or updated JWT-SVID keys.
        keys: Vec<JwtKey>,
        /// Created or updated federated trust bundles.
        bundles: Vec<FederatedBundle>,
        /// The keys of the deleted records, including those of services that no longer have DNS names.
        deleted: Vec<PolicyId>,
    },
    /// Replaces [`Self::RevokedIssuers`] from feature level 4.
    Withdrawals(Box<Withdrawals>),
    /// Like [`Self::Revocations`], for a batch that has tombstones.
    RevocationsAndTombstones { page: Option<Page>, put: Vec<Revocation>, tombstones: Vec<Tombstone> },
    /// Like [`Self::PoliciesAndRoles`], for a batch that has a common name.
    PoliciesAndNames {
        page: Option<Page>,
        put: Vec<Policy>,
        roles: Vec<Role>,
        names: Vec<AssignedNames>,
        keys: Vec<JwtKey>,
        bundles: Vec<FederatedBundle>,
        deleted: Vec<PolicyId>,
    },
    /// Like [`Self::DatacentersAndServers`], with the names of the datacenters whose promotion is forbidden.
    DatacentersAndLimits(Vec<KnownDatacenter>, BTreeSet<Name>),
    /// Like [`Self::CaAndSwitches`], with rotation settings that differ from the defaults.
    CaAndSettings(Box<CaTable>, EmergencyControls, RotationSettings),
    /// Like [`Self::DatacentersAndLimits`], once the primary has a history.
    DatacentersAndSuccession(Vec<KnownDatacenter>, BTreeSet<Name>, Box<Succession>),
    /// Like [`Self::Tokens`], for a batch in which a token descends from a person.
    TokensAndCreators {
        page: Option<Page>,
        put: Vec<Token>,
        deleted: Vec<AccessorId>,
        creators: Vec<ReplicatedCreator>,
    },
}

impl Change {
    /// Returns the CA table, in the variant without rotation settings if they are the defaults.
    pub fn ca(table: CaTable, controls: EmergencyControls, settings: RotationSettings) -> Self {
        if settings == RotationSettings::default() {
            Self::CaAndSwitches(Box::new(table), controls)
        } else {
            Self::CaAndSettings(Box::new(table), controls, settings)
        }
    }

    /// Converts [`Self::PoliciesAndNames`] to the variant with the lowest feature level that can hold its records.
    #[must_use]
    pub fn into_oldest_form(self) -> Self {
        let Self::PoliciesAndNames { page, put, roles, names, keys, bundles, deleted } = self else { return self };
        if roles.is_empty() && names.is_empty() && keys.is_empty() && bundles.is_empty() {
            return Self::Policies { page, put, deleted };
        }

        match names.iter().map(AssignedNames::only_dns_names).collect() {
            Some(names) => Self::PoliciesAndRoles { page, put, roles, names, keys, bundles, deleted },
            None => Self::PoliciesAndNames { page, put, roles, names, keys, bundles, deleted },
        }
    }

    /// Returns the created or updated names of services.
    pub fn assigned_names(&self) -> Vec<AssignedNames> {
        match self {
            Self::PoliciesAndRoles { names, .. } => names.iter().map(AssignedNames::from).collect(),
            Self::PoliciesAndNames { names, .. } => names.clone(),
            _ => Vec::new(),
        }
    }

    /// Returns a batch of tokens, in the variant without creators if none of them has one.
    pub fn tokens(
        page: Option<Page>,
        put: Vec<Token>,
        deleted: Vec<AccessorId>,
        creators: Vec<ReplicatedCreator>,
    ) -> Self {
        if creators.is_empty() {
            Self::Tokens { page, put, deleted }
        } else {
            Self::TokensAndCreators { page, put, deleted, creators }
        }
    }

    /// Returns the creators of the created or updated tokens.
    pub fn creators(&self) -> &[ReplicatedCreator] {
        match self {
            Self::TokensAndCreators { creators, .. } => creators,
            _ => &[],
        }
    }

    /// Returns the table of datacenters, in the variant without limits if no promotion is forbidden.
    pub fn datacenters(known: Vec<KnownDatacenter>, forbidden_promotions: BTreeSet<Name>) -> Self {
        if forbidden_promotions.is_empty() {
            Self::DatacentersAndServers(known)
        } else {
            Self::DatacentersAndLimits(known, forbidden_promotions)
        }
    }

    /// Returns a batch of the revocations table, in the variant without tombstones if it has none.
    pub fn revocations(page: Option<Page>, put: Vec<Revocation>, tombstones: Vec<Tombstone>) -> Self {
        if tombstones.is_empty() {
            Self::Revocations { page, put }
        } else {
            Self::RevocationsAndTombstones { page, put, tombstones }
        }
    }
}

/// A replication update that a secondary's leader received from the primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Followed")]
pub struct ReplicationUpdate {
    /// The cluster ID of the sender.
    pub primary: Uuid,
    pub table: Table,
    /// The cursor before the update. The update is rejected if another leader has advanced the cursor in the meantime.
    pub from: Cursor,
    /// The cursor after the update.
    pub to: Cursor,
    pub change: Change,
    /// Whether this update brought the secondary up to date with the primary at the time of sending.
    pub is_all: bool,
}

/// The replication progress of one table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Progress")]
pub struct ReplicationProgress {
    pub cursor: Cursor,
    /// The cluster time of the last commit that confirmed that the table was up to date.
    pub last_contact: Timestamp,
}
