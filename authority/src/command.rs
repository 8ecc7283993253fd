//! The commands in the Raft log. The proposer parses all input first and puts the results in the command, so applying a
//! command involves no parsing.

mod bootstrap;
mod entry;
mod kinds;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

pub use bootstrap::Bootstrap;
pub use entry::{Entry, Proposal};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    access::{
        acl::{
            AccessorId, Policy, PolicyId, Role, RoleId, Token, annotations::AnnotatedObject, secrets::TokenSecretKey,
        },
        acme::AcmeCommand,
        dropped_traffic::TrafficScope,
        import::ImportStep,
        intention::{Intention, Party},
        login::{AuthMethod, BindingRule, LoginGrant, NewLogin, PodBundle},
        people::PersonCommand,
        traffic::TrafficObservation,
    },
    catalog::{NodeChange, NodeUpdate, QueryId, QueryTarget, QueryWrite},
    cluster::{
        agent::{AgentToken, LaggingAgents, ProvenNode, ProvenPod},
        agent_settings::SettingsChange,
        member::{Addresses, AdmitServer, JoinToken, ServerCertificate, ServerCertificateRequest},
    },
    federation::{
        AdmitDatacenter, Datacenter, DatacenterInfo, FederationToken, KnownServers, RemoteIssuer, ReplicationUpdate,
    },
    id::{Digest, FeatureLevel, KeyId, NodeId, Revision, Serial},
    issuance::{
        Issuance, ServedPod,
        issuer::{IssuerReference, IssuerRequest, SignedIssuer},
        service_names::NameAssignment,
        trust::{FederatedBundle, JwtKey},
    },
    levels::readers::Reader,
    recovery::{
        command::RecoveryCommand,
        promotion::PromotionLimit,
        restore::RestoreChunk,
        switchover::SwitchoverCommand,
        takeover::{HandbackPart, RootKeyLocation},
    },
    revocation::{Revocation, crl::CrlCommand, exposure::Dismissal},
    roots::{
        ca_config::{CaConfig, CaSettings},
        external_ca::{ExternalProvider, ProviderWrite, RequestedRoot},
        mesh::{MeshConfirmation, ProxyAnnouncement},
        partners::BundleHost,
        party::PartyCommand,
        root::{Ca, CrossCert, NewRoot, SealedKey},
        rotation::{RotationControl, RotationProgress, RotationRequest},
    },
    spiffe::{Name, TrustDomain, service_name},
    time::Timestamp,
    transparent::edge::PortObservation,
    x509::{dns_name::DnsName, leaf_name::LeafName},
};

