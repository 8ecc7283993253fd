//! The state as a stream of records: the form in which snapshots hold it. Lookups are not in it; they are rebuilt.

mod grants;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Cluster, State};
use crate::{
    acl::{AccessorId, Policy, Role, Token},
    agent::{Acknowledgement, Agent, AgentToken},
    ca_config::{StoredCaConfig, WrittenCaConfig},
    clock::LogClock,
    compromise::CompromisedServer,
    external_ca::{OutsideProvider, RequestedRoot},
    federation::{Datacenter, FederationToken, KnownServers, Progress, RemoteIssuer, Table},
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
    rotation::{Fence, HeardActivation, HeardStanding, LastRotation, Rotation, TaintedRoot},
    service_names::ServiceNames,
    spiffe::Name,
    time::Timestamp,
    traffic::Flow,
    trust::{BundleVersion, FederatedBundle, JwtKey},
    x509::dns_name::DnsName,
};

/// The highest counter that is taken from a snapshot: none gets there by counting, and one more always fits.
const COUNTER_MAX: u64 = u64::MAX / 2;

/// The numbers of a state that stand alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHead {
    /// The index of the last applied entry.
    pub index: u64,
    /// The latest stamp.
    pub now: Timestamp,
    /// The id that the next admitted server gets.
    pub next_node: NodeId,
    /// The number of the mesh CA's last activation.
    pub mesh_activation: u64,
    /// The number of the server CA's last activation.
    pub server_activation: u64,
    /// The head of the issuance log.
    pub issuance_head: Digest,
    /// How many leaves were ever recorded.
    pub issuance_length: u64,
    /// The entry that made the first management token.
    pub acl_bootstrapped: Revision,
    /// The CA configuration.
    pub config: StoredCaConfig,
}

