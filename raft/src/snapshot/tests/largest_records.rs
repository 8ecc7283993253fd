//! Fills each table with the largest records that its limits allow, and checks that a snapshot of them can be written,
//! sent and loaded.

mod smaller;

use std::sync::Arc;

use carrack_authority::{
    Command,
    access::{
        acl::{
            AccessorId, Policy, PolicyId, Role, RoleId, Token,
            policy::RULES_BYTES_MAX,
            rules::{Access, RULES_MAX, Resource, Rule, Scope},
            token::{ServiceIdentity, TOKEN_LINKS_MAX},
        },
        intention::{
            Action, Effect, Intention, Party, Permission,
            bounds::{INTENTION_BYTES_MAX, TEXT_BYTES_MAX},
            permission::PathTest,
        },
        login::AuthMethod,
    },
    catalog::{
        FAILOVER_DATACENTERS_MAX, FILTER_BYTES_MAX, FILTER_TERMS_MAX, InstanceFilter, PreparedQuery, QUERIES_MAX,
        QueryDefinition, QueryId, QueryService, QueryTarget, QueryTemplate, TEMPLATE_TEXT_BYTES_MAX,
    },
    cluster::member::ADDRESS_BYTES_MAX,
    federation::{
        self, Cursor, DATACENTERS_MAX, Datacenter, REMOTE_ISSUERS_MAX, RemoteIssuer, ReplicationUpdate,
        SERVER_ROOTS_BYTES_MAX, Table, TableUpdate, WAN_ADDRESSES_MAX,
    },
    id::{Digest, KeyId, NodeId, Revision, Serial},
    issuance::issuer::{Issuer, IssuerPhase},
    key::{CERTIFICATE_BYTES_MAX, Der, KeyKind},
    revocation::{
        REASON_BYTES_MAX, Revocation,
        crl::{Crl, CrlRecord, CrlStateRecord},
        exposure::{CrossSignature, IssuerSummary, RemovalDecision, RemovedDatacenter},
    },
    roots::root::{
        Ca, CrossCert, NewRoot, ROOT_CHAIN_MAX, ROOTS_MAX, Root, RootPhase, SEALED_KEY_BYTES_MAX, SealedKey,
    },
    spiffe::{NAME_BYTES_MAX, Name},
    state::{Cluster, StateHead, StateRecord},
    time::Timestamp,
    x509::crl::{CRL_BYTES_MAX, CRL_ENTRIES_MAX},
};
use carrack_proto::stored;
use uuid::Uuid;

use super::{build_snapshot, meta, open, records, send, snapshot_path};
use crate::{
    proposer::{COMMAND_BYTES_MAX, REPLICATED_COMMAND_BYTES_MAX},
    snapshot::*,
};

/// Enough records to need several envelopes, for tables whose limit allows that many.
const RECORDS_PER_TABLE: u32 = 150;

fn longest_name(number: u32) -> Name {
    Name::parse("name", &format!("{number:0>NAME_BYTES_MAX$}")).unwrap()
}

fn names(count: usize) -> Vec<Name> {
    (0..).take(count).map(longest_name).collect()
}

fn key(number: u32) -> KeyId {
    let mut id = [0; 20];
    id[..4].copy_from_slice(&number.to_be_bytes());
    KeyId(id)
}

fn digest(number: u32) -> Digest {
    let mut digest = [0; 32];
    digest[..4].copy_from_slice(&number.to_be_bytes());
    Digest(digest)
}

fn certificate() -> Der {
    Der::from(vec![7; CERTIFICATE_BYTES_MAX])
}

