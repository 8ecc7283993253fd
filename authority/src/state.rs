//! The replicated state of a datacenter, and [`State::apply`], the only function that changes it. Every replica applies
//! the same log entries and reaches the same state.

mod access;
mod apply_context;
mod check;
mod cluster;
mod commands;
mod differences;
mod federation;
mod issuance;
mod one_time_tokens;
mod queries;
mod records;
mod recovery;
mod replicated_records;
mod revisions;
mod revocation;
mod roots;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use imbl::{OrdMap, OrdSet};
use uuid::Uuid;

use self::{apply_context::ApplyContext, revisions::Histories};
pub use self::{
    cluster::identity::Cluster,
    differences::RecordChange,
    one_time_tokens::{JoinerKind, UnusedToken},
    queries::draining::RootDependency,
    records::{InvalidSnapshot, StateHead, StateRecord, builder::StateBuilder, survival},
    roots::refusal::RefusedRoots,
};
use crate::{
    acl::{AccessorId, Acl, Token},
    agent::{Acknowledgement, Agent, AgentToken, ProvenNode},
    audit::Transition,
    ca_config::{StoredCaConfig, WrittenCaConfig},
    clock::ClusterClock,
    command::Entry,
    compromise::CompromisedServer,
    crl::Crls,
    exposure::{CrossSignature, RemovedDatacenter, RevokedServer, RootWarning},
    external_ca::{ExternalProvider, RequestedRoot},
    federation::{Datacenter, FederationToken, KnownServers, RemoteIssuer, ReplicationProgress, Table},
    id::{Digest, FeatureLevel, KeyId, NodeId, Revision, Serial},
    import::{ImportKey, ImportStatus, Migration},
    intention::{Intentions, Party},
    issuance::IssuanceLog,
    issuer::{Issuer, IssuerRequest},
    join_secret::JoinSecrets,
    key::Der,
    levels::readers::Reader,
    login::Logins,
    member::{JoinToken, Member, RemovedMember},
    mesh::{MeshTrust, ProxyReport},
    outcome::{Applied, Outcome, WatchKey},
    partners::PartnerPolling,
    restore::StagedChunk,
    revocation::{Revocations, RevokedIssuers},
    root::{NewRoot, RootSet},
    rotation::{Fence, LastRotation, PendingActivation, ReportedStanding, Rotation, TaintedRoot},
    service_names::NamedServices,
    spiffe::Name,
    takeover::{ReplicaPosition, Takeover},
    time::Timestamp,
    tombstone::Tombstones,
    traffic::Flows,
    trust::{BundleVersion, FederatedBundle, JwtKey},
};