/// One record of a state. The first is always the head.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StateRecord {
    /// The numbers that stand alone.
    Head(StateHead),
    /// The datacenter.
    Cluster(Arc<Cluster>),
    /// A server.
    Member(Arc<Member>),
    /// What stays of a removed server.
    RemovedMember(RemovedMember),
    /// A join token.
    JoinToken(JoinToken),
    /// A root.
    Root(Ca, Arc<Root>),
    /// An issuer.
    Issuer(Arc<Issuer>),
    /// A request for an issuer.
    IssuerRequest(Arc<IssuerRequest>),
    /// A recorded leaf.
    Issuance(IssuanceRecord),
    /// A token.
    Token(Arc<Token>),
    /// A policy.
    Policy(Arc<Policy>),
    /// The entry that changed a table last.
    Modified(WatchKey, Revision),
    /// This datacenter is a secondary; the name of the primary.
    Primary(Name),
    /// Another datacenter.
    Datacenter(Arc<Datacenter>),
    /// A federation token.
    FederationToken(FederationToken),
    /// An issuer that was signed for another datacenter.
    RemoteIssuer(Arc<RemoteIssuer>),
    /// How far a table of the primary is followed.
    Followed(Table, Progress),
    /// The last change of a record that other datacenters follow.
    Changed(Table, Revision, Uuid),
    /// The last revision of which such a change is forgotten.
    Forgotten(Table, Revision),
    /// The servers of another datacenter.
    ServersOf(Name, KnownServers),
    /// A token of the primary behind which a local one stands.
    HiddenToken(Arc<Token>),
    /// An agent.
    Agent(Arc<Agent>),
    /// An agent token.
    AgentToken(AgentToken),
    /// An intention.
    Intention(Arc<Intention>),
    /// A revoked leaf.
    Revocation(Arc<Revocation>),
    /// What a server said of the bundles that its agents have.
    Acknowledgement(Acknowledgement),
    /// A revoked issuer.
    RevokedIssuer(Arc<RevokedIssuer>),
    /// The rotation under way.
    Rotation(Arc<Rotation>),
    /// The rotation before.
    LastRotation(Arc<LastRotation>),
    /// What was left under a root when issuing went away from it.
    Fence(Fence),
    /// A retired root that is marked as not to be relied on.
    TaintedRoot(TaintedRoot),
    /// What another datacenter has said of where it is.
    Standing(Name, Arc<HeardStanding>),
    /// An activation of the primary that this datacenter does not issue under yet.
    HeardActivation(HeardActivation),
    /// Whether the primary has halted every datacenter.
    PrimaryHalted(bool),
    /// How often the root is rotated by itself.
    RotationPeriod(Duration),
    /// Which feature level another datacenter or an agent reads.
    Reader(Reader, FeatureLevel),
    /// The log's time beside the servers' clocks.
    Clock(Arc<LogClock>),
    /// The rotation that was taken back last.
    TakenBack(Arc<LastRotation>),
    /// A server in other hands.
    CompromisedServer(Arc<CompromisedServer>),
    /// Who made a join token.
    JoinTokenBy(Digest, AccessorId),
    /// Who made the token with which a server has joined.
    AdmittedBy(NodeId, AccessorId),
    /// A role.
    Role(Arc<Role>),
    /// The words in which the CA configuration was written.
    WrittenCaConfig(Arc<WrittenCaConfig>),
    /// The order in which the sources of a destination were written.
    SourceOrder(Party, Arc<[Party]>),
    /// An auth method.
    AuthMethod(Arc<AuthMethod>),
    /// A binding rule.
    BindingRule(Arc<BindingRule>),
    /// The DNS names of a recorded leaf, by its sequence; they come before the leaf.
    NamesOfIssuance(u64, BTreeSet<DnsName>),
    /// The DNS names of a service.
    ServiceNames(Arc<ServiceNames>),
    /// A CA provider outside of the servers.
    OutsideProvider(Arc<OutsideProvider>),
    /// The root that waits for a company's signature.
    RequestedRoot(Arc<RequestedRoot>),
    /// A key of JWT-SVIDs.
    JwtKey(Arc<JwtKey>),
    /// The bundle of another trust domain.
    FederatedBundle(Arc<FederatedBundle>),
    /// Which bundle of this trust domain it is.
    BundleVersion(BundleVersion),
    /// Who talks to whom.
    Flow(Arc<Flow>),
    /// The entry that removed a server.
    RemovedBy(NodeId, Revision),
    /// The state of the partner wait.
    PartnerPolling(Arc<PartnerPolling>),
    /// The public key of a root that can never be used again.
    BannedRootKey(KeyId),
}

/// Records that are no state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadRecords {
    /// The first record is not the head, or there is none.
    #[error("the records do not begin with the head")]
    NoHead,
    /// A second head.
    #[error("there is a second head among the records")]
    SecondHead,
    /// Two records where there can be one.
    #[error("{what} is there twice")]
    Twice {
        /// What both are.
        what: String,
    },
    /// Two records that no state has together.
    #[error("{what} cannot be: {reason}")]
    Contradiction {
        /// The record.
        what: String,
        /// What speaks against it.
        reason: String,
    },
    /// A record that the issuance log cannot have.
    #[error(transparent)]
    Issuance(#[from] BadIssuance),
}

