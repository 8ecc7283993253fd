//! The commands and records of intentions.

use std::{collections::BTreeMap, sync::Arc};

use carrack_authority::{
    Command, WatchKey,
    access::intention::{
        Action, DestinationKey, Effect, Intention, IntentionKey, Party, Pattern, Permission, ServicePort,
        permission::{ClaimTest, HeaderTest, JwtProvider, JwtRequirement, Method, PathTest, ValueTest},
    },
    federation::{Change, Cursor, Page, ReplicationUpdate, Table},
    id::Revision,
    spiffe::Name,
    state::StateRecord,
    time::Timestamp,
};
use uuid::Uuid;

use super::{golden::check_records, name};

fn jwt() -> JwtRequirement {
    let claims = vec![ClaimTest { path: vec!["realm".into(), "roles".into()], value: "admin".into() }];
    JwtRequirement { providers: vec![JwtProvider { name: "okta".into(), claims }] }
}

/// Returns permissions that cover every kind of path and header matcher.
fn permissions() -> Vec<Permission> {
    let text = || "text".to_owned();
    let paths = [
        PathTest::Any,
        PathTest::Exact("/a".into()),
        PathTest::Prefix("/b".into()),
        PathTest::Regex(Pattern::new("/c.*")),
    ];

    let values = [
        ValueTest::Present,
        ValueTest::Exact(text()),
        ValueTest::Prefix(text()),
        ValueTest::Suffix(text()),
        ValueTest::Contains(text()),
        ValueTest::Regex(Pattern::new("te?xt")),
    ];
    let header = |value| HeaderTest { name: "X-A".into(), value, is_inverted: true, ignores_case: true };
    let headers = values.map(header).to_vec();

    let permission = |path| Permission {
        action: Action::Allow,
        path,
        headers: headers.clone(),
        methods: Method::ALL.to_vec(),
        jwt: Some(jwt()),
    };
    paths.map(permission).to_vec()
}

fn intention(source: Party, effect: Effect) -> Intention {
    Intention {
        destination: Party::Service(name("db")),
        source,
        effect,
        jwt: Some(jwt()),
        description: "d".into(),
        meta: BTreeMap::from([("k".to_owned(), "v".to_owned())]),
        legacy_id: Some(Uuid::from_u128(164)),
        created_at: Timestamp(165),
        updated_at: Timestamp(166),
        created: Revision(167),
        modified: Revision(168),
    }
}

fn intentions() -> [Intention; 2] {
    let l4 = intention(Party::Any, Effect::Action(Action::Deny));
    [l4, intention(Party::Service(name("web")), Effect::Permissions(permissions()))]
}

pub(crate) fn commands() -> Vec<Command> {
    let destination = Party::Service(name("db"));
    let source = Party::Any;
    let expected = Some(Revision(169));

    let put = |intention| Command::PutIntention { expected: Revision(170), intention: Box::new(intention) };
    let mut commands = intentions().map(put).to_vec();
    commands.extend([
        Command::DeleteIntention { destination: destination.clone(), source },
        Command::PutServiceIntentions { expected, destination: destination.clone(), intentions: intentions().to_vec() },
        Command::DeleteServiceIntentions { expected: None, destination },
        replication_command(),
    ]);
    commands
}

fn replication_command() -> Command {
    let primary = Uuid::from_u128(190);
    let cursor = Cursor::default();
    let key = Uuid::from_u128(191);
    let page = Some(Page { after: None, upto: Some(key) });
    let table = Table::Intentions;
    let deleted = vec![IntentionKey(key)];
    let change = Change::Intentions { page, put: intentions().to_vec(), deleted };

    Command::ReplicateFromPrimary(Box::new(ReplicationUpdate {
        primary,
        table,
        from: cursor,
        to: cursor,
        change,
        is_all: true,
    }))
}

pub(crate) fn records() -> Vec<StateRecord> {
    let mut records = intentions().map(|intention| StateRecord::Intention(Arc::new(intention))).to_vec();

    let keys = [
        WatchKey::Intentions,
        WatchKey::IntentionsOf(DestinationKey(Uuid::from_u128(171))),
        WatchKey::IntentionsOfAny,
        WatchKey::IntentionsGone,
    ];
    records.extend(keys.map(|key| StateRecord::Modified(key, Revision(172))));

    let table = Table::Intentions;
    let revision = Revision(192);
    records
        .extend([StateRecord::Changed(table, revision, Uuid::from_u128(193)), StateRecord::Forgotten(table, revision)]);
    records
}

#[test]
fn an_intention_for_a_port_matches_its_golden_bytes() {
    let service = Name::parse_service("service", "team-a/db").unwrap();
    let destination = Party::Port(ServicePort::new(&service, 9090.try_into().unwrap()));
    let intention = Intention { destination, ..intention(Party::Any, Effect::Action(Action::Deny)) };

    let record = StateRecord::Intention(Arc::new(intention));
    check_records("port_intentions", vec![record]);
}
