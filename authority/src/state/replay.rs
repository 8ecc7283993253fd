//! The released feature levels, which only the state machine can name.
//!
//! A data directory usually holds commands of the level that wrote it, and each server's snapshot can end at another
//! index. [`State::apply`] must therefore keep the behavior of every level permanently. The gates stay in the rules that
//! they modify. Everything here is frozen: the pins record the rejections that follow from these tables.

use super::{ApplyContext, ClusterState, State};
use crate::{
    Command, WatchKey,
    access::{acl::AccessorId, login::OIDC},
    id::{FeatureLevel, Revision},
    issuance::Issuance,
    levels::{VariantLevels, nested},
    roots::party::PartyId,
    spiffe::Name,
    time::Timestamp,
    x509::leaf_name::LeafName,
};

/// Feature level 1: the data formats and state machine behavior as of commit 980312d.
pub(super) const FIRST: FeatureLevel = FeatureLevel(1);

/// Feature level 2: the data formats and state machine behavior as of commit 1419eaf.
const SECOND: FeatureLevel = FeatureLevel(2);
/// The feature level from which the levels of other datacenters and of agents are recorded.
pub(super) const READERS: FeatureLevel = SECOND;
/// The feature level from which cluster time is compared with the servers' clocks. Leaves are dated by those clocks,
/// and a majority of servers can set cluster time back.
pub(super) const CLOCKS: FeatureLevel = SECOND;
/// The feature level from which permissions and intentions are evaluated as in Consul: rules can restrict
/// `global-management`, the anonymous token can have policies, and destinations are case-insensitive.
pub(super) const PERMISSIONS: FeatureLevel = SECOND;
/// The feature level from which the last rolled-back rotation is recorded, a rollback can be abandoned, and a revoked
/// leaf no longer counts as in use.
pub(super) const ROTATIONS: FeatureLevel = SECOND;
/// The feature level from which no client can fill a table: unused one-time tokens can be deleted, and each token has a
/// quota of unexpired leaves.
pub(super) const QUOTAS: FeatureLevel = SECOND;
/// The feature level from which the response to a compromised server is persisted, so that a new leader can finish it.
pub(super) const COMPROMISE: FeatureLevel = SECOND;
/// The feature level from which ACL tokens can have roles.
pub(super) const ROLES: FeatureLevel = SECOND;
/// The feature level from which the sources of a `service-intentions` config entry keep their submitted order.
pub(super) const SOURCE_ORDER: FeatureLevel = SECOND;
/// The feature level from which workloads can log in with auth methods.
pub(super) const LOGINS: FeatureLevel = SECOND;
/// The feature level from which namespaces other than `default` can be created.
const NAMESPACES: FeatureLevel = SECOND;
/// The feature level from which Linkerd and Istio proxies can obtain certificates.
pub(super) const PROXIES: FeatureLevel = SECOND;
/// The feature level from which services can have DNS names.
pub(super) const SERVICE_NAMES: FeatureLevel = SECOND;
/// The feature level from which external CA providers can hold root keys.
pub(super) const EXTERNAL_ROOTS: FeatureLevel = SECOND;
/// The feature level from which servers sign JWT-SVIDs and store the trust bundles of federated trust domains.
pub(super) const TRUST: FeatureLevel = SECOND;
/// The feature level from which a primary that was restored from a backup records the later root activations that
/// secondaries report, and numbers its next activation above them.
pub(super) const FORGOTTEN_ACTIVATIONS: FeatureLevel = SECOND;