impl State {
    /// The state's records, the head first, each table in its own order: equal states give equal records.
    pub fn to_records(&self) -> impl Iterator<Item = StateRecord> + '_ {
        let roots = |ca: Ca| self.roots(ca).roots.values().map(move |root| StateRecord::Root(ca, root.clone()));
        let polling = Some(&self.partner_polling).filter(|polling| ***polling != PartnerPolling::default());
        // Boxed: a chain of fifty iterators is a type of 18 KB, slow to compile, and each record passes all of its links.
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
            Box::new(self.followed.iter().map(|(table, progress)| StateRecord::Followed(*table, *progress))),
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
            Box::new(self.heard_activation.map(StateRecord::HeardActivation).into_iter()),
            Box::new(self.is_primary_halted.then_some(StateRecord::PrimaryHalted(true)).into_iter()),
            Box::new(self.rotation_period.map(StateRecord::RotationPeriod).into_iter()),
            Box::new(self.readers.iter().map(|(reader, reads)| StateRecord::Reader(reader.clone(), *reads))),
            Box::new((*self.clock != LogClock::default()).then(|| StateRecord::Clock(self.clock.clone())).into_iter()),
            Box::new(
                self.source_orders.iter().map(|(of, sources)| StateRecord::SourceOrder(of.clone(), sources.clone())),
            ),
            Box::new(self.logins.methods().cloned().map(StateRecord::AuthMethod)),
            Box::new(self.logins.rules().cloned().map(StateRecord::BindingRule)),
            Box::new(self.written_config.iter().cloned().map(StateRecord::WrittenCaConfig)),
            Box::new(self.taken_back.iter().cloned().map(StateRecord::TakenBack)),
            Box::new(self.compromised.values().cloned().map(StateRecord::CompromisedServer)),
            Box::new(self.join_token_makers.iter().map(|(secret, maker)| StateRecord::JoinTokenBy(*secret, *maker))),
            Box::new(self.admitted_by.iter().map(|(node, maker)| StateRecord::AdmittedBy(*node, *maker))),
            Box::new(self.named_services.all().cloned().map(StateRecord::ServiceNames)),
            Box::new(self.outside_providers.values().cloned().map(StateRecord::OutsideProvider)),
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

    /// The state that these records are of.
    pub fn from_records(records: impl IntoIterator<Item = StateRecord>) -> Result<Self, BadRecords> {
        let mut records = records.into_iter();
        let Some(StateRecord::Head(head)) = records.next() else { return Err(BadRecords::NoHead) };
        let counters = [head.next_node.0, head.mesh_activation, head.server_activation, head.issuance_length];
        if let Some(last) = counters.into_iter().find(|counter| *counter > COUNTER_MAX) {
            return Err(contradiction("the head", format!("its counter {last} is above {COUNTER_MAX}")));
        }
        let mut state = Self::from_head(&head);
        let mut holders = BTreeSet::new();
        for record in records {
            state.put_record(record, &mut holders)?;
        }
        state.note_capitals();
        if let Some(sequence) = state.issuances.names_without_record() {
            return Err(contradiction(format!("the DNS names of the issuance {sequence}"), "there is no such record"));
        }
        if state.cluster.is_none() && state.to_records().nth(1).is_some() {
            return Err(contradiction("a state without a datacenter", "it has records"));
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
            issuances: IssuanceLog::at(head.issuance_head, head.issuance_length),
            ..Self::default()
        };
        state.mesh.activation = head.mesh_activation;
        state.server.activation = head.server_activation;
        state.acl.bootstrapped = head.acl_bootstrapped;
        state
    }

