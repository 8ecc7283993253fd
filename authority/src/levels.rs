//! Feature levels: what the log, snapshots and messages between servers may hold. A server writes nothing above its datacenter's
//! level, which only `carrack upgrade finish` raises; until then each server can go back to the release before.

// Whoever stores or sends something new gives it a level here:
// - Released types never change. A new command, record or nested variant stands at the END of its enum, because bincode counts
//   variants; a new field needs a new type.
// - Name the level as a constant below `FIRST`. `FeatureLevel::SUPPORTED` becomes that constant in the commit that completes the level.
//   If another feature is complete first, swap the two numbers.
// - What apply decides is part of a level too: every server must decide alike, also the older release. A new decision about an old
//   command, or a new record beside an old one, stands behind `self.supports(LEVEL)`, for ever.
// - Before it proposes a new command, a task asks `state.supports(LEVEL)` and goes on as before until then.

mod nested;
pub mod readers;

use crate::{
    State,
    command::Command,
    id::FeatureLevel,
    outcome::{Outcome, Rejection, WatchKey},
    state::StateRecord,
};

/// What commit 980312d reads, writes and decides.
pub const FIRST: FeatureLevel = FeatureLevel(1);

/// What commit 1419eaf reads, writes and decides.
const SECOND: FeatureLevel = FeatureLevel(2);
/// Messages of the consensus protocol in protobuf, where fields can be added.
pub const OWN_MESSAGES: FeatureLevel = SECOND;
/// Which level other datacenters and agents read is recorded.
pub const READERS: FeatureLevel = SECOND;
/// The log's time is compared with the servers' clocks, which date leaves, and a majority of them can set it back.
pub const CLOCKS: FeatureLevel = SECOND;
/// Rights and intentions are decided as Consul does: a rule counts against `global-management`, the anonymous token can have policies,
/// destinations have no letter case.
pub const RIGHTS: FeatureLevel = SECOND;
/// What was taken back of rotations is kept, a roll back can be given up, and a revoked leaf keeps no root in the bundle.
pub const ROTATIONS: FeatureLevel = SECOND;
/// No client takes all places of a table: unused one-time tokens can be deleted, and each token has a share of the leaves.
pub const SHARES: FeatureLevel = SECOND;
/// The server CA's root is replaced.
pub const SERVER_CA: FeatureLevel = SECOND;
/// What is to be done about a server in other hands is recorded until it is done.
pub const COMPROMISE: FeatureLevel = SECOND;
/// Tokens can have roles.
pub const ROLES: FeatureLevel = SECOND;
/// The CA configuration is kept in the words of whoever wrote it.
pub const WRITTEN_CONFIG: FeatureLevel = SECOND;
/// The sources of a config entry are kept in the order in which they were written.
pub const SOURCE_ORDER: FeatureLevel = SECOND;
/// Workloads log in by auth methods.
pub const LOGINS: FeatureLevel = SECOND;
/// It is known by whose token a server has joined.
pub const VOUCHERS: FeatureLevel = SECOND;
/// There are other namespaces than `default`.
pub const NAMESPACES: FeatureLevel = SECOND;
/// The proxies of Linkerd and Istio get certificates.
pub const PROXIES: FeatureLevel = SECOND;
/// Services have DNS names.
pub const SERVICE_NAMES: FeatureLevel = SECOND;
/// Roots lie outside of the servers.
pub const OUTSIDE_ROOTS: FeatureLevel = SECOND;
/// Servers sign JWT-SVIDs, and there are bundles of other trust domains.
pub const TRUST: FeatureLevel = SECOND;
/// Certificates of roots may have key identifiers of any length, and the serial number zero: Consul's have.
pub const KEY_IDENTIFIERS: FeatureLevel = SECOND;
/// It is known who talks to whom.
pub const FLOWS: FeatureLevel = SECOND;
/// The primary knows which datacenters follow an activation that it has forgotten, and the next one is after theirs.
pub const FORGOTTEN_ACTIVATIONS: FeatureLevel = SECOND;