/// Feature level 3: the data formats and state machine behavior as of commit d40470c9.
const THIRD: FeatureLevel = FeatureLevel(3);
/// The feature level from which deleting a namespace also deletes the binding rules that name it and its observed
/// traffic.
pub(super) const NAMESPACE_CLEANUP: FeatureLevel = THIRD;
/// The feature level from which the state records the revision at which the level was raised.
pub(super) const UPGRADE_REVISIONS: FeatureLevel = THIRD;
/// The feature level from which every server decodes the escapes in login selectors. A backslash in a selector written
/// at this level is therefore known to be an escape.
const SELECTOR_ESCAPES: FeatureLevel = THIRD;
/// The feature level from which the state machine rejects new JWT keys from a compromised server.
pub(super) const COMPROMISED_JWT_KEYS: FeatureLevel = THIRD;
/// The feature level from which the keys of revoked and tainted roots are recorded permanently and cannot be used
/// again.
pub(super) const BANNED_ROOT_KEYS: FeatureLevel = THIRD;
/// The feature level from which an expired server CA can be replaced right after a jump in cluster time.
pub(super) const EXPIRED_SERVER_CA: FeatureLevel = THIRD;
/// The feature level from which the source of an intention can be an identity of a federated trust domain.
pub(super) const FOREIGN_SOURCES: FeatureLevel = THIRD;
/// The feature level from which a backup can be restored into a running datacenter.
pub(super) const BACKUPS: FeatureLevel = THIRD;
/// The feature level from which a datacenter can have several recovery recipients and replace them. Kubernetes reviewer
/// tokens are sealed to them too.
pub(super) const RECOVERY_RECIPIENTS: FeatureLevel = THIRD;
/// The feature level from which a datacenter has a succession key, and can be recovered, promoted and reattached.
pub(super) const TAKEOVER: FeatureLevel = THIRD;
/// The feature level from which an imported or restored root stays in the trust bundle for one `LeafCertTTL` after it
/// is retired.
pub(super) const UNLOGGED_ROOTS: FeatureLevel = THIRD;
/// The feature level from which Raft entries carry the origin of their commands, login tokens keep their verified
/// identity, and policies can have an `audit` rule.
const AUDIT: FeatureLevel = THIRD;
/// The feature level from which the policy `builtin/global-read-only` exists.
pub(super) const READ_ONLY_POLICY: FeatureLevel = THIRD;
/// The feature level from which roots and issuers can have ML-DSA keys, and federated bundles have room for them.
pub(super) const POST_QUANTUM: FeatureLevel = THIRD;

/// Feature level 4: the data formats and state machine behavior as of commit 65ee528a.
const FOURTH: FeatureLevel = FeatureLevel(4);
/// The feature level from which cross-signatures and removed datacenters are recorded, so that a revocation covers
/// every root through which the revoked key is trusted.
pub(super) const EXPOSURE: FeatureLevel = FOURTH;
/// The feature level from which the binding rules are evaluated again before a login token is extended.
pub(super) const LOGIN_ATTRIBUTES: FeatureLevel = FOURTH;
/// The feature level from which an audit record has the namespace and creation index of its token, and the records of
/// operators are archived.
const AUDIT_ACTORS: FeatureLevel = FOURTH;
/// The feature level from which each namespace has a share of the tables, and its defaults never grant management.
pub(super) const NAMESPACE_LIMITS: FeatureLevel = FOURTH;
/// The feature level from which deleted tokens, revoked keys and lost log entries have replicated tombstones.
pub(super) const TOMBSTONES: FeatureLevel = FOURTH;
/// The feature level from which a recovered datacenter waits for its peers, lost servers are remembered after a
/// takeover, and a lost root key can be supplied later.
pub(super) const TAKEOVER_REPAIRS: FeatureLevel = FOURTH;
/// The feature level from which the primary records what Linkerd and Istio proxies trust, and a proxy's certificate is
/// held by its pod.
pub(super) const MESH_TRUST: FeatureLevel = FOURTH;
/// The feature level from which a retired root is pruned although revoked leaves under it have not expired.
pub(super) const PRUNING_AFTER_REVOCATION: FeatureLevel = FOURTH;
/// The feature level from which roots and issuers have CRLs, and verifiers can subscribe to them.
pub(super) const CRLS: FeatureLevel = FOURTH;
/// The feature level from which an agent's own certificate can have the loopback names.
pub(super) const AGENT_HTTPS: FeatureLevel = FOURTH;
/// The feature level from which a service can have a common name.
pub(super) const COMMON_NAMES: FeatureLevel = FOURTH;
/// The feature level from which servers serve ACME.
pub(super) const ACME: FeatureLevel = FOURTH;

