//! Synthetic simulation state, logs and servers for unit tests of the invariants.

pub(super) mod roots;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use carrack_authority::{
    Command, Entry, Outcome, Proposal, State,
    access::acl::{AccessorId, ServiceIdentity, Token},
    catalog::{Definition, Instance, InstanceKind},
    id::{Digest, KeyId, NodeId, Revision, Serial, StoreId},
    issuance::{Grant, Holder, HolderId, Issuance},
    key::Der,
    spiffe::{Identity, Name},
    time::Timestamp,
};
use carrack_proto::stored::{
    self, Kind, Schema,
    v1::{LogEntry, LogId, Membership, Payload, StoreIdentity, Vote},
};
use carrack_raft::{Role, engine::Slot};

use super::{
    Invariant, InvariantContext,
    log_model::{LeaderTerm, LogModels},
    observations::{AppliedEntry, ClientEvent, digest_of},
    view::ServerView,
};
use crate::{
    disk::DiskEvent,
    scenario::Scenario,
    trace::TraceRetention,
    world::{PRIMARY, clock::SimulationClock, shared::RunContext},
};

/// A test fixture that runs an invariant without any real servers.
pub(super) struct InvariantFixture {
    pub(super) shared: RunContext,
    pub(super) stores: LogModels,
    pub(super) views: BTreeMap<String, ServerView>,
}

impl InvariantFixture {
    pub(super) fn new() -> Self {
        Self::from_scenario(Scenario::derive(1))
    }

    pub(super) fn from_scenario(scenario: Scenario) -> Self {
        let shared = RunContext::new(
            scenario,
            SimulationClock::default(),
            BTreeMap::new(),
            BTreeMap::new(),
            TraceRetention::Last,
        );
        Self { shared, stores: LogModels::default(), views: BTreeMap::new() }
    }

    pub(super) fn context(&self) -> InvariantContext<'_> {
        self.context_for(PRIMARY)
    }

    /// Returns the context for an event in `datacenter`.
    pub(super) fn context_for(&self, datacenter: usize) -> InvariantContext<'_> {
        InvariantContext { shared: &self.shared, datacenter, stores: &self.stores, views: &self.views }
    }

    /// Passes a disk event to the log models and then to the invariant.
    pub(super) fn send_disk_event(&mut self, invariant: &mut dyn Invariant, host: &str, event: &DiskEvent) {
        self.stores.follow(host, event, None);
        invariant.on_disk_event(&self.context(), host, event);
    }

    /// Stores a server's view and passes it to the invariant.
    pub(super) fn send_view(&mut self, invariant: &mut dyn Invariant, host: &str, view: ServerView) {
        self.views.insert(host.to_owned(), view.clone());
        invariant.on_server_view(&self.context(), host, &view);
    }

    /// Returns the names of the violated invariants.
    pub(super) fn violated_invariants(&self) -> Vec<String> {
        self.shared.violations().into_iter().map(|violation| violation.invariant).collect()
    }

    pub(super) fn assert_holds(&self) {
        assert_eq!(self.shared.violations(), []);
    }

    pub(super) fn assert_violated(&self, name: &str) {
        assert!(
            self.violated_invariants().iter().any(|violated| violated == name),
            "expected a violation of {name}, got {:?}",
            self.shared.violations()
        );
    }
}

pub(super) fn leader_term(term: u64, leader: u64) -> LeaderTerm {
    LeaderTerm { term, leader }
}

/// Returns the disk event that assigns a log to the server `node`.
pub(super) fn identity(node: u64) -> DiskEvent {
    let identity = StoreIdentity { store: StoreId([1; 16]), node };
    let bytes = stored::encode(Kind::StoreIdentity, Schema::FIRST, &identity).unwrap();
    DiskEvent::Put { slot: Slot::Identity, bytes: bytes.into() }
}

/// Returns the disk event that appends a Raft log entry with `content` as its payload.
pub(super) fn append(index: u64, leader_term: LeaderTerm, content: u64) -> DiskEvent {
    log(index, leader_term, Payload::Commands(content.to_be_bytes().to_vec().into()))
}

/// Returns the disk event that appends a membership entry.
pub(super) fn set_voters(index: u64, leader_term: LeaderTerm, voters: &[&[u64]]) -> DiskEvent {
    let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
    log(index, leader_term, Payload::Membership(Membership { voters, members: BTreeMap::new() }))
}

fn log(index: u64, leader_term: LeaderTerm, payload: Payload) -> DiskEvent {
    let entry = LogEntry { id: LogId { term: leader_term.term, leader: leader_term.leader, index }, payload };
    let bytes = stored::encode(Kind::LogEntry, Schema::FIRST, &entry).unwrap();
    DiskEvent::Appended { index, bytes: bytes.into() }
}

