//! Feature levels, which limit what the Raft log, snapshots and messages between servers may contain. A server writes
//! nothing above its datacenter's level. Only `carrack upgrade finish` raises the level, and until then any server can
//! be downgraded to the previous release.

// Everything new that is stored or sent needs a level here:
// - Released types never change. Add a new command, record or nested variant at the END of its enum, because bincode
//   encodes variants by index. A new field needs a new type.
// - Levels 1 to 6 are released and frozen. Give each new feature a constant that equals `SEVENTH`.
// - The behavior of `State::apply` is part of a level too, because every server, including older releases, must reach
//   the same result. Gate any new behavior of an existing command, and any new record written next to an existing one,
//   on `cluster.supports(LEVEL)` permanently.
// - Before a task proposes a new command, it must check `state.cluster().supports(LEVEL)`, and keep the old behavior
//   until that is true.

mod nested;
pub mod readers;

use crate::{
    access::login::OIDC,
    command::Command,
    id::FeatureLevel,
    outcome::{Outcome, Rejection, WatchKey},
    state::StateRecord,
};

/// Feature level 1: the data formats and state machine behavior as of commit 980312d.
pub const FIRST: FeatureLevel = FeatureLevel(1);

/// Feature level 2: the data formats and state machine behavior as of commit 1419eaf.
const SECOND: FeatureLevel = FeatureLevel(2);
/// The feature level from which Raft messages are encoded in protobuf, so that fields can be added to them.
pub const PROTOBUF_MESSAGES: FeatureLevel = SECOND;
/// The feature level from which the levels of other datacenters and of agents are recorded.
pub const READERS: FeatureLevel = SECOND;
/// The feature level from which cluster time is compared with the servers' clocks. Leaves are dated by those clocks,
/// and a majority of servers can set cluster time back.
pub const CLOCKS: FeatureLevel = SECOND;
/// The feature level from which permissions and intentions are evaluated as in Consul: rules can restrict
/// `global-management`, the anonymous token can have policies, and destinations are case-insensitive.
pub const PERMISSIONS: FeatureLevel = SECOND;
/// The feature level from which the last rolled-back rotation is recorded, a rollback can be abandoned, and a revoked
/// leaf no longer counts as in use.
pub const ROTATIONS: FeatureLevel = SECOND;
/// The feature level from which no client can fill a table: unused one-time tokens can be deleted, and each token has a
/// quota of unexpired leaves.
pub const QUOTAS: FeatureLevel = SECOND;
/// The feature level from which the server CA's root can be replaced.
pub const SERVER_CA: FeatureLevel = SECOND;
/// The feature level from which the response to a compromised server is persisted, so that a new leader can finish it.
pub const COMPROMISE: FeatureLevel = SECOND;
/// The feature level from which ACL tokens can have roles.
pub const ROLES: FeatureLevel = SECOND;
/// The feature level from which the CA configuration is also stored in the form in which it was submitted.
pub const WRITTEN_CONFIG: FeatureLevel = SECOND;
/// The feature level from which the sources of a `service-intentions` config entry keep their submitted order.
pub const SOURCE_ORDER: FeatureLevel = SECOND;
/// The feature level from which workloads can log in with auth methods.
pub const LOGINS: FeatureLevel = SECOND;
/// The feature level from which the ACL token that created each server's join token is recorded.
pub const JOIN_TOKEN_CREATORS: FeatureLevel = SECOND;
/// The feature level from which namespaces other than `default` can be created.
pub const NAMESPACES: FeatureLevel = SECOND;
/// The feature level from which Linkerd and Istio proxies can obtain certificates.
pub const PROXIES: FeatureLevel = SECOND;
/// The feature level from which services can have DNS names.
pub const SERVICE_NAMES: FeatureLevel = SECOND;
/// The feature level from which external CA providers can hold root keys.
pub const EXTERNAL_ROOTS: FeatureLevel = SECOND;
/// The feature level from which servers sign JWT-SVIDs and store the trust bundles of federated trust domains.
pub const TRUST: FeatureLevel = SECOND;
/// The feature level from which root certificates may have key identifiers of any length and a serial number of zero,
/// as Consul's roots do.
pub const KEY_IDENTIFIERS: FeatureLevel = SECOND;
/// The feature level from which observed service-to-service traffic is recorded.
pub const FLOWS: FeatureLevel = SECOND;
/// The feature level from which a primary that was restored from a backup records the later root activations that
/// secondaries report, and numbers its next activation above them.
pub const FORGOTTEN_ACTIVATIONS: FeatureLevel = SECOND;