/// The replicated state. Cloning is cheap, and a clone is a consistent view that later entries do not change.
#[derive(Clone, Debug, Default)]
pub struct State {
    index: u64,
    now: Timestamp,
    clock: Arc<ClusterClock>,
    cluster: Option<Arc<Cluster>>,
    next_node: u64,
    members: OrdMap<NodeId, Arc<Member>>,
    removed: OrdMap<NodeId, RemovedMember>,
    /// The revision at which each server was removed, if it was recorded.
    removed_by: OrdMap<NodeId, Revision>,
    join_tokens: OrdMap<Digest, JoinToken>,
    /// The ACL token that created each join token, if it was recorded.
    join_token_makers: OrdMap<Digest, AccessorId>,
    /// For each server, the ACL token that created its join token.
    admitted_by: OrdMap<NodeId, AccessorId>,
    join_secrets: Arc<JoinSecrets>,
    mesh: RootSet,
    server: RootSet,
    /// The keys of the server CA roots that have been pruned.
    former_server_roots: OrdSet<KeyId>,
    issuers: OrdMap<KeyId, Arc<Issuer>>,
    issuer_requests: OrdMap<NodeId, Arc<IssuerRequest>>,
    config: StoredCaConfig,
    written_config: Option<Arc<WrittenCaConfig>>,
    issuances: IssuanceLog,
    acl: Acl,
    logins: Logins,
    /// In a secondary, the tokens replicated from the primary that are shadowed by a conflicting local token.
    hidden_tokens: OrdMap<AccessorId, Arc<Token>>,
    intentions: Intentions,
    /// The order in which each destination's sources were written, if it differs from their order by name.
    source_orders: OrdMap<Party, Arc<[Party]>>,
    named_services: NamedServices,
    /// The published JWT-SVID keys, by record key. `federated_bundles` is keyed the same way.
    jwt_keys: OrdMap<Uuid, Arc<JwtKey>>,
    federated_bundles: OrdMap<Uuid, Arc<FederatedBundle>>,
    bundle_version: Option<BundleVersion>,
    flows: Flows,
    revocations: Revocations,
    /// In a secondary, the revocations of its own leaves that the primary does not have yet.
    unforwarded_revocations: Arc<BTreeSet<Serial>>,
    revoked_issuers: RevokedIssuers,
    crls: Crls,
    /// In a secondary, the issuer certificates of all datacenters while an issuer is revoked.
    replicated_issuers: Arc<Vec<(KeyId, Der)>>,
    /// The most recently revoked servers of secondaries. Set only in the primary.
    revoked_servers: Arc<Vec<RevokedServer>>,
    /// Set only in the primary.
    removed_datacenters: Arc<Vec<RemovedDatacenter>>,
    /// The cross-signatures, by root and signer.
    cross_signatures: Arc<BTreeMap<(KeyId, KeyId), CrossSignature>>,
    root_warnings: Arc<BTreeSet<(KeyId, RootWarning)>>,
    /// The name of the primary datacenter. Set only in a secondary.
    primary: Option<Name>,
    datacenters: OrdMap<Name, Arc<Datacenter>>,
    /// The servers of each other datacenter that has reported them.
    servers_of: OrdMap<Name, KnownServers>,
    federation_tokens: OrdMap<Digest, FederationToken>,
    remote_issuers: OrdMap<KeyId, Arc<RemoteIssuer>>,
    followed: OrdMap<Table, ReplicationProgress>,
    agents: OrdMap<Name, Arc<Agent>>,
    /// Agent names, indexed by public key digest.
    agent_keys: OrdMap<Digest, Name>,
    agent_tokens: OrdMap<Digest, AgentToken>,
    /// The version of `agent_tokens` that was last scanned for expired tokens, and its earliest expiry.
    scanned_agent_tokens: Option<(OrdMap<Digest, AgentToken>, Timestamp)>,
    /// The Kubernetes nodes of agents, by the digest of the agent token's secret until the agent joins, and then by
    /// its key digest.
    proven_nodes: OrdMap<Digest, Arc<ProvenNode>>,
    /// The feature level that each other datacenter or agent has reported.
    readers: OrdMap<Reader, FeatureLevel>,
    acknowledgements: OrdMap<NodeId, Acknowledgement>,
    /// The external CA providers that hold root keys. Set only in the primary.
    outside_providers: Arc<BTreeMap<String, Arc<ExternalProvider>>>,
    /// The root whose CSR is waiting to be signed by a company CA. Set only in the primary.
    requested_root: Option<Arc<RequestedRoot>>,
    rotation: Option<Arc<Rotation>>,
    last_rotation: Option<Arc<LastRotation>>,
    /// The rotation that was most recently rolled back.
    taken_back: Option<Arc<LastRotation>>,
    /// Compromised servers, by datacenter and node ID. A secondary has only its own.
    compromised: OrdMap<(Name, NodeId), Arc<CompromisedServer>>,
    /// The interval of scheduled root rotations.
    rotation_period: Option<Duration>,
    partner_polling: Arc<PartnerPolling>,
    /// For each retired root, the point at which this datacenter stopped issuing under it.
    fences: OrdMap<KeyId, Fence>,
    tainted: OrdMap<KeyId, TaintedRoot>,
    banned_root_keys: OrdSet<KeyId>,
    /// The latest rotation progress report from each other datacenter. Set only in the primary.
    standings: OrdMap<Name, Arc<ReportedStanding>>,
    /// The latest report of each other datacenter's proxy certificates. Set only in the primary.
    proxy_reports: OrdMap<Name, Arc<ProxyReport>>,
    mesh_trust: Arc<MeshTrust>,
    /// In a secondary, the root that the primary has activated but that this datacenter does not issue under yet.
    pending_activation: Option<PendingActivation>,
    /// In a secondary, whether the primary has halted issuance in every datacenter.
    is_primary_halted: bool,
    /// The chunks of the restore in progress, by number.
    staged_restore: OrdMap<u64, StagedChunk>,
    succession_key: Option<Arc<NewRoot>>,
    takeover: Option<Arc<Takeover>>,
    /// The secondaries that have not handed back their records yet. Set only in the primary.
    awaited_handbacks: OrdSet<Name>,
    /// In a reattached secondary, its position in the former primary's log.
    former_position: Option<ReplicaPosition>,
    superseded_by: Option<Name>,
    /// The most recent takeovers that are over, whose lost servers are still fenced if they return.
    former_takeovers: Arc<Vec<Arc<Takeover>>>,
    /// Whether this recovered datacenter serves nothing yet, because other datacenters may know of later revocations.
    has_handback_hold: bool,
    tombstones: Tombstones,
    /// The roots that may have certificates that are not in the issuance log.
    unlogged_roots: OrdSet<KeyId>,
    migration: Option<Arc<Migration>>,
    imported: OrdMap<ImportKey, ImportStatus>,
    histories: Histories,
    modified: OrdMap<WatchKey, Revision>,
    /// The last revision of each destination whose name contains uppercase letters, indexed by its case-insensitive
    /// watch key. It never affects how an entry is applied, and it is not included in snapshots.
    modified_in_capitals: OrdMap<WatchKey, Revision>,
}

