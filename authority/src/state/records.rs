//! Converts the state to and from the stream of records that snapshots store. Lookup indexes are not stored; they are
//! rebuilt on restore.

mod grants;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Cluster, State};
use crate::{
    acl::{AccessorId, Policy, Role, Token},
    agent::{Acknowledgement, Agent, AgentToken},
    ca_config::{StoredCaConfig, WrittenCaConfig},
    clock::ClusterClock,
    compromise::CompromisedServer,
    external_ca::{ExternalProvider, RequestedRoot},
    federation::{Datacenter, FederationToken, KnownServers, RemoteIssuer, ReplicationProgress, Table},
    id::{Digest, FeatureLevel, KeyId, NodeId, Revision},
    intention::{Intention, Party},
    issuance::{BadIssuance, Holder, IssuanceLog, IssuanceRecord},
    issuer::{Issuer, IssuerRequest},
    levels::readers::Reader,
    login::{AuthMethod, BindingRule},
    member::{JoinToken, Member, RemovedMember},
    outcome::WatchKey,
    partners::PartnerPolling,
    revocation::{Revocation, RevokedIssuer},
    root::{Ca, Root, RootPhase},
    rotation::{Fence, LastRotation, PendingActivation, ReportedStanding, Rotation, TaintedRoot},
    service_names::ServiceNames,
    spiffe::Name,
    time::Timestamp,
    traffic::Flow,
    trust::{BundleVersion, FederatedBundle, JwtKey},
    x509::dns_name::DnsName,
};

/// The highest counter value accepted from a snapshot. No real counter reaches it, and incrementing it cannot overflow.
const COUNTER_MAX: u64 = u64::MAX / 2;

