//! Converts the state to and from the stream of records that snapshots store. Lookup indexes are not stored; they are
//! rebuilt on restore.

pub(super) mod builder;
pub(super) mod sections;
pub mod survival;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use self::{
    builder::StateBuilder,
    sections::{Section, Sections},
};
use super::{Cluster, State};
use crate::{
    access::{
        acl::{
            AccessorId, Policy, Role, Token,
            annotations::{AclObjectId, Annotations},
            secrets::TokenSecretKey,
        },
        acme::AcmeRecord,
        dropped_traffic::TrafficScope,
        import::{ImportKey, ImportStatus, Migration},
        intention::{Intention, Party},
        login::{AuthMethod, BindingRule, Login},
        people::{Creator, CredentialId, Person, PersonId},
        traffic::Flow,
    },
    catalog::{BasicQuery, CatalogNode, CheckOutputs, EmptiedService, InstanceKey, PreparedQuery, StoredInstance},
    cluster::{
        agent::{Acknowledgement, Agent, AgentToken, ProvenNode, ProvenPod},
        agent_settings::AgentSettings,
        clock::ClusterClock,
        join_secret::JoinSecrets,
        member::{JoinToken, Member, RemovedMember},
    },
    federation::{Datacenter, FederationToken, KnownServers, RemoteIssuer, ReplicationProgress, Table},
    id::{Digest, FeatureLevel, KeyId, NodeId, Revision, Serial},
    issuance::{
        BadIssuance, IssuanceRecord, RestoreJob, ServedPod,
        issuer::{Issuer, IssuerRequest},
        service_names::{AssignedNames, ServiceNames},
        trust::{BundleVersion, FederatedBundle, JwtKey},
    },
    key::Der,
    levels::readers::Reader,
    outcome::WatchKey,
    recovery::{
        command::RecoveryRecord,
        restore::StagedChunk,
        switchover::Switchover,
        takeover::{ReplicaPosition, Takeover},
    },
    revocation::{
        Revocation, RevokedIssuer,
        compromise::CompromisedServer,
        crl::CrlStateRecord,
        exposure::{CrossSignature, RemovedDatacenter, RevokedServer, RootWarning},
        tombstone::Tombstone,
    },
    roots::{
        ca_config::{LeafLifetimes, StoredCaConfig, WrittenCaConfig},
        external_ca::{CredentialHistory, CredentialHolders, ExternalProvider, RequestedRoot},
        mesh::{MeshTrust, ProxyReport},
        partners::PartnerPolling,
        party::{KeyRemoval, PartyDetails, PartyId, PartyRecord, RemovedTrust},
        root::{Ca, NewRoot, Root},
        rotation::{Fence, LastRotation, PendingActivation, ReportedProgress, Rotation, TaintedRoot},
    },
    spiffe::Name,
    time::Timestamp,
    transparent::edge::PortFlow,
    x509::{
        dns_name::DnsName,
        leaf_name::{LeafName, only_dns_names},
    },
};

/// The snapshot header: counters and other values that belong to no table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHead {
    /// The index of the last applied entry.
    pub index: u64,
    /// The cluster time of the last applied entry.
    pub now: Timestamp,
    /// The node ID for the next admitted server.
    pub next_node: NodeId,
    /// The sequence number of the mesh CA's latest root activation (switch to a new signing root).
    pub mesh_activation: u64,
    /// The sequence number of the server CA's latest root activation (switch to a new signing root).
    pub server_activation: u64,
    /// The head of the issuance log's hash chain.
    pub issuance_head: Digest,
    /// The total number of leaves ever recorded.
    pub issuance_length: u64,
    /// The revision that created the first management token.
    pub acl_bootstrapped: Revision,
    pub config: StoredCaConfig,
}

