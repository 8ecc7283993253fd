//! The replicated state of a datacenter, and [`State::apply`], the only function that changes it. Every replica applies
//! the same log entries and reaches the same state.

mod acknowledgements;
mod acl;
mod agents;
mod annotations;
mod apply_context;
mod banned_roots;
mod check;
mod clock;
mod cluster;
mod compromised;
mod configuration;
mod differences;
mod external_ca;
mod federation;
mod growth;
mod handback;
mod import;
mod intentions;
mod issuances;
mod issuers;
mod join_secrets;
mod logins;
mod members;
mod namespaces;
mod one_time_tokens;
mod partners;
mod pod_certificates;
mod readers;
mod reattach;
mod records;
mod recovery;
mod refused_roots;
mod replication;
mod restore;
mod retired;
mod revocations;
mod revoked_issuers;
mod roles;
mod roots;
mod rotations;
mod service_names;
mod takeover;
mod traffic;
mod trust;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use self::apply_context::ApplyContext;
pub use self::{
    differences::RecordChange,
    one_time_tokens::{JoinerKind, UnusedToken},
    records::{InvalidSnapshot, StateBuilder, StateHead, StateRecord},
    refused_roots::RefusedRoots,
    retired::RootDependency,
};
use crate::{
    acl::{AccessorId, Acl, Token},
    agent::{Acknowledgement, Agent, AgentToken},
    audit::Transition,
    ca_config::{StoredCaConfig, WrittenCaConfig},
    clock::ClusterClock,
    command::{Command, Entry},
    compromise::CompromisedServer,
    external_ca::{ExternalProvider, RequestedRoot},
    federation::{ChangeHistory, Datacenter, FederationToken, KnownServers, RemoteIssuer, ReplicationProgress, Table},
    id::{Digest, FeatureLevel, KeyId, NodeId, Revision},
    import::{ImportKey, ImportStatus, Migration},
    intention::{Intentions, Party},
    issuance::IssuanceLog,
    issuer::{Issuer, IssuerRequest},
    join_secret::{JoinSecrets, Retirement},
    levels::{CLOCKS, readers::Reader},
    login::Logins,
    member::{JoinToken, Member, RemovedMember},
    outcome::{Applied, Outcome, Rejection, WatchKey},
    partners::PartnerPolling,
    restore::StagedChunk,
    revocation::{Revocations, RevokedIssuers},
    root::{Ca, NewRoot, RootSet},
    rotation::{Fence, LastRotation, PendingActivation, ReportedStanding, Rotation, TaintedRoot},
    service_names::NamedServices,
    spiffe::{Name, TrustDomain},
    takeover::{ReplicaPosition, Takeover},
    time::Timestamp,
    traffic::Flows,
    trust::{BundleVersion, FederatedBundle, JwtKey},
    x509::dns_name::DnsName,
};

/// The threshold for a jump in cluster time. A leader commits a timestamp at least every 10 s, so a larger gap means
/// that the cluster was down. A jump wakes the tasks that are waiting for a renewal.
const CLOCK_JUMP: Duration = Duration::from_secs(60);