    fn put_record(&mut self, record: StateRecord, holders: &mut BTreeSet<Arc<Holder>>) -> Result<(), BadRecords> {
        match record {
            StateRecord::Head(_) => Err(BadRecords::SecondHead),
            StateRecord::Cluster(cluster) => once("the datacenter", self.cluster.replace(cluster)),
            StateRecord::Member(member) => self.put_member(member),
            StateRecord::RemovedMember(removed) => self.put_removed_member(removed),
            StateRecord::JoinToken(token) => once("a join token", self.join_tokens.insert(token.secret, token)),
            StateRecord::Root(ca, root) => self.put_root_record(ca, root),
            StateRecord::Issuer(issuer) => once("an issuer", self.issuers.insert(issuer.id, issuer)),
            StateRecord::IssuerRequest(request) => {
                once("an issuer request", self.issuer_requests.insert(request.node, request))
            }
            StateRecord::Issuance(record) => Ok(self.issuances.restore(record, holders)?),
            StateRecord::Token(token) => self.put_token_record(token),
            StateRecord::Policy(policy) => self.put_policy_record(policy),
            StateRecord::Modified(key, revision) => once("a table's revision", self.modified.insert(key, revision)),
            StateRecord::Primary(primary) => once("the primary", self.primary.replace(primary)),
            StateRecord::Datacenter(other) => self.put_datacenter_record(other),
            StateRecord::FederationToken(token) => {
                once("a federation token", self.federation_tokens.insert(token.secret, token))
            }
            StateRecord::RemoteIssuer(issuer) => {
                once("an issuer of another datacenter", self.remote_issuers.insert(issuer.id, issuer))
            }
            StateRecord::Followed(table, progress) => once("a followed table", self.followed.insert(table, progress)),
            StateRecord::Changed(table, revision, key) => self.put_changed_record(table, revision, key),
            StateRecord::Forgotten(table, revision) => self.put_forgotten_record(table, revision),
            StateRecord::HiddenToken(token) => self.put_hidden_token_record(token),
            StateRecord::ServersOf(name, servers) => self.put_servers_record(name, servers),
            StateRecord::Agent(agent) => self.put_agent_record(agent),
            StateRecord::Revocation(revocation) => self.put_revocation_record(revocation),
            StateRecord::AgentToken(token) => once("an agent token", self.agent_tokens.insert(token.secret, token)),
            StateRecord::Intention(intention) => self.put_intention_record(intention),
            StateRecord::Acknowledgement(told) => self.put_acknowledgement_record(told),
            StateRecord::RevokedIssuer(revoked) => once("a revoked issuer", self.revoked_issuers.put(revoked)),
            StateRecord::Rotation(rotation) => once("the rotation", self.rotation.replace(rotation)),
            StateRecord::LastRotation(last) => once("the rotation before", self.last_rotation.replace(last)),
            StateRecord::TakenBack(taken) => once("the rotation that was taken back", self.taken_back.replace(taken)),
            StateRecord::CompromisedServer(server) => {
                let key = (server.datacenter.clone(), server.node);
                once("a server in other hands", self.compromised.insert(key, server))
            }
            StateRecord::JoinTokenBy(secret, maker) => {
                once("who made a join token", self.join_token_makers.insert(secret, maker))
            }
            StateRecord::AdmittedBy(node, maker) => {
                once("by whose token a server has joined", self.admitted_by.insert(node, maker))
            }
            StateRecord::RemovedBy(node, entry) => once("the removal of a server", self.removed_by.insert(node, entry)),
            StateRecord::Fence(fence) => once("a fence", self.fences.insert(fence.root, fence)),
            StateRecord::TaintedRoot(tainted) => once("a tainted root", self.tainted.insert(tainted.root, tainted)),
            StateRecord::Standing(name, heard) => self.put_standing_record(name, heard),
            StateRecord::HeardActivation(heard) => self.put_heard_activation_record(heard),
            StateRecord::RotationPeriod(period) => once("the RotationPeriod", self.rotation_period.replace(period)),
            StateRecord::Reader(reader, reads) => self.put_reader_record(reader, reads),
            StateRecord::Clock(clock) => {
                let former = std::mem::replace(&mut self.clock, clock);
                once("what is known of clocks", Some(former).filter(|former| **former != LogClock::default()))
            }
            StateRecord::Role(role) => self.put_role_record(role),
            StateRecord::AuthMethod(method) => {
                once("an auth method", self.logins.methods.insert(method.name.clone(), method))
            }
            StateRecord::BindingRule(rule) => once("a binding rule", self.logins.rules.insert(rule.id, rule)),
            StateRecord::SourceOrder(destination, sources) => {
                once("the order of a destination's sources", self.source_orders.insert(destination, sources))
            }
            StateRecord::WrittenCaConfig(written) => {
                once("the words of the CA configuration", self.written_config.replace(written))
            }
            StateRecord::NamesOfIssuance(sequence, names) => {
                let former = self.issuances.restore_names(sequence, names);
                once("the DNS names of an issuance", former.then_some(()))
            }
            StateRecord::ServiceNames(record) => {
                let former = self.named_services.of_key(record.key()).cloned();
                self.named_services.put(record);
                once("the DNS names of a service", former)
            }
            StateRecord::OutsideProvider(provider) => {
                let former = Arc::make_mut(&mut self.outside_providers).insert(provider.id.clone(), provider);
                once("a CA provider", former)
            }
            StateRecord::RequestedRoot(requested) => {
                once("the request for a root's certificate", self.requested_root.replace(requested))
            }
            StateRecord::JwtKey(key) => {
                once("a key of JWT-SVIDs", self.jwt_keys.insert(JwtKey::key_of(&key.public_key.id), key))
            }
            StateRecord::FederatedBundle(bundle) => {
                let key = FederatedBundle::key_of(&bundle.trust_domain);
                once("the bundle of another trust domain", self.federated_bundles.insert(key, bundle))
            }
            StateRecord::BundleVersion(version) => {
                once("the number of the bundle", self.bundle_version.replace(version))
            }
            StateRecord::Flow(flow) => once("who talks to whom", self.flows.put(Arc::unwrap_or_clone(flow))),
            StateRecord::BannedRootKey(key) => once("a banned root key", self.banned_root_keys.insert(key)),
            StateRecord::PartnerPolling(polling) => {
                let former = std::mem::replace(&mut self.partner_polling, polling);
                once("the partner wait", Some(former).filter(|former| **former != PartnerPolling::default()))
            }
            StateRecord::PrimaryHalted(is_halted) => {
                self.is_primary_halted = is_halted;
                Ok(())
            }
        }
    }