/// Returns the head and cluster records that must precede `table`.
fn head(table: &[StateRecord]) -> [StateRecord; 2] {
    let last = table.iter().rev().find_map(|record| match record {
        StateRecord::Issuance(last) => Some((last.hash, last.sequence)),
        _ => None,
    });
    let (issuance_head, issuance_length) = last.unwrap_or((digest(0), 0));

    let head = StateHead {
        index: 9,
        now: Timestamp(9),
        next_node: NodeId(1000),
        mesh_activation: 1,
        server_activation: 1,
        issuance_head,
        issuance_length,
        acl_bootstrapped: Revision(0),
        config: Default::default(),
    };
    let cluster = Cluster {
        id: Uuid::from_u128(1),
        datacenter: longest_name(0),
        trust_domain: "example.org".parse().unwrap(),
        recovery: None,
        feature_level: carrack_authority::id::FeatureLevel::SUPPORTED,
        is_halted: false,
    };

    [StateRecord::Head(head), StateRecord::Cluster(Arc::new(cluster))]
}

fn root(ca: Ca, number: u32) -> StateRecord {
    let sealed = SealedKey { ciphertext: Der::from(vec![7; SEALED_KEY_BYTES_MAX]), slots: Vec::new(), recovery: None };
    let material = NewRoot {
        id: key(number),
        provider: "builtin".to_owned(),
        certificate: certificate(),
        chain: vec![certificate(); ROOT_CHAIN_MAX],
        key_kind: KeyKind::EcP256,
        not_before: Timestamp(0),
        not_after: Timestamp(1),
        sealed_key: Some(sealed),
    };

    let signed_by = key(0);
    let not_before = Timestamp(0);
    let not_after = Timestamp(1);
    let cross_cert = Some(CrossCert { certificate: certificate(), signed_by, not_before, not_after });

    let phase = RootPhase::Retired;
    let phase_since = Timestamp(0);
    let root =
        Root { material, phase, activation: 1, cross_cert, phase_since, created: Revision(1), modified: Revision(1) };
    StateRecord::Root(ca, Arc::new(root))
}

fn issuer(number: u32) -> StateRecord {
    StateRecord::Issuer(Arc::new(Issuer {
        id: key(number),
        node: NodeId(1),
        root: key(0),
        certificate: certificate(),
        key_kind: KeyKind::EcP256,
        not_before: Timestamp(0),
        not_after: Timestamp(1),
        phase: IssuerPhase::Retired,
        created: Revision(1),
        modified: Revision(1),
    }))
}

fn policy(number: u32) -> StateRecord {
    let rule = |_| Rule {
        resource: Resource::Service,
        scope: Scope::Exact("s".repeat(RULES_BYTES_MAX / RULES_MAX)),
        access: Access::Read,
    };

    StateRecord::Policy(Arc::new(Policy {
        id: PolicyId(Uuid::from_u128(1000 + u128::from(number))),
        name: longest_name(number).to_string(),
        description: String::new(),
        source: "#".repeat(RULES_BYTES_MAX),
        rules: (0..RULES_MAX).map(rule).collect(),
        datacenters: names(TOKEN_LINKS_MAX),
        created: Revision(1),
        modified: Revision(1),
    }))
}

/// As many identities as a command has room for.
fn token(number: u32, is_local: bool) -> Arc<Token> {
    let identity = ServiceIdentity { service: longest_name(number), datacenters: names(TOKEN_LINKS_MAX) };
    let identities = COMMAND_BYTES_MAX / stored::encoded_length(&identity).unwrap();

    Arc::new(Token {
        accessor: AccessorId(Uuid::from_u128(1000 + u128::from(number))),
        secret: digest(number),
        description: String::new(),
        policies: Vec::new(),
        service_identities: vec![identity; identities],
        node_identities: Vec::new(),
        roles: Vec::new(),
        auth_method: None,
        is_local,
        expires_at: None,
        created_at: Timestamp(0),
        created: Revision(1),
        modified: Revision(1),
    })
}

/// As many identities as a command has room for.
fn role(number: u32) -> StateRecord {
    let largest_token = token(number, false);
    StateRecord::Role(Arc::new(Role {
        id: RoleId(Uuid::from_u128(2_000_000 + u128::from(number))),
        name: longest_name(number).to_string(),
        description: String::new(),
        policies: Vec::new(),
        service_identities: largest_token.service_identities.clone(),
        node_identities: Vec::new(),
        of_namespace: None,
        created: Revision(1),
        modified: Revision(1),
    }))
}