/// Feature level 5: the data formats and state machine behavior as of commit 7436bc23.
const FIFTH: FeatureLevel = FeatureLevel(5);
/// A former primary no longer extends or deletes the global tokens that its auth methods created.
pub(super) const FORMER_PRIMARY_LOGINS: FeatureLevel = FIFTH;
/// A promoted secondary resumes the lost primary's unfinished responses to compromised servers.
pub(super) const RESUMED_RESPONSES: FeatureLevel = FIFTH;
/// The state records which roots each agent and program has loaded, and whether it is connected.
pub(super) const LOADED_TRUST: FeatureLevel = FIFTH;
/// An issuer that is not compromised can be withdrawn, and a root's CRL lists its revoked and withdrawn issuers.
pub(super) const WITHDRAWN_ISSUERS: FeatureLevel = FIFTH;
/// No datacenter, token or login identity can fill the tables of revocations, CRL subscribers, logins or JWT-SVID keys.
pub(super) const TENANT_SHARES: FeatureLevel = FIFTH;
/// Verifiers also receive the issuers' certificates while a revoked root is still cross-signed.
pub(super) const REVOKED_ROOT_ISSUERS: FeatureLevel = FIFTH;
/// The datacenter that issued a leaf extends a received revocation that would expire before the leaf.
pub(super) const EXTENDED_REVOCATIONS: FeatureLevel = FIFTH;
/// A promotion can pause the rotation that replaces a lost root key, and a handback preserves that pause.
pub(super) const PAUSED_PROMOTION: FeatureLevel = FIFTH;
/// The primary can forbid a secondary's promotion, and records which secondaries have replaced an exposed server CA.
pub(super) const PROMOTION_LIMITS: FeatureLevel = FIFTH;
/// The state records when the credentials of a CA provider were replaced.
pub(super) const PROVIDER_CREDENTIALS: FeatureLevel = FIFTH;
/// Secondaries replicate the rotation schedule and the meshes' confirmed anchors, and keep them in a promotion.
pub(super) const ROTATION_SETTINGS: FeatureLevel = FIFTH;
/// A running primary can transfer its role to a secondary.
pub(super) const SWITCHOVER: FeatureLevel = FIFTH;
/// A service can have wildcards, IP addresses and a lifetime, and a namespace can have DNS suffixes.
pub(super) const EXTENDED_NAMES: FeatureLevel = FIFTH;
/// The CA has a `DefaultLeafTTL`, and remembers when the leaves from before a reduction of `LeafCertTTL` expire.
pub(super) const LEAF_LIFETIMES: FeatureLevel = FIFTH;
/// ACME records can have extensions, each key type has its own slot, and only the generated form of a slot is ACME's.
const ACME_EXTENSIONS: FeatureLevel = FIFTH;
/// Agents can register service instances in the catalog, and operators can store prepared queries.
const CATALOG: FeatureLevel = FIFTH;
/// An agent can be restricted to one Kubernetes pod, and is removed with its tokens when that pod terminates.
pub(super) const POD_AGENTS: FeatureLevel = FIFTH;
/// An auth method can have the type `oidc`. An older server would treat it as `jwt`.
pub(super) const OIDC_SIGN_IN: FeatureLevel = FIFTH;

/// Feature level 6: the data formats and state machine behavior as of commit 68f42e40.
const SIXTH: FeatureLevel = FeatureLevel(6);
/// The state records which provider credentials come from a former primary, and which servers were lost with a quorum.
pub(super) const CREDENTIAL_HOLDERS: FeatureLevel = SIXTH;
/// A history orders the primaries, a declared rollback opens a handback, and lost changes are listed. Servers complete
/// or undo an interrupted switchover.
pub(super) const PRIMARY_HISTORY: FeatureLevel = SIXTH;
/// The state records the issuers that each party's programs present, the token that sent a program's report, and the
/// latest withdrawals of trust. Datacenters report their lagging parties to each other.
pub(super) const PARTY_DETAILS: FeatureLevel = SIXTH;
/// The audit log records whether a revocation or a withdrawal was forced, and the destroyed hosts that it cut off.
const AUDITED_FORCE: FeatureLevel = SIXTH;
/// The catalog stores the output of failing checks, and the reason why a service has lost its last instance.
pub(super) const CATALOG_DETAILS: FeatureLevel = SIXTH;
/// The destination of an intention can be one port of a service.
pub(super) const PORT_INTENTIONS: FeatureLevel = SIXTH;