/// Feature level 3: the data formats and state machine behavior as of commit d40470c9.
const THIRD: FeatureLevel = FeatureLevel(3);
/// The feature level from which deleting a namespace also deletes the binding rules that name it and its observed
/// traffic.
pub const NAMESPACE_CLEANUP: FeatureLevel = THIRD;
/// The feature level from which the state records the revision at which the level was raised.
pub const UPGRADE_REVISIONS: FeatureLevel = THIRD;
/// The feature level from which every server decodes the escapes in login selectors. A backslash in a selector written
/// at this level is therefore known to be an escape.
pub const SELECTOR_ESCAPES: FeatureLevel = THIRD;
/// The feature level from which the servers and datacenters that federated trust domains poll are recorded, and an
/// operator can skip a rotation's wait for those trust domains.
pub const PARTNER_WAIT: FeatureLevel = THIRD;
/// The feature level from which the state machine rejects new JWT keys from a compromised server.
pub const COMPROMISED_JWT_KEYS: FeatureLevel = THIRD;
/// The feature level from which the keys of revoked and tainted roots are recorded permanently and cannot be used
/// again.
pub const BANNED_ROOT_KEYS: FeatureLevel = THIRD;
/// The feature level from which an expired server CA can be replaced right after a jump in cluster time.
pub const EXPIRED_SERVER_CA: FeatureLevel = THIRD;
/// The feature level from which the source of an intention can be an identity of a federated trust domain.
pub const FOREIGN_SOURCES: FeatureLevel = THIRD;
/// The feature level from which a backup can be restored into a running datacenter.
pub const BACKUPS: FeatureLevel = THIRD;
/// The feature level from which a datacenter can have several recovery recipients and replace them. Kubernetes reviewer
/// tokens are sealed to them too.
pub const RECOVERY_RECIPIENTS: FeatureLevel = THIRD;
/// The feature level from which a datacenter has a succession key, and can be recovered, promoted and reattached.
pub const TAKEOVER: FeatureLevel = THIRD;
/// The feature level from which an imported or restored root stays in the trust bundle for one `LeafCertTTL` after it
/// is retired.
pub const UNLOGGED_ROOTS: FeatureLevel = THIRD;
/// The feature level from which servers can join with a shared secret.
pub const JOIN_SECRETS: FeatureLevel = THIRD;
/// The feature level from which a server's CSR can request additional DNS names and IP addresses.
pub const SERVER_NAMES: FeatureLevel = THIRD;
/// The feature level from which Raft entries carry the origin of their commands, login tokens keep their verified
/// identity, and policies can have an `audit` rule.
pub const AUDIT: FeatureLevel = THIRD;
/// The feature level from which ACL objects have annotations, and token secrets can be stored encrypted.
pub const ANNOTATIONS: FeatureLevel = THIRD;
/// The feature level from which the policy `builtin/global-read-only` exists.
pub const READ_ONLY_POLICY: FeatureLevel = THIRD;
/// The feature level from which a datacenter can import from Consul.
pub const IMPORT: FeatureLevel = THIRD;
/// The feature level from which an auth method can sign PodCertificateRequests.
pub const POD_CERTIFICATES: FeatureLevel = THIRD;
/// The feature level from which roots and issuers can have ML-DSA keys, and federated bundles have room for them.
pub const POST_QUANTUM: FeatureLevel = THIRD;

/// Feature level 4: the data formats and state machine behavior as of commit 65ee528a.
const FOURTH: FeatureLevel = FeatureLevel(4);
/// The feature level from which cross-signatures and removed datacenters are recorded, so that a revocation covers
/// every root through which the revoked key is trusted.
pub const EXPOSURE: FeatureLevel = FOURTH;
/// The feature level from which a secondary can revoke its own leaves, and one command can revoke many leaves.
pub const LEAF_REVOCATIONS: FeatureLevel = FOURTH;
/// The feature level from which the binding rules are evaluated again before a login token is extended.
pub const LOGIN_ATTRIBUTES: FeatureLevel = FOURTH;
/// The feature level from which a restarted server queries its peers for the agents that have the latest trust bundle.
pub const AGENT_BUNDLE_QUERIES: FeatureLevel = FOURTH;
/// The feature level from which the primary forwards a token's digest instead of its secret, and every datacenter knows
/// the revoked servers of the others.
pub const TOKEN_DIGESTS: FeatureLevel = FOURTH;
/// The feature level from which an audit record has the namespace and creation index of its token, and the records of
/// operators are archived.
pub const AUDIT_ACTORS: FeatureLevel = FOURTH;
/// The feature level from which each namespace has a share of the tables, and its defaults never grant management.
pub const NAMESPACE_LIMITS: FeatureLevel = FOURTH;
/// The feature level from which deleted tokens, revoked keys and lost log entries have replicated tombstones.
pub const TOMBSTONES: FeatureLevel = FOURTH;
/// The feature level from which a recovered datacenter waits for its peers, lost servers are remembered after a
/// takeover, and a lost root key can be supplied later.
pub const TAKEOVER_REPAIRS: FeatureLevel = FOURTH;
/// The feature level from which the primary records what Linkerd and Istio proxies trust, and a proxy's certificate is
/// held by its pod.
pub const MESH_TRUST: FeatureLevel = FOURTH;
/// The feature level from which a retired root is pruned although revoked leaves under it have not expired.
pub const PRUNING_AFTER_REVOCATION: FeatureLevel = FOURTH;
/// The feature level from which roots and issuers have CRLs, and verifiers can subscribe to them.
pub const CRLS: FeatureLevel = FOURTH;
/// The feature level from which a server encrypts its existing private keys, which an older release cannot read.
pub const KEY_ENCRYPTION: FeatureLevel = FOURTH;
/// The feature level from which an agent's own certificate can have the loopback names.
pub const AGENT_HTTPS: FeatureLevel = FOURTH;
/// The feature level from which an agent's Kubernetes node is recorded, and its socket can identify pods and systemd
/// units.
pub const SOCKET_WORKLOADS: FeatureLevel = FOURTH;
/// The feature level from which a service can have a common name.
pub const COMMON_NAMES: FeatureLevel = FOURTH;
/// The feature level from which servers serve ACME.
pub const ACME: FeatureLevel = FOURTH;