fn intention(number: u32) -> StateRecord {
    let permission = Permission {
        action: Action::Allow,
        path: PathTest::Exact("/".repeat(TEXT_BYTES_MAX)),
        headers: Vec::new(),
        methods: Vec::new(),
        jwt: None,
    };

    StateRecord::Intention(Arc::new(Intention {
        destination: Party::Any,
        source: Party::Service(longest_name(number)),
        effect: Effect::Permissions(vec![permission; INTENTION_BYTES_MAX / TEXT_BYTES_MAX]),
        jwt: None,
        description: String::new(),
        meta: Default::default(),
        legacy_id: None,
        created_at: Timestamp(0),
        updated_at: Timestamp(0),
        created: Revision(1),
        modified: Revision(1),
    }))
}

fn datacenter(number: u32) -> StateRecord {
    StateRecord::Datacenter(Arc::new(Datacenter {
        name: longest_name(number),
        cluster: Uuid::from_u128(1000 + u128::from(number)),
        server_roots: vec![Der::from(vec![7; SERVER_ROOTS_BYTES_MAX])],
        wan_addresses: vec!["a".repeat(ADDRESS_BYTES_MAX); WAN_ADDRESSES_MAX],
        is_primary: false,
        joined_at: Timestamp(0),
        created: Revision(1),
        modified: Revision(1),
    }))
}

fn remote_issuer(number: u32) -> StateRecord {
    StateRecord::RemoteIssuer(Arc::new(RemoteIssuer {
        id: key(number),
        datacenter: longest_name(1),
        node: NodeId(1),
        root: key(0),
        certificate: certificate(),
        not_before: Timestamp(0),
        not_after: Timestamp(1),
        created: Revision(1),
    }))
}

fn revocation(number: u32) -> StateRecord {
    let serial = Serial(key(number).0);
    StateRecord::Revocation(Arc::new(Revocation {
        serial,
        until: Timestamp(1),
        reason: "r".repeat(REASON_BYTES_MAX),
        revoked_at: Timestamp(0),
        created: Revision(1),
        modified: Revision(1),
    }))
}

fn auth_method(number: u32) -> StateRecord {
    StateRecord::AuthMethod(Arc::new(AuthMethod {
        name: longest_name(number),
        kind: "jwt".into(),
        display_name: String::new(),
        description: String::new(),
        max_token_ttl: None,
        is_global: false,
        namespace_rules: Vec::new(),
        // With its rules for namespaces, a method fills a command.
        config: " ".repeat(COMMAND_BYTES_MAX),
        created: Revision(1),
        modified: Revision(1),
    }))
}

