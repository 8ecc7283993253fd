//! The order of the tables in a snapshot, which interleaves the parts.

use super::StateRecord;

/// The tables of a snapshot, in their stored order. Loading depends on that order, because a record follows the records
/// that it refers to. State digests depend on it too, so add a new table at the end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::state) enum Section {
    Head,
    Identity,
    Members,
    RemovedMembers,
    JoinTokens,
    MeshRoots,
    ServerRoots,
    Issuers,
    IssuerRequests,
    LeafNames,
    Issuances,
    Policies,
    Roles,
    Tokens,
    HiddenTokens,
    Modified,
    Primary,
    Datacenters,
    ServersOf,
    FederationTokens,
    RemoteIssuers,
    ReplicationProgress,
    Histories,
    Agents,
    AgentTokens,
    Revocations,
    Intentions,
    Acknowledgements,
    RevokedIssuers,
    Rotation,
    LastRotation,
    Fences,
    TaintedRoots,
    RotationProgress,
    PendingActivation,
    PrimaryHalted,
    RotationPeriod,
    Readers,
    Clock,
    SourceOrders,
    AuthMethods,
    BindingRules,
    WrittenConfig,
    RolledBack,
    CompromisedServers,
    JoinTokenCreators,
    AdmittedBy,
    NamedServices,
    ExternalProviders,
    RequestedRoot,
    JwtKeys,
    FederatedBundles,
    BundleVersion,
    Flows,
    RemovedBy,
    PartnerPolling,
    BannedRootKeys,
    FormerServerRoots,
    StagedRestore,
    SuccessionKey,
    Takeover,
    AwaitedHandbacks,
    FormerPosition,
    SupersededBy,
    UnloggedRoots,
    JoinSecrets,
    LoginSubjects,
    Annotations,
    TokenSecretKey,
    Migration,
    ImportedObjects,
    PodBundles,
    CrossSignatures,
    RootWarnings,
    RemovedDatacenters,
    RevokedServers,
    ReplicatedIssuers,
    UnforwardedRevocations,
    RecordedLogins,
    DueLogins,
    Tombstones,
    FormerTakeovers,
    HandbackHold,
    MeshTrust,
    ProxyReports,
    Crls,
    ProvenNodes,
    Acme,
    Parties,
    KeyRemovals,
    LeafPods,
    ForbiddenPromotions,
    ReplacedServerCas,
    CredentialHistory,
    ChargedRevocations,
    Switchover,
    LeafLifetimes,
    CatalogNodes,
    Instances,
    Queries,
    ProvenPods,
    AgentTokenPods,
    LoginAgents,
    CredentialHolders,
    Recovery,
    PartyDetails,
    TrustRemovals,
    GoneLeaves,
    People,
    Creators,
    OneTimeTokenCreators,
    CheckOutputs,
    EmptiedServices,
    PortFlows,
    DatacenterOrder,
    AgentSettings,
    DroppedTraffic,
}

/// Collects the tables of all parts, and puts them in their stored order.
///
/// The iterators are boxed because chaining them produces a type of many kilobytes that is slow to compile, and every
/// record would pass through the whole chain.
#[derive(Default)]
pub(in crate::state) struct Sections<'a>(Vec<(Section, Box<dyn Iterator<Item = StateRecord> + Send + 'a>)>);

impl<'a> Sections<'a> {
    pub(in crate::state) fn add(
        &mut self,
        section: Section,
        records: impl IntoIterator<Item = StateRecord, IntoIter: Send + 'a>,
    ) {
        self.0.push((section, Box::new(records.into_iter())));
    }

    pub(super) fn into_records(mut self) -> impl Iterator<Item = StateRecord> + 'a {
        self.0.sort_by_key(|(section, _)| *section);
        self.0.into_iter().flat_map(|(_, records)| records)
    }
}

/// Returns `None` for a value that still has its default, which a snapshot omits.
pub(in crate::state) fn unless_default<T: Clone + Default + PartialEq>(value: &T) -> Option<T> {
    (*value != T::default()).then(|| value.clone())
}
