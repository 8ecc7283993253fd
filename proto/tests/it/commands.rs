//! Golden encodings of log entries and snapshots. Each kind of command, record and outcome has one line, in the folder
//! of the feature level that introduced it. These bytes must stay decodable, so never change the files of a released
//! level. Run with `UPDATE_EXPECT=1` to write the files of a new level.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod acme;
mod agents;
mod annotations;
mod audit;
mod catalog;
mod common_names;
mod crls;
mod extended_names;
mod golden;
mod import;
mod incidents;
mod intentions;
mod join_secrets;
mod later;
mod parties;
mod people;
mod pod_agents;
mod pod_certificates;
mod port_flows;
mod post_quantum;
mod rotations;
pub(crate) mod succession;
mod takeover;
mod withdrawals;

use std::{collections::BTreeSet, fmt::Debug, sync::Arc, time::Duration};

use carrack_authority::{
    Command, Entry, Outcome, Proposal, Rejection, WatchKey,
    access::acl::{
        AccessorId, NodeIdentity, Policy, PolicyId, RoleId, Rule, ServiceIdentity, Token,
        rules::{Access, Resource, Scope},
    },
    cluster::member::{
        Addresses, AdmitServer, JoinToken, Member, RemovedMember, ServerCertificate, ServerCertificateRequest,
    },
    command::Bootstrap,
    federation::{
        AdmitDatacenter, CaTable, Change, Cursor, Datacenter, DatacenterInfo, FederationToken, KnownDatacenter,
        KnownServers, Page, RemoteIssuer, ReplicationProgress, ReplicationUpdate, Table,
    },
    id::{Digest, FeatureLevel, KeyId, NodeId, Revision, Serial, StoreId},
    issuance::{
        Grant, Holder, HolderId, Issuance, IssuanceRecord, Review,
        issuer::{Issuer, IssuerPhase, IssuerRequest, SignedIssuer},
    },
    key::{Der, KeyKind},
    roots::{
        ca_config::{BadCaConfig, CaConfig, StoredCaConfig},
        root::{Ca, CrossCert, NewRoot, Root, RootPhase, SealedKey},
    },
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    state::{Cluster, StateHead, StateRecord},
    time::Timestamp,
};
use carrack_proto::stored::Kind;
use uuid::Uuid;

use self::golden::{check, check_levels, check_records};

fn names<T: Debug>(values: &[T]) -> BTreeSet<String> {
    let name = |value: &T| format!("{value:?}").chars().take_while(|letter| letter.is_alphanumeric()).collect();
    values.iter().map(name).collect()
}

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn der(text: &str) -> Der {
    Der::from(text.as_bytes())
}

fn addresses() -> Addresses {
    Addresses { raft: "a:8300".into(), grpc: "a:8503".into(), wan: Some("a:8302".into()) }
}

fn certificate() -> ServerCertificate {
    let not_before = Timestamp(1);
    let not_after = Timestamp(2);
    ServerCertificate {
        certificate: der("crt"),
        public_key: Digest([1; 32]),
        root: KeyId([2; 20]),
        not_before,
        not_after,
    }
}

fn request() -> ServerCertificateRequest {
    ServerCertificateRequest { csr: der("csr"), public_key: Digest([3; 32]), revision: Revision(4) }
}

fn member() -> Member {
    Member {
        node: NodeId(5),
        name: name("a"),
        store: StoreId([6; 16]),
        addresses: addresses(),
        sealing_recipient: "age1a".into(),
        supports: FeatureLevel(7),
        certificate: Some(certificate()),
        former_key: Some(Digest([44; 32])),
        request: Some(request()),
        is_leaving: true,
        admitted_at: Timestamp(8),
        created: Revision(9),
        modified: Revision(10),
    }
}

fn sealed() -> SealedKey {
    SealedKey { ciphertext: der("age"), slots: vec![(NodeId(1), "age1a".into())], recovery: Some("age1r".into()) }
}

fn new_root() -> NewRoot {
    NewRoot {
        id: KeyId([11; 20]),
        provider: "builtin".into(),
        certificate: der("root"),
        chain: vec![der("above")],
        key_kind: KeyKind::EcP384,
        not_before: Timestamp(12),
        not_after: Timestamp(13),
        sealed_key: Some(sealed()),
    }
}