/// Feature level 5: the data formats and state machine behavior as of commit 7436bc23.
const FIFTH: FeatureLevel = FeatureLevel(5);
/// A former primary no longer extends or deletes the global tokens that its auth methods created.
pub const FORMER_PRIMARY_LOGINS: FeatureLevel = FIFTH;
/// A promoted secondary resumes the lost primary's unfinished responses to compromised servers.
pub const RESUMED_RESPONSES: FeatureLevel = FIFTH;
/// The state records which roots each agent and program has loaded, and whether it is connected.
pub const LOADED_TRUST: FeatureLevel = FIFTH;
/// Each heartbeat to an agent has the servers' time.
pub const HEARTBEAT_TIME: FeatureLevel = FIFTH;
/// An issuer that is not compromised can be withdrawn, and a root's CRL lists its revoked and withdrawn issuers.
pub const WITHDRAWN_ISSUERS: FeatureLevel = FIFTH;
/// No datacenter, token or login identity can fill the tables of revocations, CRL subscribers, logins or JWT-SVID keys.
pub const TENANT_SHARES: FeatureLevel = FIFTH;
/// Verifiers also receive the issuers' certificates while a revoked root is still cross-signed.
pub const REVOKED_ROOT_ISSUERS: FeatureLevel = FIFTH;
/// The datacenter that issued a leaf extends a received revocation that would expire before the leaf.
pub const EXTENDED_REVOCATIONS: FeatureLevel = FIFTH;
/// A promotion can pause the rotation that replaces a lost root key, and a handback preserves that pause.
pub const PAUSED_PROMOTION: FeatureLevel = FIFTH;
/// The primary can forbid a secondary's promotion, and records which secondaries have replaced an exposed server CA.
pub const PROMOTION_LIMITS: FeatureLevel = FIFTH;
/// The state records when the credentials of a CA provider were replaced.
pub const PROVIDER_CREDENTIALS: FeatureLevel = FIFTH;
/// A leaving agent logs out, and a leaf is no longer in use once its agent has left or its pod has terminated.
pub const RELEASED_LEAVES: FeatureLevel = FIFTH;
/// Secondaries replicate the rotation schedule and the meshes' confirmed anchors, and keep them in a promotion.
pub const ROTATION_SETTINGS: FeatureLevel = FIFTH;
/// A running primary can transfer its role to a secondary.
pub const SWITCHOVER: FeatureLevel = FIFTH;
/// A server reports an exposed wrapping key to the other servers.
pub const KEY_EXPOSURE_REPORTS: FeatureLevel = FIFTH;
/// A service can have wildcards, IP addresses and a lifetime, and a namespace can have DNS suffixes.
pub const EXTENDED_NAMES: FeatureLevel = FIFTH;
/// The CA has a `DefaultLeafTTL`, and remembers when the leaves from before a reduction of `LeafCertTTL` expire.
pub const LEAF_LIFETIMES: FeatureLevel = FIFTH;
/// ACME records can have extensions, each key type has its own slot, and only the generated form of a slot is ACME's.
pub const ACME_EXTENSIONS: FeatureLevel = FIFTH;
/// Agents can register service instances in the catalog, and operators can store prepared queries.
pub const CATALOG: FeatureLevel = FIFTH;
/// An agent can be restricted to one Kubernetes pod, and is removed with its tokens when that pod terminates.
pub const POD_AGENTS: FeatureLevel = FIFTH;
/// An auth method can have the type `oidc`. An older server would treat it as `jwt`.
pub const OIDC_SIGN_IN: FeatureLevel = FIFTH;
/// Agents can receive only the changes to the CRLs and to the revoked leaves.
pub const LIST_DELTAS: FeatureLevel = FIFTH;