/// The snapshot header: counters and other values that belong to no table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHead {
    /// The index of the last applied entry.
    pub index: u64,
    /// The cluster time of the last applied entry.
    pub now: Timestamp,
    /// The node ID for the next admitted server.
    pub next_node: NodeId,
    /// The number of the mesh CA's latest root activation.
    pub mesh_activation: u64,
    /// The number of the server CA's latest root activation.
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
    /// Another datacenter.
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
    /// The rotation in progress.
    Rotation(Arc<Rotation>),
    /// The previous rotation.
    LastRotation(Arc<LastRotation>),
    /// The expiry of the last leaf under a root, recorded when issuance switched to another root.
    Fence(Fence),
    /// A retired root that should no longer be relied on.
    TaintedRoot(TaintedRoot),
    /// The rotation status that another datacenter last reported.
    Standing(Name, Arc<ReportedStanding>),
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
    /// The most recently rolled back rotation.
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
    /// The state of the partner wait, which delays a root's activation until federated trust domains can have fetched
    /// it.
    PartnerPolling(Arc<PartnerPolling>),
    /// The public key of a root that can never be used again.
    BannedRootKey(KeyId),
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
        let roots = |ca: Ca| self.roots(ca).roots.values().map(move |root| StateRecord::Root(ca, root.clone()));
        let polling = Some(&self.partner_polling).filter(|polling| ***polling != PartnerPolling::default());
        // The iterators are boxed because chaining fifty of them produces an 18 KB type that is slow to compile, and
        // every record would pass through the whole chain.
        let tables: Vec<Box<dyn Iterator<Item = StateRecord> + Send + '_>> = vec![
            Box::new(std::iter::once(self.head_record())),
            Box::new(self.cluster.iter().cloned().map(StateRecord::Cluster)),
            Box::new(self.members.values().cloned().map(StateRecord::Member)),
            Box::new(self.removed.values().cloned().map(StateRecord::RemovedMember)),
            Box::new(self.join_tokens.values().cloned().map(StateRecord::JoinToken)),
            Box::new(roots(Ca::Mesh)),
            Box::new(roots(Ca::Server)),
            Box::new(self.issuers.values().cloned().map(StateRecord::Issuer)),
            Box::new(self.issuer_requests.values().cloned().map(StateRecord::IssuerRequest)),
            Box::new(
                self.issuances.named().map(|(sequence, names)| StateRecord::NamesOfIssuance(sequence, names.clone())),
            ),
            Box::new(self.issuances.after(0).cloned().map(StateRecord::Issuance)),
            Box::new(self.acl.policies().cloned().map(StateRecord::Policy)),
            Box::new(self.acl.roles().cloned().map(StateRecord::Role)),
            Box::new(self.acl.tokens().cloned().map(StateRecord::Token)),
            Box::new(self.hidden_tokens.values().cloned().map(StateRecord::HiddenToken)),
            Box::new(self.modified.iter().map(|(key, revision)| StateRecord::Modified(*key, *revision))),
            Box::new(self.primary.iter().cloned().map(StateRecord::Primary)),
            Box::new(self.datacenters.values().cloned().map(StateRecord::Datacenter)),
            Box::new(
                self.servers_of.iter().map(|(name, servers)| StateRecord::ServersOf(name.clone(), servers.clone())),
            ),
            Box::new(self.federation_tokens.values().cloned().map(StateRecord::FederationToken)),
            Box::new(self.remote_issuers.values().cloned().map(StateRecord::RemoteIssuer)),
            Box::new(self.followed.iter().map(|(table, progress)| StateRecord::ReplicationProgress(*table, *progress))),
            Box::new(self.histories.all().into_iter().flat_map(|(table, history)| {
                let forgotten = StateRecord::Forgotten(table, history.forgotten());
                let changed = history.entries().map(move |(revision, key)| StateRecord::Changed(table, revision, key));
                std::iter::once(forgotten).filter(|_| history.forgotten() > Revision(0)).chain(changed)
            })),
            Box::new(self.agents.values().cloned().map(StateRecord::Agent)),
            Box::new(self.agent_tokens.values().cloned().map(StateRecord::AgentToken)),
            Box::new(self.revocations.all().cloned().map(StateRecord::Revocation)),
            Box::new(self.intentions.all().cloned().map(StateRecord::Intention)),
            Box::new(self.acknowledgements.values().cloned().map(StateRecord::Acknowledgement)),
            Box::new(self.revoked_issuers.all().cloned().map(StateRecord::RevokedIssuer)),
            Box::new(self.rotation.iter().cloned().map(StateRecord::Rotation)),
            Box::new(self.last_rotation.iter().cloned().map(StateRecord::LastRotation)),
            Box::new(self.fences.values().copied().map(StateRecord::Fence)),
            Box::new(self.tainted.values().cloned().map(StateRecord::TaintedRoot)),
            Box::new(self.standings.iter().map(|(name, heard)| StateRecord::Standing(name.clone(), heard.clone()))),
            Box::new(self.heard_activation.map(StateRecord::PendingActivation).into_iter()),
            Box::new(self.is_primary_halted.then_some(StateRecord::PrimaryHalted(true)).into_iter()),
            Box::new(self.rotation_period.map(StateRecord::RotationPeriod).into_iter()),
            Box::new(self.readers.iter().map(|(reader, reads)| StateRecord::Reader(reader.clone(), *reads))),
            Box::new(
                (*self.clock != ClusterClock::default()).then(|| StateRecord::Clock(self.clock.clone())).into_iter(),
            ),
            Box::new(
                self.source_orders.iter().map(|(of, sources)| StateRecord::SourceOrder(of.clone(), sources.clone())),
            ),
            Box::new(self.logins.methods().cloned().map(StateRecord::AuthMethod)),
            Box::new(self.logins.rules().cloned().map(StateRecord::BindingRule)),
            Box::new(self.written_config.iter().cloned().map(StateRecord::WrittenCaConfig)),
            Box::new(self.taken_back.iter().cloned().map(StateRecord::RolledBack)),
            Box::new(self.compromised.values().cloned().map(StateRecord::CompromisedServer)),
            Box::new(self.join_token_makers.iter().map(|(secret, maker)| StateRecord::JoinTokenBy(*secret, *maker))),
            Box::new(self.admitted_by.iter().map(|(node, maker)| StateRecord::AdmittedBy(*node, *maker))),
            Box::new(self.named_services.all().cloned().map(StateRecord::ServiceNames)),
            Box::new(self.outside_providers.values().cloned().map(StateRecord::ExternalProvider)),
            Box::new(self.requested_root.iter().cloned().map(StateRecord::RequestedRoot)),
            Box::new(self.jwt_keys.values().cloned().map(StateRecord::JwtKey)),
            Box::new(self.federated_bundles.values().cloned().map(StateRecord::FederatedBundle)),
            Box::new(self.bundle_version.map(StateRecord::BundleVersion).into_iter()),
            Box::new(self.flows.all().cloned().map(StateRecord::Flow)),
            Box::new(self.removed_by.iter().map(|(node, entry)| StateRecord::RemovedBy(*node, *entry))),
            Box::new(polling.cloned().map(StateRecord::PartnerPolling).into_iter()),
            Box::new(self.banned_root_keys.iter().copied().map(StateRecord::BannedRootKey)),
        ];
        tables.into_iter().flatten()
    }

    /// Rebuilds a state from snapshot records.
    pub fn from_records(records: impl IntoIterator<Item = StateRecord>) -> Result<Self, InvalidSnapshot> {
        let mut records = records.into_iter();
        let Some(StateRecord::Head(head)) = records.next() else { return Err(InvalidSnapshot::NoHead) };
        let counters = [head.next_node.0, head.mesh_activation, head.server_activation, head.issuance_length];
        if let Some(last) = counters.into_iter().find(|counter| *counter > COUNTER_MAX) {
            return Err(contradiction("the header", format!("its counter {last} exceeds {COUNTER_MAX}")));
        }
        let mut state = Self::from_head(&head);
        let mut holders = BTreeSet::new();
        for record in records {
            state.put_record(record, &mut holders)?;
        }
        state.rebuild_uppercase_revisions();
        if let Some(sequence) = state.issuances.names_without_record() {
            return Err(contradiction(
                format!("the DNS name list of issuance {sequence}"),
                "that issuance record does not exist",
            ));
        }
        if state.cluster.is_none() && state.to_records().nth(1).is_some() {
            return Err(contradiction("a missing datacenter record", "other records are present"));
        }
        Ok(state)
    }

    fn head_record(&self) -> StateRecord {
        StateRecord::Head(StateHead {
            index: self.index,
            now: self.now,
            next_node: NodeId(self.next_node),
            mesh_activation: self.mesh.activation,
            server_activation: self.server.activation,
            issuance_head: self.issuances.head(),
            issuance_length: self.issuances.length(),
            acl_bootstrapped: self.acl.bootstrapped,
            config: self.config,
        })
    }

    fn from_head(head: &StateHead) -> Self {
        let mut state = Self {
            index: head.index,
            now: head.now,
            next_node: head.next_node.0,
            config: head.config,
            issuances: IssuanceLog::with_head(head.issuance_head, head.issuance_length),
            ..Self::default()
        };
        state.mesh.activation = head.mesh_activation;
        state.server.activation = head.server_activation;
        state.acl.bootstrapped = head.acl_bootstrapped;
        state
    }

    fn put_record(&mut self, record: StateRecord, holders: &mut BTreeSet<Arc<Holder>>) -> Result<(), InvalidSnapshot> {
        match record {
            StateRecord::Head(_) => Err(InvalidSnapshot::SecondHead),
            StateRecord::Cluster(cluster) => ensure_unique("the datacenter record", self.cluster.replace(cluster)),
            StateRecord::Member(member) => self.put_member(member),
            StateRecord::RemovedMember(removed) => self.put_removed_member(removed),
            StateRecord::JoinToken(token) => {
                ensure_unique("a join token", self.join_tokens.insert(token.secret, token))
            }
            StateRecord::Root(ca, root) => self.put_root_record(ca, root),
            StateRecord::Issuer(issuer) => ensure_unique("an issuer", self.issuers.insert(issuer.id, issuer)),
            StateRecord::IssuerRequest(request) => {
                ensure_unique("an issuer request", self.issuer_requests.insert(request.node, request))
            }
            StateRecord::Issuance(record) => Ok(self.issuances.restore(record, holders)?),
            StateRecord::Token(token) => self.put_token_record(token),
            StateRecord::Policy(policy) => self.put_policy_record(policy),
            StateRecord::Modified(key, revision) => {
                ensure_unique("a table's revision", self.modified.insert(key, revision))
            }
            StateRecord::Primary(primary) => {
                ensure_unique("the name of the primary datacenter", self.primary.replace(primary))
            }
            StateRecord::Datacenter(other) => self.put_datacenter_record(other),
            StateRecord::FederationToken(token) => {
                ensure_unique("a federation token", self.federation_tokens.insert(token.secret, token))
            }
            StateRecord::RemoteIssuer(issuer) => {
                ensure_unique("an issuer of another datacenter", self.remote_issuers.insert(issuer.id, issuer))
            }
            StateRecord::ReplicationProgress(table, progress) => {
                ensure_unique("a table's replication progress", self.followed.insert(table, progress))
            }
            StateRecord::Changed(table, revision, key) => self.put_changed_record(table, revision, key),
            StateRecord::Forgotten(table, revision) => self.put_forgotten_record(table, revision),
            StateRecord::HiddenToken(token) => self.put_shadowed_token_record(token),
            StateRecord::ServersOf(name, servers) => self.put_servers_record(name, servers),
            StateRecord::Agent(agent) => self.put_agent_record(agent),
            StateRecord::Revocation(revocation) => self.put_revocation_record(revocation),
            StateRecord::AgentToken(token) => {
                ensure_unique("an agent token", self.agent_tokens.insert(token.secret, token))
            }
            StateRecord::Intention(intention) => self.put_intention_record(intention),
            StateRecord::Acknowledgement(told) => self.put_acknowledgement_record(told),
            StateRecord::RevokedIssuer(revoked) => ensure_unique("a revoked issuer", self.revoked_issuers.put(revoked)),
            StateRecord::Rotation(rotation) => {
                ensure_unique("the rotation in progress", self.rotation.replace(rotation))
            }
            StateRecord::LastRotation(last) => ensure_unique("the previous rotation", self.last_rotation.replace(last)),
            StateRecord::RolledBack(taken) => ensure_unique("the rolled back rotation", self.taken_back.replace(taken)),
            StateRecord::CompromisedServer(server) => {
                let key = (server.datacenter.clone(), server.node);
                ensure_unique("a compromised server", self.compromised.insert(key, server))
            }
            StateRecord::JoinTokenBy(secret, maker) => {
                ensure_unique("the creator of a join token", self.join_token_makers.insert(secret, maker))
            }
            StateRecord::AdmittedBy(node, maker) => {
                ensure_unique("the creator of a server's join token", self.admitted_by.insert(node, maker))
            }
            StateRecord::RemovedBy(node, entry) => {
                ensure_unique("the removal of a server", self.removed_by.insert(node, entry))
            }
            StateRecord::Fence(fence) => {
                ensure_unique("the issuance fence of a retired root", self.fences.insert(fence.root, fence))
            }
            StateRecord::TaintedRoot(tainted) => {
                ensure_unique("a tainted root", self.tainted.insert(tainted.root, tainted))
            }
            StateRecord::Standing(name, heard) => self.put_standing_record(name, heard),
            StateRecord::PendingActivation(heard) => self.put_pending_activation_record(heard),
            StateRecord::RotationPeriod(period) => {
                ensure_unique("the RotationPeriod", self.rotation_period.replace(period))
            }
            StateRecord::Reader(reader, reads) => self.put_reader_record(reader, reads),
            StateRecord::Clock(clock) => {
                let former = std::mem::replace(&mut self.clock, clock);
                ensure_unique(
                    "the cluster time record",
                    Some(former).filter(|former| **former != ClusterClock::default()),
                )
            }
            StateRecord::Role(role) => self.put_role_record(role),
            StateRecord::AuthMethod(method) => {
                ensure_unique("an auth method", self.logins.methods.insert(method.name.clone(), method))
            }
            StateRecord::BindingRule(rule) => ensure_unique("a binding rule", self.logins.rules.insert(rule.id, rule)),
            StateRecord::SourceOrder(destination, sources) => {
                ensure_unique("the order of a destination's sources", self.source_orders.insert(destination, sources))
            }
            StateRecord::WrittenCaConfig(written) => {
                ensure_unique("the submitted text of the CA configuration", self.written_config.replace(written))
            }
            StateRecord::NamesOfIssuance(sequence, names) => {
                let former = self.issuances.restore_names(sequence, names);
                ensure_unique("the DNS name list of an issuance", former.then_some(()))
            }
            StateRecord::ServiceNames(record) => {
                let former = self.named_services.find_by_key(record.key()).cloned();
                self.named_services.put(record);
                ensure_unique("the DNS name list of a service", former)
            }
            StateRecord::ExternalProvider(provider) => {
                let former = Arc::make_mut(&mut self.outside_providers).insert(provider.id.clone(), provider);
                ensure_unique("a CA provider", former)
            }
            StateRecord::RequestedRoot(requested) => {
                ensure_unique("the pending root CSR", self.requested_root.replace(requested))
            }
            StateRecord::JwtKey(key) => {
                ensure_unique("a JWT-SVID signing key", self.jwt_keys.insert(JwtKey::key_of(&key.public_key.id), key))
            }
            StateRecord::FederatedBundle(bundle) => {
                let key = FederatedBundle::key_of(&bundle.trust_domain);
                ensure_unique("the bundle of another trust domain", self.federated_bundles.insert(key, bundle))
            }
            StateRecord::BundleVersion(version) => {
                ensure_unique("the trust bundle's sequence number", self.bundle_version.replace(version))
            }
            StateRecord::Flow(flow) => ensure_unique("a traffic record", self.flows.put(Arc::unwrap_or_clone(flow))),
            StateRecord::BannedRootKey(key) => ensure_unique("a banned root key", self.banned_root_keys.insert(key)),
            StateRecord::PartnerPolling(polling) => {
                let former = std::mem::replace(&mut self.partner_polling, polling);
                ensure_unique("the partner wait", Some(former).filter(|former| **former != PartnerPolling::default()))
            }
            StateRecord::PrimaryHalted(is_halted) => {
                self.is_primary_halted = is_halted;
                Ok(())
            }
        }
    }

    fn put_member(&mut self, member: Arc<Member>) -> Result<(), InvalidSnapshot> {
        self.check_node_id_assigned(member.node)?;
        if self.members.values().any(|other| other.name == member.name || other.store == member.store) {
            return Err(InvalidSnapshot::Duplicate {
                what: format!("the name or Raft store ID of server {}", member.node),
            });
        }
        ensure_unique("a server", self.members.insert(member.node, member))
    }

    fn put_removed_member(&mut self, removed: RemovedMember) -> Result<(), InvalidSnapshot> {
        self.check_node_id_assigned(removed.node)?;
        if self.members.contains_key(&removed.node) {
            return Err(contradiction(format!("the removed server {}", removed.node), "it is also listed as a member"));
        }
        ensure_unique("a removed server", self.removed.insert(removed.node, removed))
    }

    /// Checks that a node ID is below the next ID to assign. IDs are assigned in ascending order, so a higher one would
    /// later be assigned twice.
    fn check_node_id_assigned(&self, node: NodeId) -> Result<(), InvalidSnapshot> {
        if (1..self.next_node).contains(&node.0) {
            return Ok(());
        }
        Err(contradiction(
            format!("server {node}"),
            format!("its ID is out of range, because the next ID to assign is {}", self.next_node),
        ))
    }

    fn put_root_record(&mut self, ca: Ca, root: Arc<Root>) -> Result<(), InvalidSnapshot> {
        let set = self.roots_mut(ca);
        let (id, phase) = (root.made.id, root.phase);
        // Only the active phase must be unique. A secondary that missed a rotation can have two prepared roots once the
        // next one starts.
        if phase == RootPhase::Active && set.active().is_some() {
            return Err(contradiction(format!("root {id}"), format!("another root is {} too", phase.as_str())));
        }
        if root.activation > set.activation {
            let reason =
                format!("its activation {} is later than the latest activation {}", root.activation, set.activation);
            return Err(contradiction(format!("root {id}"), reason));
        }
        ensure_unique("a root", set.roots.insert(id, root))
    }

    fn put_datacenter_record(&mut self, other: Arc<Datacenter>) -> Result<(), InvalidSnapshot> {
        if self.datacenters.values().any(|known| known.cluster == other.cluster) {
            return Err(InvalidSnapshot::Duplicate { what: format!("the cluster ID of datacenter {}", other.name) });
        }
        ensure_unique("a datacenter", self.datacenters.insert(other.name.clone(), other))
    }

    fn put_servers_record(&mut self, name: Name, servers: KnownServers) -> Result<(), InvalidSnapshot> {
        if !self.datacenters.contains_key(&name) {
            return Err(contradiction(
                format!("the server list of datacenter {name}"),
                "that datacenter does not exist",
            ));
        }
        ensure_unique("the server list of a datacenter", self.servers_of.insert(name, servers))
    }

    fn put_revocation_record(&mut self, revocation: Arc<Revocation>) -> Result<(), InvalidSnapshot> {
        if self.revocations.find_by_key(revocation.key()).is_some() {
            return Err(InvalidSnapshot::Duplicate { what: format!("the revocation of {}", revocation.serial) });
        }
        self.issuances.note_revoked(&revocation.serial);
        self.revocations.put(revocation);
        Ok(())
    }

    fn put_agent_record(&mut self, agent: Arc<Agent>) -> Result<(), InvalidSnapshot> {
        ensure_unique("the key of an agent", self.agent_keys.insert(agent.public_key, agent.node.clone()))?;
        ensure_unique("an agent", self.agents.insert(agent.node.clone(), agent))
    }

    fn put_acknowledgement_record(&mut self, told: Acknowledgement) -> Result<(), InvalidSnapshot> {
        if !self.members.contains_key(&told.node) {
            return Err(contradiction(
                format!("the trust bundle acknowledgement of server {}", told.node),
                "that server is not a member",
            ));
        }
        ensure_unique("a server's trust bundle acknowledgement", self.acknowledgements.insert(told.node, told))
    }

    fn put_standing_record(&mut self, name: Name, heard: Arc<ReportedStanding>) -> Result<(), InvalidSnapshot> {
        if !self.datacenters.contains_key(&name) {
            return Err(contradiction(
                format!("the rotation status of datacenter {name}"),
                "that datacenter does not exist",
            ));
        }
        ensure_unique("the rotation status of a datacenter", self.standings.insert(name, heard))
    }

    fn put_reader_record(&mut self, reader: Reader, reads: FeatureLevel) -> Result<(), InvalidSnapshot> {
        if !self.is_known_reader(&reader) {
            return Err(contradiction(
                format!("the feature level of {reader:?}"),
                "that datacenter or agent is not registered",
            ));
        }
        ensure_unique("the feature level of a datacenter or agent", self.readers.insert(reader, reads))
    }

    fn put_pending_activation_record(&mut self, heard: PendingActivation) -> Result<(), InvalidSnapshot> {
        if heard.activation <= self.mesh.activation || self.mesh.find(&heard.root).is_none() {
            let reason =
                format!("it is not later than the applied activation {}, or its root is missing", self.mesh.activation);
            return Err(contradiction(format!("the pending root activation {}", heard.activation), reason));
        }
        ensure_unique("the pending root activation", self.heard_activation.replace(heard))
    }

    fn put_changed_record(&mut self, table: Table, revision: Revision, key: Uuid) -> Result<(), InvalidSnapshot> {
        let index = self.index;
        let Some(history) = self.histories.for_table_mut(table) else { return Err(no_history(table)) };
        if history.contains(key) {
            return Err(InvalidSnapshot::Duplicate { what: format!("the last change to {key} in table {table}") });
        }
        if revision < history.forgotten() || revision.0 > index {
            let reason = format!(
                "it is not between the start of the retained history ({}) and the last index ({index})",
                history.forgotten()
            );
            return Err(contradiction(format!("the change at revision {revision} in table {table}"), reason));
        }
        history.record(revision, key);
        Ok(())
    }

    fn put_forgotten_record(&mut self, table: Table, revision: Revision) -> Result<(), InvalidSnapshot> {
        let Some(history) = self.histories.for_table_mut(table) else { return Err(no_history(table)) };
        if history.forgotten() > Revision(0) || history.entries().next().is_some() {
            return Err(InvalidSnapshot::Duplicate {
                what: format!("the start of the retained history of table {table}"),
            });
        }
        history.set_forgotten(revision);
        Ok(())
    }
}

fn ensure_unique<T>(what: &str, former: Option<T>) -> Result<(), InvalidSnapshot> {
    former.map_or(Ok(()), |_| Err(InvalidSnapshot::Duplicate { what: what.into() }))
}

fn no_history(table: Table) -> InvalidSnapshot {
    contradiction(
        format!("a history record for table {table}"),
        "that table is always replicated in full and has no history",
    )
}

fn contradiction(what: impl Into<String>, reason: impl Into<String>) -> InvalidSnapshot {
    InvalidSnapshot::Contradiction { what: what.into(), reason: reason.into() }
}