/// One record in a snapshot. The first record is always the header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateRecord {
    /// The snapshot header.
    Head(StateHead),
    /// This datacenter's identity, feature level and halt flag.
    Cluster(Arc<Cluster>),
    /// A server in this datacenter.
    Member(Arc<Member>),
    /// The tombstone of a removed server.
    RemovedMember(RemovedMember),
    JoinToken(JoinToken),
    /// A root of the mesh CA or the server CA.
    Root(Ca, Arc<Root>),
    Issuer(Arc<Issuer>),
    /// A server's pending CSR for an issuer.
    IssuerRequest(Arc<IssuerRequest>),
    /// A leaf certificate's entry in the issuance log.
    Issuance(IssuanceRecord),
    /// An ACL token.
    Token(Arc<Token>),
    /// An ACL policy.
    Policy(Arc<Policy>),
    /// The revision of the last change to a table.
    Modified(WatchKey, Revision),
    /// The name of the primary datacenter. Present only in a secondary.
    Primary(Name),
    /// The record of another datacenter in the federation.
    Datacenter(Arc<Datacenter>),
    FederationToken(FederationToken),
    /// An issuer that was signed for another datacenter.
    RemoteIssuer(Arc<RemoteIssuer>),
    /// The replication progress for one of the primary's tables.
    #[serde(rename = "Followed")]
    ReplicationProgress(Table, ReplicationProgress),
    /// A replication history entry: the revision of the last change to one record.
    Changed(Table, Revision, Uuid),
    /// The latest revision that was dropped from a table's replication history.
    Forgotten(Table, Revision),
    /// The server list of another datacenter.
    ServersOf(Name, KnownServers),
    /// A global token that is shadowed by a local token with the same accessor ID or secret.
    HiddenToken(Arc<Token>),
    Agent(Arc<Agent>),
    AgentToken(AgentToken),
    Intention(Arc<Intention>),
    /// A revoked leaf certificate.
    Revocation(Arc<Revocation>),
    /// A server's report of the trust bundle revision that its agents have received.
    Acknowledgement(Acknowledgement),
    RevokedIssuer(Arc<RevokedIssuer>),
    /// The root rotation in progress.
    Rotation(Arc<Rotation>),
    /// The previous root rotation.
    LastRotation(Arc<LastRotation>),
    /// The expiry of the last leaf under a root, recorded when issuance switched to another root.
    Fence(Fence),
    /// A tainted root: a retired root that should no longer be relied on.
    TaintedRoot(TaintedRoot),
    /// The rotation status that another datacenter last reported.
    #[serde(rename = "Standing")]
    RotationProgress(Name, Arc<ReportedProgress>),
    /// A root activation that this secondary has received from the primary but has not applied yet.
    #[serde(rename = "HeardActivation")]
    PendingActivation(PendingActivation),
    /// Whether the primary has halted issuance in all datacenters.
    PrimaryHalted(bool),
    /// The interval between scheduled root rotations.
    RotationPeriod(Duration),
    /// The feature level that another datacenter or an agent can read.
    Reader(Reader, FeatureLevel),
    /// The offset of cluster time from the servers' clocks, and its recorded jumps.
    Clock(Arc<ClusterClock>),
    /// The most recently rolled back root rotation.
    #[serde(rename = "TakenBack")]
    RolledBack(Arc<LastRotation>),
    CompromisedServer(Arc<CompromisedServer>),
    /// The accessor of the ACL token that created a join token.
    JoinTokenBy(Digest, AccessorId),
    /// The accessor of the ACL token that created the join token with which a server joined.
    AdmittedBy(NodeId, AccessorId),
    /// An ACL role or a namespace.
    Role(Arc<Role>),
    /// The CA configuration as the client wrote it.
    WrittenCaConfig(Arc<WrittenCaConfig>),
    /// The order in which a destination's intention sources were written.
    SourceOrder(Party, Arc<[Party]>),
    AuthMethod(Arc<AuthMethod>),
    BindingRule(Arc<BindingRule>),
    /// The DNS names of a recorded leaf, keyed by its sequence number. This record precedes the leaf's record.
    NamesOfIssuance(u64, BTreeSet<DnsName>),
    /// The DNS names assigned to a service.
    ServiceNames(Arc<ServiceNames>),
    /// An external CA provider.
    #[serde(rename = "OutsideProvider")]
    ExternalProvider(Arc<ExternalProvider>),
    /// The pending root that awaits an external CA's signature.
    RequestedRoot(Arc<RequestedRoot>),
    /// A JWT-SVID signing key.
    JwtKey(Arc<JwtKey>),
    /// The bundle of a federated trust domain.
    FederatedBundle(Arc<FederatedBundle>),
    /// The sequence number and content digest of this trust domain's bundle.
    BundleVersion(BundleVersion),
    /// The observed traffic between one source and one destination.
    Flow(Arc<Flow>),
    /// The revision that removed a server.
    RemovedBy(NodeId, Revision),
    /// The state that delays a root's activation until federated trust domains have had time to fetch the root.
    PartnerPolling(Arc<PartnerPolling>),
    /// The public key of a root that can never be used again.
    BannedRootKey(KeyId),
    /// The public key of a pruned server CA root, which may have signed backups.
    FormerServerRoot(KeyId),
    /// A chunk of the restore in progress.
    StagedChunk(StagedChunk),
    /// The server CA root whose key is sealed only to the recovery recipients.
    SuccessionKey(Arc<NewRoot>),
    Takeover(Arc<Takeover>),
    /// A secondary that must hand back its records before it replicates from this primary.
    AwaitedHandback(Name),
    /// A reattached secondary's position in its former primary's log.
    FormerPosition(ReplicaPosition),
    /// The promoted datacenter that has replaced this primary.
    SupersededBy(Name),
    /// A root that may have certificates that are not in the issuance log.
    UnloggedRoot(KeyId),
    /// The fingerprints of the active and retired join secrets.
    JoinSecrets(Arc<JoinSecrets>),
    /// The verified identity of the login that created a token. This record follows the token's record.
    LoginSubject(AccessorId, Arc<str>),
    /// The annotations of an ACL object. This record follows the object's record.
    Annotations(AclObjectId, Arc<Annotations>),
    TokenSecretKey(Arc<TokenSecretKey>),
    /// The progress of the migration from Consul.
    Migration(Arc<Migration>),
    /// An object that was imported from Consul.
    Imported(ImportKey, ImportStatus),
    /// The roots in the ClusterTrustBundle of an auth method's signer.
    PodBundle(Name, BTreeSet<KeyId>),
    CrossSignature(CrossSignature),
    RootWarning(KeyId, RootWarning),
    RemovedDatacenter(Box<RemovedDatacenter>),
    RevokedServer(RevokedServer),
    /// An issuer certificate that this secondary has replicated from the primary.
    ReplicatedIssuer(KeyId, Der),
    /// A revocation that this secondary has not forwarded yet. This record follows the revocation's record.
    UnforwardedRevocation(Serial),
    /// The attributes and grants of the login that created a token. This record follows the token's record.
    Login(AccessorId, Arc<Login>),
    /// A login token that waits for its extension. This record follows the login's record.
    DueLogin(AccessorId),
    Tombstone(Arc<Tombstone>),
    /// A takeover that is over. Its lost servers are still fenced if they return.
    FormerTakeover(Arc<Takeover>),
    /// Present while a recovered datacenter waits for the other datacenters before it serves clients.
    HandbackHold,
    /// The roots that Linkerd and Istio proxies are known to trust.
    MeshTrust(Arc<MeshTrust>),
    /// The proxy certificates that another datacenter last reported.
    ProxyReport(Name, Arc<ProxyReport>),
    Crl(CrlStateRecord),
    /// The Kubernetes node of an agent, by its key digest, or of an unused agent token, by its secret's digest.
    ProvenNode(Digest, Arc<ProvenNode>),
    /// Like [`Self::NamesOfIssuance`], with a common name.
    LeafNames(u64, BTreeSet<LeafName>),
    /// Like [`Self::ServiceNames`], with a common name.
    AssignedNames(Arc<AssignedNames>),
    Acme(AcmeRecord),
    Party(Arc<PartyRecord>),
    KeyRemoval(KeyId, KeyRemoval),
    /// The pod to which a node's agent has served the current leaf with this sequence number.
    LeafPod(u64, Arc<ServedPod>),
    /// The name of a datacenter whose claim to be the primary is refused.
    ForbiddenPromotion(Name),
    /// A revoked server of a secondary that has since replaced its server CA.
    ReplacedServerCa(RevokedServer),
    CredentialHistory(Arc<CredentialHistory>),
    /// A revocation that uses the named datacenter's share of the table's reserve.
    ChargedRevocation(Serial, Name),
    Switchover(Arc<Switchover>),
    LeafLifetimes(LeafLifetimes),
    CatalogNode(Arc<CatalogNode>),
    /// A service instance. This record follows its node's record.
    Instance(Arc<StoredInstance>),
    Query(Arc<BasicQuery>),
    /// The pod to which the named agent is restricted.
    ProvenPod(Name, Arc<ProvenPod>),
    /// The pod of an unused agent token, by its secret's digest.
    AgentTokenPod(Digest, Arc<ProvenPod>),
    /// The pod agent whose removal deletes a login token.
    LoginAgent(AccessorId, Name),
    CredentialHolders(Arc<CredentialHolders>),
    Recovery(RecoveryRecord),
    PartyDetails(PartyId, Arc<PartyDetails>),
    /// The latest removal of one kind.
    TrustRemoval(RemovedTrust, KeyRemoval),
    /// The sequence number of a current leaf whose holder an operator has dismissed as destroyed.
    GoneLeaf(u64, PartyId),
    Person(Arc<Person>),
    Creator(CredentialId, Creator),
    /// The creator of a join, agent or federation token, by its secret's digest.
    OneTimeTokenCreator(Digest, PersonId),
    /// The outputs of the instance with this node and key.
    CheckOutputs(Name, InstanceKey, Arc<CheckOutputs>),
    EmptiedService(Arc<EmptiedService>),
    PortFlow(Arc<PortFlow>),
    /// A query that [`Self::Query`] cannot express.
    ExtendedQuery(Arc<PreparedQuery>),
    DatacenterOrder(Arc<[Name]>),
    AgentSettings(Arc<AgentSettings>),
    /// The time at which a limit last dropped traffic.
    DroppedTraffic(TrafficScope, Timestamp),
}

