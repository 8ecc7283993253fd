//! The results of applying commands, which are identical on every replica. A rejected command is a normal outcome, not
//! a failure of the state machine.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    access::{
        acl::AccessorId,
        intention::{DestinationKey, Party},
    },
    catalog::NodeResult,
    id::{Digest, FeatureLevel, KeyId, NodeId, Revision, Serial},
    roots::{ca_config::BadCaConfig, root::Ca},
    spiffe::Name,
    text::stable_text::{BOOTSTRAP_NOT_ALLOWED, PERMISSION_DENIED},
    time::Timestamp,
};

/// The result of applying one command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The command succeeded. Repeating a command that has already taken effect gives the same outcome.
    Done,
    /// The leaf was appended to the issuance log and may be released.
    Recorded {
        /// The leaf's sequence number in the issuance log.
        sequence: u64,
    },
    /// The server was admitted.
    Admitted {
        /// The node ID assigned to the server.
        node: NodeId,
    },
    /// The command was rejected and changed nothing.
    Rejected(Rejection),
    /// One result per node update, in order. Only a peer that knows the command can receive this outcome.
    InstancesUpdated(Vec<NodeResult>),
}

impl Outcome {
    /// Converts the outcome to a `Result` in which a rejection is the error.
    pub fn into_result(self) -> Result<Self, Rejection> {
        match self {
            Self::Rejected(rejection) => Err(rejection),
            accepted => Ok(accepted),
        }
    }
}

/// A table or record that readers can watch for changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum WatchKey {
    /// Cluster-wide state: the feature level and the halt flag. It also fires when cluster time jumps by more than a
    /// minute.
    Cluster,
    /// The servers, with their certificates and certificate requests.
    Members,
    JoinTokens,
    /// The roots of a CA.
    Roots(Ca),
    /// The issuers and the pending requests for issuers.
    Issuers,
    CaConfig,
    /// The issuance log.
    Issuances,
    Tokens,
    /// Watches one ACL token. Unlike a table's revision, the token's revision is stored in its own record.
    Token(AccessorId),
    Policies,
    /// The other datacenters.
    Datacenters,
    FederationTokens,
    /// The issuers that were signed for other datacenters.
    RemoteIssuers,
    /// A secondary's replication progress.
    #[serde(rename = "Followed")]
    Replication,
    Agents,
    /// One agent, identified by its key. It fires when the key stops belonging to an agent, which is the last change
    /// for that key.
    Agent(Digest),
    AgentTokens,
    Intentions,
    /// The intentions of one destination service. The key has its own revision while the service has intentions, and
    /// otherwise uses the revision of [`WatchKey::IntentionsGone`].
    IntentionsOf(DestinationKey),
    /// Intentions with a wildcard destination, which can apply to any service in their namespaces.
    IntentionsOfAny,
    /// Fires when a destination loses its last intention. It only supplies a revision and has no watchers.
    IntentionsGone,
    /// The revoked leaves.
    Revocations,
    /// The servers' reports of which trust bundle their agents have.
    Acknowledgements,
    RevokedIssuers,
    /// The root rotation, and the progress of the other datacenters in it.
    Rotation,
    /// The DNS names of services.
    ServiceNames,
    /// The JWT-SVID signing keys.
    JwtKeys,
    /// The trust bundles of federated trust domains.
    FederatedBundles,
    /// Observed service-to-service traffic. It has no watchers.
    Flows,
    /// Records the revision at which the datacenter was raised to this feature level. It is absent if the datacenter
    /// started at that level, and is recorded only from level 3.
    FeatureLevel(FeatureLevel),
    /// The login tokens whose extension waits for the leader to evaluate the binding rules.
    DueLogins,
    Tombstones,
    Crls,
    CrlReports,
    CrlSubscribers,
    /// All instances and nodes in the catalog.
    Catalog,
    /// The instances of one service, its proxies and their nodes. The key has its own revision while there are any, and
    /// otherwise uses the revision of [`WatchKey::ServicesGone`].
    Service(DestinationKey),
    /// Fires when a service loses its last instance. It only supplies a revision and has no watchers.
    ServicesGone,
    /// The prepared queries.
    Queries,
    /// The order of the other datacenters by their round-trip times.
    DatacenterOrder,
    /// The settings that the servers distribute to agents.
    AgentSettings,
}

impl WatchKey {
    /// Returns the watch key for the instances of exactly this service, with case preserved.
    pub fn for_service(service: &Name) -> Self {
        Self::Service(DestinationKey::new(service))
    }

    /// Returns the watch key for the intentions of exactly this destination, with case preserved. A port shares the key of
    /// its service, whose watchers need its intentions too.
    pub fn for_exact_destination(destination: &Party) -> Self {
        match destination {
            Party::Service(name) => Self::IntentionsOf(DestinationKey::new(name)),
            Party::Port(port) => Self::IntentionsOf(DestinationKey::new(port.service())),
            Party::Any | Party::AllOf(_) | Party::Everywhere | Party::Account(_) | Party::Foreign(_) => {
                Self::IntentionsOfAny
            }
        }
    }

