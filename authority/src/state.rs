//! The replicated state of a datacenter, and [`State::apply`], the only function that changes it. Every replica applies
//! the same log entries and reaches the same state.

mod acknowledgements;
mod acl;
mod acme;
mod agents;
mod annotations;
mod apply_context;
mod banned_roots;
mod check;
mod clock;
mod cluster;
mod compromised;
mod configuration;
mod crl_exchange;
mod crls;
mod differences;
mod dispatch;
mod exposure;
mod external_ca;
mod federation;
mod growth;
mod handback;
mod import;
mod intentions;
mod issuances;
mod issuers;
mod join_secrets;
mod levels;
mod login_extensions;
mod logins;
mod members;
mod meshes;
mod namespaces;
mod one_time_tokens;
mod partners;
mod pod_certificates;
mod readers;
mod reattach;
mod records;
mod recovery;
mod refused_roots;
mod removed_datacenters;
mod replication;
mod restore;
mod retired;
mod revocations;
mod revoked_issuers;
mod roles;
mod root_warnings;
mod roots;
mod rotations;
mod service_names;
mod shares;
mod takeover;
mod tombstones;
mod traffic;
mod trust;
mod withdrawals;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use self::apply_context::{ApplyContext, ChangedDestination};
pub use self::{
    differences::RecordChange,
    one_time_tokens::{JoinerKind, UnusedToken},
    records::{InvalidSnapshot, StateHead, StateRecord, builder::StateBuilder, survival},
    refused_roots::RefusedRoots,
    retired::RootDependency,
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
    federation::{ChangeHistory, Datacenter, FederationToken, KnownServers, RemoteIssuer, ReplicationProgress, Table},
    id::{Digest, FeatureLevel, KeyId, NodeId, Revision, Serial},
    import::{ImportKey, ImportStatus, Migration},
    intention::{Intentions, Party},
    issuance::IssuanceLog,
    issuer::{Issuer, IssuerRequest},
    join_secret::JoinSecrets,
    key::Der,
    levels::{CLOCKS, readers::Reader},
    login::Logins,
    member::{JoinToken, Member, RemovedMember},
    mesh::{MeshTrust, ProxyReport},
    outcome::{Applied, Outcome, WatchKey},
    partners::PartnerPolling,
    restore::StagedChunk,
    revocation::{Revocations, RevokedIssuers},
    root::{Ca, NewRoot, RootSet},
    rotation::{Fence, LastRotation, PendingActivation, ReportedStanding, Rotation, TaintedRoot},
    service_names::NamedServices,
    spiffe::{Name, TrustDomain},
    takeover::{ReplicaPosition, Takeover},
    time::Timestamp,
    tombstone::Tombstones,
    traffic::Flows,
    trust::{BundleVersion, FederatedBundle, JwtKey},
};

/// The threshold for a jump in cluster time. A leader commits a timestamp at least every 10 s, so a larger gap means
/// that the cluster was down. A jump wakes the tasks that are waiting for a renewal.
const CLOCK_JUMP: Duration = Duration::from_secs(60);

/// The fixed identity of a datacenter, and its cluster-wide flags.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// The ID of this Raft cluster.
    pub id: Uuid,
    pub datacenter: Name,
    /// The SPIFFE trust domain of all identities.
    pub trust_domain: TrustDomain,
    /// The operator's age recipients for recovery, in the format of [`crate::root::recovery_recipients`].
    pub recovery: Option<String>,
    /// The feature level, which limits what the state and the stored data may contain.
    pub feature_level: FeatureLevel,
    /// Whether issuance is halted.
    pub is_halted: bool,
}

/// The change histories of the tables that other datacenters replicate incrementally.
#[derive(Clone, Debug, Default)]
pub(crate) struct Histories {
    pub(crate) policies: ChangeHistory,
    pub(crate) tokens: ChangeHistory,
    pub(crate) intentions: ChangeHistory,
    pub(crate) revocations: ChangeHistory,
}

impl Histories {
    fn for_table_mut(&mut self, table: Table) -> Option<&mut ChangeHistory> {
        match table {
            Table::Policies => Some(&mut self.policies),
            Table::Tokens => Some(&mut self.tokens),
            Table::Intentions => Some(&mut self.intentions),
            Table::Revocations => Some(&mut self.revocations),
            Table::Ca | Table::Datacenters | Table::RevokedIssuers => None,
        }
    }