impl State {
    /// Applies one log entry: advances cluster time, removes expired records, and applies each proposal.
    ///
    /// Servers on different releases apply the same entries, so any change in behavior must be gated on a new feature
    /// level (see [`crate::levels`]).
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Applied {
        self.apply_audited(index, entry, None)
    }

    /// Like [`Self::apply`], and adds each audited command that is accepted to `transitions`.
    pub fn apply_audited(
        &mut self,
        index: u64,
        entry: &Entry,
        mut transitions: Option<&mut Vec<Transition>>,
    ) -> Applied {
        self.index = index;
        let mut change = self.advance_time(index, entry.stamp);

        self.expire(&mut change);
        self.store_pending(&mut change);

        let mut outcomes = Vec::with_capacity(entry.proposals.len());
        for (position, proposal) in entry.proposals.iter().enumerate() {
            let before = (transitions.is_some() && proposal.command.audit_action().is_some()).then(|| self.clone());

            let decided = self.decide(&mut change, proposal.proposer, &proposal.command);
            self.store_pending(&mut change);

            if let (Some(transitions), Some(before), Ok(_)) = (&mut transitions, before, &decided) {
                transitions.push(Transition { position, before, after: self.clone() });
            }
            outcomes.push(decided.unwrap_or_else(Outcome::Rejected));
        }

        self.finish_entry(&mut change);
        Applied { outcomes, touched: change.touched }
    }

    /// Returns the index of the last applied entry.
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// Updates the tables that are derived from the changes of a whole log entry.
    fn finish_entry(&mut self, change: &mut ApplyContext) {
        self.restore_shadowed_tokens(change);
        self.publish_issuer_changes(change);
        self.maintain_crls(change);
        self.mark_exposed_acme_credentials();
        self.release_hold_if_synced(change);
        self.update_bundle_sequence(change);

        self.store_pending(change);
        self.record_touched(change);
    }

    /// Stores the tombstones and revisions that the rules have added to `change`. This runs after every command. A
    /// command calls it earlier only if it reads or resets those tables afterwards.
    fn store_pending(&mut self, change: &mut ApplyContext) {
        for tombstone in change.take_tombstones() {
            self.put_tombstone(change, tombstone);
        }

        self.store_changed_records(change);
    }
}