    fn put_member(&mut self, member: Arc<Member>) -> Result<(), BadRecords> {
        self.check_given(member.node)?;
        if self.members.values().any(|other| other.name == member.name || other.store == member.store) {
            return Err(BadRecords::Twice { what: format!("the name or the store of server {}", member.node) });
        }
        once("a server", self.members.insert(member.node, member))
    }

    fn put_removed_member(&mut self, removed: RemovedMember) -> Result<(), BadRecords> {
        self.check_given(removed.node)?;
        if self.members.contains_key(&removed.node) {
            return Err(contradiction(format!("the removed server {}", removed.node), "it is a member"));
        }
        once("a removed server", self.removed.insert(removed.node, removed))
    }

    /// Ids are given in ascending order: none that is in use may be given again.
    fn check_given(&self, node: NodeId) -> Result<(), BadRecords> {
        if (1..self.next_node).contains(&node.0) {
            return Ok(());
        }
        Err(contradiction(format!("server {node}"), format!("the next id is {}", self.next_node)))
    }

    fn put_root_record(&mut self, ca: Ca, root: Arc<Root>) -> Result<(), BadRecords> {
        let set = self.roots_mut(ca);
        let (id, phase) = (root.made.id, root.phase);
        // A secondary may have missed a rotation that the next one has followed: then two are prepared.
        if phase == RootPhase::Active && set.active().is_some() {
            return Err(contradiction(format!("root {id}"), format!("another root is {} too", phase.as_str())));
        }
        if root.activation > set.activation {
            let reason = format!("its activation {} is after the last one, {}", root.activation, set.activation);
            return Err(contradiction(format!("root {id}"), reason));
        }
        once("a root", set.roots.insert(id, root))
    }

    fn put_datacenter_record(&mut self, other: Arc<Datacenter>) -> Result<(), BadRecords> {
        if self.datacenters.values().any(|known| known.cluster == other.cluster) {
            return Err(BadRecords::Twice { what: format!("the cluster of datacenter {}", other.name) });
        }
        once("a datacenter", self.datacenters.insert(other.name.clone(), other))
    }