    fn all(&self) -> [(Table, &ChangeHistory); 4] {
        [
            (Table::Policies, &self.policies),
            (Table::Tokens, &self.tokens),
            (Table::Intentions, &self.intentions),
            (Table::Revocations, &self.revocations),
        ]
    }
}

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

    /// Deletes the records that have expired. This runs before the commands of every log entry.
    fn expire(&mut self, change: &mut ApplyContext) {
        if self.expire_leaves(change) {
            // The leaves that have just expired still get the allowance for clock skew.
            self.release_fences(change, change.now, |_| true);
        }

        self.expire_tokens(change);
        self.expire_join_tokens(change);
        self.expire_issuers(change);
        self.expire_federation_tokens(change);
        self.expire_remote_issuers(change);
        self.expire_agent_tokens(change);

        for serial in self.expire_revocations(change) {
            self.note_revocation_expired(&serial);
        }

        self.expire_revoked_issuers(change);
        self.expire_jwt_keys(change);
        self.expire_flows(change);
        self.expire_staged_restore(change);
        self.expire_takeover(change);
        self.expire_tombstones(change);
        self.expire_acme(change);
    }

    /// Returns the time before which expired records are deleted. It is behind cluster time while that is unreliable.
    pub fn expiry_cutoff(&self) -> Timestamp {
        self.clock.expiry_cutoff(self.now)
    }

    /// Returns the index of the last applied entry.
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// Returns the cluster time of the last applied entry.
    pub const fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the datacenter's identity, or `None` before it is bootstrapped.
    pub const fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.cluster.as_ref()
    }

    /// Returns the current feature level, or the lowest level before the datacenter is bootstrapped.
    pub fn feature_level(&self) -> FeatureLevel {
        self.cluster.as_ref().map_or(FeatureLevel(1), |cluster| cluster.feature_level)
    }

    pub fn member(&self, node: NodeId) -> Option<&Arc<Member>> {
        self.members.get(&node)
    }

    /// Returns all servers, ordered by node ID.
    pub fn members(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.members.values()
    }

    /// Returns the tombstone of a removed server.
    pub fn removed_member(&self, node: NodeId) -> Option<&RemovedMember> {
        self.removed.get(&node)
    }

    /// Returns the tombstones of all removed servers.
    pub fn removed_members(&self) -> impl Iterator<Item = &RemovedMember> {
        self.removed.values()
    }

    /// Returns the join token with this secret digest.
    pub fn join_token(&self, secret: &Digest) -> Option<&JoinToken> {
        self.join_tokens.get(secret)
    }

    pub const fn roots(&self, ca: Ca) -> &RootSet {
        match ca {
            Ca::Mesh => &self.mesh,
            Ca::Server => &self.server,
        }
    }

    const fn roots_mut(&mut self, ca: Ca) -> &mut RootSet {
        match ca {
            Ca::Mesh => &mut self.mesh,
            Ca::Server => &mut self.server,
        }
    }

    pub fn issuer(&self, id: &KeyId) -> Option<&Arc<Issuer>> {
        self.issuers.get(id)
    }

    /// Returns all unexpired issuers, ordered by ID.
    pub fn issuers(&self) -> impl Iterator<Item = &Arc<Issuer>> {
        self.issuers.values()
    }

    /// Returns the pending requests for issuers, ordered by node ID.
    pub fn issuer_requests(&self) -> impl Iterator<Item = &Arc<IssuerRequest>> {
        self.issuer_requests.values()
    }

    pub const fn ca_config(&self) -> &StoredCaConfig {
        &self.config
    }

    pub const fn issuances(&self) -> &IssuanceLog {
        &self.issuances
    }

    pub(crate) const fn histories(&self) -> &Histories {
        &self.histories
    }

    pub const fn acl(&self) -> &Acl {
        &self.acl
    }

    /// Returns the revision of the last change to a watched table or record. Tokens and agents store their revision in
    /// their own record. Destinations without intentions share one revision.
    // Recursive inlining and loop unrolling grew this function to 155 KB of machine code.
    #[inline(never)]
    pub fn modified(&self, key: &WatchKey) -> Revision {
        match key {
            WatchKey::Token(accessor) => {
                let token = self.acl().token(*accessor, Timestamp::EPOCH);
                token.map_or_else(|| self.modified(&WatchKey::Tokens), |token| token.modified)
            }
            WatchKey::Agent(public_key) => {
                let agent = self.agent_by_key(public_key);
                agent.map_or_else(|| self.modified(&WatchKey::Agents), |agent| agent.modified)
            }
            WatchKey::IntentionsOf(_) => self.modified_in_any_case(key),
            key => self.last_change(key).unwrap_or_default(),
        }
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

    /// Advances cluster time to the timestamp of the log entry `index`, and returns the context for that entry.
    fn advance_time(&mut self, index: u64, stamp: Timestamp) -> ApplyContext {
        let now = self.clock.to_cluster_time(stamp).max(self.now);
        let has_jumped = self.cluster.is_some() && now.since(self.now) > CLOCK_JUMP;
        if has_jumped && self.supports(CLOCKS) {
            Arc::make_mut(&mut self.clock).record_jump(self.now, now);
        }
        self.now = now;

        let mut change = ApplyContext::new(index, now, self.expiry_cutoff());
        if has_jumped {
            change.touch(WatchKey::Cluster);
        }
        change
    }

    /// Returns the roots of the mesh CA, which form the trust bundle of workloads.
    pub const fn mesh(&self) -> &RootSet {
        &self.mesh
    }

    /// Returns the roots of this datacenter's server CA.
    pub const fn server(&self) -> &RootSet {
        &self.server
    }

    /// Returns the revision of the last log entry that changed a table, or `None` if no entry has changed it.
    fn last_change(&self, key: &WatchKey) -> Option<Revision> {
        self.modified.get(key).copied()
    }

    /// Returns the revision of the last log entry that changed any of these tables.
    fn last_change_of_any(&self, keys: &[WatchKey]) -> Revision {
        keys.iter().filter_map(|key| self.last_change(key)).max().unwrap_or_default()
    }

    /// Returns the revision of a destination's intentions, including those of names that differ from it only in case.
    fn modified_in_any_case(&self, key: &WatchKey) -> Revision {
        let in_capitals = self.modified_in_capitals.get(key).copied().unwrap_or_default();
        self.modified_under_name(key).max(in_capitals)
    }

    /// Records the revision of each table that a log entry has changed.
    fn record_touched(&mut self, change: &ApplyContext) {
        for key in &change.touched {
            // The revision of a destination was already set or removed when its intentions changed.
            let has_own = matches!(key, WatchKey::Token(_) | WatchKey::Agent(_) | WatchKey::IntentionsOf(_));
            if !has_own && self.supports(key.level()) {
                self.modified.insert(*key, change.revision());
            }
        }
    }

    /// Stores the revisions of the replicated records and the destinations that a command has changed.
    fn store_changed_records(&mut self, change: &mut ApplyContext) {
        for (table, key) in change.take_replicated_records() {
            if let Some(history) = self.histories.for_table_mut(table) {
                history.record(change.revision(), key);
            }
        }

        for destination in change.take_destinations() {
            self.record_destination(change.revision(), &destination);
        }
    }

    /// A revision is kept only while the destination has intentions, so short-lived names do not leak memory.
    fn record_destination(&mut self, revision: Revision, destination: &ChangedDestination) {
        if destination.has_intentions {
            self.modified.insert(destination.exact_key, revision);
        } else if destination.exact_key != WatchKey::IntentionsOfAny {
            self.modified.remove(&destination.exact_key);
        }

        if !destination.has_intentions_in_any_case {
            self.modified_in_capitals.remove(&destination.any_case_key);
        } else if destination.any_case_key != destination.exact_key {
            self.modified_in_capitals.insert(destination.any_case_key, revision);
        }
    }

    /// Discards the change histories, which makes every secondary resynchronize its tables.
    fn reset_histories(&mut self, change: &ApplyContext) {
        self.histories = Histories::default();

        for table in Table::ALL {
            if let Some(history) = self.histories.for_table_mut(table) {
                history.set_forgotten(change.revision());
            }
        }
    }
}
