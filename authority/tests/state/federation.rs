//! Federation between the states of a primary and a secondary: admission, replication and remote issuers.

use carrack_authority::{
    Command, Outcome, Rejection, State, WatchKey,
    access::{
        acl::{Policy, Role, Token},
        intention::{Action, Effect, Intention},
    },
    federation::{
        AdmitDatacenter, Change, Cursor, Datacenter, DatacenterInfo, FederationToken, KnownDatacenter, KnownServers,
        NEW_SERVERS_PER_REPORT_MAX, REMOTE_ISSUERS_PER_SERVER_MAX, RemoteIssuer, ReplicationUpdate, Table, TableUpdate,
        next_update,
    },
    id::{NodeId, Revision},
    roots::root::{Ca, RootPhase},
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use crate::world::*;

const PRIMARY: Uuid = Uuid::from_u128(7);
pub(crate) const SECONDARY: Uuid = Uuid::from_u128(8);

fn facts() -> DatacenterInfo {
    let server_roots = vec![der("server root 2")];
    let wan_addresses = vec!["x:8302".into()];
    DatacenterInfo { name: name("dc2"), cluster: SECONDARY, server_roots, wan_addresses }
}

pub(crate) fn federation_token(datacenter: &str) -> FederationToken {
    let secret = digest(&format!("federation {datacenter}"));
    let expires_at = START.plus(DAY);
    FederationToken { secret, datacenter: name(datacenter), expires_at, consumed: None, created: Revision(0) }
}

pub(crate) fn admit_dc2(primary: &mut State) {
    let token = Command::CreateFederationToken(federation_token("dc2"));
    assert_eq!(propose(primary, START, token), Outcome::Done);

    let admit = AdmitDatacenter { secret: digest("federation dc2"), facts: facts() };
    assert_eq!(propose(primary, START, Command::AdmitDatacenter(Box::new(admit))), Outcome::Done);
}

pub(crate) fn primary_as_seen() -> Datacenter {
    Datacenter {
        name: name("dc1"),
        cluster: PRIMARY,
        server_roots: vec![der("server root")],
        wan_addresses: vec!["a:8302".into()],
        is_primary: true,
        joined_at: Timestamp::EPOCH,
        created: Revision(0),
        modified: Revision(0),
    }
}

pub(crate) fn secondary() -> State {
    let mut settings = bootstrap();
    settings.cluster = SECONDARY;
    settings.datacenter = name("dc2");
    let command = Command::BootstrapSecondary { bootstrap: Box::new(settings), primary: Box::new(primary_as_seen()) };

    let mut state = State::default();
    assert_eq!(propose(&mut state, START, command), Outcome::Done);
    state
}

pub(crate) fn followed(table: Table, from: Cursor, to: Cursor, change: Change) -> Command {
    Command::ReplicateFromPrimary(Box::new(ReplicationUpdate {
        primary: PRIMARY,
        table,
        from,
        to,
        change,
        is_all: true,
    }))
}

/// Replicates the next change of a table. Returns `false` if there is none.
pub(crate) fn follow(primary: &State, secondary: &mut State, table: Table) -> bool {
    let from = secondary.federation().replication_progress(table).cursor;
    let Some(next) = next_update(primary, table, &from) else { return false };

    let TableUpdate { change, to, is_all } = next;
    let change = crate::scenario::in_form_of(secondary, change);
    let primary = primary.cluster().identity().unwrap().id;
    let command =
        Command::ReplicateFromPrimary(Box::new(ReplicationUpdate { primary, table, from, to, change, is_all }));

    let outcome = propose(secondary, START, command);
    assert_eq!(outcome, Outcome::Done);
    true
}

pub(crate) fn follow_all(primary: &State, secondary: &mut State) {
    for table in Table::ALL {
        while follow(primary, secondary, table) {}
    }
}

/// Clears the revisions, which differ between datacenters.
fn normalize_token(token: &Token) -> Token {
    Token { created: Revision(0), modified: Revision(0), ..token.clone() }
}

fn normalize_policy(policy: &Policy) -> Policy {
    Policy { created: Revision(0), modified: Revision(0), ..policy.clone() }
}

fn normalize_intention(intention: &Intention) -> Intention {
    Intention { created: Revision(0), modified: Revision(0), ..intention.clone() }
}

pub(crate) fn expect_equal(primary: &State, secondary: &State) {
    let tokens = |state: &State| {
        let tokens = state.access().acl().tokens().filter(|token| !token.is_local);
        tokens.map(|token| normalize_token(token)).collect::<Vec<_>>()
    };
    // A local token shadows the primary's token.
    let (shadowed, visible): (Vec<_>, Vec<_>) =
        tokens(primary).into_iter().partition(|token| secondary.access().shadowing_local_token(token).is_some());
    assert_eq!(visible, tokens(secondary));
    assert_eq!(
        shadowed,
        secondary.access().shadowed_tokens(secondary.cluster()).map(|token| normalize_token(token)).collect::<Vec<_>>()
    );

    let policies =
        |state: &State| state.access().acl().policies().map(|policy| normalize_policy(policy)).collect::<Vec<_>>();
    assert_eq!(policies(primary), policies(secondary));

    let normalize_role = |role: &Role| Role { created: Revision(0), modified: Revision(0), ..role.clone() };
    let roles = |state: &State| state.access().acl().roles().map(|role| normalize_role(role)).collect::<Vec<_>>();
    assert_eq!(roles(primary), roles(secondary));

    let intentions =
        |state: &State| state.access().intentions().all().map(|row| normalize_intention(row)).collect::<Vec<_>>();
    assert_eq!(intentions(primary), intentions(secondary));

    let roots = |state: &State| {
        let roots = state.roots().mesh().bundle();
        roots.iter().map(|root| (root.material.id, root.phase, root.activation)).collect::<Vec<_>>()
    };
    assert_eq!(roots(primary), roots(secondary));
    assert_eq!(primary.roots().ca_config().config, secondary.roots().ca_config().config);
}

fn rejection(outcome: Outcome) -> Rejection {
    outcome.into_result().unwrap_err()
}

#[test]
fn federation_token_admits_only_the_named_datacenter_and_only_once() {
    let mut primary = issuing();
    admit_dc2(&mut primary);
    let admit = |secret: &str, facts: DatacenterInfo| {
        Command::AdmitDatacenter(Box::new(AdmitDatacenter { secret: digest(secret), facts }))
    };

    let again = propose(&mut primary, START, admit("federation dc2", facts()));
    assert_eq!(again, Outcome::Done, "a retry succeeds");

    // A replay with the same token and cluster ID but other keys is rejected and changes nothing.
    let mut raised = primary.clone();
    raise(&mut raised);
    assert_eq!(propose(&mut raised, START, admit("federation dc2", facts())), Outcome::Done);
    let impostor = DatacenterInfo { server_roots: vec![der("a root of the thief's")], ..facts() };
    let refused = rejection(propose(&mut raised, START, admit("federation dc2", impostor))).to_string();
    assert!(refused.contains("already used by servers with different keys"), "{refused}");
    assert_eq!(raised.federation().datacenter(&name("dc2")).unwrap().server_roots, facts().server_roots);

    let other = DatacenterInfo { cluster: Uuid::from_u128(9), ..facts() };
    let refused = rejection(propose(&mut primary, START, admit("federation dc2", other))).to_string();
    assert!(refused.contains("already used by another cluster"), "{refused}");

    let unknown = rejection(propose(&mut primary, START, admit("federation x", facts()))).to_string();
    assert!(unknown.contains("unknown or has expired") && unknown.contains("carrack federation token"), "{unknown}");

    for existing in ["dc1", "dc2"] {
        let token = FederationToken { secret: digest("another"), ..federation_token(existing) };
        let command = Command::CreateFederationToken(token);
        let error = rejection(propose(&mut primary, START, command)).to_string();
        assert!(error.contains("already exists"), "{error}");
    }

    assert_eq!(propose(&mut primary, START, Command::CreateFederationToken(federation_token("dc3"))), Outcome::Done);
    let wrong = rejection(propose(&mut primary, START, admit("federation dc3", facts()))).to_string();
    assert!(wrong.contains("created for datacenter `dc3`, not for `dc2`"), "{wrong}");

    let mut known = primary.federation().datacenters().map(|other| other.name.to_string());
    assert_eq!((known.next().as_deref(), known.next()), (Some("dc2"), None));
}

#[test]
fn secondary_rejects_writes_to_global_state() {
    let mut state = secondary();
    let local = Token { is_local: true, ..token(4) };
    let outcome = propose(&mut state, START, Command::PutToken { expected: Revision(0), token: local });
    assert_eq!(outcome, Outcome::Done);

    let root = new_root("root 1", START.minus(HOUR), None);
    let commands = [
        Command::PutToken { expected: Revision(0), token: token(5) },
        Command::PutPolicy { expected: Revision(0), policy: policy(1) },
        Command::DeletePolicy { policy: policy_id(1) },
        Command::BootstrapAcl { token: management_token(), reset: None },
        Command::SetCaConfig {
            expected: state.roots().ca_config().modified,
            config: carrack_authority::roots::ca_config::CaConfig {
                leaf_ttl: HOUR,
                ..state.roots().ca_config().config
            },
            rotation_period: None,
            rotation: None,
        },
        Command::PublishRoot { ca: Ca::Mesh, root },
        start_rotation("root 1"),
        Command::RollBack { rotation: Revision(1) },
        Command::TaintRoot { root: key_id("root 1"), reason: String::new() },
        Command::RevokeRoot { root: key_id("root 1"), reason: String::new(), is_forced: true },
        Command::PruneRoot { root: key_id("root 1"), expected: Revision(1) },
        Command::CreateFederationToken(federation_token("dc3")),
        Command::AdmitDatacenter(Box::new(AdmitDatacenter { secret: digest("x"), facts: facts() })),
        Command::RemoveDatacenter { name: name("dc1") },
        put_intention(0, intention("web", "db", Action::Allow)),
        Command::DeleteIntention { destination: party("db"), source: party("web") },
        Command::PutServiceIntentions {
            expected: None,
            destination: party("db"),
            intentions: vec![intention("web", "db", Action::Allow)],
        },
        Command::DeleteServiceIntentions { expected: None, destination: party("db") },
    ];
    let unchanged = Command::SetCaConfig {
        expected: state.roots().ca_config().modified,
        config: state.roots().ca_config().config,
        rotation_period: None,
        rotation: None,
    };

    for command in commands.into_iter().chain([unchanged]) {
        let refused = rejection(propose(&mut state, START, command.clone()));
        assert!(matches!(refused, Rejection::InSecondary { .. }), "{command:?}: {refused}");
        assert!(refused.to_string().contains("`dc1`"), "{refused}");
    }
}

#[test]
fn secondary_replicates_roots_and_configuration_and_issues_with_them() {
    let mut primary = issuing();
    admit_dc2(&mut primary);
    let mut secondary = secondary();

    follow_all(&primary, &mut secondary);
    expect_equal(&primary, &secondary);
    let root = secondary.roots().mesh().active().unwrap().clone();
    assert!(root.material.sealed_key.is_none(), "no key leaves the primary");
    let known: Vec<_> =
        secondary.federation().datacenters().map(|other| (other.name.to_string(), other.is_primary)).collect();
    assert_eq!(known, [("dc1".to_owned(), true)], "a datacenter does not list itself");

    let commands = [
        Command::RequestIssuer(issuer_request(1, "root 1", "issuer x")),
        Command::RecordIssuer(signed_issuer(1, secondary.index() + 1, START.minus(HOUR))),
    ];
    for command in commands {
        assert_eq!(propose(&mut secondary, START, command), Outcome::Done);
    }

    let mut issuance = issuance(1, "web", START);
    issuance.issuer = key_id("issuer x");
    issuance.identity = service("dc2", "web");
    let outcome = propose(&mut secondary, START, Command::RecordIssuance(issuance.clone()));
    assert!(matches!(outcome, Outcome::Recorded { .. }), "{outcome:?}");

    let delete = Command::DeleteToken { accessor: accessor(1) };
    assert!(matches!(rejection(propose(&mut secondary, START, delete.clone())), Rejection::InSecondary { .. }));

    assert_eq!(propose(&mut primary, START, delete), Outcome::Done);
    follow_all(&primary, &mut secondary);
    issuance.serial = serial(2);
    let refused = rejection(propose(&mut secondary, START, Command::RecordIssuance(issuance)));
    assert!(matches!(refused, Rejection::GrantRefused { .. }), "{refused}");
}

#[test]
fn invalid_replication_update_is_rejected_without_changes() {
    let mut primary = issuing();
    admit_dc2(&mut primary);
    let mut secondary = secondary();
    let start = Cursor::default();
    let ca = next_update(&primary, Table::Ca, &start).unwrap();
    let Change::CaAndSwitches(table, _) = &ca.change else { panic!("{ca:?}") };

    let mut foreign = table.clone();
    foreign.trust_domain = "evil.org".parse().unwrap();
    let mut sealed_key = table.clone();
    sealed_key.roots[0].material.sealed_key = Some(sealed(&[(1, "a")]));

    let mut two_active = table.clone();
    let mut second = two_active.roots[0].clone();
    second.material.id = key_id("root 2");
    two_active.roots.push(second);
    assert_eq!(two_active.roots.iter().filter(|root| root.phase == RootPhase::Active).count(), 2);

    let mut orphan = primary_as_seen();
    orphan.cluster = Uuid::from_u128(9);
    let local = Token { is_local: true, ..token(3) };
    let tokens = |token: Token| Change::Tokens { page: None, put: vec![token], deleted: Vec::new() };
    let allow = intention("web", "db", Action::Allow);
    let intentions = |row: Intention| Change::Intentions { page: None, put: vec![row], deleted: Vec::new() };

    let wrong = [
        (Table::Ca, Change::Ca(foreign), "trust domain"),
        (Table::Ca, Change::Ca(sealed_key), "sealed key"),
        (Table::Ca, Change::Ca(two_active), "more than one"),
        (Table::Ca, Change::Datacenters(vec![primary_as_seen()]), "another table"),
        (Table::Datacenters, Change::Datacenters(Vec::new()), "primary"),
        (Table::Datacenters, Change::Datacenters(vec![orphan]), "primary"),
        (Table::Tokens, tokens(local), "local"),
        (Table::Policies, intentions(allow.clone()), "another table"),
        (Table::Intentions, intentions(Intention { description: "x".repeat(513), ..allow.clone() }), "512"),
        (Table::Intentions, intentions(Intention { effect: Effect::Permissions(Vec::new()), ..allow }), "neither"),
    ];

    let before: Vec<StateRecord> = secondary.to_records().skip(1).collect();
    for (table, change, reason) in wrong {
        let refused = rejection(propose(&mut secondary, START, followed(table, start, ca.to, change))).to_string();
        assert!(refused.contains(reason), "{refused}");
    }

    let mut other = ReplicationUpdate {
        primary: SECONDARY,
        table: Table::Ca,
        from: start,
        to: ca.to,
        change: ca.change.clone(),
        is_all: true,
    };
    let refused = rejection(propose(&mut secondary, START, Command::ReplicateFromPrimary(Box::new(other.clone()))));
    assert!(refused.to_string().contains("not the primary"), "{refused}");

    other.primary = PRIMARY;
    let refused = rejection(propose(&mut primary, START, Command::ReplicateFromPrimary(Box::new(other))));
    assert!(refused.to_string().contains("is the primary"), "{refused}");
    assert_eq!(before, secondary.to_records().skip(1).collect::<Vec<_>>());

    assert_eq!(propose(&mut secondary, START, followed(Table::Ca, start, ca.to, ca.change.clone())), Outcome::Done);
    let late = rejection(propose(&mut secondary, START, followed(Table::Ca, start, ca.to, ca.change)));
    assert!(matches!(late, Rejection::Conflict { .. }), "a deposed leader's command: {late}");
}

#[test]
fn remote_issuer_is_recorded_once_and_requires_a_known_server_and_a_signing_root() {
    let mut primary = issuing();
    let issuer = |key: &str, root: &str| RemoteIssuer {
        id: key_id(key),
        datacenter: name("dc2"),
        node: NodeId(1),
        root: key_id(root),
        certificate: der(&format!("issuer {key}")),
        not_before: START,
        not_after: START.plus(DAY * 365),
        created: Revision(0),
    };
    let record = |issuer: &RemoteIssuer| Command::RecordRemoteIssuer(Box::new(issuer.clone()));

    let first = issuer("x", "root 1");
    let refused = rejection(propose(&mut primary, START, record(&first)));
    assert!(refused.to_string().contains("datacenter `dc2` not found"), "{refused}");

    admit_dc2(&mut primary);
    let announce = |servers| Command::AnnounceServersOf { datacenter: name("dc2"), cluster: SECONDARY, servers };
    for known in [None, Some(servers(&[2], 3))] {
        if let Some(servers) = known {
            assert_eq!(propose(&mut primary, START, announce(servers)), Outcome::Done);
        }
        let from_unknown_server = RemoteIssuer { node: NodeId(5), ..first.clone() };
        let refused = rejection(propose(&mut primary, START, record(&from_unknown_server))).to_string();
        assert!(refused.contains("server 5 in the server list reported by datacenter `dc2`"), "{refused}");
    }

    let first = RemoteIssuer { node: NodeId(2), ..first };
    let issuer = |key: &str, root: &str| RemoteIssuer { node: NodeId(2), ..issuer(key, root) };
    assert_eq!(propose(&mut primary, START, record(&first)), Outcome::Done);
    let index = primary.issuance().remote_issuer(&first.id).unwrap().created;
    assert_eq!(propose(&mut primary, START, record(&first)), Outcome::Done, "a retry succeeds");
    assert_eq!(primary.issuance().remote_issuer(&first.id).unwrap().created, index);

    let again = RemoteIssuer { certificate: der("another"), ..first };
    assert!(matches!(rejection(propose(&mut primary, START, record(&again))), Rejection::AlreadyExists { .. }));

    let mut revoked = primary.clone();
    raise(&mut revoked);
    let report = Command::ReportCompromise { datacenter: name("dc2"), node: NodeId(2), reason: String::new() };
    assert_eq!(propose(&mut revoked, START, report), Outcome::Done);
    let refused = rejection(propose(&mut revoked, START, record(&issuer("next", "root 1")))).to_string();
    assert!(refused.contains("an operator has revoked the server"), "{refused}");

    let duplicate = issuer("issuer a", "root 1");
    assert!(matches!(rejection(propose(&mut primary, START, record(&duplicate))), Rejection::AlreadyExists { .. }));
    let unknown = issuer("y", "root 9");
    assert!(matches!(rejection(propose(&mut primary, START, record(&unknown))), Rejection::NotFound { .. }));

    rotate_to(&mut primary, "root 2", "issuer 2");
    let retired = issuer("z", "root 1");
    assert!(matches!(rejection(propose(&mut primary, START, record(&retired))), Rejection::WrongPhase { .. }));

    let after_expiry = START.plus(DAY * 366);
    propose(&mut primary, after_expiry, Command::SetHalt { halted: true });
    assert_eq!(primary.issuance().remote_issuers().count(), 0, "expired issuers are pruned");
    let halted = issuer("w", "root 2");
    assert!(matches!(rejection(propose(&mut primary, after_expiry, record(&halted))), Rejection::Halted));
}

#[test]
fn remote_issuer_limit_applies_per_server() {
    let mut primary = issuing();
    admit_dc2(&mut primary);
    let announce =
        Command::AnnounceServersOf { datacenter: name("dc2"), cluster: SECONDARY, servers: servers(&[1, 2], 3) };
    assert_eq!(propose(&mut primary, START, announce), Outcome::Done);

    let mut record = |node: u64, number: usize| {
        let key = format!("issuer {number} of {node}");
        let issuer = RemoteIssuer {
            id: key_id(&key),
            datacenter: name("dc2"),
            node: NodeId(node),
            root: key_id("root 1"),
            certificate: der(&key),
            not_before: START,
            not_after: START.plus(DAY * 365),
            created: Revision(0),
        };
        propose(&mut primary, START, Command::RecordRemoteIssuer(Box::new(issuer)))
    };

    for number in 0..REMOTE_ISSUERS_PER_SERVER_MAX {
        assert_eq!(record(1, number), Outcome::Done);
    }
    let refused = rejection(record(1, REMOTE_ISSUERS_PER_SERVER_MAX));
    assert!(matches!(&refused, Rejection::LimitReached { .. }), "{refused}");
    assert_eq!(record(2, 0), Outcome::Done, "server 2 has its own quota");
}

fn servers(present: &[u64], next: u64) -> KnownServers {
    KnownServers { present: present.iter().copied().map(NodeId).collect(), next: NodeId(next) }
}

fn join(state: &mut State, server: &str) -> NodeId {
    assert_eq!(propose(state, START, Command::CreateJoinToken(join_token(server, START.plus(HOUR)))), Outcome::Done);
    match propose(state, START, Command::AdmitServer(Box::new(admit(server)))) {
        Outcome::Admitted { node } => node,
        other => panic!("{other:?}"),
    }
}

fn remove(state: &mut State, node: NodeId) {
    assert_eq!(propose(state, START, Command::RequestRemoval { node }), Outcome::Done);
    let expected = state.cluster().member(node).unwrap().modified;
    assert_eq!(propose(state, START, Command::RemoveServer { node, expected }), Outcome::Done);
}

#[test]
fn server_removals_propagate_between_primary_and_secondary() {
    let mut primary = issuing();
    let mut dc2 = secondary();
    admit_dc2(&mut primary);
    assert_eq!(primary.federation().servers_of(&name("dc2")), None, "dc2 has not reported yet");

    follow_all(&primary, &mut dc2);
    assert_eq!(dc2.federation().servers_of(&name("dc1")), Some(&servers(&[1], 2)));

    let node = join(&mut primary, "b");
    remove(&mut primary, node);
    follow_all(&primary, &mut dc2);
    assert_eq!(dc2.federation().servers_of(&name("dc1")), Some(&servers(&[1], 3)));

    let announce = |servers| Command::AnnounceServersOf { datacenter: name("dc2"), cluster: SECONDARY, servers };
    let node = join(&mut dc2, "b");
    let before = dc2.cluster().own_servers();
    remove(&mut dc2, node);
    assert_eq!((&before, dc2.cluster().own_servers()), (&servers(&[1, 2], 3), servers(&[1], 3)));

    for report in [dc2.cluster().own_servers(), before] {
        assert_eq!(propose(&mut primary, START, announce(report)), Outcome::Done);
        assert_eq!(
            primary.federation().servers_of(&name("dc2")),
            Some(&servers(&[1], 3)),
            "a stale report does not restore a removed server"
        );
    }

    let modified = primary.modified(&WatchKey::Datacenters);
    assert_eq!(propose(&mut primary, START, announce(servers(&[1], 3))), Outcome::Done);
    assert_eq!(primary.modified(&WatchKey::Datacenters), modified, "a repeated report changes nothing");

    for (wrong, reason) in [
        (announce(servers(&[2, 1], 3)), "ascending"),
        (announce(servers(&[1], 1)), "not above"),
        (announce(servers(&[1], 4 + NEW_SERVERS_PER_REPORT_MAX)), "too far above the previously reported 3"),
        (
            Command::AnnounceServersOf { datacenter: name("dc2"), cluster: PRIMARY, servers: servers(&[1], 3) },
            "registered with a different cluster ID",
        ),
        (
            Command::AnnounceServersOf { datacenter: name("dc3"), cluster: SECONDARY, servers: servers(&[1], 3) },
            "`dc3` not found",
        ),
    ] {
        let refused = rejection(propose(&mut primary, START, wrong)).to_string();
        assert!(refused.contains(reason), "{refused}");
    }

    let records: Vec<StateRecord> = primary.to_records().collect();
    assert_eq!(records, State::from_records(records.clone()).unwrap().to_records().collect::<Vec<_>>());

    assert_eq!(propose(&mut primary, START, Command::RemoveDatacenter { name: name("dc2") }), Outcome::Done);
    assert_eq!(primary.federation().servers_of(&name("dc2")), None);
}

#[test]
fn secondary_learns_of_another_secondarys_removed_servers_through_the_primary() {
    let mut dc2 = secondary();
    let known = |name: &str, cluster: Uuid, servers: Option<KnownServers>| {
        let datacenter =
            Datacenter { name: crate::world::name(name), cluster, is_primary: name == "dc1", ..primary_as_seen() };
        KnownDatacenter { datacenter, servers }
    };
    let replicate = |dc2: &mut State, dc3: Option<KnownServers>| {
        let from = dc2.federation().replication_progress(Table::Datacenters).cursor;
        let to = Cursor { revision: Revision(from.revision.0 + 1), ..from };
        let all = vec![known("dc1", PRIMARY, None), known("dc3", Uuid::from_u128(9), dc3)];
        propose(dc2, START, followed(Table::Datacenters, from, to, Change::DatacentersAndServers(all)))
    };

    assert_eq!(replicate(&mut dc2, None), Outcome::Done);
    assert_eq!(dc2.federation().servers_of(&name("dc3")), None);

    assert_eq!(replicate(&mut dc2, Some(servers(&[2], 4))), Outcome::Done);
    assert_eq!(dc2.federation().servers_of(&name("dc3")), Some(&servers(&[2], 4)));
    assert!(matches!(rejection(replicate(&mut dc2, Some(servers(&[4], 4)))), Rejection::Invalid { .. }));

    let from = dc2.federation().replication_progress(Table::Datacenters).cursor;
    let gone = Change::DatacentersAndServers(vec![known("dc1", PRIMARY, None)]);
    assert_eq!(propose(&mut dc2, START, followed(Table::Datacenters, from, from, gone)), Outcome::Done);
    assert_eq!(dc2.federation().servers_of(&name("dc3")), None, "the server list is removed with its datacenter");
}

#[test]
fn replicated_tokens_become_stale_without_contact_with_the_primary() {
    let mut primary = issuing();
    let mut secondary = secondary();
    admit_dc2(&mut primary);
    follow_all(&primary, &mut secondary);

    let local = Token { is_local: true, ..token(4) };
    let create = Command::PutToken { expected: Revision(0), token: local.clone() };
    assert_eq!(propose(&mut secondary, START, create), Outcome::Done);

    let global = secondary.access().acl().token(accessor(1), START).unwrap().clone();
    let at_limit = START.plus(HOUR);
    let later = START.plus(HOUR * 2);
    assert!(!secondary.is_stale(&global, at_limit, Some(HOUR)), "exactly at the limit");
    assert!(secondary.is_stale(&global, later, Some(HOUR)));
    assert!(!secondary.is_stale(&global, later, None), "unlimited");
    assert!(!secondary.is_stale(&local, later, Some(HOUR)), "local tokens are never stale");
    assert!(!primary.is_stale(&global, later, Some(HOUR)), "the primary itself");

    let cursor = secondary.federation().replication_progress(Table::Tokens).cursor;
    let heartbeat = followed(Table::Tokens, cursor, cursor, Change::Nothing);
    assert_eq!(propose(&mut secondary, later, heartbeat), Outcome::Done);
    assert!(!secondary.is_stale(&global, later, Some(HOUR)), "contact with the primary has resumed");
}

#[test]
fn halt_status_becomes_unknown_without_contact_with_the_primary() {
    let mut primary = issuing();
    let mut dc2 = secondary();
    let at_limit = START.plus(HOUR);
    let later = START.plus(HOUR * 2);
    assert!(dc2.is_halt_unknown(START, Some(HOUR)), "no contact with the primary yet");
    assert!(!dc2.is_halt_unknown(START, None), "unlimited");

    admit_dc2(&mut primary);
    follow_all(&primary, &mut dc2);
    assert!(!dc2.is_halt_unknown(at_limit, Some(HOUR)), "exactly at the limit");
    assert!(dc2.is_halt_unknown(later, Some(HOUR)));
    assert!(!dc2.is_halt_unknown(later, None), "unlimited");
    assert!(!primary.is_halt_unknown(later, Some(HOUR)), "the primary itself");

    let heartbeat = |dc2: &mut State, table| {
        let cursor = dc2.federation().replication_progress(table).cursor;
        assert_eq!(propose(dc2, later, followed(table, cursor, cursor, Change::Nothing)), Outcome::Done);
    };
    heartbeat(&mut dc2, Table::Tokens);
    assert!(dc2.is_halt_unknown(later, Some(HOUR)), "only the CA table carries the halt status");

    heartbeat(&mut dc2, Table::Ca);
    assert!(!dc2.is_halt_unknown(later, Some(HOUR)));
}