/// The DNS names of a leaf that has only a SPIFFE ID.
const NO_NAMES: BTreeSet<DnsName> = BTreeSet::new();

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
    pub(crate) clock: Arc<ClusterClock>,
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
    pub(crate) jwt_keys: OrdMap<Uuid, Arc<JwtKey>>,
    pub(crate) federated_bundles: OrdMap<Uuid, Arc<FederatedBundle>>,
    bundle_version: Option<BundleVersion>,
    flows: Flows,
    revocations: Revocations,
    revoked_issuers: RevokedIssuers,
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
    /// The feature level that each other datacenter or agent has reported.
    pub(crate) readers: OrdMap<Reader, FeatureLevel>,
    acknowledgements: OrdMap<NodeId, Acknowledgement>,
    /// The external CA providers that hold root keys. Set only in the primary.
    outside_providers: Arc<BTreeMap<String, Arc<ExternalProvider>>>,
    /// The root whose CSR is waiting to be signed by a company CA. Set only in the primary.
    requested_root: Option<Arc<RequestedRoot>>,
    rotation: Option<Arc<Rotation>>,
    last_rotation: Option<Arc<LastRotation>>,
    /// The rotation that was most recently rolled back.
    taken_back: Option<Arc<LastRotation>>,
    /// Compromised servers, by datacenter and node ID. Set only in the primary.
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
    /// The roots that may have certificates that are not in the issuance log.
    unlogged_roots: OrdSet<KeyId>,
    migration: Option<Arc<Migration>>,
    imported: OrdMap<ImportKey, ImportStatus>,
    pub(crate) histories: Histories,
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
        let now = self.clock.to_cluster_time(entry.stamp).max(self.now);
        let has_jumped = self.cluster.is_some() && now.since(self.now) > CLOCK_JUMP;
        if has_jumped && self.supports(CLOCKS) {
            Arc::make_mut(&mut self.clock).record_jump(self.now, now);
        }
        self.now = now;
        let ended_by = self.clock.expiry_cutoff(now);
        let mut change = ApplyContext::new(index, now, ended_by);
        if has_jumped {
            change.touch(WatchKey::Cluster);
        }
        self.expire(&mut change);
        let outcomes = entry.proposals.iter().enumerate().map(|(position, proposal)| {
            let before = (transitions.is_some() && proposal.command.audit_action().is_some()).then(|| self.clone());
            let decided = self.decide(&mut change, proposal.proposer, &proposal.command);
            if let (Some(transitions), Some(before), Ok(_)) = (&mut transitions, before, &decided) {
                transitions.push(Transition { position, before, after: self.clone() });
            }
            decided.unwrap_or_else(Outcome::Rejected)
        });
        let outcomes = outcomes.collect();
        self.restore_shadowed_tokens(&mut change);
        self.update_bundle_sequence(&change);
        for key in &change.touched {
            // The revision of a destination was already set or removed when its intentions changed.
            let has_own = matches!(key, WatchKey::Token(_) | WatchKey::Agent(_) | WatchKey::IntentionsOf(_));
            if !has_own && self.supports(key.level()) {
                self.modified.insert(*key, Revision(index));
            }
        }
        Applied { outcomes, touched: change.touched }
    }

    fn decide(&mut self, change: &mut ApplyContext, proposer: NodeId, command: &Command) -> Result<Outcome, Rejection> {
        match command {
            Command::Bootstrap(bootstrap) => return self.bootstrap(change, bootstrap, None),
            Command::BootstrapSecondary { bootstrap, primary } => {
                return self.bootstrap(change, bootstrap, Some(primary));
            }
            _ => {}
        }
        if self.cluster.is_none() {
            return Err(Rejection::NotBootstrapped);
        }
        self.check_level(command)?;
        match command {
            Command::Bootstrap(_) | Command::BootstrapSecondary { .. } => Err(Rejection::AlreadyBootstrapped),
            Command::RaiseFeatureLevel { expected, level } => self.raise_feature_level(change, *expected, *level),
            Command::SetHalt { halted } => self.set_halt(change, *halted),
            Command::SetCaConfig { expected, config, rotation_period, rotation } => {
                self.set_ca_config(change, *expected, config, *rotation_period, rotation.as_deref())
            }
            Command::CreateJoinToken(token) => self.create_join_token(change, token),
            Command::AdmitServer(server) => self.admit_server(change, server),
            Command::AnnounceServer { node, addresses, supports } => {
                self.announce_server(change, proposer, *node, addresses, *supports)
            }
            Command::RequestServerCertificate { node, request } => {
                self.request_server_certificate(change, proposer, *node, request)
            }
            Command::RecordServerCertificate { node, expected, certificate } => {
                self.record_server_certificate(change, *node, *expected, certificate)
            }
            Command::RequestRemoval { node } => self.request_removal(change, *node),
            Command::RemoveServer { node, expected } => self.remove_server(change, *node, *expected),
            Command::PublishRoot { ca, root } => self.publish_root(change, *ca, root),
            Command::ActivateRoot { ca, root, expected, expected_active } => {
                self.activate_root(change, *ca, root, *expected, expected_active.as_ref())
            }
            Command::ResealRoot { ca, root, expected, sealed } => {
                self.reseal_root(change, *ca, root, *expected, sealed)
            }
            Command::RequestIssuer(request) => self.request_issuer(change, proposer, request),
            Command::RecordIssuer(signed) => self.record_issuer(change, signed),
            Command::RecordIssuance(issuance) => self.record_issuance(change, proposer, issuance, &NO_NAMES),
            Command::RecordNamedIssuance { issuance, names } => self.record_issuance(change, proposer, issuance, names),
            Command::PutServiceNames { expected, service, names, takes_over } => {
                self.put_service_names(change, *expected, service, names, *takes_over)
            }
            Command::PutExternalProvider { expected, provider } => {
                self.put_external_provider(change, *expected, provider)
            }
            Command::PutRequestedRoot { expected, requested } => self.put_requested_root(change, *expected, requested),
            Command::DeleteRequestedRoot { key } => Ok(self.delete_requested_root(change, key)),
            Command::BootstrapAcl { token, reset } => self.bootstrap_acl(change, token, *reset),
            Command::PutToken { expected, token } => self.put_token(change, *expected, token),
            Command::PutLoginToken { token, subject } => self.put_login_token(change, token, subject),
            Command::PutAnnotated { expected, object } => self.put_annotated(change, *expected, object),
            Command::SetTokenSecretKey { expected, key } => {
                self.set_token_secret_key(change, *expected, key.as_deref())
            }
            Command::Import(step) => self.import(change, step),
            Command::DeleteToken { accessor } => self.delete_token(change, *accessor),
            Command::PutPolicy { expected, policy } => self.put_policy(change, *expected, policy),
            Command::DeletePolicy { policy } => self.delete_policy(change, *policy),
            Command::CreateFederationToken(token) => self.create_federation_token(change, token),
            Command::AdmitDatacenter(admit) => self.admit_datacenter(change, admit),
            Command::AnnounceDatacenter(facts) => self.announce_datacenter(change, facts),
            Command::RemoveDatacenter { name } => self.remove_datacenter(change, name),
            Command::RecordRemoteIssuer(issuer) => self.record_remote_issuer(change, issuer),
            Command::ReplicateFromPrimary(followed) => self.replicate_from_primary(change, followed),
            Command::AnnounceServersOf { datacenter, cluster, servers } => {
                self.announce_servers_of(change, datacenter, cluster, servers)
            }
            Command::RevokeLeaf { serial, until, reason } => self.revoke_leaf(change, serial, *until, reason),
            Command::CreateAgentToken(token) => self.create_agent_token(change, token),
            Command::AdmitAgent { secret, node, public_key } => self.admit_agent(change, secret, node, *public_key),
            Command::RemoveAgent { node, expected } => self.remove_agent(change, node, *expected),
            Command::PutIntention { expected, intention } => self.put_intention(change, *expected, intention),
            Command::DeleteIntention { destination, source } => self.delete_intention(change, destination, source),
            Command::PutServiceIntentions { expected, destination, intentions } => {
                self.put_service_intentions(change, *expected, destination, intentions)
            }
            Command::DeleteServiceIntentions { expected, destination } => {
                self.delete_service_intentions(change, *expected, destination)
            }
            Command::RevokeIssuer { issuer, reason, is_forced } => {
                self.revoke_issuer(change, issuer, reason, *is_forced)
            }
            Command::StartRotation(request) => self.start_rotation(change, request),
            Command::PublishRotationRoot { rotation, expected, root } => {
                self.publish_rotation_root(change, *rotation, *expected, root)
            }
            Command::CrossSignRoot { root, expected, bridge } => {
                self.record_cross_cert(change, root, *expected, bridge)
            }
            Command::ControlRotation { rotation, control } => self.control_rotation(change, *rotation, *control),
            Command::RollBack { rotation } => self.roll_back(change, *rotation),
            Command::FinishRotation { rotation, expected } => self.finish_rotation(change, *rotation, *expected),
            Command::PruneRoot { root, expected } => self.prune_root(change, root, *expected),
            Command::TaintRoot { root, reason } => self.taint_root(change, root, reason),
            Command::RevokeRoot { root, reason, is_forced } => self.revoke_root(change, root, reason, *is_forced),
            Command::SetRotationPeriod { period } => self.set_rotation_period(change, *period),
            Command::FollowActivation { activation } => self.apply_pending_activation(change, *activation),
            Command::AnnounceStanding { datacenter, cluster, standing } => {
                self.announce_standing(change, datacenter, cluster, standing)
            }
            Command::AnnounceReader { reader, reads } => self.announce_reader(change, reader, *reads),
            Command::AcknowledgeBundle { node, bundle, lagging } => {
                self.acknowledge_bundle(change, proposer, *node, *bundle, lagging)
            }
            Command::RecordPodBundle(bundle) => self.record_pod_bundle(change, bundle),
            Command::RecordClocks { ahead } => Ok(self.record_clocks(change, *ahead)),
            Command::SetTimeBack { clocks } => self.set_time_back(change, *clocks),
            Command::DeleteUnusedToken { secret } => self.delete_unused_token(change, secret),
            Command::ReplaceServerRoot { expected_active, root } => {
                self.replace_server_root(change, expected_active, root)
            }
            Command::PruneServerRoot { root, expected } => self.prune_server_root(change, root, *expected),
            Command::ReportCompromise { datacenter, node, reason } => {
                self.report_compromise(change, datacenter, *node, reason)
            }
            Command::CloseCompromise { datacenter, node } => self.close_compromise(change, datacenter, *node),
            Command::CreateJoinTokenBy { token, maker } => self.create_join_token_by(change, token, *maker),
            Command::PutRole { expected, role } => self.put_role(change, *expected, role),
            Command::DeleteRole { role } => self.delete_role(change, *role),
            Command::PutAuthMethod { expected, method } => self.put_auth_method(change, *expected, method),
            Command::DeleteAuthMethod { name } => self.delete_auth_method(change, name),
            Command::PutBindingRule { expected, rule } => self.put_binding_rule(change, *expected, rule),
            Command::DeleteBindingRule { id } => Ok(self.delete_binding_rule(change, id)),
            Command::DescribeCaConfig { expected, keys } => self.describe_ca_config(*expected, keys),
            Command::PublishJwtKey(key) => self.publish_jwt_key(change, proposer, key),
            Command::ConfirmJwtKey { key, datacenter } => {
                self.require_primary("a JWT-SVID signing key")?;
                Ok(self.confirm_jwt_key(change, key, datacenter))
            }
            Command::DeleteJwtKey { key } => self.delete_jwt_key(change, key),
            Command::PutFederatedBundle { expected, bundle } => self.put_federated_bundle(change, *expected, bundle),
            Command::DeleteFederatedBundle { trust_domain } => self.delete_federated_bundle(change, trust_domain),
            Command::NoteFlows(seen) => self.record_flows(change, seen),
            Command::AnnounceRefreshHint { host, refresh_hint } => {
                self.announce_refresh_hint(change, proposer, host, *refresh_hint)
            }
            Command::StageRestore(chunk) => self.stage_restore(change, chunk),
            Command::CommitRestore { restore, chunks, expected } => {
                self.commit_restore(change, *restore, *chunks, *expected)
            }
            Command::SetRecoveryRecipients { recipients } => self.set_recovery_recipients(change, recipients),
            Command::SetSuccessionKey(key) => self.set_succession_key(change, key.as_deref()),
            Command::Promote { root_key } => self.promote(change, root_key.as_ref()),
            Command::Reattach { primary, is_successor } => self.reattach(change, primary, *is_successor),
            Command::ReattachDatacenter(admit) => self.reattach_datacenter(change, admit),
            Command::MergeHandback { datacenter, cluster, part } => {
                self.merge_handback(change, (datacenter, cluster), part)
            }
            Command::Supersede { datacenter, cluster } => self.supersede(change, datacenter, cluster),
            Command::DismissLostServers => Ok(self.dismiss_lost_servers(change)),
            Command::ActivateJoinSecret { fingerprint } => self.activate_join_secret(change, fingerprint),
            Command::DisableJoinSecret => Ok(self.retire_join_secret(change, Retirement::Disabled)),
            Command::AdmitServerWithSecret(server) => self.admit_server_with_secret(change, server),
        }
    }

    fn expire(&mut self, change: &mut ApplyContext) {
        let now = change.ended_by;
        if self.issuances.expire(now) {
            change.touch(WatchKey::Issuances);
        }
        for accessor in self.acl.expire(now) {
            change.touch(WatchKey::Tokens);
            change.touch(WatchKey::Token(accessor));
        }
        let ended: Vec<Digest> =
            self.join_tokens.iter().filter(|(_, token)| token.expires_at < now).map(|(secret, _)| *secret).collect();
        for secret in ended {
            self.drop_join_token(&secret);
            change.touch(WatchKey::JoinTokens);
        }
        self.expire_issuers(change);
        self.expire_federation(change);
        self.expire_agent_tokens(change);
        self.expire_revocations(change);
        self.expire_revoked_issuers(change);
        self.expire_jwt_keys(change);
        self.expire_flows(change);
        self.expire_staged_restore(change);
        self.expire_takeover(change);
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
                let token = self.acl.token(*accessor, Timestamp::EPOCH);
                token.map_or_else(|| self.modified(&WatchKey::Tokens), |token| token.modified)
            }
            WatchKey::Agent(public_key) => {
                let agent = self.agent_by_key(public_key);
                agent.map_or_else(|| self.modified(&WatchKey::Agents), |agent| agent.modified)
            }
            WatchKey::IntentionsOf(_) => {
                let in_capitals = self.modified_in_capitals.get(key).copied().unwrap_or_default();
                self.modified_under_name(key).max(in_capitals)
            }
            key => self.modified.get(key).copied().unwrap_or_default(),
        }
    }
}
