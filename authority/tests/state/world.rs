//! Fixtures for building commands. Each value is derived deterministically from a short label.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use carrack_authority::{
    Command, Entry, Outcome, Proposal, State,
    access::{
        acl::{AccessorId, Policy, PolicyId, Role, RoleId, ServiceIdentity, Token},
        intention::{Action, Effect, Intention, Party, Permission, permission::PathTest},
    },
    cluster::member::{Addresses, AdmitServer, JoinToken, Member},
    command::Bootstrap,
    id::{Digest, FeatureLevel, KeyId, NodeId, Revision, Serial, StoreId},
    issuance::{
        Grant, Holder, HolderId, Issuance, ServedPod,
        issuer::{IssuerRequest, SignedIssuer},
    },
    key::{Der, KeyKind},
    roots::{
        ca_config::CaConfig,
        root::{Ca, CrossCert, NewRoot, SealedKey},
        rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationRequest},
    },
    spiffe::{Identity, Name, SpiffeId, TrustDomain},
    time::Timestamp,
};
use uuid::Uuid;

/// The start time of every test: 2026-01-01T00:00:00Z.
pub(crate) const START: Timestamp = Timestamp(1_767_225_600_000);
pub(crate) const HOUR: Duration = Duration::from_secs(3600);
pub(crate) const DAY: Duration = Duration::from_secs(86_400);

pub(crate) fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

pub(crate) fn digest(label: &str) -> Digest {
    Der::from(label.as_bytes()).digest()
}

pub(crate) fn key_id(label: &str) -> KeyId {
    KeyId(digest(label).0[..20].try_into().unwrap())
}

pub(crate) fn serial(number: u64) -> Serial {
    let mut bytes: [u8; 20] = digest(&format!("serial {number}")).0[..20].try_into().unwrap();
    bytes[0] &= 0x7f;
    Serial(bytes)
}

pub(crate) fn der(label: &str) -> Der {
    Der::from(label.as_bytes())
}

pub(crate) fn accessor(number: u128) -> AccessorId {
    AccessorId(Uuid::from_u128(1 << 64 | number))
}

pub(crate) fn policy_id(number: u128) -> PolicyId {
    PolicyId(Uuid::from_u128(2 << 64 | number))
}

pub(crate) fn store(label: &str) -> StoreId {
    StoreId(digest(label).0[..16].try_into().unwrap())
}

pub(crate) fn addresses(label: &str) -> Addresses {
    Addresses { raft: format!("{label}:8300"), grpc: format!("{label}:8503"), wan: None }
}

pub(crate) fn sealed(slots: &[(u64, &str)]) -> SealedKey {
    let slots = slots.iter().map(|(node, label)| (NodeId(*node), format!("age1{label}"))).collect();
    SealedKey { ciphertext: der("sealed"), slots, recovery: Some("age1recovery".into()) }
}

pub(crate) fn new_root(label: &str, from: Timestamp, sealed_key: Option<SealedKey>) -> NewRoot {
    NewRoot {
        id: key_id(label),
        provider: "builtin".into(),
        certificate: der(label),
        chain: Vec::new(),
        key_kind: KeyKind::EcP256,
        not_before: from,
        not_after: from.plus(DAY * 3650),
        sealed_key,
    }
}

pub(crate) fn bootstrap() -> Bootstrap {
    Bootstrap {
        cluster: Uuid::from_u128(7),
        datacenter: name("dc1"),
        trust_domain: "example.org".parse().unwrap(),
        feature_level: FeatureLevel(1),
        recovery: Some("age1recovery".into()),
        member: Member {
            node: NodeId(1),
            name: name("a"),
            store: store("a"),
            addresses: addresses("a"),
            sealing_recipient: "age1a".into(),
            supports: FeatureLevel(1),
            certificate: None,
            former_key: None,
            request: None,
            is_leaving: false,
            admitted_at: Timestamp::EPOCH,
            created: Revision(0),
            modified: Revision(0),
        },
        server_root: new_root("server root", START, Some(sealed(&[(1, "a")]))),
        config: CaConfig::default(),
    }
}

pub(crate) fn join_token(label: &str, until: Timestamp) -> JoinToken {
    JoinToken {
        secret: digest(&format!("join {label}")),
        node_name: name(label),
        expires_at: until,
        consumed: None,
        created: Revision(0),
    }
}

pub(crate) fn admit(label: &str) -> AdmitServer {
    AdmitServer {
        secret: digest(&format!("join {label}")),
        name: name(label),
        store: store(label),
        addresses: addresses(label),
        sealing_recipient: format!("age1{label}"),
        supports: FeatureLevel(1),
        csr: der(&format!("csr {label}")),
        public_key: digest(&format!("key {label}")),
    }
}

pub(crate) fn issuer_request(node: u64, root: &str, key: &str) -> IssuerRequest {
    IssuerRequest {
        node: NodeId(node),
        root: key_id(root),
        csr: der(&format!("csr {key}")),
        key: key_id(key),
        key_kind: KeyKind::EcP256,
        revision: Revision(0),
    }
}