impl StateRecord {
    pub(super) fn for_leaf_names((sequence, names): (u64, &BTreeSet<LeafName>)) -> Self {
        let released_form = only_dns_names(names).map(|names| Self::NamesOfIssuance(sequence, names));
        released_form.unwrap_or_else(|| Self::LeafNames(sequence, names.clone()))
    }

    pub(super) fn for_assigned_names(record: Arc<AssignedNames>) -> Self {
        record.only_dns_names().map_or(Self::AssignedNames(record), |record| Self::ServiceNames(record.into()))
    }
}

/// An error for snapshot records that do not form a valid state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSnapshot {
    /// The snapshot is empty, or its first record is not the header.
    #[error("the snapshot does not start with a header record")]
    NoHead,
    #[error("the snapshot contains more than one header record")]
    SecondHead,
    /// A record that must be unique appears twice.
    #[error("{what} appears twice in the snapshot")]
    Duplicate {
        /// A description of the duplicated record.
        what: String,
    },
    /// A record contradicts the rest of the snapshot.
    #[error("{what} is inconsistent with the rest of the snapshot: {reason}")]
    Contradiction {
        /// A description of the record.
        what: String,
        reason: String,
    },
    /// An invalid issuance log record.
    #[error(transparent)]
    Issuance(#[from] BadIssuance),
}