/// The variants that levels 2 to 6 have added to the enums that are nested in commands and records.
pub(crate) const RELEASED_VARIANTS: VariantLevels = &[
    ("AcmeCommand", "Extend", FIFTH),
    ("AcmeRecord", "Extension", FIFTH),
    ("Change", "CaAndSettings", FIFTH),
    ("Change", "DatacentersAndLimits", FIFTH),
    ("Change", "DatacentersAndSuccession", SIXTH),
    ("Change", "PoliciesAndNames", FOURTH),
    ("Change", "PoliciesAndRoles", SECOND),
    ("Change", "RevocationsAndTombstones", FOURTH),
    ("Change", "TokensAndCreators", SIXTH),
    ("Change", "Withdrawals", FOURTH),
    ("CheckKind", "Grpc", SIXTH),
    ("CrlCommand", "SubscribeWithToken", FIFTH),
    ("CrlStateRecord", "SubscriberToken", FIFTH),
    ("Dismissal", "ProviderCredentials", FIFTH),
    ("Grant", "Server", SECOND),
    ("Grant", "ServiceAccount", THIRD),
    ("HandbackPart", "CrossSignatures", FOURTH),
    ("HandbackPart", "ForbiddenPromotions", SIXTH),
    ("HandbackPart", "History", SIXTH),
    ("HandbackPart", "RemovedDatacenter", FOURTH),
    ("HandbackPart", "RevokedServers", FOURTH),
    ("HandbackPart", "Tombstones", FOURTH),
    ("InstanceChange", "SetOutputs", SIXTH),
    ("Keeper", "Pod", THIRD),
    ("KeyKind", "MlDsa44", THIRD),
    ("KeyKind", "MlDsa65", THIRD),
    ("KeyKind", "MlDsa87", THIRD),
    ("Party", "Account", SECOND),
    ("Party", "AllOf", SECOND),
    ("Party", "Everywhere", SECOND),
    ("Party", "Foreign", THIRD),
    ("Party", "Port", SIXTH),
    ("PartyCommand", "DismissGone", SIXTH),
    ("PartyCommand", "RenameProgram", SIXTH),
    ("PartyCommand", "ReportIssuers", SIXTH),
    ("Resource", "Audit", THIRD),
    ("Resource", "Namespace", SECOND),
    ("RestoreChange", "AssignNames", FOURTH),
    ("RestoreChange", "DeleteQuery", FIFTH),
    ("RestoreChange", "PutExtendedQuery", SIXTH),
    ("RestoreChange", "PutQuery", FIFTH),
    ("RotationCause", "FollowsProvider", SECOND),
    ("RotationCause", "LostKey", THIRD),
    ("RotationCause", "NotYetValid", SECOND),
    ("RotationCause", "SignedRevokedRoot", FOURTH),
    ("RotationControl", "SkipPartnerWait", THIRD),
    ("Scope", "In", SECOND),
    ("SpiffePath", "Account", SECOND),
    ("WatchKey", "AgentSettings", SIXTH),
    ("WatchKey", "Catalog", FIFTH),
    ("WatchKey", "CrlReports", FOURTH),
    ("WatchKey", "CrlSubscribers", FOURTH),
    ("WatchKey", "Crls", FOURTH),
    ("WatchKey", "DatacenterOrder", SIXTH),
    ("WatchKey", "DueLogins", FOURTH),
    ("WatchKey", "FeatureLevel", THIRD),
    ("WatchKey", "FederatedBundles", SECOND),
    ("WatchKey", "Flows", SECOND),
    ("WatchKey", "JwtKeys", SECOND),
    ("WatchKey", "Queries", FIFTH),
    ("WatchKey", "Service", FIFTH),
    ("WatchKey", "ServiceNames", SECOND),
    ("WatchKey", "ServicesGone", FIFTH),
    ("WatchKey", "Tombstones", FOURTH),
    ("Withdrawn", "DrainedIssuer", FIFTH),
    ("Withdrawn", "Issuer", FIFTH),
    ("Withdrawn", "Person", SIXTH),
];