fn config() -> CaConfig {
    CaConfig {
        leaf_ttl: Duration::from_secs(14),
        intermediate_ttl: Duration::from_secs(15),
        root_ttl: Duration::from_secs(16),
        key_kind: KeyKind::Rsa4096,
        csr_max_per_second: 17,
        csr_max_concurrent: 18,
    }
}

fn token() -> Token {
    Token {
        accessor: AccessorId(Uuid::from_u128(19)),
        secret: Digest([20; 32]),
        description: "d".into(),
        policies: vec![PolicyId(Uuid::from_u128(21))],
        service_identities: vec![ServiceIdentity { service: name("web"), datacenters: vec![name("dc1")] }],
        node_identities: vec![NodeIdentity { node: name("n"), datacenter: name("dc1") }],
        roles: vec![RoleId(Uuid::from_u128(22))],
        auth_method: Some(name("k8s")),
        is_local: true,
        expires_at: Some(Timestamp(23)),
        created_at: Timestamp(24),
        created: Revision(25),
        modified: Revision(26),
    }
}

fn policy() -> Policy {
    let scopes = [Scope::All, Scope::Exact("web".into()), Scope::Prefix("w".into())];
    let rule = |scope: Scope| Rule { resource: Resource::Service, scope, access: Access::Write };
    Policy {
        id: PolicyId(Uuid::from_u128(27)),
        name: "p".into(),
        description: "d".into(),
        source: "service \"web\" { policy = \"write\" }".into(),
        rules: scopes.map(rule).into(),
        datacenters: vec![name("dc1")],
        created: Revision(28),
        modified: Revision(29),
    }
}

fn issuance(path: SpiffePath, grant: Grant, holder_id: HolderId) -> Issuance {
    let id = SpiffeId { trust_domain: "example.org".parse().unwrap(), path };
    Issuance {
        serial: Serial([30; 20]),
        identity: Arc::new(Identity::Spiffe(id)),
        grant: Arc::new(grant),
        public_key: Digest([31; 32]),
        certificate: Digest([32; 32]),
        not_before: Timestamp(33),
        not_after: Timestamp(34),
        issuer: KeyId([35; 20]),
        holder: Arc::new(Holder { id: holder_id, slot: "slot".into() }),
        deadline: Timestamp(36),
    }
}

fn issuances() -> [Issuance; 4] {
    let datacenter = name("dc1");
    let service = name("web");
    let node = name("n");
    let review = Arc::new(Review { method: name("k8s"), digest: Digest([37; 32]) });
    let token = Grant::Token(AccessorId(Uuid::from_u128(38)));

    let path = SpiffePath::Service { datacenter: datacenter.clone(), service };
    let of_service = issuance(path, token.clone(), HolderId::Server(NodeId(39)));

    let path = SpiffePath::Agent { datacenter: datacenter.clone(), node: node.clone() };
    let of_agent = issuance(path, Grant::Agent(node.clone()), HolderId::Agent(node));

    let login = HolderId::Login(AccessorId(Uuid::from_u128(40)));
    let of_server = issuance(SpiffePath::Server { datacenter }, Grant::Review(review), login);

    let linkerd = Arc::new(Identity::LinkerdDns("web.ns.serviceaccount.identity.linkerd.example.org".into()));
    [Issuance { identity: linkerd, ..of_service.clone() }, of_service, of_agent, of_server]
}

fn issuer_request() -> IssuerRequest {
    let node = NodeId(41);
    let root = KeyId([42; 20]);
    let key = KeyId([43; 20]);
    IssuerRequest { node, root, csr: der("csr"), key, key_kind: KeyKind::Ed25519, revision: Revision(44) }
}

fn join_token() -> JoinToken {
    JoinToken {
        secret: Digest([45; 32]),
        node_name: name("b"),
        expires_at: Timestamp(46),
        consumed: Some((Digest([47; 32]), NodeId(48))),
        created: Revision(49),
    }
}

fn bootstrap() -> Bootstrap {
    Bootstrap {
        cluster: Uuid::from_u128(50),
        datacenter: name("dc1"),
        trust_domain: "example.org".parse().unwrap(),
        feature_level: FeatureLevel(51),
        recovery: Some("age1r".into()),
        member: member(),
        server_root: new_root(),
        config: config(),
    }
}