/// Returns the size limit of a kind of record. The match is exhaustive, so a new kind fails to compile until it is
/// listed. Add a test with its largest records, here or in `smaller`.
fn bytes_max(record: &StateRecord) -> usize {
    match record {
        StateRecord::Root(..)
        | StateRecord::Policy(..)
        | StateRecord::Role(..)
        | StateRecord::Token(..)
        | StateRecord::HiddenToken(..)
        | StateRecord::AuthMethod(..)
        | StateRecord::Intention(..)
        | StateRecord::StagedChunk(..)
        | StateRecord::Annotations(..)
        | StateRecord::SuccessionKey(..)
        | StateRecord::SourceOrder(..) => 2 * COMMAND_BYTES_MAX,
        StateRecord::Member(..)
        | StateRecord::Takeover(..)
        | StateRecord::FormerTakeover(..)
        | StateRecord::Issuer(..)
        | StateRecord::IssuerRequest(..)
        | StateRecord::Datacenter(..)
        | StateRecord::RemoteIssuer(..)
        | StateRecord::WrittenCaConfig(..)
        | StateRecord::BindingRule(..)
        | StateRecord::NamesOfIssuance(..)
        | StateRecord::ServiceNames(..)
        | StateRecord::LeafNames(..)
        | StateRecord::LeafPod(..)
        | StateRecord::Acme(..)
        | StateRecord::AssignedNames(..)
        | StateRecord::ExternalProvider(..)
        | StateRecord::RequestedRoot(..)
        | StateRecord::JwtKey(..)
        | StateRecord::TokenSecretKey(..)
        | StateRecord::CredentialHolders(..)
        | StateRecord::Person(..)
        | StateRecord::Recovery(..)
        | StateRecord::PartnerPolling(..) => 128 << 10,
        StateRecord::FederatedBundle(..) => 256 << 10,
        StateRecord::Crl(..) => COMMAND_BYTES_MAX,
        // The first has the issuers of all datacenters under one root. The second has one datacenter's under all roots.
        StateRecord::CrossSignature(..) | StateRecord::RemovedDatacenter(..) => 4 << 20,
        StateRecord::ReplicatedIssuer(..) | StateRecord::Login(..) => 2 * COMMAND_BYTES_MAX,
        StateRecord::Head(..)
        | StateRecord::Cluster(..)
        | StateRecord::RemovedMember(..)
        | StateRecord::JoinToken(..)
        | StateRecord::Issuance(..)
        | StateRecord::Modified(..)
        | StateRecord::Primary(..)
        | StateRecord::FederationToken(..)
        | StateRecord::ReplicationProgress(..)
        | StateRecord::Changed(..)
        | StateRecord::Forgotten(..)
        | StateRecord::ServersOf(..)
        | StateRecord::Agent(..)
        | StateRecord::AgentToken(..)
        | StateRecord::Revocation(..)
        | StateRecord::Acknowledgement(..)
        | StateRecord::RevokedIssuer(..)
        | StateRecord::Rotation(..)
        | StateRecord::LastRotation(..)
        | StateRecord::Fence(..)
        | StateRecord::TaintedRoot(..)
        | StateRecord::BannedRootKey(..)
        | StateRecord::FormerServerRoot(..)
        | StateRecord::AwaitedHandback(..)
        | StateRecord::FormerPosition(..)
        | StateRecord::SupersededBy(..)
        | StateRecord::CredentialHistory(_)
        | StateRecord::LeafLifetimes(_)
        | StateRecord::ForbiddenPromotion(_)
        | StateRecord::ReplacedServerCa(_)
        | StateRecord::UnloggedRoot(..)
        | StateRecord::JoinSecrets(..)
        | StateRecord::LoginSubject(..)
        | StateRecord::Migration(..)
        | StateRecord::Imported(..)
        | StateRecord::PodBundle(..)
        | StateRecord::ProvenNode(..)
        | StateRecord::ProvenPod(..)
        | StateRecord::AgentTokenPod(..)
        | StateRecord::LoginAgent(..)
        | StateRecord::RootWarning(..)
        | StateRecord::Party(..)
        | StateRecord::PartyDetails(..)
        | StateRecord::KeyRemoval(..)
        | StateRecord::TrustRemoval(..)
        | StateRecord::GoneLeaf(..)
        | StateRecord::Creator(..)
        | StateRecord::OneTimeTokenCreator(..)
        | StateRecord::RevokedServer(..)
        | StateRecord::UnforwardedRevocation(..)
        | StateRecord::ChargedRevocation(..)
        | StateRecord::DueLogin(..)
        | StateRecord::Tombstone(..)
        | StateRecord::Switchover(_)
        | StateRecord::HandbackHold
        | StateRecord::MeshTrust(..)
        | StateRecord::ProxyReport(..)
        | StateRecord::RotationProgress(..)
        | StateRecord::PendingActivation(..)
        | StateRecord::PrimaryHalted(..)
        | StateRecord::RotationPeriod(..)
        | StateRecord::Reader(..)
        | StateRecord::Clock(..)
        | StateRecord::RolledBack(..)
        | StateRecord::CompromisedServer(..)
        | StateRecord::JoinTokenBy(..)
        | StateRecord::AdmittedBy(..)
        | StateRecord::RemovedBy(..)
        | StateRecord::BundleVersion(..)
        | StateRecord::CatalogNode(..)
        | StateRecord::CheckOutputs(..)
        | StateRecord::EmptiedService(..)
        | StateRecord::Query(..)
        | StateRecord::AgentSettings(..)
        | StateRecord::PortFlow(..)
        | StateRecord::DroppedTraffic(..)
        | StateRecord::Flow(..) => 4 << 10,
        StateRecord::Instance(..) | StateRecord::ExtendedQuery(..) => 5 << 10,
        StateRecord::DatacenterOrder(..) => DATACENTERS_MAX * 256,
    }
}