/// Returns the feature level that introduced the form of `text`, which is the content of the newtype `newtype`.
pub(crate) fn level_of_text(newtype: &str, text: &str) -> Option<FeatureLevel> {
    match newtype {
        "Name" if text.contains('/') => Some(NAMESPACES),
        "LeafName" if LeafName::is_extended(text) => Some(EXTENDED_NAMES),
        _ => None,
    }
}

impl Command {
    /// Returns the feature level that a datacenter needs before this command may be written to the log.
    pub fn level(&self) -> FeatureLevel {
        self.since().max(nested::level(self).unwrap_or(FIRST))
    }

    /// Returns the released level that introduced this variant. The scanner finds the variants of later levels.
    fn since(&self) -> FeatureLevel {
        match self {
            Self::PutAuthMethod { method, .. } if method.kind == OIDC => FIFTH,
            Self::AnnounceReader { .. }
            | Self::RecordClocks { .. }
            | Self::SetTimeBack { .. }
            | Self::DeleteUnusedToken { .. }
            | Self::ReplaceServerRoot { .. }
            | Self::PruneServerRoot { .. }
            | Self::ReportCompromise { .. }
            | Self::CloseCompromise { .. }
            | Self::CreateJoinTokenBy { .. }
            | Self::PutRole { .. }
            | Self::DeleteRole { .. }
            | Self::DescribeCaConfig { .. }
            | Self::PutAuthMethod { .. }
            | Self::DeleteAuthMethod { .. }
            | Self::PutBindingRule { .. }
            | Self::DeleteBindingRule { .. }
            | Self::RecordNamedIssuance { .. }
            | Self::PutServiceNames { .. }
            | Self::PutExternalProvider { .. }
            | Self::PutRequestedRoot { .. }
            | Self::DeleteRequestedRoot { .. }
            | Self::PublishJwtKey(_)
            | Self::ConfirmJwtKey { .. }
            | Self::DeleteJwtKey { .. }
            | Self::PutFederatedBundle { .. }
            | Self::DeleteFederatedBundle { .. }
            | Self::NoteFlows(_) => SECOND,
            Self::AnnounceRefreshHint { .. }
            | Self::StageRestore(_)
            | Self::CommitRestore { .. }
            | Self::SetRecoveryRecipients { .. }
            | Self::SetSuccessionKey(_)
            | Self::Promote { .. }
            | Self::Reattach { .. }
            | Self::ReattachDatacenter(_)
            | Self::MergeHandback { .. }
            | Self::Supersede { .. }
            | Self::DismissLostServers
            | Self::ActivateJoinSecret { .. }
            | Self::DisableJoinSecret
            | Self::AdmitServerWithSecret(_)
            | Self::PutLoginToken { .. }
            | Self::PutAnnotated { .. }
            | Self::SetTokenSecretKey { .. }
            | Self::Import(_)
            | Self::RecordPodBundle(_) => THIRD,
            Self::RevokeLeaves(_)
            | Self::RevokeDatacenter { .. }
            | Self::Dismiss(_)
            | Self::RecordLogin(_)
            | Self::ExtendLogins { .. }
            | Self::EndHandbackHold
            | Self::RestoreRootKey { .. }
            | Self::AnnounceProxies(_)
            | Self::ConfirmMesh(_)
            | Self::Crl(_)
            | Self::CreateAgentTokenForNode(..)
            | Self::RecordLeaf(..)
            | Self::AssignNames(_)
            | Self::Acme(_) => FOURTH,
            Self::AssignDelegatedNames(_)
            | Self::SetCaSettings(_)
            | Self::PromotePaused
            | Self::Switchover(_)
            | Self::LimitPromotion(_)
            | Self::WriteProvider(_)
            | Self::RecordPodLeaf(..)
            | Self::Release { .. }
            | Self::DrainIssuer(_)
            | Self::WithdrawIssuer(_)
            | Self::RevokeForwardedLeaves(..)
            | Self::Party(_)
            | Self::UpdateInstances(_)
            | Self::UpdateNodes(_)
            | Self::RetireAgent { .. }
            | Self::PutQuery { .. }
            | Self::DeleteQuery { .. }
            | Self::CreateAgentTokenForPod(..)
            | Self::RecordPodLogin(..) => FIFTH,
            Self::Recovery(_)
            | Self::RemoveLostServer { .. }
            | Self::ForceIssuerWithdrawal(_)
            | Self::Person(_)
            | Self::NotePortFlows(_)
            | Self::PutExtendedQuery(_)
            | Self::OrderDatacenters(_)
            | Self::ChangeAgentSettings(_) => SIXTH,
            _ => FIRST,
        }
    }
}