fn admit() -> AdmitServer {
    AdmitServer {
        secret: Digest([52; 32]),
        name: name("b"),
        store: StoreId([53; 16]),
        addresses: addresses(),
        sealing_recipient: "age1b".into(),
        supports: FeatureLevel(54),
        csr: der("csr"),
        public_key: Digest([55; 32]),
    }
}

fn commands() -> Vec<Command> {
    let node = NodeId(56);
    let expected = Revision(57);
    let root = KeyId([58; 20]);
    let ca = Ca::Mesh;
    let signed = SignedIssuer {
        node,
        expected,
        certificate: der("issuer"),
        not_before: Timestamp(59),
        not_after: Timestamp(60),
    };

    let mut commands = vec![
        Command::Bootstrap(Box::new(bootstrap())),
        Command::RaiseFeatureLevel { expected: FeatureLevel(61), level: FeatureLevel(62) },
        Command::ForceFeatureLevel,
        Command::CreateJoinToken(join_token()),
        Command::AdmitServer(Box::new(admit())),
        Command::AnnounceServer { node, addresses: addresses(), supports: FeatureLevel(63) },
        Command::RequestServerCertificate { node, request: request() },
        Command::RecordServerCertificate { node, expected, certificate: certificate() },
        Command::RequestRemoval { node },
        Command::RemoveServer { node, expected },
        Command::PublishRoot { ca: Ca::Server, root: new_root() },
        Command::ActivateRoot { ca, root, expected, expected_active: Some(KeyId([64; 20])) },
        Command::ResealRoot { ca, root, expected, sealed: sealed() },
        Command::RequestIssuer(issuer_request()),
        Command::RecordIssuer(signed),
        Command::SetHalt { halted: true },
        Command::SetCaConfig {
            expected,
            config: config(),
            rotation_period: Some(Duration::from_secs(70)),
            rotation: Some(Box::new(rotations::request(
                carrack_authority::roots::rotation::RotationCause::Configuration,
                rotations::generated_root(),
            ))),
        },
        Command::BootstrapAcl { token: token(), reset: Some(65) },
        Command::PutToken { expected, token: token() },
        Command::DeleteToken { accessor: AccessorId(Uuid::from_u128(66)) },
        Command::PutPolicy { expected, policy: policy() },
        Command::DeletePolicy { policy: PolicyId(Uuid::from_u128(67)) },
    ];

    commands.extend(issuances().map(Command::RecordIssuance));
    commands.extend(federation_commands());
    commands.extend(intentions::commands());
    commands.push(agents::acknowledgement());
    commands.extend(agents::revoked_issuers());
    commands.extend(rotations::commands());
    commands.extend(later::commands());
    commands.extend(catalog::commands());
    commands.extend(port_flows::commands());
    commands.extend(pod_agents::commands());
    commands
}

fn facts() -> DatacenterInfo {
    let server_roots = vec![der("server root")];
    let wan_addresses = vec!["x:8302".into()];
    DatacenterInfo { name: name("dc2"), cluster: Uuid::from_u128(130), server_roots, wan_addresses }
}

fn datacenter() -> Datacenter {
    let DatacenterInfo { name, cluster, server_roots, wan_addresses } = facts();
    let joined_at = Timestamp(131);
    let created = Revision(132);
    let modified = Revision(133);
    Datacenter { name, cluster, server_roots, wan_addresses, is_primary: true, joined_at, created, modified }
}

fn federation_token() -> FederationToken {
    FederationToken {
        secret: Digest([134; 32]),
        datacenter: name("dc2"),
        expires_at: Timestamp(135),
        consumed: Some(Uuid::from_u128(136)),
        created: Revision(137),
    }
}

fn remote_issuer() -> RemoteIssuer {
    RemoteIssuer {
        id: KeyId([138; 20]),
        datacenter: name("dc2"),
        node: NodeId(139),
        root: KeyId([140; 20]),
        certificate: der("issuer"),
        not_before: Timestamp(141),
        not_after: Timestamp(142),
        created: Revision(143),
    }
}