pub(crate) fn signed_issuer(node: u64, expected: u64, from: Timestamp) -> SignedIssuer {
    SignedIssuer {
        node: NodeId(node),
        expected: Revision(expected),
        certificate: der("issuer"),
        not_before: from,
        not_after: from.plus(DAY * 365),
    }
}

pub(crate) fn management_token() -> Token {
    Token { policies: vec![PolicyId::GLOBAL_MANAGEMENT], ..token(1) }
}

pub(crate) fn token(number: u128) -> Token {
    Token {
        accessor: accessor(number),
        secret: digest(&format!("token {number}")),
        description: String::new(),
        policies: Vec::new(),
        service_identities: Vec::new(),
        node_identities: Vec::new(),
        roles: Vec::new(),
        auth_method: None,
        is_local: false,
        expires_at: None,
        created_at: Timestamp::EPOCH,
        created: Revision(0),
        modified: Revision(0),
    }
}

pub(crate) fn policy(number: u128) -> Policy {
    Policy {
        id: policy_id(number),
        name: format!("policy-{number}"),
        description: String::new(),
        source: String::new(),
        rules: Arc::new([]),
        datacenters: Vec::new(),
        created: Revision(0),
        modified: Revision(0),
    }
}

pub(crate) fn role_id(number: u128) -> RoleId {
    RoleId(Uuid::from_u128(0x2000 + number))
}

/// Returns a role that grants the service identity `service-<number>`.
pub(crate) fn role(number: u128) -> Role {
    Role {
        id: role_id(number),
        name: format!("role-{number}"),
        description: String::new(),
        policies: Vec::new(),
        service_identities: vec![ServiceIdentity {
            service: name(&format!("service-{number}")),
            datacenters: Vec::new(),
        }],
        node_identities: Vec::new(),
        of_namespace: None,
        created: Revision(0),
        modified: Revision(0),
    }
}

pub(crate) fn party(text: &str) -> Party {
    Party::parse("name", text).unwrap()
}

pub(crate) fn intention(source: &str, destination: &str, action: Action) -> Intention {
    Intention {
        destination: party(destination),
        source: party(source),
        effect: Effect::Action(action),
        jwt: None,
        description: String::new(),
        meta: BTreeMap::new(),
        legacy_id: None,
        created_at: Timestamp::EPOCH,
        updated_at: Timestamp::EPOCH,
        created: Revision(0),
        modified: Revision(0),
    }
}

/// A permission for one path.
pub(crate) fn permission(action: Action, path: &str) -> Permission {
    Permission { action, path: PathTest::Exact(path.into()), headers: Vec::new(), methods: Vec::new(), jwt: None }
}

pub(crate) fn put_intention(expected: u64, intention: Intention) -> Command {
    Command::PutIntention { expected: Revision(expected), intention: Box::new(intention) }
}

pub(crate) fn service(datacenter: &str, service: &str) -> Arc<Identity> {
    let trust_domain: TrustDomain = "example.org".parse().unwrap();
    let service = Name::parse_service("service", service).unwrap();
    Arc::new(Identity::Spiffe(SpiffeId::service(trust_domain, name(datacenter), service)))
}

pub(crate) fn served_pod(uid: &str) -> Arc<ServedPod> {
    Arc::new(ServedPod {
        method: name("k8s"),
        node: "worker".into(),
        namespace: "shop".into(),
        name: "web".into(),
        uid: uid.into(),
    })
}

/// A leaf of server 1's first issuer, signed at `at` for a day, held by that server.
pub(crate) fn issuance(number: u64, service_name: &str, at: Timestamp) -> Issuance {
    Issuance {
        serial: serial(number),
        identity: service("dc1", service_name),
        grant: Arc::new(Grant::Token(accessor(1))),
        public_key: digest(&format!("key {number}")),
        certificate: digest(&format!("certificate {number}")),
        not_before: at.minus(Duration::from_secs(60)),
        not_after: at.plus(DAY),
        issuer: key_id("issuer a"),
        holder: Arc::new(Holder { id: HolderId::Server(NodeId(1)), slot: service_name.into() }),
        deadline: at.plus(Duration::from_secs(5)),
    }
}

/// Applies one command, proposed by server 1, in its own entry.
pub(crate) fn propose(state: &mut State, stamp: Timestamp, command: Command) -> Outcome {
    let entry = Entry { stamp, proposals: vec![Proposal { proposer: NodeId(1), command }] };
    let mut applied = state.apply(state.index() + 1, &entry);
    applied.outcomes.remove(0)
}

/// A datacenter of one server with an active root, an issuer, and a management token: it can issue.
pub(crate) fn issuing() -> State {
    let mut state = State::default();
    for command in issuing_commands() {
        assert_eq!(propose(&mut state, START, command), Outcome::Done);
    }
    state
}