/// A requested change to the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Initializes the datacenter as a primary.
    Bootstrap(Box<Bootstrap>),
    /// Raises the feature level when an operator finishes an upgrade. Every server must support the new level.
    RaiseFeatureLevel {
        /// The current level, for compare-and-set.
        expected: FeatureLevel,
        level: FeatureLevel,
    },
    CreateJoinToken(JoinToken),
    /// Admits a server that presented a join token.
    AdmitServer(Box<AdmitServer>),
    /// Updates a server's addresses and supported feature level.
    AnnounceServer {
        /// The server, which must also be the proposer.
        node: NodeId,
        addresses: Addresses,
        /// The highest feature level that the server supports.
        supports: FeatureLevel,
    },
    /// Records a server's request for a new server certificate.
    RequestServerCertificate {
        /// The server, which must also be the proposer.
        node: NodeId,
        /// The request. The state machine sets its revision.
        request: ServerCertificateRequest,
    },
    /// Records the server certificate that the leader signed for a pending request.
    RecordServerCertificate {
        node: NodeId,
        /// The revision of the pending request.
        expected: Revision,
        certificate: ServerCertificate,
    },
    /// Marks a server for removal at an operator's request.
    RequestRemoval {
        node: NodeId,
    },
    /// Deletes a server's record. The leader proposes this once the server has left the Raft membership.
    RemoveServer {
        node: NodeId,
        /// The revision of the server's record, for compare-and-set.
        expected: Revision,
    },
    /// Adds a root to a trust bundle in the prepared phase.
    PublishRoot {
        ca: Ca,
        root: NewRoot,
    },
    /// Activates a prepared root and retires the previously active root.
    ActivateRoot {
        ca: Ca,
        root: KeyId,
        /// The revision of the root's record, for compare-and-set.
        expected: Revision,
        /// The root that the leader saw as active.
        expected_active: Option<KeyId>,
    },
    /// Replaces a root's sealed key after the set of servers has changed.
    ResealRoot {
        ca: Ca,
        root: KeyId,
        /// The revision of the root's record, for compare-and-set.
        expected: Revision,
        /// The root key, sealed to exactly the current set of servers.
        sealed: SealedKey,
    },
    /// Records a server's request for an issuer certificate. The state machine sets the request's revision.
    RequestIssuer(IssuerRequest),
    /// Records the issuer certificate that the leader signed for a pending request.
    RecordIssuer(SignedIssuer),
    /// Appends a signed leaf to the issuance log. The server releases the leaf only after this succeeds.
    RecordIssuance(Issuance),
    /// Halts or resumes issuance.
    SetHalt {
        halted: bool,
    },
    /// Replaces the CA configuration and, if required, starts a root rotation. The two changes are atomic.
    SetCaConfig {
        /// The revision of the current configuration, for compare-and-set.
        expected: Revision,
        config: CaConfig,
        /// `RotationPeriod`. `None` disables scheduled rotation.
        rotation_period: Option<Duration>,
        /// The rotation that the new configuration requires. Its key type must match `config`.
        rotation: Option<Box<RotationRequest>>,
    },
    /// Creates the first management token. It succeeds only once, unless it carries the reset index from the earlier
    /// rejection.
    BootstrapAcl {
        token: Token,
        /// The reset index. An operator supplies it through a file on a server's disk to allow another bootstrap.
        reset: Option<u64>,
    },
    /// Creates or updates an ACL token.
    PutToken {
        /// The token's current revision, or zero if the token must not exist yet.
        expected: Revision,
        /// The token. The state machine sets its timestamps and revisions.
        token: Token,
    },
    DeleteToken {
        accessor: AccessorId,
    },
    /// Creates or updates a policy.
    PutPolicy {
        /// The policy's current revision, or zero if the policy must not exist yet.
        expected: Revision,
        /// The policy. The state machine sets its revisions.
        policy: Policy,
    },
    /// Deletes a policy. Tokens keep their links to it, but the links no longer grant anything.
    DeletePolicy {
        policy: PolicyId,
    },
    /// Initializes the datacenter as a secondary.
    BootstrapSecondary {
        /// The initial state, with the primary's trust domain.
        bootstrap: Box<Bootstrap>,
        primary: Box<Datacenter>,
    },
    /// Creates a one-time token with which another datacenter joins.
    CreateFederationToken(FederationToken),
    /// Admits a datacenter that presented a federation token.
    AdmitDatacenter(Box<AdmitDatacenter>),
    /// Updates another datacenter's WAN addresses and server CA roots. The proposing server has authenticated that
    /// datacenter.
    AnnounceDatacenter(Box<DatacenterInfo>),
    /// Removes another datacenter, so that its servers can no longer connect.
    RemoveDatacenter {
        name: Name,
    },
    /// Records an issuer that was signed for a server in another datacenter. The issuer is released only after this
    /// succeeds.
    RecordRemoteIssuer(Box<RemoteIssuer>),
    /// Applies a replication update from the primary. The leader of a secondary proposes it.
    #[serde(rename = "FollowPrimary")]
    ReplicateFromPrimary(Box<ReplicationUpdate>),
    /// Updates the list of another datacenter's servers, so that the servers that it removed can no longer connect.
    AnnounceServersOf {
        /// The reporting datacenter, which the proposing server has authenticated.
        datacenter: Name,
        cluster: Uuid,
        servers: KnownServers,
    },
    CreateAgentToken(AgentToken),
    /// Admits an agent that presented an agent token.
    AdmitAgent {
        /// The digest of the token's secret.
        secret: Digest,
        node: Name,
        /// SHA-256 of the agent's SubjectPublicKeyInfo.
        public_key: Digest,
    },
    /// Removes an agent, so that its key no longer authenticates. Deletes its instances, even if it has already left.
    RemoveAgent {
        node: Name,
        /// The revision of the agent's record, for compare-and-set.
        expected: Revision,
    },
    /// Creates or updates one intention. The intention inherits its destination's JWT requirement. No other intention
    /// changes, even for the same destination.
    PutIntention {
        /// The intention's current revision, or zero if the intention must not exist yet.
        expected: Revision,
        /// The intention. The state machine sets its timestamps and revisions.
        intention: Box<Intention>,
    },
    DeleteIntention {
        destination: Party,
        source: Party,
    },
    /// Replaces all intentions of a destination. Intentions for sources that are not listed are deleted.
    PutServiceIntentions {
        /// The destination's current revision, or zero if it must have no intentions yet. `None` skips the check.
        expected: Option<Revision>,
        destination: Party,
        /// The complete, non-empty list of intentions. The state machine sets their timestamps and revisions.
        intentions: Vec<Intention>,
    },
    /// Deletes every intention of a destination.
    DeleteServiceIntentions {
        /// The destination's current revision, for compare-and-set. `None` skips the check.
        expected: Option<Revision>,
        destination: Party,
    },
    /// Revokes a leaf until it expires. A revocation in the primary applies to every datacenter.
    RevokeLeaf {
        serial: Serial,
        /// The leaf's expiry time.
        until: Timestamp,
        reason: String,
    },
    /// Records which trust bundle a server's agents are using. A server reports once per bundle, not once per agent.
    AcknowledgeBundle {
        /// The reporting server, which must also be the proposer.
        node: NodeId,
        /// The revision of the latest trust bundle that all of the server's agents have.
        bundle: Revision,
        /// The agents that still lack the latest trust bundle after a grace period.
        lagging: LaggingAgents,
    },
    /// Revokes an issuer until it expires. A revocation in the primary applies to every datacenter. The issuer's server
    /// then requests a new issuer.
    RevokeIssuer {
        issuer: KeyId,
        reason: String,
        /// Whether to revoke the issuer even if its leaves are still in use.
        is_forced: bool,
    },
    /// Starts a rotation of the mesh CA's root.
    StartRotation(Box<RotationRequest>),
    /// Adds a rotation's new root to the trust bundle in the prepared phase.
    PublishRotationRoot {
        rotation: Revision,
        /// The revision of the rotation's record, for compare-and-set.
        expected: Revision,
        root: Box<NewRoot>,
    },
    /// Records the certificate with which the active root cross-signs a prepared root.
    #[serde(rename = "BridgeRoot")]
    CrossSignRoot {
        root: KeyId,
        /// The revision of the prepared root's record, for compare-and-set.
        expected: Revision,
        cross_cert: Box<CrossCert>,
    },
    /// Pauses, resumes or forces a rotation at an operator's request.
    ControlRotation {
        rotation: Revision,
        control: RotationControl,
    },
    /// Rolls back a rotation. Before activation, the new root is dropped. After activation, the previous root becomes
    /// active again.
    RollBack {
        /// The ID of the rotation that the operator saw: either the running rotation or the most recent one.
        rotation: Revision,
    },
    /// Completes a rotation once every reachable datacenter issues under the new root.
    FinishRotation {
        rotation: Revision,
        /// The revision of the rotation's record, for compare-and-set.
        expected: Revision,
    },
    /// Removes a retired root from the trust bundle once nothing depends on it.
    PruneRoot {
        root: KeyId,
        /// The revision of the root's record, for compare-and-set.
        expected: Revision,
    },
    /// Marks a retired root as untrustworthy. The root is also marked as compromised if a server that was reported as
    /// compromised can sign under it.
    TaintRoot {
        root: KeyId,
        reason: String,
    },
    /// Removes a retired root from the trust bundle even though it has unexpired leaves.
    RevokeRoot {
        root: KeyId,
        reason: String,
        /// Whether to revoke the root even if its leaves are still in use.
        is_forced: bool,
    },
    /// Switches a secondary to issuing under the root that the primary has activated.
    FollowActivation {
        /// The primary's activation number.
        activation: u64,
    },
    /// Sets the interval of scheduled root rotations.
    SetRotationPeriod {
        /// The time from one activation to the start of the next rotation. `None` disables scheduled rotation.
        period: Option<Duration>,
    },
    /// Records another datacenter's report of its progress with each root. The proposing server has authenticated that
    /// datacenter.
    #[serde(rename = "AnnounceStanding")]
    AnnounceProgress {
        datacenter: Name,
        cluster: Uuid,
        progress: Box<RotationProgress>,
    },
    /// Records the feature level that another datacenter or an agent supports. The proposing server has authenticated
    /// that peer.
    AnnounceReader {
        reader: Reader,
        /// The highest feature level that the peer supports.
        reads: FeatureLevel,
    },
    /// Records how far cluster time is ahead of the clocks of a majority of servers.
    RecordClocks {
        /// The skew, or zero if cluster time and the clocks agree.
        ahead: Duration,
    },
    /// Sets cluster time back to the time on the clocks of a majority of voters.
    SetTimeBack {
        /// The time on the majority's clocks.
        clocks: Timestamp,
    },
    /// Deletes an unused one-time token: a join token, federation token or agent token.
    DeleteUnusedToken {
        /// The digest of the token's secret.
        secret: Digest,
    },
    /// Replaces the server CA's active root immediately.
    ReplaceServerRoot {
        /// The currently active root, for compare-and-set.
        expected_active: KeyId,
        /// The new root. Its chain contains a certificate cross-signed by the previous root.
        root: Box<NewRoot>,
    },
    /// Removes a retired root from the server CA's bundle.
    PruneServerRoot {
        root: KeyId,
        /// The revision of the root's record, for compare-and-set.
        expected: Revision,
    },
    /// Records an operator's report that a server is compromised. The leader then carries out the response.
    ReportCompromise {
        datacenter: Name,
        node: NodeId,
        reason: String,
    },
    /// Marks the response to a compromised server as complete.
    CloseCompromise {
        datacenter: Name,
        node: NodeId,
    },
    /// Creates a join token and records its creator.
    CreateJoinTokenBy {
        token: JoinToken,
        creator: AccessorId,
    },
    /// Creates or updates a role.
    PutRole {
        /// The role's current revision, or zero if the role must not exist yet.
        expected: Revision,
        /// The role. The state machine sets its revisions.
        role: Box<Role>,
    },
    /// Deletes a role. Tokens keep their links to it, but the links no longer grant anything.
    DeleteRole {
        role: RoleId,
    },
    /// Stores the CA configuration in the form in which it was submitted.
    DescribeCaConfig {
        /// The revision of the CA configuration that the submitted JSON describes.
        expected: Revision,
        /// The submitted settings as a JSON object, without any private key.
        keys: String,
    },
    /// Creates or updates an auth method.
    PutAuthMethod {
        /// The auth method's current revision, or zero if the method must not exist yet.
        expected: Revision,
        /// The auth method. The state machine sets its revisions.
        method: Box<AuthMethod>,
    },
    /// Deletes an auth method, its binding rules, and the tokens that its logins created.
    DeleteAuthMethod {
        name: Name,
    },
    /// Creates or updates a binding rule.
    PutBindingRule {
        /// The binding rule's current revision, or zero if the rule must not exist yet.
        expected: Revision,
        /// The binding rule. The state machine sets its revisions.
        rule: Box<BindingRule>,
    },
    /// Deletes a binding rule. Tokens keep what the rule granted until they expire or are extended.
    DeleteBindingRule {
        id: Uuid,
    },
    /// Appends a signed leaf that has DNS names in addition to its SPIFFE ID to the issuance log.
    RecordNamedIssuance {
        issuance: Issuance,
        names: BTreeSet<DnsName>,
    },
    /// Replaces the DNS names of a service.
    PutServiceNames {
        /// The current revision of the service's DNS names, or zero if it has none.
        expected: Revision,
        /// The service name, including its namespace.
        #[serde(deserialize_with = "service_name")]
        service: Name,
        names: BTreeSet<DnsName>,
        /// Whether the service may claim names that belong to another service, or that may still be in another
        /// service's unexpired leaves.
        takes_over: bool,
    },
    /// Creates an external CA provider or updates its settings.
    #[serde(rename = "PutOutsideProvider")]
    PutExternalProvider {
        /// The provider's current revision, or zero if the provider must not exist yet.
        expected: Revision,
        /// The provider. The state machine sets its revisions.
        provider: Box<ExternalProvider>,
    },
    /// Records a root whose CSR is waiting to be signed by a company CA, or reseals that root's key.
    PutRequestedRoot {
        /// The request's current revision, or zero if no request may exist yet.
        expected: Revision,
        /// The request. The state machine sets its revisions.
        requested: Box<RequestedRoot>,
    },
    /// Discards the root whose CSR is waiting to be signed, together with its key.
    DeleteRequestedRoot {
        /// The identifier of the root's public key.
        key: KeyId,
    },
    /// Publishes a key with which a server will sign JWT-SVIDs.
    PublishJwtKey(Box<JwtKey>),
    /// Confirms that another datacenter has published a JWT-SVID signing key. The proposing server has authenticated
    /// that datacenter.
    ConfirmJwtKey {
        key: KeyId,
        datacenter: Name,
    },
    /// Revokes a JWT-SVID signing key. Tokens that it signed are no longer accepted.
    DeleteJwtKey {
        key: KeyId,
    },
    /// Creates or updates the trust bundle of a federated trust domain.
    PutFederatedBundle {
        /// The bundle's current revision, or zero if the bundle must not exist yet.
        expected: Revision,
        /// The bundle. The state machine sets its timestamps and revisions.
        bundle: Box<FederatedBundle>,
    },
    /// Deletes the trust bundle of a federated trust domain.
    DeleteFederatedBundle {
        trust_domain: TrustDomain,
    },
    /// Adds observed service-to-service traffic to the totals.
    NoteFlows(Vec<TrafficObservation>),
    /// Records whether federated trust domains (partners) poll a server or a secondary datacenter for the trust bundle.
    AnnounceRefreshHint {
        host: BundleHost,
        /// The SPIFFE bundle refresh hint that the server or datacenter publishes, or `None` if no federated trust
        /// domain polls it.
        refresh_hint: Option<Duration>,
    },
    /// Stages part of a restore from a backup. It has no effect until [`Self::CommitRestore`].
    StageRestore(Arc<RestoreChunk>),
    /// Applies all staged changes of a restore atomically.
    CommitRestore {
        restore: Uuid,
        /// The number of chunks that must have been staged.
        chunks: u64,
        /// The [restorable revision](crate::State::restorable_revision) that the changes were planned from.
        expected: Revision,
    },
    /// Replaces the operator's recovery recipients. The leader then reseals every secret.
    SetRecoveryRecipients {
        /// The age recipients. The proposer has parsed them.
        recipients: BTreeSet<String>,
    },
    /// Replaces the succession key. `None` discards it, so that the leader generates a new one.
    SetSuccessionKey(Option<Box<NewRoot>>),
    /// Makes this secondary the primary.
    Promote {
        /// The ID and the sealed key of the active root, if the operator has restored that key from a backup.
        root_key: Option<(KeyId, SealedKey)>,
    },
    /// Switches this datacenter to another primary.
    Reattach {
        primary: Box<Datacenter>,
        /// Whether that primary is the current one, or was promoted to replace it.
        is_successor: bool,
    },
    /// Admits an existing datacenter that presented a federation token, and waits for its handback.
    ReattachDatacenter(Box<AdmitDatacenter>),
    /// Merges one part of a secondary's handback. The proposing server has authenticated that datacenter.
    MergeHandback {
        datacenter: Name,
        cluster: Uuid,
        part: HandbackPart,
    },
    /// Fences this primary, because an authenticated secondary reports that it was promoted.
    Supersede {
        datacenter: Name,
        cluster: Uuid,
    },
    /// Records an operator's confirmation that the lost servers of a takeover cannot return.
    DismissLostServers,
    /// Makes a shared join secret the only one that admits servers, and retires the previous one.
    ActivateJoinSecret {
        fingerprint: Digest,
    },
    /// Retires the active join secret.
    DisableJoinSecret,
    /// Admits a server that has proved that it knows the active join secret.
    AdmitServerWithSecret(Box<AdmitServer>),
    /// Creates the token of a login, and stores the verified identity for the audit log.
    PutLoginToken {
        token: Token,
        subject: String,
    },
    /// Creates or updates an ACL object, and replaces its annotations.
    PutAnnotated {
        /// The object's current revision, or zero if the object must not exist yet.
        expected: Revision,
        object: Box<AnnotatedObject>,
    },
    /// Creates or reseals the key that encrypts token secrets. `None` deletes the key and every encrypted secret.
    SetTokenSecretKey {
        /// The current key's revision, or zero if there must be none.
        expected: Revision,
        key: Option<Box<TokenSecretKey>>,
    },
    /// Takes one step of an import from Consul.
    Import(ImportStep),
    /// Records the roots in the ClusterTrustBundle of an auth method's signer.
    RecordPodBundle(PodBundle),
    /// Revokes leaves. A secondary revokes its own leaves with this command, and forwards the revocations later.
    RevokeLeaves(Vec<Revocation>),
    /// Revokes the keys of the removed datacenters with this name. `includes_member` first removes the current one.
    RevokeDatacenter {
        name: Name,
        includes_member: bool,
        reason: String,
    },
    /// Dismisses the warnings about a root or a removed datacenter.
    Dismiss(Dismissal),
    /// Creates the token of a login, and stores the attributes with which the binding rules are evaluated again.
    RecordLogin(Box<NewLogin>),
    /// Extends login tokens with the grants that the binding rules gave them at the revision `evaluated`.
    ExtendLogins {
        evaluated: Revision,
        admitted: Vec<(AccessorId, BTreeSet<LoginGrant>)>,
    },
    /// Lets a recovered datacenter serve clients although another datacenter has not connected in time.
    EndHandbackHold,
    /// Records where the key of a root is, after a takeover had lost it.
    RestoreRootKey {
        root: KeyId,
        key: RootKeyLocation,
    },
    /// Records a secondary's report of its Linkerd and Istio certificates.
    AnnounceProxies(Box<ProxyAnnouncement>),
    /// Records the roots that an operator has confirmed as trusted by a mesh.
    ConfirmMesh(MeshConfirmation),
    Crl(CrlCommand),
    CreateAgentTokenForNode(AgentToken, Arc<ProvenNode>),
    /// Like [`Self::RecordNamedIssuance`], with a common name.
    RecordLeaf(Issuance, BTreeSet<LeafName>),
    /// Like [`Self::PutServiceNames`], with a common name.
    AssignNames(NameAssignment),
    Acme(AcmeCommand),
    Party(PartyCommand),
    /// Like [`Self::Promote`] without a root key, but the rotation that replaces the root pauses before activation.
    PromotePaused,
    /// Like [`Self::RecordLeaf`], for a leaf that a node's agent serves to a pod. Releases the pod's earlier leaves for
    /// the same identity.
    RecordPodLeaf(Issuance, BTreeSet<LeafName>, Arc<ServedPod>),
    /// Deletes the login tokens of programs that have exited, and stops counting their leaves as in use. The leaves
    /// stay valid.
    Release {
        logins: Vec<AccessorId>,
        leaves: Vec<Serial>,
    },
    LimitPromotion(PromotionLimit),
    /// Replaces [`Self::PutExternalProvider`] for an operator's writes from feature level 5.
    WriteProvider(Box<ProviderWrite>),
    /// Replaces an issuer of any datacenter, and has its leaves renewed early.
    DrainIssuer(IssuerReference),
    /// Has verifiers reject the leaves of an issuer whose key is not compromised.
    WithdrawIssuer(IssuerReference),
    /// Like [`Self::RevokeLeaves`], within the share of the secondary that has forwarded the revocations.
    RevokeForwardedLeaves(Name, Vec<Revocation>),
    Switchover(Box<SwitchoverCommand>),
    /// Like [`Self::AssignNames`], but changes only the names under the DNS suffixes of the service's namespace.
    AssignDelegatedNames(NameAssignment),
    /// Like [`Self::SetCaConfig`] without a rotation, and also sets `DefaultLeafTTL`.
    SetCaSettings(Box<CaSettings>),
    /// Changes the instances of several nodes, and marks those nodes as connected.
    UpdateInstances(Vec<NodeUpdate>),
    /// Records the connectivity of catalog nodes, and deletes the expired ones.
    UpdateNodes(Vec<NodeChange>),
    /// Like [`Self::RemoveAgent`], but keeps the instances as disconnected, because workloads can outlive their agent.
    /// A pod agent's instances are deleted.
    RetireAgent {
        node: Name,
        /// The revision of the agent's record, for compare-and-set.
        expected: Revision,
    },
    /// Creates or replaces a prepared query.
    PutQuery {
        id: QueryId,
        name: Option<Name>,
        target: QueryTarget,
        /// The revision of the query, for compare-and-set. Zero creates it.
        based_on: Revision,
    },
    /// Deletes a prepared query, if it exists.
    DeleteQuery {
        id: QueryId,
        /// The revision of the query, because the permission to delete it depends on its name.
        based_on: Revision,
    },
    /// Like [`Self::CreateAgentToken`], but restricts the joining agent to one pod.
    CreateAgentTokenForPod(AgentToken, Arc<ProvenPod>),
    /// Like [`Self::RecordLogin`], but the token is deleted together with the named pod agent.
    RecordPodLogin(Box<NewLogin>, Name),
    /// Like [`Self::RequestRemoval`], and records that the server's disk may still exist.
    RemoveLostServer {
        node: NodeId,
    },
    Recovery(Box<RecoveryCommand>),
    /// Like [`Self::WithdrawIssuer`], but the audit log records that the operator has skipped the waits.
    ForceIssuerWithdrawal(IssuerReference),
    Person(Box<PersonCommand>),
    /// Records that the ports of transparent pods have received connections.
    NotePortFlows(Vec<PortObservation>),
    /// Like [`Self::PutQuery`], for a query with a filter, a template, `NearestN` or `Near`.
    PutExtendedQuery(Box<QueryWrite>),
    /// Records the other datacenters in the order of their round-trip times.
    OrderDatacenters(Vec<Name>),
    ChangeAgentSettings(Box<SettingsChange>),
    /// Sets feature level 7, although a server does not support it or a switchover has frozen the writes. A server with
    /// an older release exits instead of applying this command.
    ForceFeatureLevel,
    /// Records that a limit has dropped observed traffic.
    NoteDroppedTraffic(Vec<TrafficScope>),
}