fn root() -> Root {
    Root {
        material: NewRoot { sealed_key: None, ..new_root() },
        phase: RootPhase::Active,
        activation: 144,
        cross_cert: None,
        phase_since: Timestamp(145),
        created: Revision(146),
        modified: Revision(147),
    }
}

fn federation_commands() -> Vec<Command> {
    let cursor = |reading, after| Cursor { revision: Revision(148), reading, after };
    let key = Some(Uuid::from_u128(149));
    let page = Some(Page { after: None, upto: key });
    let trust_domain = "example.org".parse().unwrap();
    let ca = CaTable { trust_domain, config: config(), roots: vec![root()], activation: 150 };
    let policies = vec![policy()];
    let tokens = vec![token()];
    let policy = PolicyId(Uuid::from_u128(151));
    let accessor = AccessorId(Uuid::from_u128(152));

    let changes = [
        (Table::Ca, Change::Nothing),
        (Table::Ca, Change::Ca(Box::new(ca))),
        (Table::Datacenters, Change::Datacenters(vec![datacenter()])),
        (Table::Policies, Change::Policies { page, put: policies, deleted: vec![policy] }),
        (Table::Tokens, Change::Tokens { page: None, put: tokens, deleted: vec![accessor] }),
    ];
    let updates = changes.map(|(table, change)| {
        let primary = Uuid::from_u128(153);
        let from = cursor(None, None);
        let to = cursor(Some(Revision(154)), key);
        Command::ReplicateFromPrimary(Box::new(ReplicationUpdate { primary, table, from, to, change, is_all: true }))
    });

    let mut commands = vec![
        Command::BootstrapSecondary { bootstrap: Box::new(bootstrap()), primary: Box::new(datacenter()) },
        Command::CreateFederationToken(federation_token()),
        Command::AdmitDatacenter(Box::new(AdmitDatacenter { secret: Digest([155; 32]), facts: facts() })),
        Command::AnnounceDatacenter(Box::new(facts())),
        Command::RemoveDatacenter { name: name("dc2") },
        Command::RecordRemoteIssuer(Box::new(remote_issuer())),
    ];
    commands.extend(updates);
    commands.extend(server_commands());
    commands.extend(agents::commands());
    commands.extend(agents::revocations());
    commands
}

fn servers() -> KnownServers {
    KnownServers { present: vec![NodeId(164), NodeId(165)], next: NodeId(166) }
}

fn server_commands() -> [Command; 2] {
    let known = [Some(servers()), None].map(|servers| KnownDatacenter { datacenter: datacenter(), servers });
    let primary = Uuid::from_u128(167);
    let table = Table::Datacenters;
    let cursor = Cursor::default();
    let change = Change::DatacentersAndServers(known.into());
    let cluster = Uuid::from_u128(168);

    [
        Command::ReplicateFromPrimary(Box::new(ReplicationUpdate {
            primary,
            table,
            from: cursor,
            to: cursor,
            change,
            is_all: false,
        })),
        Command::AnnounceServersOf { datacenter: name("dc2"), cluster, servers: servers() },
    ]
}

fn federation_records() -> Vec<StateRecord> {
    let cursor = Cursor { revision: Revision(156), reading: Some(Revision(157)), after: Some(Uuid::from_u128(158)) };
    let mut records = vec![
        StateRecord::Primary(name("dc1")),
        StateRecord::Datacenter(Arc::new(datacenter())),
        StateRecord::FederationToken(federation_token()),
        StateRecord::RemoteIssuer(Arc::new(remote_issuer())),
        StateRecord::ReplicationProgress(Table::Tokens, ReplicationProgress { cursor, last_contact: Timestamp(159) }),
        StateRecord::Changed(Table::Policies, Revision(160), Uuid::from_u128(161)),
        StateRecord::Forgotten(Table::Tokens, Revision(162)),
    ];

    let keys = [WatchKey::Datacenters, WatchKey::FederationTokens, WatchKey::RemoteIssuers, WatchKey::Replication];
    records.extend(keys.map(|key| StateRecord::Modified(key, Revision(163))));
    records
}