/// Feature level 6: the data formats and state machine behavior as of commit 68f42e40.
const SIXTH: FeatureLevel = FeatureLevel(6);
/// The state records which provider credentials come from a former primary, and which servers were lost with a quorum.
pub const CREDENTIAL_HOLDERS: FeatureLevel = SIXTH;
/// A history orders the primaries, a declared rollback opens a handback, and lost changes are listed. Servers complete
/// or undo an interrupted switchover.
pub const PRIMARY_HISTORY: FeatureLevel = SIXTH;
/// An operator can declare that a party's host is destroyed, so that its certificates no longer count as in use.
pub const GONE_HOSTS: FeatureLevel = SIXTH;
/// The state records the issuers that each party's programs present, the token that sent a program's report, and the
/// latest withdrawals of trust. Datacenters report their lagging parties to each other.
pub const PARTY_DETAILS: FeatureLevel = SIXTH;
/// The audit log records whether a revocation or a withdrawal was forced, and the destroyed hosts that it cut off.
pub const AUDITED_FORCE: FeatureLevel = SIXTH;
/// Tokens and audit records name the person from whom they descend, and a person can be offboarded.
pub const TOKEN_CREATORS: FeatureLevel = SIXTH;
/// An `oidc` auth method can have `OIDCPrompt`, `OIDCMaxAge` and an application ID, and its device flow uses PKCE.
pub const OIDC_OPTIONS: FeatureLevel = SIXTH;
/// Servers share the results of sign-ins, and datacenters report their global and stranded auth methods.
pub const AUTH_METHOD_REPORTS: FeatureLevel = SIXTH;
/// The catalog stores the output of failing checks, and the reason why a service has lost its last instance.
pub const CATALOG_DETAILS: FeatureLevel = SIXTH;
/// The slot and the ID of a program without an agent include the ID of its host, and a program can be renamed.
pub const HOST_IDS: FeatureLevel = SIXTH;
/// Servers watch Pods and Services, and report to each pod agent whether its pod is ready and selected.
pub const POD_STATES: FeatureLevel = SIXTH;
/// The destination of an intention can be one port of a service.
pub const PORT_INTENTIONS: FeatureLevel = SIXTH;
/// Servers resolve addresses for transparent pods, and record the connections to their ports.
pub const TRANSPARENT_PODS: FeatureLevel = SIXTH;
/// A prepared query can have a filter, a template, `NearestN` and `Near`, and the leader orders the other datacenters.
pub const EXTENDED_QUERIES: FeatureLevel = SIXTH;
/// The catalog distinguishes gRPC checks from HTTP checks.
pub const GRPC_CHECKS: FeatureLevel = SIXTH;
/// The servers distribute settings to the agents, and the agents report the values that they use.
pub const AGENT_SETTINGS: FeatureLevel = SIXTH;
/// An agent stores the files that define a registration, more options of checks, and the maintenance of its node.
pub const SERVICE_DEFINITIONS: FeatureLevel = SIXTH;

/// Feature level 7: the changes to data formats and state machine behavior after commit 68f42e40.
const SEVENTH: FeatureLevel = FeatureLevel(7);

impl FeatureLevel {
    /// The level of the previous release. This build serves no datacenter and no peer below it.
    pub const OLDEST: Self = SIXTH;
    /// The highest level that this build supports.
    pub const SUPPORTED: Self = SEVENTH;
}