/// The level after that of commit 1419eaf.
const THIRD: FeatureLevel = FeatureLevel(3);
/// Deleting a namespace also deletes the binding rules that name it and its observed traffic.
pub const NAMESPACE_CLEANUP: FeatureLevel = THIRD;
/// The entry that raised the feature level is recorded.
pub const UPGRADE_REVISIONS: FeatureLevel = THIRD;
/// Every server decodes the escapes in selectors, so a selector written from here on was meant that way.
pub const SELECTOR_ESCAPES: FeatureLevel = THIRD;
/// The servers and datacenters that partners poll are recorded, and an operator can skip a rotation's partner wait.
pub const PARTNER_WAIT: FeatureLevel = THIRD;
/// The state machine refuses new JWT keys of a compromised server.
pub const COMPROMISED_JWT_KEYS: FeatureLevel = THIRD;
/// The keys of revoked and tainted roots are recorded permanently, and refused.
pub const BANNED_ROOT_KEYS: FeatureLevel = THIRD;
/// An expired server CA can be replaced right after a jump of the cluster time.
pub const EXPIRED_SERVER_CA: FeatureLevel = THIRD;
/// The source of an intention can be an identity of a federated trust domain.
pub const FOREIGN_SOURCES: FeatureLevel = THIRD;

impl FeatureLevel {
    /// The highest level that this build reads, writes and decides.
    pub const SUPPORTED: Self = THIRD;
}

/// Variants that came after [`FIRST`] to any enum inside of commands and records: the enum, the variant, its level. Commands and
/// records themselves stand in the matches below.
const LATER: Later = &[
    ("Change", "PoliciesAndRoles", ROLES),
    ("Grant", "Server", PROXIES),
    ("Party", "Account", PROXIES),
    ("Party", "AllOf", NAMESPACES),
    ("Party", "Everywhere", NAMESPACES),
    ("Party", "Foreign", FOREIGN_SOURCES),
    ("Resource", "Namespace", NAMESPACES),
    ("RotationCause", "FollowsProvider", OUTSIDE_ROOTS),
    ("RotationCause", "NotYetValid", CLOCKS),
    ("RotationControl", "SkipPartnerWait", PARTNER_WAIT),
    ("Scope", "In", NAMESPACES),
    ("SpiffePath", "Account", PROXIES),
    ("WatchKey", "FeatureLevel", UPGRADE_REVISIONS),
    ("WatchKey", "FederatedBundles", TRUST),
    ("WatchKey", "Flows", FLOWS),
    ("WatchKey", "JwtKeys", TRUST),
    ("WatchKey", "ServiceNames", SERVICE_NAMES),
];

/// The same for refusals, which are sent and not stored.
const LATER_REFUSALS: Later = &[("Rejection", "LevelTooLow", SECOND), ("Rejection", "ReadersTooOld", SECOND)];

/// The enum, the variant, its level.
type Later = &'static [(&'static str, &'static str, FeatureLevel)];

impl Command {
    /// The level that a datacenter needs before this command may be written.
    pub fn level(&self) -> FeatureLevel {
        self.since().max(nested::level(self))
    }

    /// The level that brought this kind of command.
    const fn since(&self) -> FeatureLevel {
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
            | Self::FollowPrimary(_)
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
            | Self::BridgeRoot { .. }
            | Self::ControlRotation { .. }
            | Self::RollBack { .. }
            | Self::FinishRotation { .. }
            | Self::PruneRoot { .. }
            | Self::TaintRoot { .. }
            | Self::RevokeRoot { .. }
            | Self::FollowActivation { .. }
            | Self::SetRotationPeriod { .. }
            | Self::AnnounceStanding { .. } => FIRST,
            Self::AnnounceReader { .. } => READERS,
            Self::RecordClocks { .. } | Self::SetTimeBack { .. } => CLOCKS,
            Self::DeleteUnusedToken { .. } => SHARES,
            Self::ReplaceServerRoot { .. } | Self::PruneServerRoot { .. } => SERVER_CA,
            Self::ReportCompromise { .. } | Self::CloseCompromise { .. } => COMPROMISE,
            Self::CreateJoinTokenBy { .. } => VOUCHERS,
            Self::PutRole { .. } | Self::DeleteRole { .. } => ROLES,
            Self::DescribeCaConfig { .. } => WRITTEN_CONFIG,
            Self::PutAuthMethod { .. }
            | Self::DeleteAuthMethod { .. }
            | Self::PutBindingRule { .. }
            | Self::DeleteBindingRule { .. } => LOGINS,
            Self::RecordNamedIssuance { .. } | Self::PutServiceNames { .. } => SERVICE_NAMES,
            Self::PutOutsideProvider { .. } | Self::PutRequestedRoot { .. } | Self::DeleteRequestedRoot { .. } => {
                OUTSIDE_ROOTS
            }
            Self::PublishJwtKey(_)
            | Self::ConfirmJwtKey { .. }
            | Self::DeleteJwtKey { .. }
            | Self::PutFederatedBundle { .. }
            | Self::DeleteFederatedBundle { .. } => TRUST,
            Self::NoteFlows(_) => FLOWS,
            Self::AnnounceRefreshHint { .. } => PARTNER_WAIT,
        }
    }
}