    /// Returns the case-insensitive watch key for a destination's intentions. It also fires for writes that spell the
    /// destination in a different case.
    pub fn for_destination(destination: &Party) -> Self {
        Self::for_exact_destination(&destination.to_lowercase())
    }

    /// Returns the two watch keys for the intentions that can apply to a connection to `destination`. A caller that
    /// authorizes connections must watch both.
    pub fn intentions_matching(destination: &Name) -> [Self; 2] {
        [Self::for_destination(&Party::Service(destination.clone())), Self::IntentionsOfAny]
    }
}

/// The result of applying one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// One outcome per proposal, in order.
    pub outcomes: Vec<Outcome>,
    /// The tables and records that changed.
    pub touched: BTreeSet<WatchKey>,
}

/// The reason why a command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Rejection {
    #[error("this datacenter is not bootstrapped")]
    NotBootstrapped,
    #[error("this datacenter is already bootstrapped")]
    AlreadyBootstrapped,
    /// A compare-and-set failed because of a concurrent change.
    #[error("{what} has changed: revision {expected} was expected, but the current revision is {found}")]
    Conflict {
        /// The record or table.
        what: String,
        /// The revision that the proposer saw.
        expected: Revision,
        /// The current revision.
        found: Revision,
    },
    #[error("{what} not found")]
    NotFound {
        /// A description of the missing record.
        what: String,
    },
    /// The name or ID is already in use.
    #[error("{what} already exists")]
    AlreadyExists {
        /// A description of the existing record.
        what: String,
    },
    /// The command would exceed a limit.
    #[error("{what} would exceed the limit of {limit}")]
    LimitReached {
        /// A description of the limited quantity.
        what: String,
        limit: u64,
    },
    /// A value or operation failed validation.
    #[error("{what} was rejected: {reason}")]
    Invalid {
        /// A description of the value or operation.
        what: String,
        reason: String,
    },
    /// A server proposed a command that only another server may propose.
    #[error("only server {node} may propose this command, but it came from server {proposer}")]
    WrongProposer {
        /// The server that the command is about.
        node: NodeId,
        proposer: NodeId,
    },
    /// The node ID or store belongs to a removed server and can never be used again.
    #[error(
        "server {node} was removed at {removed_at} and its ID is never used again; rejoin the server with a new \
         join token and an empty data directory"
    )]
    Removed { node: NodeId, removed_at: Timestamp },
    /// A server does not support the cluster's feature level.
    #[error(
        "{server} supports only feature level {supports}, but the cluster uses level {level}: install a newer carrack \
         there first"
    )]
    TooOld {
        /// A description of the server.
        server: String,
        /// The highest level that the server supports.
        supports: FeatureLevel,
        /// The level that the cluster uses.
        level: FeatureLevel,
    },
    /// The join token is unknown, expired, already used by another server, or bound to another name.
    #[error("the join token is refused: {reason}; create a new one with `carrack token join --node <name>`")]
    JoinTokenRefused { reason: String },
    /// A key is not sealed to exactly the current set of servers.
    #[error("the recipients of the sealed key do not match the current servers and the recovery recipient")]
    WrongRecipients,
    /// The operation is not allowed in the root's current phase.
    #[error("root {root} is {phase}: {reason}")]
    WrongPhase { root: KeyId, phase: String, reason: String },
    /// The CA configuration is out of range.
    #[error(transparent)]
    BadCaConfig(BadCaConfig),
    #[error("serial number {serial} is already recorded for another certificate")]
    SerialTaken { serial: Serial },
    /// The command's deadline has passed, so the forwarding server is no longer waiting for the result.
    #[error("the request's deadline {deadline} has passed; cluster time is {now}")]
    DeadlinePassed {
        deadline: Timestamp,
        /// The current cluster time.
        now: Timestamp,
    },
    /// Issuance is halted.
    #[error("issuing is halted; an operator can resume it with `carrack ca unhalt`")]
    Halted,
    #[error("issuer {issuer} is not allowed to sign: {reason}")]
    IssuerRefused { issuer: KeyId, reason: String },
    /// The certificate's validity period is inconsistent with the entry's timestamp, the TTL or the issuer's validity
    /// period.
    #[error("the certificate's validity period {not_before} to {not_after} was rejected: {reason}")]
    DatesRefused { not_before: Timestamp, not_after: Timestamp, reason: String },
    /// The credential in the request (its grant) does not authorize a certificate for the requested identity.
    #[error("{PERMISSION_DENIED}{reason}")]
    GrantRefused { reason: String },
    /// The ACL system has already been bootstrapped.
    #[error(
        "{PERMISSION_DENIED}{BOOTSTRAP_NOT_ALLOWED} (reset index: {reset_index}); if all management tokens are \
         lost, write {reset_index} to the file acl-bootstrap-reset in this server's data directory, and repeat the \
         request on this server"
    )]
    AclBootstrapped {
        /// The index that an operator must supply to reset the bootstrap.
        reset_index: u64,
    },
    /// The command tried to change a built-in record.
    #[error("{what} is built in and cannot be changed or deleted")]
    BuiltIn { what: String },
    /// The command tried to change globally replicated data in a secondary datacenter.
    #[error("{what} can be changed only in the primary datacenter `{primary}`; this datacenter is a secondary")]
    InSecondary {
        /// A description of the data.
        what: String,
        primary: Name,
    },
    /// The federation token is unknown, expired, already used by another datacenter, or bound to another name.
    #[error(
        "the federation token is refused: {reason}; create a new one in the primary datacenter with `carrack \
         federation token --datacenter <name>`"
    )]
    FederationTokenRefused { reason: String },
    /// The agent token is not valid for this join.
    #[error("the agent token is refused: {reason}; create a new one with `carrack token agent`")]
    AgentTokenRefused { reason: String },
    /// The datacenter's feature level is too low for the command. Only a peer that knows the newer command can receive
    /// this rejection.
    #[error(
        "this operation needs feature level {needs}, but the datacenter uses level {level}: {}`carrack upgrade \
         finish`, then try again",
        upgrade_advice(older)
    )]
    LevelTooLow {
        /// The level that the command requires.
        needs: FeatureLevel,
        /// The level that the datacenter uses.
        level: FeatureLevel,
        /// The servers that do not support the required level.
        older: Vec<Name>,
    },
    /// Other datacenters or agents are too old to interpret the change correctly. Only a peer that knows the newer
    /// command can receive this rejection.
    #[error("this operation needs feature level {needs}: install a newer carrack {}", describe_outdated_readers(datacenters, agents, *more))]
    ReadersTooOld {
        /// The level that every datacenter and agent must support.
        needs: FeatureLevel,
        /// The datacenters that do not support the required level.
        datacenters: Vec<Name>,
        /// The first few agents that do not support the required level.
        agents: Vec<Name>,
        /// The number of outdated agents that are not listed in `agents`.
        more: u64,
    },
    /// The command would change global data during a switchover.
    #[error(
        "global data is frozen while the primary role moves to `{to}`; retry in a few seconds. If that switchover was \
         interrupted, `carrack status` shows how to complete or abandon it"
    )]
    WritesFrozen { to: Name },
}