impl State {
    /// Returns the state's records: the header first, then each table in its key order. Equal states produce identical
    /// records.
    pub fn to_records(&self) -> impl Iterator<Item = StateRecord> + '_ {
        self.to_records_with_issuances_after(0)
    }

    /// Rebuilds a state from snapshot records.
    pub fn from_records(records: impl IntoIterator<Item = StateRecord>) -> Result<Self, InvalidSnapshot> {
        let mut builder = StateBuilder::default();
        records.into_iter().try_for_each(|record| builder.push(record))?;

        let results = builder.jobs().into_iter().map(RestoreJob::run).collect();
        builder.finish(results)
    }

    /// Like [`Self::to_records`], but omits the issuance records up to `sequence` without reading them.
    pub fn to_records_with_issuances_after(&self, sequence: u64) -> impl Iterator<Item = StateRecord> + '_ {
        let Self { cluster, federation, roots, issuance, access, revocation, recovery, catalog, revisions, index: _ } =
            self;

        let mut sections = Sections::default();
        sections.add(Section::Head, [self.head_record()]);
        cluster.list_records(&mut sections);
        federation.list_records(&mut sections);
        roots.list_records(&mut sections);
        issuance.list_records(&mut sections, sequence);
        access.list_records(&mut sections);
        revocation.list_records(&mut sections);
        recovery.list_records(&mut sections);
        catalog.list_records(&mut sections);
        revisions.list_records(&mut sections);

        sections.into_records()
    }

    pub(super) fn head_record(&self) -> StateRecord {
        StateRecord::Head(StateHead {
            index: self.index,
            now: self.now(),
            next_node: self.cluster.own_servers().next,
            mesh_activation: self.roots.mesh().activation,
            server_activation: self.roots.server().activation,
            issuance_head: self.issuance.log().head(),
            issuance_length: self.issuance.log().length(),
            acl_bootstrapped: self.access.acl().bootstrapped,
            config: *self.roots.ca_config(),
        })
    }
}

pub(super) fn ensure_unique<T>(what: &str, former: Option<T>) -> Result<(), InvalidSnapshot> {
    former.map_or(Ok(()), |_| Err(InvalidSnapshot::Duplicate { what: what.into() }))
}

pub(super) fn contradiction(what: impl Into<String>, reason: impl Into<String>) -> InvalidSnapshot {
    InvalidSnapshot::Contradiction { what: what.into(), reason: reason.into() }
}

/// Appends a record to a table that keeps the order of its records.
pub(super) fn push<T: Clone>(table: &mut Arc<Vec<T>>, record: T) -> Result<(), InvalidSnapshot> {
    Arc::make_mut(table).push(record);
    Ok(())
}