/// The variants that were added after [`FIRST`] to enums nested in commands and records, and to `Outcome`. The levels
/// of the commands and records themselves are in the `match` expressions below.
const LATER_VARIANTS: VariantLevels = &[
    ("AcmeCommand", "Extend", ACME_EXTENSIONS),
    ("AcmeRecord", "Extension", ACME_EXTENSIONS),
    ("Actor", "PersonLogin", TOKEN_CREATORS),
    ("Actor", "PersonToken", TOKEN_CREATORS),
    ("Actor", "ResolvedToken", AUDIT_ACTORS),
    ("Change", "CaAndSettings", ROTATION_SETTINGS),
    ("Change", "DatacentersAndLimits", PROMOTION_LIMITS),
    ("Change", "DatacentersAndSuccession", PRIMARY_HISTORY),
    ("Change", "PoliciesAndNames", COMMON_NAMES),
    ("Change", "PoliciesAndRoles", ROLES),
    ("Change", "RevocationsAndTombstones", TOMBSTONES),
    ("Change", "TokensAndCreators", TOKEN_CREATORS),
    ("Change", "Withdrawals", EXPOSURE),
    ("CheckKind", "Grpc", GRPC_CHECKS),
    ("CrlCommand", "SubscribeWithToken", TENANT_SHARES),
    ("CrlStateRecord", "SubscriberToken", TENANT_SHARES),
    ("Dismissal", "ProviderCredentials", PROVIDER_CREDENTIALS),
    ("Grant", "Server", PROXIES),
    ("Grant", "ServiceAccount", POD_CERTIFICATES),
    ("HandbackPart", "CrossSignatures", EXPOSURE),
    ("HandbackPart", "ForbiddenPromotions", PRIMARY_HISTORY),
    ("HandbackPart", "History", PRIMARY_HISTORY),
    ("HandbackPart", "RemovedDatacenter", EXPOSURE),
    ("HandbackPart", "RevokedServers", EXPOSURE),
    ("HandbackPart", "Tombstones", TOMBSTONES),
    ("InstanceChange", "SetOutputs", CATALOG_DETAILS),
    ("Keeper", "Pod", POD_CERTIFICATES),
    ("KeyKind", "MlDsa44", POST_QUANTUM),
    ("KeyKind", "MlDsa65", POST_QUANTUM),
    ("KeyKind", "MlDsa87", POST_QUANTUM),
    ("Outcome", "InstancesUpdated", CATALOG),
    ("Party", "Account", PROXIES),
    ("Party", "AllOf", NAMESPACES),
    ("Party", "Everywhere", NAMESPACES),
    ("Party", "Foreign", FOREIGN_SOURCES),
    ("Party", "Port", PORT_INTENTIONS),
    ("PartyCommand", "DismissGone", GONE_HOSTS),
    ("PartyCommand", "RenameProgram", HOST_IDS),
    ("PartyCommand", "ReportIssuers", PARTY_DETAILS),
    ("Resource", "Audit", AUDIT),
    ("Probe", "Grpc", SERVICE_DEFINITIONS),
    ("Resource", "Namespace", NAMESPACES),
    ("RestoreChange", "AssignNames", COMMON_NAMES),
    ("RestoreChange", "DeleteQuery", CATALOG),
    ("RestoreChange", "PutExtendedQuery", EXTENDED_QUERIES),
    ("RestoreChange", "PutQuery", CATALOG),
    ("RotationCause", "FollowsProvider", EXTERNAL_ROOTS),
    ("RotationCause", "LostKey", TAKEOVER),
    ("RotationCause", "NotYetValid", CLOCKS),
    ("RotationCause", "SignedRevokedRoot", EXPOSURE),
    ("RotationControl", "SkipPartnerWait", PARTNER_WAIT),
    ("Scope", "In", NAMESPACES),
    ("SpiffePath", "Account", PROXIES),
    ("WatchKey", "AgentSettings", AGENT_SETTINGS),
    ("WatchKey", "Catalog", CATALOG),
    ("WatchKey", "CrlReports", CRLS),
    ("WatchKey", "CrlSubscribers", CRLS),
    ("WatchKey", "Crls", CRLS),
    ("WatchKey", "DatacenterOrder", EXTENDED_QUERIES),
    ("WatchKey", "DueLogins", LOGIN_ATTRIBUTES),
    ("WatchKey", "FeatureLevel", UPGRADE_REVISIONS),
    ("WatchKey", "FederatedBundles", TRUST),
    ("WatchKey", "Flows", FLOWS),
    ("WatchKey", "JwtKeys", TRUST),
    ("WatchKey", "Queries", CATALOG),
    ("WatchKey", "Service", CATALOG),
    ("WatchKey", "ServiceNames", SERVICE_NAMES),
    ("WatchKey", "ServicesGone", CATALOG),
    ("WatchKey", "Tombstones", TOMBSTONES),
    ("Withdrawn", "DrainedIssuer", WITHDRAWN_ISSUERS),
    ("Withdrawn", "Issuer", WITHDRAWN_ISSUERS),
    ("Withdrawn", "Person", TOKEN_CREATORS),
];

/// The variants that were added to `Rejection` after [`FIRST`]. Rejections are sent to peers but never stored.
const LATER_REFUSALS: VariantLevels = &[
    ("Rejection", "LevelTooLow", SECOND),
    ("Rejection", "ReadersTooOld", SECOND),
    ("Rejection", "WritesFrozen", SWITCHOVER),
];

/// A table of the feature level that introduced each enum variant: (enum name, variant name, feature level).
type VariantLevels = &'static [(&'static str, &'static str, FeatureLevel)];

impl Command {
    /// Returns the feature level that a datacenter needs before this command may be written to the log.
    pub fn level(&self) -> FeatureLevel {
        self.since().max(nested::level(self))
    }