impl WatchKey {
    /// Returns the feature level from which snapshots may record this watch key's revision.
    pub(super) fn level(&self) -> FeatureLevel {
        nested::level(self).unwrap_or(FIRST)
    }
}

impl State {
    /// Creates the records that the released levels derive from existing ones, after a raise from the level `former`.
    pub(super) fn convert_old_records(&mut self, change: &mut ApplyContext, former: FeatureLevel) {
        self.roots.ban_tainted_roots(change, &self.cluster);
        self.roots.share_banned_keys(change, &self.cluster);

        if former < EXPOSURE && self.cluster.supports(EXPOSURE) {
            self.roots.start_recording_exposure(&self.cluster, &self.revisions, former);
            let removals = self.unrecorded_removals();
            self.revocation.start_recording_removals(change, removals);
        }
        if former < CREDENTIAL_HOLDERS && self.cluster.supports(CREDENTIAL_HOLDERS) {
            self.start_recording_credential_holders(change);
        }

        for agent in self.cluster.agents() {
            self.roots.add_party(change, &self.cluster, PartyId::Agent(agent.node.clone()), Timestamp::EPOCH);
        }

        // The primary omitted the records that this datacenter could not read. Later levels keep their cursors, without
        // which a secondary cannot list lost changes.
        if former < SIXTH {
            self.federation.restart_replication();
        }
    }
}

impl ClusterState {
    /// Returns [`Issuance::acme_owner`] under the rules of this datacenter's level.
    pub(super) fn acme_owner<'a>(&self, leaf: &'a Issuance) -> Option<(AccessorId, &'a Name)> {
        if self.supports(ACME_EXTENSIONS) { leaf.acme_owner() } else { leaf.acme_owner_by_prefix() }
    }

    /// Returns whether the global tokens of this datacenter's auth methods belong to another datacenter.
    pub(crate) fn disowns_global_logins(&self) -> bool {
        self.primary().is_some() && self.supports(FORMER_PRIMARY_LOGINS)
    }
}

/// Queries for the readers of old data: the audit log sees replayed entries, and a backup can have any level.
impl State {
    /// Returns whether the next entry names the request that caused each command. If not, a command from a request
    /// looks like one from a background task.
    pub fn entries_have_origins(&self) -> bool {
        self.cluster.supports(AUDIT)
    }

    /// Returns whether the next entry shows which revocations and withdrawals were forced.
    pub fn entries_show_force(&self) -> bool {
        self.cluster.supports(AUDITED_FORCE)
    }

    /// Returns whether the audit records of operators are archived.
    pub fn has_audit_archive(&self) -> bool {
        self.cluster.supports(AUDIT_ACTORS)
    }

    /// Returns whether this state could contain prepared queries.
    pub fn can_store_queries(&self) -> bool {
        self.cluster.supports(CATALOG)
    }

    /// Returns whether a login selector that was written at `written_at` may predate escapes. Its author then expected
    /// a backslash in double quotes to be dropped.
    pub fn selector_predates_escapes(&self, written_at: Revision) -> bool {
        !self.cluster.supports(SELECTOR_ESCAPES)
            || written_at < self.modified(&WatchKey::FeatureLevel(SELECTOR_ESCAPES))
    }
}