async fn assert_survives_snapshot(table: Vec<StateRecord>) {
    let all: Vec<_> = head(&table).into_iter().chain(table).collect();
    for (position, record) in all.iter().enumerate() {
        let bytes = stored::encoded_length(record).unwrap();
        assert!(bytes <= bytes_max(record), "record {position} has {bytes} bytes");
    }

    let count = all.len();
    let state = State::from_records(all).unwrap();
    let from = tempfile::tempdir().unwrap();
    let to = tempfile::tempdir().unwrap();

    let sender = build_snapshot(from.path(), meta(9), state.clone()).await;
    let (_, loaded) = open(from.path()).await.unwrap();
    assert!(loaded.unwrap().1.to_records().eq(state.to_records()), "after a restart");

    let (receiver, _) = open(to.path()).await.unwrap();
    let received = send(&sender, &receiver, meta(9)).await.unwrap();
    let (_, installed) = receiver.commit_received(received).await.unwrap();
    assert!(installed.to_records().eq(state.to_records()), "on another server");
    assert_eq!(records(&installed).len(), count);
    assert!(snapshot_path(to.path(), 9).exists());
}

#[tokio::test]
async fn largest_roots_and_issuers_survive_a_snapshot() {
    let roots = 1..u32::try_from(ROOTS_MAX).unwrap() + 1;
    let roots = roots.flat_map(|number| [root(Ca::Mesh, number), root(Ca::Server, number)]);
    assert_survives_snapshot(roots.chain((1..RECORDS_PER_TABLE).map(issuer)).collect()).await;
}

#[tokio::test]
async fn the_largest_cross_signature_and_removed_datacenter_are_restored() {
    let root = key(0);
    let not_after = Timestamp(1);
    let name = longest_name(0);
    let issuer = |id| IssuerSummary { id: key(id), root, datacenter: name.clone(), node: NodeId(1), not_after };
    let issuers = Vec::from_iter((0..).take((DATACENTERS_MAX + 1) * REMOTE_ISSUERS_MAX).map(issuer));

    let signature = CrossSignature {
        root,
        signed_by: key(1),
        signer_key: key(1),
        not_after,
        is_revoked: true,
        issuers: issuers.clone(),
    };

    let roots = [root].into();
    let decision = RemovalDecision::Revoked("r".repeat(REASON_BYTES_MAX));
    let removed =
        RemovedDatacenter { name, cluster: None, created: Revision(1), issuers, roots, until: not_after, decision };

    assert_survives_snapshot(vec![
        StateRecord::CrossSignature(signature),
        StateRecord::RemovedDatacenter(removed.into()),
    ])
    .await;
}

#[tokio::test]
async fn largest_policies_and_roles_survive_a_snapshot() {
    assert_survives_snapshot((0..RECORDS_PER_TABLE).map(policy).collect()).await;
    assert_survives_snapshot((0..RECORDS_PER_TABLE / 3).map(role).collect()).await;
}

#[tokio::test]
async fn largest_tokens_survive_a_snapshot() {
    let tokens = (0..RECORDS_PER_TABLE / 3).map(|number| StateRecord::Token(token(number, true)));
    let hidden = (0..RECORDS_PER_TABLE / 3).map(|number| StateRecord::HiddenToken(token(number, false)));
    assert_survives_snapshot(tokens.chain(hidden).collect()).await;
}

#[tokio::test]
async fn largest_auth_methods_survive_a_snapshot() {
    assert_survives_snapshot((0..RECORDS_PER_TABLE / 3).map(auth_method).collect()).await;
}