fn records() -> Vec<StateRecord> {
    let cluster = Cluster {
        id: Uuid::from_u128(68),
        datacenter: name("dc1"),
        trust_domain: "example.org".parse().unwrap(),
        recovery: Some("age1r".into()),
        feature_level: FeatureLevel(69),
        is_halted: true,
    };
    let head = StateHead {
        index: 70,
        now: Timestamp(71),
        next_node: NodeId(72),
        mesh_activation: 73,
        server_activation: 74,
        issuance_head: Digest([75; 32]),
        issuance_length: 76,
        acl_bootstrapped: Revision(77),
        config: StoredCaConfig { config: config(), created: Revision(78), modified: Revision(79) },
    };
    let removed =
        RemovedMember { node: NodeId(80), name: name("c"), store: StoreId([81; 16]), removed_at: Timestamp(82) };

    let issuer = |phase| Issuer {
        id: KeyId([83; 20]),
        node: NodeId(84),
        root: KeyId([85; 20]),
        certificate: der("issuer"),
        key_kind: KeyKind::EcP256,
        not_before: Timestamp(86),
        not_after: Timestamp(87),
        phase,
        created: Revision(88),
        modified: Revision(89),
    };

    let root = |phase| {
        let certificate = der("bridge");
        let signed_by = KeyId([90; 20]);
        let not_before = Timestamp(91);
        let not_after = Timestamp(92);
        let cross_cert = Some(CrossCert { certificate, signed_by, not_before, not_after });
        let created = Revision(94);
        let modified = Revision(95);
        let root = Root {
            material: new_root(),
            phase,
            activation: 93,
            cross_cert,
            phase_since: Timestamp(96),
            created,
            modified,
        };
        StateRecord::Root(Ca::Mesh, Arc::new(root))
    };

    let issuance = |superseded_by| {
        let [_, issuance, ..] = issuances();
        let sequence = 97;
        let recorded_at = Timestamp(98);
        let index = 99;
        let hash = Digest([100; 32]);
        StateRecord::Issuance(IssuanceRecord { issuance, sequence, recorded_at, index, hash, superseded_by })
    };

    let mut records = vec![
        StateRecord::Head(head),
        StateRecord::Cluster(Arc::new(cluster)),
        StateRecord::Member(Arc::new(member())),
        StateRecord::RemovedMember(removed),
        StateRecord::JoinToken(join_token()),
        root(RootPhase::Prepared),
        root(RootPhase::Active),
        root(RootPhase::Retired),
        StateRecord::Issuer(Arc::new(issuer(IssuerPhase::Live))),
        StateRecord::Issuer(Arc::new(issuer(IssuerPhase::Retired))),
        StateRecord::IssuerRequest(Arc::new(issuer_request())),
        issuance(None),
        issuance(Some(101)),
        StateRecord::Token(Arc::new(token())),
        StateRecord::Policy(Arc::new(policy())),
    ];

    let keys = [
        WatchKey::Cluster,
        WatchKey::Members,
        WatchKey::JoinTokens,
        WatchKey::Roots(Ca::Mesh),
        WatchKey::Roots(Ca::Server),
        WatchKey::Issuers,
        WatchKey::CaConfig,
        WatchKey::Issuances,
        WatchKey::Tokens,
        WatchKey::Token(AccessorId(Uuid::from_u128(102))),
        WatchKey::Policies,
    ];
    records.extend(keys.map(|key| StateRecord::Modified(key, Revision(103))));

    records.extend(federation_records());
    records.push(StateRecord::ServersOf(name("dc2"), servers()));
    records.push(StateRecord::HiddenToken(Arc::new(Token { is_local: false, ..token() })));
    records.extend(agents::records());
    records.push(StateRecord::Revocation(Arc::new(agents::revocation())));
    records.push(StateRecord::Modified(WatchKey::Revocations, Revision(188)));
    records.extend(intentions::records());
    let table = Table::Intentions;
    let revision = Revision(192);
    records
        .extend([StateRecord::Changed(table, revision, Uuid::from_u128(193)), StateRecord::Forgotten(table, revision)]);
    records.extend(agents::acknowledgement_records());
    records.extend(agents::revoked_issuer_records());
    records.extend(rotations::records());
    records.extend(later::records());
    records.extend(catalog::records());
    records.extend(port_flows::records());
    records.extend(pod_agents::records());
    records
}