    /// Returns the feature level that introduced this command variant.
    fn since(&self) -> FeatureLevel {
        match self {
            Self::Bootstrap(_)
            | Self::RaiseFeatureLevel { .. }
            | Self::CreateJoinToken(_)
            | Self::AdmitServer(_)
            | Self::AnnounceServer { .. }
            | Self::RequestServerCertificate { .. }
            | Self::RecordServerCertificate { .. }
            | Self::RequestRemoval { .. }
            | Self::RemoveServer { .. }
            | Self::PublishRoot { .. }
            | Self::ActivateRoot { .. }
            | Self::ResealRoot { .. }
            | Self::RequestIssuer(_)
            | Self::RecordIssuer(_)
            | Self::RecordIssuance(_)
            | Self::SetHalt { .. }
            | Self::SetCaConfig { .. }
            | Self::BootstrapAcl { .. }
            | Self::PutToken { .. }
            | Self::DeleteToken { .. }
            | Self::PutPolicy { .. }
            | Self::DeletePolicy { .. }
            | Self::BootstrapSecondary { .. }
            | Self::CreateFederationToken(_)
            | Self::AdmitDatacenter(_)
            | Self::AnnounceDatacenter(_)
            | Self::RemoveDatacenter { .. }
            | Self::RecordRemoteIssuer(_)
            | Self::ReplicateFromPrimary(_)
            | Self::AnnounceServersOf { .. }
            | Self::CreateAgentToken(_)
            | Self::AdmitAgent { .. }
            | Self::RemoveAgent { .. }
            | Self::PutIntention { .. }
            | Self::DeleteIntention { .. }
            | Self::PutServiceIntentions { .. }
            | Self::DeleteServiceIntentions { .. }
            | Self::RevokeLeaf { .. }
            | Self::AcknowledgeBundle { .. }
            | Self::RevokeIssuer { .. }
            | Self::StartRotation(_)
            | Self::PublishRotationRoot { .. }
            | Self::CrossSignRoot { .. }
            | Self::ControlRotation { .. }
            | Self::RollBack { .. }
            | Self::FinishRotation { .. }
            | Self::PruneRoot { .. }
            | Self::TaintRoot { .. }
            | Self::RevokeRoot { .. }
            | Self::FollowActivation { .. }
            | Self::SetRotationPeriod { .. }
            | Self::AnnounceProgress { .. } => FIRST,
            Self::AnnounceReader { .. } => READERS,
            Self::RecordClocks { .. } | Self::SetTimeBack { .. } => CLOCKS,
            Self::DeleteUnusedToken { .. } => QUOTAS,
            Self::ReplaceServerRoot { .. } | Self::PruneServerRoot { .. } => SERVER_CA,
            Self::ReportCompromise { .. } | Self::CloseCompromise { .. } => COMPROMISE,
            Self::CreateJoinTokenBy { .. } => JOIN_TOKEN_CREATORS,
            Self::PutRole { .. } | Self::DeleteRole { .. } => ROLES,
            Self::DescribeCaConfig { .. } => WRITTEN_CONFIG,
            Self::PutAuthMethod { method, .. } if method.kind == OIDC => OIDC_SIGN_IN,
            Self::PutAuthMethod { .. }
            | Self::DeleteAuthMethod { .. }
            | Self::PutBindingRule { .. }
            | Self::DeleteBindingRule { .. } => LOGINS,
            Self::RecordNamedIssuance { .. } | Self::PutServiceNames { .. } => SERVICE_NAMES,
            Self::PutExternalProvider { .. } | Self::PutRequestedRoot { .. } | Self::DeleteRequestedRoot { .. } => {
                EXTERNAL_ROOTS
            }
            Self::PublishJwtKey(_)
            | Self::ConfirmJwtKey { .. }
            | Self::DeleteJwtKey { .. }
            | Self::PutFederatedBundle { .. }
            | Self::DeleteFederatedBundle { .. } => TRUST,
            Self::NoteFlows(_) => FLOWS,
            Self::AnnounceRefreshHint { .. } => PARTNER_WAIT,
            Self::StageRestore(_) | Self::CommitRestore { .. } => BACKUPS,
            Self::SetRecoveryRecipients { .. } => RECOVERY_RECIPIENTS,
            Self::SetSuccessionKey(_)
            | Self::Promote { .. }
            | Self::Reattach { .. }
            | Self::ReattachDatacenter(_)
            | Self::MergeHandback { .. }
            | Self::Supersede { .. }
            | Self::DismissLostServers => TAKEOVER,
            Self::ActivateJoinSecret { .. } | Self::DisableJoinSecret | Self::AdmitServerWithSecret(_) => JOIN_SECRETS,
            Self::PutLoginToken { .. } => AUDIT,
            Self::PutAnnotated { .. } | Self::SetTokenSecretKey { .. } => ANNOTATIONS,
            Self::Import(_) => IMPORT,
            Self::RecordPodBundle(_) => POD_CERTIFICATES,
            Self::AssignDelegatedNames(_) => EXTENDED_NAMES,
            Self::SetCaSettings(_) => LEAF_LIFETIMES,
            Self::PromotePaused => PAUSED_PROMOTION,
            Self::Switchover(_) => SWITCHOVER,
            Self::Recovery(_) => PRIMARY_HISTORY,
            Self::LimitPromotion(_) => PROMOTION_LIMITS,
            Self::WriteProvider(_) => PROVIDER_CREDENTIALS,
            Self::RecordPodLeaf(..) | Self::Release { .. } => RELEASED_LEAVES,
            Self::DrainIssuer(_) | Self::WithdrawIssuer(_) => WITHDRAWN_ISSUERS,
            Self::RevokeForwardedLeaves(..) => TENANT_SHARES,
            Self::RevokeLeaves(_) => LEAF_REVOCATIONS,
            Self::RevokeDatacenter { .. } | Self::Dismiss(_) => EXPOSURE,
            Self::RecordLogin(_) | Self::ExtendLogins { .. } => LOGIN_ATTRIBUTES,
            Self::EndHandbackHold | Self::RestoreRootKey { .. } => TAKEOVER_REPAIRS,
            Self::AnnounceProxies(_) | Self::ConfirmMesh(_) => MESH_TRUST,
            Self::Crl(_) => CRLS,
            Self::CreateAgentTokenForNode(..) => SOCKET_WORKLOADS,
            Self::RecordLeaf(..) | Self::AssignNames(_) => COMMON_NAMES,
            Self::Acme(_) => ACME,
            Self::Party(_) => LOADED_TRUST,
            Self::UpdateInstances(_)
            | Self::UpdateNodes(_)
            | Self::RetireAgent { .. }
            | Self::PutQuery { .. }
            | Self::DeleteQuery { .. } => CATALOG,
            Self::CreateAgentTokenForPod(..) | Self::RecordPodLogin(..) => POD_AGENTS,
            Self::RemoveLostServer { .. } => CREDENTIAL_HOLDERS,
            Self::ForceIssuerWithdrawal(_) => AUDITED_FORCE,
            Self::Person(_) => TOKEN_CREATORS,
            Self::NotePortFlows(_) => TRANSPARENT_PODS,
            Self::PutExtendedQuery(_) | Self::OrderDatacenters(_) => EXTENDED_QUERIES,
            Self::ChangeAgentSettings(_) => AGENT_SETTINGS,
        }
    }
}