/// Lists the datacenters and agent hosts that need a newer release, for an error message.
fn describe_outdated_readers(datacenters: &[Name], agents: &[Name], more: u64) -> String {
    let list = |names: &[Name]| names.iter().map(Name::as_str).collect::<Vec<_>>().join(", ");

    let mut locations = Vec::new();
    if !datacenters.is_empty() {
        locations.push(format!("in the datacenters {} and run `carrack upgrade finish` there", list(datacenters)));
    }
    if !agents.is_empty() {
        let more = if more > 0 { format!(" and {more} more") } else { String::new() };
        locations.push(format!("on the hosts of the agents {}{more}", list(agents)));
    }

    locations.join(", and ")
}

/// Returns the part of the upgrade advice that precedes `carrack upgrade finish`.
fn upgrade_advice(older: &[Name]) -> String {
    if older.is_empty() {
        return "run ".into();
    }

    let names: Vec<&str> = older.iter().map(Name::as_str).collect();
    format!("install a newer carrack on {}, run ", names.join(", "))
}

impl Rejection {
    /// Returns a stable error code for metrics and machine-readable responses.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NotBootstrapped => "not_bootstrapped",
            Self::AlreadyBootstrapped => "already_bootstrapped",
            Self::Conflict { .. } => "conflict",
            Self::NotFound { .. } => "not_found",
            Self::AlreadyExists { .. } => "already_exists",
            Self::LimitReached { .. } => "limit_reached",
            Self::Invalid { .. } => "invalid",
            Self::WrongProposer { .. } => "wrong_proposer",
            Self::Removed { .. } => "removed",
            Self::TooOld { .. } => "too_old",
            Self::JoinTokenRefused { .. } => "join_token_refused",
            Self::WrongRecipients => "wrong_recipients",
            Self::WrongPhase { .. } => "wrong_phase",
            Self::BadCaConfig(_) => "bad_ca_config",
            Self::SerialTaken { .. } => "serial_taken",
            Self::DeadlinePassed { .. } => "deadline_passed",
            Self::Halted => "halted",
            Self::IssuerRefused { .. } => "issuer_refused",
            Self::DatesRefused { .. } => "dates_refused",
            Self::GrantRefused { .. } => "grant_refused",
            Self::AclBootstrapped { .. } => "acl_bootstrapped",
            Self::BuiltIn { .. } => "built_in",
            Self::InSecondary { .. } => "in_secondary",
            Self::FederationTokenRefused { .. } => "federation_token_refused",
            Self::AgentTokenRefused { .. } => "agent_token_refused",
            Self::LevelTooLow { .. } => "level_too_low",
            Self::ReadersTooOld { .. } => "readers_too_old",
            Self::WritesFrozen { .. } => "writes_frozen",
        }
    }
}