fn outcomes() -> Vec<Outcome> {
    let node = NodeId(104);
    let what = || "what".to_owned();
    let reason = || "reason".to_owned();
    let not_before = Timestamp(105);
    let not_after = Timestamp(106);

    let rejections = [
        Rejection::NotBootstrapped,
        Rejection::AlreadyBootstrapped,
        Rejection::Conflict { what: what(), expected: Revision(107), found: Revision(108) },
        Rejection::NotFound { what: what() },
        Rejection::AlreadyExists { what: what() },
        Rejection::LimitReached { what: what(), limit: 109 },
        Rejection::Invalid { what: what(), reason: reason() },
        Rejection::WrongProposer { node, proposer: NodeId(110) },
        Rejection::Removed { node, removed_at: Timestamp(111) },
        Rejection::TooOld { server: what(), supports: FeatureLevel(112), level: FeatureLevel(113) },
        Rejection::JoinTokenRefused { reason: reason() },
        Rejection::WrongRecipients,
        Rejection::WrongPhase { root: KeyId([114; 20]), phase: "active".into(), reason: reason() },
        Rejection::BadCaConfig(BadCaConfig::LimitTooHigh { key: what(), value: 115 }),
        Rejection::SerialTaken { serial: Serial([116; 20]) },
        Rejection::DeadlinePassed { deadline: Timestamp(117), now: Timestamp(118) },
        Rejection::Halted,
        Rejection::IssuerRefused { issuer: KeyId([119; 20]), reason: reason() },
        Rejection::DatesRefused { not_before, not_after, reason: reason() },
        Rejection::GrantRefused { reason: reason() },
        Rejection::AclBootstrapped { reset_index: 120 },
        Rejection::BuiltIn { what: what() },
        Rejection::InSecondary { what: what(), primary: name("dc1") },
        Rejection::FederationTokenRefused { reason: reason() },
        Rejection::AgentTokenRefused { reason: reason() },
    ];

    let mut outcomes = vec![Outcome::Done, Outcome::Recorded { sequence: 121 }, Outcome::Admitted { node }];
    outcomes.extend(rejections.map(Outcome::Rejected));
    outcomes
}

#[test]
fn commands_match_the_golden_bytes_of_their_level() {
    check_levels("commands", Kind::Commands, commands(), Command::level);
    assert_eq!(names(&commands()).len(), 141, "a new command needs its golden bytes");
}

#[test]
fn entry_matches_its_golden_bytes() {
    let proposals = vec![Proposal { proposer: NodeId(1), command: Command::SetHalt { halted: false } }];
    check("entry", Kind::Commands, &[Entry { stamp: Timestamp(2), proposals }]);
}

#[test]
fn records_match_the_golden_bytes_of_their_level() {
    check_records("records", records());
    assert_eq!(names(&records()).len(), 119, "a new kind of record needs its golden bytes");
}

#[test]
fn outcomes_match_their_golden_bytes() {
    check("outcomes", Kind::Outcomes, &outcomes());
}

#[test]
fn enum_variants_match_their_golden_bytes() {
    check("key_kinds", Kind::Commands, &KeyKind::CLASSICAL);

    let all = [
        Resource::Acl,
        Resource::Agent,
        Resource::Event,
        Resource::Identity,
        Resource::IdentityIntention,
        Resource::Intention,
        Resource::Key,
        Resource::Keyring,
        Resource::Mesh,
        Resource::Node,
        Resource::Operator,
        Resource::Peering,
        Resource::Query,
        Resource::Service,
        Resource::Session,
    ];
    check("resources", Kind::Commands, &all);
    check("accesses", Kind::Commands, &[Access::Deny, Access::Read, Access::List, Access::Write]);

    let seconds = Duration::from_secs;
    let bad = [
        BadCaConfig::LeafTooShort(seconds(1)),
        BadCaConfig::LeafTooLong(seconds(2)),
        BadCaConfig::IntermediateTooShort(seconds(3)),
        BadCaConfig::IntermediateBelowLeaves { leaf: seconds(4), intermediate: seconds(5) },
        BadCaConfig::RootBelowIntermediate { intermediate: seconds(6), root: seconds(7) },
        BadCaConfig::RootTooLong(seconds(8)),
        BadCaConfig::LimitTooHigh { key: "key".into(), value: 9 },
    ];
    check("bad_ca_configs", Kind::Outcomes, &bad);
}