    fn put_servers_record(&mut self, name: Name, servers: KnownServers) -> Result<(), BadRecords> {
        if !self.datacenters.contains_key(&name) {
            return Err(contradiction(format!("the servers of datacenter {name}"), "there is no such datacenter"));
        }
        once("the servers of a datacenter", self.servers_of.insert(name, servers))
    }

    fn put_revocation_record(&mut self, revocation: Arc<Revocation>) -> Result<(), BadRecords> {
        if self.revocations.of_key(revocation.key()).is_some() {
            return Err(BadRecords::Twice { what: format!("the revocation of {}", revocation.serial) });
        }
        self.issuances.note_revoked(&revocation.serial);
        self.revocations.put(revocation);
        Ok(())
    }

    fn put_agent_record(&mut self, agent: Arc<Agent>) -> Result<(), BadRecords> {
        once("the key of an agent", self.agent_keys.insert(agent.public_key, agent.node.clone()))?;
        once("an agent", self.agents.insert(agent.node.clone(), agent))
    }

    fn put_acknowledgement_record(&mut self, told: Acknowledgement) -> Result<(), BadRecords> {
        if !self.members.contains_key(&told.node) {
            return Err(contradiction(format!("the acknowledgement of server {}", told.node), "it is no member"));
        }
        once("the acknowledgement of a server", self.acknowledgements.insert(told.node, told))
    }

    fn put_standing_record(&mut self, name: Name, heard: Arc<HeardStanding>) -> Result<(), BadRecords> {
        if !self.datacenters.contains_key(&name) {
            return Err(contradiction(format!("where datacenter {name} is"), "there is no such datacenter"));
        }
        once("where a datacenter is", self.standings.insert(name, heard))
    }

    fn put_reader_record(&mut self, reader: Reader, reads: FeatureLevel) -> Result<(), BadRecords> {
        if !self.is_known_reader(&reader) {
            return Err(contradiction(format!("the feature level of {reader:?}"), "it is not recorded"));
        }
        once("a reader's feature level", self.readers.insert(reader, reads))
    }

    fn put_heard_activation_record(&mut self, heard: HeardActivation) -> Result<(), BadRecords> {
        if heard.activation <= self.mesh.activation || self.mesh.find(&heard.root).is_none() {
            let reason = format!("the last one here is {}, or its root is not there", self.mesh.activation);
            return Err(contradiction(format!("the activation {} that was heard of", heard.activation), reason));
        }
        once("an activation that was heard of", self.heard_activation.replace(heard))
    }

    fn put_changed_record(&mut self, table: Table, revision: Revision, key: Uuid) -> Result<(), BadRecords> {
        let index = self.index;
        let Some(history) = self.histories.of_mut(table) else { return Err(no_history(table)) };
        if history.contains(key) {
            return Err(BadRecords::Twice { what: format!("the last change of {key} in the table {table}") });
        }
        if revision < history.forgotten() || revision.0 > index {
            let reason = format!("it is not between the forgotten {} and the last index {index}", history.forgotten());
            return Err(contradiction(format!("the change {revision} in the table {table}"), reason));
        }
        history.note(revision, key);
        Ok(())
    }

    fn put_forgotten_record(&mut self, table: Table, revision: Revision) -> Result<(), BadRecords> {
        let Some(history) = self.histories.of_mut(table) else { return Err(no_history(table)) };
        if history.forgotten() > Revision(0) || history.entries().next().is_some() {
            return Err(BadRecords::Twice { what: format!("what is forgotten of the table {table}") });
        }
        history.set_forgotten(revision);
        Ok(())
    }
}

fn once<T>(what: &str, former: Option<T>) -> Result<(), BadRecords> {
    former.map_or(Ok(()), |_| Err(BadRecords::Twice { what: what.into() }))
}

fn no_history(table: Table) -> BadRecords {
    contradiction(format!("a change in the table {table}"), "it is followed as a whole")
}

fn contradiction(what: impl Into<String>, reason: impl Into<String>) -> BadRecords {
    BadRecords::Contradiction { what: what.into(), reason: reason.into() }
}