#[tokio::test]
async fn largest_prepared_queries_survive_a_snapshot() {
    let record = |number: u32| {
        let id = QueryId(Uuid::from_u128(number.into()));
        let name = Some(longest_name(number));
        let failover = names(FAILOVER_DATACENTERS_MAX);
        let target = QueryTarget { service: longest_name(0), only_passing: true, connect: true, failover };

        let text = "t".repeat(TEMPLATE_TEXT_BYTES_MAX);
        let template =
            QueryTemplate { namespace: longest_name(0), service: text.clone(), regexp: text, removes_empty_tags: true };
        let meta = vec![("k".repeat(FILTER_BYTES_MAX / FILTER_TERMS_MAX), String::new()); FILTER_TERMS_MAX];
        let filter = InstanceFilter { tags: Vec::new(), meta };

        let definition = QueryDefinition { service: QueryService::Template(template), filter, ..target.into() };
        let revision = Revision(1);
        StateRecord::ExtendedQuery(Arc::new(PreparedQuery {
            id,
            name,
            definition,
            created: revision,
            modified: revision,
        }))
    };

    let order = StateRecord::DatacenterOrder(names(DATACENTERS_MAX).into());
    assert_survives_snapshot((0..).take(QUERIES_MAX).map(record).chain([order]).collect()).await;
}

#[tokio::test]
async fn largest_intentions_survive_a_snapshot() {
    assert_survives_snapshot((0..RECORDS_PER_TABLE).map(intention).collect()).await;
}

#[tokio::test]
async fn largest_datacenters_remote_issuers_and_revocations_survive_a_snapshot() {
    let [datacenters, issuers] = [DATACENTERS_MAX, REMOTE_ISSUERS_MAX].map(|count| u32::try_from(count).unwrap());
    let records = (1..=datacenters).map(datacenter).chain((1..=issuers).map(remote_issuer));
    assert_survives_snapshot(records.chain((0..RECORDS_PER_TABLE).map(revocation)).collect()).await;
}

#[tokio::test]
async fn the_largest_crls_survive_a_snapshot() {
    let record = |number| {
        let der = vec![1; CRL_BYTES_MAX].into();
        let time = Timestamp(1);
        let revision = Revision(1);
        StateRecord::Crl(CrlStateRecord::Crl(Arc::new(CrlRecord {
            crl: Crl { signer: key(number), root: key(0), number: 1, this_update: time, not_after: time, der },
            issuer: Some(vec![1; CERTIFICATE_BYTES_MAX].into()),
            serials: (0..).take(CRL_ENTRIES_MAX).map(|serial| (Serial(key(serial).0), revision)).collect(),
            created: revision,
            modified: revision,
        })))
    };

    assert_survives_snapshot((1..=8).map(record).collect()).await;
}

/// A secondary proposes each update that it receives as one command.
#[test]
fn largest_records_fit_in_replication_commands() {
    let roots = 1..=u32::try_from(ROOTS_MAX).unwrap();
    let tokens = (0..5).map(|number| StateRecord::Token(token(number, false)));
    let modified = Table::ALL.into_iter().flat_map(federation::table_keys);
    let modified = modified.map(|key| StateRecord::Modified(*key, Revision(9)));
    let records =
        roots.map(|number| root(Ca::Mesh, number)).chain((0..5).map(policy)).chain((0..5).map(role)).chain(tokens);
    let records = records.chain((0..5).map(intention)).chain((1..9).map(datacenter)).chain(modified);
    let state = State::from_records(head(&[]).into_iter().chain(records)).unwrap();

    let mut largest = 0;
    for table in Table::ALL {
        let mut from = Cursor::default();
        while let Some(TableUpdate { change, to, is_all }) = federation::next_update(&state, table, &from) {
            let update = ReplicationUpdate { primary: Uuid::from_u128(1), table, from, to, change, is_all };
            let bytes = stored::encoded_length(&Command::ReplicateFromPrimary(Box::new(update))).unwrap();
            assert!(bytes <= REPLICATED_COMMAND_BYTES_MAX, "{table}: {bytes}");
            largest = largest.max(bytes);
            from = to;
        }
    }

    assert!(largest > COMMAND_BYTES_MAX, "{largest}");
}