/// Returns the disk event that persists a vote.
pub(super) fn vote(term: u64, candidate: u64, is_committed: bool) -> DiskEvent {
    let vote = Some(Vote { term, candidate, is_committed });
    let file = stored::v1::HighWater { store: StoreId([1; 16]), vote, last_index: None };
    let bytes = stored::encode(Kind::HighWater, Schema::FIRST, &file).unwrap();
    DiskEvent::FileReplaced {
        area: "snapshots".into(),
        name: "high-water".into(),
        bytes: bytes.into(),
        reported_success: true,
    }
}

/// Returns the view of a follower that has committed and applied all entries up to `last`.
pub(super) fn follower(node: u64, term: u64, last: u64) -> ServerView {
    ServerView {
        start: 1,
        node,
        role: Role::Follower,
        term,
        last_log: Some(last),
        committed: Some(last),
        applied: last,
        snapshot: None,
        purged: None,
        membership: None,
        voters: BTreeSet::from([1, 2, 3]),
        is_joint: false,
        log_bytes_in_memory: 0,
        watchers: 0,
        state: Arc::default(),
    }
}

pub(super) fn leader(node: u64, term: u64, last: u64) -> ServerView {
    ServerView { role: Role::Leader, ..follower(node, term, last) }
}

/// Returns an applied entry whose states before and after are both empty.
pub(super) fn applied(host: &str, index: u64, commands: &[Command], outcomes: &[Outcome]) -> AppliedEntry {
    let proposals = commands.iter().map(|command| Proposal { proposer: NodeId(1), command: command.clone() });
    let commands = Entry { stamp: Timestamp(index * 1000), proposals: proposals.collect() };
    let digest = digest_of(&commands, outcomes);

    let (before, after) = Default::default();
    let host = host.into();
    let commands = Arc::new(commands);
    let outcomes = outcomes.into();
    AppliedEntry { host, index, commands, outcomes, digest, before, after }
}

/// Returns a state that has applied one empty entry with the timestamp `stamp`.
pub(super) fn stamped(index: u64, stamp: u64) -> State {
    let mut state = State::default();
    state.apply(index, &Entry { stamp: Timestamp(stamp), proposals: Vec::new() });
    state
}

/// The SPIFFE ID of the leaf certificates in these test fixtures.
const WEB: &str = "spiffe://x.example/ns/default/dc/dc1/svc/web";

/// Returns an issuance for the service `web`, authorized by the token from [`token_for`].
pub(super) fn issuance(serial: u8) -> Issuance {
    issuance_of(serial, WEB)
}

pub(super) fn issuance_of(serial: u8, identity: &str) -> Issuance {
    Issuance {
        serial: Serial([serial; 20]),
        identity: Arc::new(Identity::Spiffe(identity.parse().unwrap())),
        grant: Arc::new(Grant::Token(AccessorId(uuid::Uuid::from_u128(1000)))),
        public_key: Digest([3; 32]),
        certificate: Digest([serial; 32]),
        not_before: Timestamp(0),
        not_after: Timestamp(1_000_000),
        issuer: KeyId([7; 20]),
        holder: Arc::new(Holder { id: HolderId::Server(NodeId(1)), slot: "slot".into() }),
        deadline: Timestamp(9),
    }
}

/// Returns a token with one service identity.
pub(super) fn token_for(service: &str) -> Token {
    let service = Name::parse("service", service).unwrap();
    Token {
        accessor: AccessorId(uuid::Uuid::from_u128(1000)),
        secret: Digest([1; 32]),
        description: String::new(),
        policies: Vec::new(),
        service_identities: vec![ServiceIdentity { service, datacenters: Vec::new() }],
        node_identities: Vec::new(),
        roles: Vec::new(),
        auth_method: None,
        is_local: false,
        expires_at: None,
        created_at: Timestamp(0),
        created: Revision(0),
        modified: Revision(0),
    }
}

/// Returns the event for a received self-signed leaf that has no issuance record.
pub(super) fn received(requested_at: u64) -> ClientEvent {
    let mut params = rcgen::CertificateParams::default();
    params.subject_alt_names = vec![rcgen::SanType::URI(WEB.try_into().unwrap())];
    params.is_ca = rcgen::IsCa::ExplicitNoCa;
    params.serial_number = Some(rcgen::SerialNumber::from(vec![9; 20]));

    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = Der::from(params.self_signed(&key).unwrap().der().as_ref());
    ClientEvent::LeafReceived { datacenter: PRIMARY, identity: WEB.into(), certificate, requested_at }
}

/// Returns an instance of `web` with one tag.
pub(super) fn tagged_instance(tag: &str) -> Instance {
    let definition = Definition {
        id: "web".into(),
        service: Name::parse("service", "web").unwrap(),
        kind: InstanceKind::Plain,
        address: None,
        port: 8080,
        tags: vec![tag.into()],
        meta: Vec::new(),
    };
    Instance { definition, checks: Vec::new() }
}