impl StateRecord {
    /// Returns the feature level that a datacenter needs before its snapshots may contain this record.
    pub fn level(&self) -> FeatureLevel {
        self.since().max(nested::level(self))
    }

    /// Returns the feature level that introduced this record variant.
    fn since(&self) -> FeatureLevel {
        match self {
            Self::Issuance(record) if record.is_released() => RELEASED_LEAVES,
            Self::Head(_)
            | Self::Cluster(_)
            | Self::Member(_)
            | Self::RemovedMember(_)
            | Self::JoinToken(_)
            | Self::Root(..)
            | Self::Issuer(_)
            | Self::IssuerRequest(_)
            | Self::Issuance(_)
            | Self::Token(_)
            | Self::Policy(_)
            | Self::Modified(..)
            | Self::Primary(_)
            | Self::Datacenter(_)
            | Self::FederationToken(_)
            | Self::RemoteIssuer(_)
            | Self::ReplicationProgress(..)
            | Self::Changed(..)
            | Self::Forgotten(..)
            | Self::ServersOf(..)
            | Self::HiddenToken(_)
            | Self::Agent(_)
            | Self::AgentToken(_)
            | Self::Intention(_)
            | Self::Revocation(_)
            | Self::Acknowledgement(_)
            | Self::RevokedIssuer(_)
            | Self::Rotation(_)
            | Self::LastRotation(_)
            | Self::Fence(_)
            | Self::TaintedRoot(_)
            | Self::RotationProgress(..)
            | Self::PendingActivation(_)
            | Self::PrimaryHalted(_)
            | Self::RotationPeriod(_) => FIRST,
            Self::Reader(..) => READERS,
            Self::Clock(_) => CLOCKS,
            Self::RolledBack(_) => ROTATIONS,
            Self::CompromisedServer(_) | Self::RemovedBy(..) => COMPROMISE,
            Self::JoinTokenBy(..) | Self::AdmittedBy(..) => JOIN_TOKEN_CREATORS,
            Self::Role(_) => ROLES,
            Self::WrittenCaConfig(_) => WRITTEN_CONFIG,
            Self::SourceOrder(..) => SOURCE_ORDER,
            Self::AuthMethod(method) if method.kind == OIDC => OIDC_SIGN_IN,
            Self::AuthMethod(_) | Self::BindingRule(_) => LOGINS,
            Self::NamesOfIssuance(..) | Self::ServiceNames(_) => SERVICE_NAMES,
            Self::ExternalProvider(_) | Self::RequestedRoot(_) => EXTERNAL_ROOTS,
            Self::JwtKey(_) | Self::FederatedBundle(_) | Self::BundleVersion(_) => TRUST,
            Self::Flow(_) => FLOWS,
            Self::PartnerPolling(_) => PARTNER_WAIT,
            Self::BannedRootKey(_) => BANNED_ROOT_KEYS,
            Self::FormerServerRoot(_) | Self::StagedChunk(_) => BACKUPS,
            Self::SuccessionKey(_)
            | Self::Takeover(_)
            | Self::AwaitedHandback(_)
            | Self::FormerPosition(_)
            | Self::SupersededBy(_) => TAKEOVER,
            Self::UnloggedRoot(_) => UNLOGGED_ROOTS,
            Self::JoinSecrets(_) => JOIN_SECRETS,
            Self::LoginSubject(..) => AUDIT,
            Self::Annotations(..) | Self::TokenSecretKey(_) => ANNOTATIONS,
            Self::Migration(_) | Self::Imported(..) => IMPORT,
            Self::PodBundle(..) => POD_CERTIFICATES,
            Self::CrossSignature(_)
            | Self::RootWarning(..)
            | Self::RemovedDatacenter(_)
            | Self::RevokedServer(_)
            | Self::ReplicatedIssuer(..) => EXPOSURE,
            Self::ChargedRevocation(..) => TENANT_SHARES,
            Self::UnforwardedRevocation(_) => LEAF_REVOCATIONS,
            Self::Login(..) | Self::DueLogin(_) => LOGIN_ATTRIBUTES,
            Self::LeafLifetimes(_) => LEAF_LIFETIMES,
            Self::LeafPod(..) => RELEASED_LEAVES,
            Self::Switchover(_) => SWITCHOVER,
            Self::Recovery(_) => PRIMARY_HISTORY,
            Self::ForbiddenPromotion(_) | Self::ReplacedServerCa(_) => PROMOTION_LIMITS,
            Self::CredentialHistory(_) => PROVIDER_CREDENTIALS,
            Self::Tombstone(_) => TOMBSTONES,
            Self::FormerTakeover(_) | Self::HandbackHold => TAKEOVER_REPAIRS,
            Self::MeshTrust(_) | Self::ProxyReport(..) => MESH_TRUST,
            Self::Crl(_) => CRLS,
            Self::ProvenNode(..) => SOCKET_WORKLOADS,
            Self::LeafNames(..) | Self::AssignedNames(_) => COMMON_NAMES,
            Self::Acme(_) => ACME,
            Self::Party(_) | Self::KeyRemoval(..) => LOADED_TRUST,
            Self::CatalogNode(_) | Self::Instance(_) | Self::Query(_) => CATALOG,
            Self::ProvenPod(..) | Self::AgentTokenPod(..) | Self::LoginAgent(..) => POD_AGENTS,
            Self::CredentialHolders(_) => CREDENTIAL_HOLDERS,
            Self::PartyDetails(..) | Self::TrustRemoval(..) => PARTY_DETAILS,
            Self::GoneLeaf(..) => GONE_HOSTS,
            Self::PortFlow(_) => TRANSPARENT_PODS,
            Self::ExtendedQuery(_) | Self::DatacenterOrder(_) => EXTENDED_QUERIES,
            Self::AgentSettings(_) => AGENT_SETTINGS,
            Self::CheckOutputs(..) | Self::EmptiedService(_) => CATALOG_DETAILS,
            Self::Person(_) | Self::Creator(..) | Self::OneTimeTokenCreator(..) => TOKEN_CREATORS,
        }
    }
}

impl WatchKey {
    /// Returns the feature level from which snapshots may record this watch key's revision.
    pub(crate) fn level(&self) -> FeatureLevel {
        nested::level(self)
    }
}

impl Outcome {
    /// Converts the outcome for a server that supports only `level`. A newer rejection becomes a generic one that
    /// carries the same message.
    pub fn readable_at(self, level: FeatureLevel) -> Self {
        match self {
            Self::Rejected(rejection) if nested::level_among(LATER_REFUSALS, &rejection) > level => {
                Self::Rejected(Rejection::Invalid { what: "the request".into(), reason: rejection.to_string() })
            }
            outcome => outcome,
        }
    }
}

#[cfg(test)]
mod tests;