impl StateRecord {
    /// The level that a datacenter needs before its snapshots may hold this record.
    pub fn level(&self) -> FeatureLevel {
        self.since().max(nested::level(self))
    }

    /// The level that brought this kind of record.
    const fn since(&self) -> FeatureLevel {
        match self {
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
            | Self::Followed(..)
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
            | Self::Standing(..)
            | Self::HeardActivation(_)
            | Self::PrimaryHalted(_)
            | Self::RotationPeriod(_) => FIRST,
            Self::Reader(..) => READERS,
            Self::Clock(_) => CLOCKS,
            Self::TakenBack(_) => ROTATIONS,
            Self::CompromisedServer(_) | Self::RemovedBy(..) => COMPROMISE,
            Self::JoinTokenBy(..) | Self::AdmittedBy(..) => VOUCHERS,
            Self::Role(_) => ROLES,
            Self::WrittenCaConfig(_) => WRITTEN_CONFIG,
            Self::SourceOrder(..) => SOURCE_ORDER,
            Self::AuthMethod(_) | Self::BindingRule(_) => LOGINS,
            Self::NamesOfIssuance(..) | Self::ServiceNames(_) => SERVICE_NAMES,
            Self::OutsideProvider(_) | Self::RequestedRoot(_) => OUTSIDE_ROOTS,
            Self::JwtKey(_) | Self::FederatedBundle(_) | Self::BundleVersion(_) => TRUST,
            Self::Flow(_) => FLOWS,
            Self::PartnerPolling(_) => PARTNER_WAIT,
            Self::BannedRootKey(_) => BANNED_ROOT_KEYS,
        }
    }
}

impl WatchKey {
    /// The level from which on snapshots may say when this table changed last.
    pub(crate) fn level(&self) -> FeatureLevel {
        nested::level(self)
    }
}

impl Outcome {
    /// The outcome for a server that reads no more than `level`: a refusal that is newer becomes one with the same text.
    pub fn readable_at(self, level: FeatureLevel) -> Self {
        match self {
            Self::Rejected(rejection) if nested::level_among(LATER_REFUSALS, &rejection) > level => {
                let (what, reason) = ("the request".into(), rejection.to_string());
                Self::Rejected(Rejection::Invalid { what, reason })
            }
            outcome => outcome,
        }
    }
}

impl State {
    /// Whether what came with this level may be written.
    pub fn supports(&self, level: FeatureLevel) -> bool {
        self.feature_level() >= level
    }

    /// Refuses what this datacenter cannot do before its level is raised, and says what to do.
    pub fn require(&self, needs: FeatureLevel) -> Result<(), Rejection> {
        if self.supports(needs) {
            return Ok(());
        }
        let older = self.members().filter(|member| member.supports < needs);
        let older = older.map(|member| member.name.clone()).collect();
        Err(Rejection::LevelTooLow { needs, level: self.feature_level(), older })
    }

    /// Refuses a command that some server of this datacenter may not be able to read: before the log, and alike in every apply. The
    /// bootstrap sets the level and so comes before it.
    pub fn check_level(&self, command: &Command) -> Result<(), Rejection> {
        if self.cluster().is_none() {
            return Ok(());
        }
        self.require(command.level())
    }
}

#[cfg(test)]
mod tests;