/// Returns the commands that create the state of [`issuing`].
pub(crate) fn issuing_commands() -> [Command; 6] {
    [
        Command::Bootstrap(Box::new(bootstrap())),
        Command::PublishRoot { ca: Ca::Mesh, root: new_root("root 1", START.minus(HOUR), Some(sealed(&[(1, "a")]))) },
        Command::ActivateRoot { ca: Ca::Mesh, root: key_id("root 1"), expected: Revision(2), expected_active: None },
        Command::RequestIssuer(issuer_request(1, "root 1", "issuer a")),
        Command::RecordIssuer(signed_issuer(1, 4, START.minus(HOUR))),
        Command::BootstrapAcl { token: management_token(), reset: None },
    ]
}

/// Raises a datacenter of one server to the highest feature level.
pub(crate) fn raise(state: &mut State) {
    raise_to(state, FeatureLevel::SUPPORTED);
}

pub(crate) fn raise_to(state: &mut State, level: FeatureLevel) {
    let announced = Command::AnnounceServer { node: NodeId(1), addresses: addresses("a"), supports: level };
    for command in [announced, Command::RaiseFeatureLevel { expected: state.cluster().feature_level(), level }] {
        assert_eq!(propose(state, START, command), Outcome::Done);
    }
}

/// Returns a request to rotate from `active` to a root that the built-in provider generates.
pub(crate) fn rotation_from(active: &str) -> RotationRequest {
    RotationRequest {
        cause: RotationCause::Operator,
        expected_active: key_id(active),
        source: RootSource::Generated { provider: "builtin".into(), key_kind: KeyKind::EcP256 },
        is_cross_signed: true,
        pauses_before_activation: false,
        ack_timeout: ACK_TIMEOUT,
    }
}

pub(crate) fn start_rotation(active: &str) -> Command {
    Command::StartRotation(Box::new(rotation_from(active)))
}

/// Returns the command that publishes the current rotation's root, sealed to the recorded servers.
pub(crate) fn publish_rotation_root(state: &State, root: &str) -> Command {
    let rotation = state.roots().rotation().unwrap();
    let recovery = Some("age1recovery".into());
    let sealed = SealedKey { ciphertext: der("sealed"), slots: state.cluster().sealing_slots(), recovery };
    let root = Box::new(new_root(root, START.minus(HOUR), Some(sealed)));
    Command::PublishRotationRoot { rotation: rotation.id, expected: rotation.modified, root }
}

/// Returns the command that cross-signs `root` with the active root, valid until either root expires.
pub(crate) fn cross_cert_for(state: &State, root: &str) -> Command {
    let active = state.roots().mesh().active().unwrap();
    let new = state.roots().mesh().find(&key_id(root)).unwrap();

    let cross_cert = CrossCert {
        certificate: der(&format!("bridge to {root}")),
        signed_by: active.material.id,
        not_before: active.material.not_before,
        not_after: active.material.not_after.min(new.material.not_after),
    };
    Command::CrossSignRoot { root: key_id(root), expected: new.modified, cross_cert: Box::new(cross_cert) }
}

pub(crate) fn activate(state: &State, root: &str) -> Command {
    let expected = state.roots().mesh().find(&key_id(root)).unwrap().modified;
    let expected_active = state.roots().mesh().active().map(|root| root.material.id);
    Command::ActivateRoot { ca: Ca::Mesh, root: key_id(root), expected, expected_active }
}

/// Requests and records an issuer for server 1 under `root`.
pub(crate) fn issuer_under(state: &mut State, root: &str, issuer: &str) {
    let request = Command::RequestIssuer(issuer_request(1, root, issuer));
    assert_eq!(propose(state, state.now(), request), Outcome::Done);

    let signed = SignedIssuer { certificate: der(issuer), ..signed_issuer(1, state.index(), START.minus(HOUR)) };
    assert_eq!(propose(state, state.now(), Command::RecordIssuer(signed)), Outcome::Done);
}

/// Runs a complete rotation without waiting for acknowledgements.
pub(crate) fn rotate_to(state: &mut State, root: &str, issuer: &str) {
    let active = state.roots().mesh().active().unwrap().material.id;
    let request = RotationRequest { expected_active: active, ..rotation_from("") };
    assert_eq!(propose(state, state.now(), Command::StartRotation(Box::new(request))), Outcome::Done);

    for step in [publish_rotation_root, cross_cert_for] {
        let command = step(state, root);
        assert_eq!(propose(state, state.now(), command), Outcome::Done);
    }

    issuer_under(state, root, issuer);
    let command = activate(state, root);
    assert_eq!(propose(state, state.now(), command), Outcome::Done);

    let rotation = state.roots().rotation().unwrap();
    let command = Command::FinishRotation { rotation: rotation.id, expected: rotation.modified };
    assert_eq!(propose(state, state.now(), command), Outcome::Done);
}
