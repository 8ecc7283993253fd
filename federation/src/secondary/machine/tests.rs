//! Tests of the machine: what it does about each input, and that nothing but a recorded answer is success.

use carrack_authority::{
    Entry, Outcome, Proposal,
    ca_config::CaConfig,
    federation::{CaTable, Cursor, KnownServers},
    id::{Digest, FeatureLevel, KeyId, StoreId},
    issuer::IssuerRequest,
    key::KeyKind,
    member::{Addresses, AdmitServer, JoinToken},
    root::{Root, RootPhase},
};
use uuid::Uuid;

use super::*;
use crate::testing::{START, bootstrap, der, name, new_root};

const ROOT: KeyId = KeyId([1; 20]);

fn propose(state: &mut State, command: Command) {
    let entry = Entry { stamp: START, proposals: vec![Proposal { proposer: NodeId(1), command }] };
    assert_eq!(state.apply(state.index() + 1, &entry).outcomes, [Outcome::Done]);
}

/// A secondary of one server.
fn secondary() -> State {
    let primary = Datacenter {
        name: name("dc1"),
        cluster: Uuid::from_u128(7),
        server_roots: vec![der("server root 1")],
        wan_addresses: vec!["a:8302".into()],
        is_primary: true,
        joined_at: START,
        created: Revision(0),
        modified: Revision(0),
    };
    let mut state = State::default();
    let begin = Command::BootstrapSecondary { bootstrap: Box::new(bootstrap("dc2", 8)), primary: Box::new(primary) };
    propose(&mut state, begin);
    state
}

fn ca(revision: u64) -> ReplicationMessage {
    let root = Root {
        material: new_root("root", ROOT),
        phase: RootPhase::Active,
        activation: 1,
        cross_cert: None,
        phase_since: START,
        created: Revision(0),
        modified: Revision(0),
    };
    let trust_domain = "example.org".parse().expect("a trust domain");
    let table = CaTable { trust_domain, config: CaConfig::default(), roots: vec![root], activation: 1 };
    let to = Cursor { revision: Revision(revision), ..Cursor::default() };
    ReplicationMessage {
        change: Change::Ca(Box::new(table)),
        to,
        is_all: true,
        primary_revision: Revision(revision),
        digests: crate::TableDigests::default(),
    }
}

fn alive(revision: u64) -> ReplicationMessage {
    let to = Cursor { revision: Revision(revision), ..Cursor::default() };
    ReplicationMessage {
        change: Change::Nothing,
        to,
        is_all: true,
        primary_revision: Revision(revision),
        digests: crate::TableDigests::default(),
    }
}

fn opened(verdict: &MachineOutput) -> Vec<Table> {
    let tables = verdict.actions.iter().filter_map(|action| match action {
        Action::Open(table, _) => Some(*table),
        _ => None,
    });
    tables.collect()
}

fn told(verdict: &MachineOutput) -> Option<Announcement> {
    verdict.actions.iter().find_map(|action| match action {
        Action::Announce(told) => Some(told.clone()),
        _ => None,
    })
}

fn take(machine: &mut SecondaryMachine, state: &State, now: Instant, input: Input) -> Vec<Action> {
    machine.handle_input(state, START, now, input).actions
}

#[tokio::test(start_paused = true)]
async fn every_table_is_followed_and_what_is_heard_goes_into_the_log_before_more_is_read() {
    let (mut machine, mut state, now) = (SecondaryMachine::default(), secondary(), Instant::now());
    assert_eq!(opened(&machine.poll(&state, now)), Table::ALL);
    assert_eq!(opened(&machine.poll(&state, now)), [], "they are being opened");
    let actions = take(&mut machine, &state, now, Input::Received(Table::Ca, ca(5)));
    let [Action::CommitUpdate(Table::Ca, command)] = actions.as_slice() else { panic!("{actions:?}") };
    propose(&mut state, command.clone());
    assert_eq!(state.roots().mesh().bundle().len(), 1);
    let actions = take(&mut machine, &state, now, Input::UpdateCommitted(Table::Ca, Ok(())));
    assert_eq!(actions, [Action::Continue(Table::Ca)]);
    let actions = take(&mut machine, &state, now, Input::Received(Table::Ca, alive(5)));
    assert_eq!(actions, [Action::Continue(Table::Ca)], "nothing new");
    assert_eq!(machine.status().streams[&Table::Ca].primary_revision, Revision(5));
}

#[tokio::test(start_paused = true)]
async fn a_table_that_is_not_what_the_primary_has_is_forgotten_and_read_from_its_beginning() {
    let (mut machine, mut state, now) = (SecondaryMachine::default(), secondary(), Instant::now());
    machine.poll(&state, now);
    let Some(Action::CommitUpdate(_, command)) =
        take(&mut machine, &state, now, Input::Received(Table::Ca, ca(5))).pop()
    else {
        panic!("a change is followed")
    };
    propose(&mut state, command);
    take(&mut machine, &state, now, Input::UpdateCommitted(Table::Ca, Ok(())));
    let cursor = state.federation().replication_progress(Table::Ca).cursor;
    let actions = take(&mut machine, &state, now, Input::DigestMismatch(Table::Ca, cursor));
    let [Action::CommitUpdate(Table::Ca, command)] = actions.as_slice() else { panic!("{actions:?}") };
    assert!(matches!(machine.status().streams[&Table::Ca].last_error, Some(StreamError::Other(_))));
    propose(&mut state, command.clone());
    assert_eq!(state.federation().replication_progress(Table::Ca).cursor, Cursor::default());
    assert_eq!(state.roots().mesh().bundle().len(), 1, "what is here stays meanwhile");
    let actions = take(&mut machine, &state, now, Input::UpdateCommitted(Table::Ca, Ok(())));
    assert_eq!(actions, [Action::Close(Table::Ca), Action::Open(Table::Ca, Cursor::default())]);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_ends_is_silent_or_brings_what_is_refused_is_opened_again_later() {
    let (mut machine, state, now) = (SecondaryMachine::default(), secondary(), Instant::now());
    machine.poll(&state, now);
    for (at, pause) in [(0, 500), (500, 1000), (1500, 2000), (3500, 4000), (7500, 8000), (15_500, 15_000)] {
        let now = now + Duration::from_millis(at);
        let verdict = machine.handle_input(
            &state,
            START,
            now,
            Input::StreamClosed(Table::Tokens, StreamError::Other("cut".into())),
        );
        assert_eq!(opened(&verdict), [], "at {at} ms");
        assert_eq!(machine.status().streams[&Table::Tokens].last_error, Some(StreamError::Other("cut".into())));
        let due = now + Duration::from_millis(pause);
        assert!(verdict.wake_at.is_some_and(|wake| wake <= due));
        for table in [
            Table::Ca,
            Table::Datacenters,
            Table::Policies,
            Table::Intentions,
            Table::Revocations,
            Table::RevokedIssuers,
        ] {
            machine.handle_input(&state, START, now, Input::Received(table, alive(1)));
        }
        assert_eq!(opened(&machine.poll(&state, due - Duration::from_millis(1))), [], "before the pause is over");
        assert_eq!(opened(&machine.poll(&state, due)), [Table::Tokens]);
    }
    let late = now + Duration::from_secs(100);
    let verdict = machine.poll(&state, late);
    assert!(verdict.actions.contains(&Action::Close(Table::Tokens)), "nothing was heard: {verdict:?}");
    assert!(verdict.actions.contains(&Action::AvoidServer(Table::Tokens)), "another server is asked next: {verdict:?}");
    let late = late + RETRY_DELAY_MAX;
    assert!(opened(&machine.poll(&state, late)).contains(&Table::Tokens));
    let refused = Input::UpdateCommitted(Table::Tokens, Err("too many".into()));
    let actions = take(&mut machine, &state, late, refused);
    assert!(actions.contains(&Action::Close(Table::Tokens)) && !actions.contains(&Action::Continue(Table::Tokens)));
    assert_eq!(machine.status().streams[&Table::Tokens].last_error, Some(StreamError::Other("too many".into())));
}

#[tokio::test(start_paused = true)]
async fn that_the_primary_was_heard_is_written_now_and_then() {
    let (mut machine, mut state, now) = (SecondaryMachine::default(), secondary(), Instant::now());
    machine.poll(&state, now);
    let actions = take(&mut machine, &state, now, Input::Received(Table::Policies, alive(0)));
    let [Action::CommitUpdate(Table::Policies, command)] = actions.as_slice() else {
        panic!("the first time: {actions:?}")
    };
    propose(&mut state, command.clone());
    assert_eq!(state.federation().replication_progress(Table::Policies).last_contact, START);
    let actions = take(&mut machine, &state, now, Input::Received(Table::Policies, alive(0)));
    assert_eq!(actions, [Action::Continue(Table::Policies)]);
    let later = Entry { stamp: START.plus(SYNC_RECORD_INTERVAL), proposals: Vec::new() };
    state.apply(state.index() + 1, &later);
    let actions = take(&mut machine, &state, now, Input::Received(Table::Policies, alive(0)));
    assert!(matches!(actions.as_slice(), [Action::CommitUpdate(Table::Policies, _)]), "{actions:?}");
}

/// The state of a secondary whose server waits for an issuer.
fn waiting() -> State {
    let mut state = secondary();
    let mut machine = SecondaryMachine::default();
    machine.poll(&state, Instant::now());
    let actions = take(&mut machine, &state, Instant::now(), Input::Received(Table::Ca, ca(5)));
    let [Action::CommitUpdate(_, command)] = actions.as_slice() else { panic!("{actions:?}") };
    propose(&mut state, command.clone());
    let request = IssuerRequest {
        node: NodeId(1),
        root: ROOT,
        csr: der("csr"),
        key: KeyId([9; 20]),
        key_kind: KeyKind::EcP256,
        revision: Revision(0),
    };
    propose(&mut state, Command::RequestIssuer(request));
    state
}

fn asks(actions: &[Action]) -> Option<Revision> {
    actions.iter().find_map(|action| match action {
        Action::Sign(revision, asked) => {
            assert_eq!((asked.node, asked.root, &asked.csr), (NodeId(1), ROOT, &der("csr")));
            Some(*revision)
        }
        _ => None,
    })
}

#[tokio::test(start_paused = true)]
async fn a_refusal_a_timeout_and_a_wrong_answer_leave_the_request_open_and_show() {
    let (mut machine, state, mut now) = (SecondaryMachine::default(), waiting(), Instant::now());
    let revision = state.issuance().issuer_requests().next().expect("a request").revision;
    let verdict = machine.poll(&state, now);
    assert_eq!(asks(&verdict.actions), None, "the primary signs for servers that it was told of");
    let untold = told(&verdict).expect("it is being told");
    let unreachable = WanError::Unreachable { datacenter: name("dc1"), reason: "cut".into() };
    let actions = take(&mut machine, &state, now, Input::Announced(untold, Err(unreachable)));
    assert_eq!(asks(&actions), Some(revision), "it may have been told before");
    assert_eq!(asks(&machine.poll(&state, now).actions), None, "it is under way");
    let dc1 = || name("dc1");
    let answers = [
        (Err(WanError::Refused { datacenter: dc1(), reason: "rate".into() }), "rejected the request: rate"),
        (Err(WanError::Unreachable { datacenter: dc1(), reason: "timeout".into() }), "cannot be reached: timeout"),
        (Ok(der("no certificate")), "the local issuer CSR cannot be read"),
    ];
    for (answer, shown) in answers {
        let actions = take(&mut machine, &state, now, Input::Signed(NodeId(1), revision, answer));
        assert!(!actions.iter().any(|action| matches!(action, Action::Record(..))), "{actions:?}");
        assert_eq!(asks(&actions), None, "not at once");
        let trouble = &machine.status().unsigned[&NodeId(1)];
        assert!(trouble.contains(shown), "{trouble}");
        now += RETRY_DELAY_MAX;
        let verdict = machine.poll(&state, now);
        let actions = match told(&verdict) {
            Some(told) => take(&mut machine, &state, now, Input::Announced(told, Ok(()))),
            None => verdict.actions,
        };
        assert_eq!(asks(&actions), Some(revision), "but again");
    }
    let actions = take(&mut machine, &state, now, Input::Recorded(NodeId(1), Err("conflict".into())));
    assert_eq!(asks(&actions), None);
    assert_eq!(machine.status().unsigned[&NodeId(1)], "conflict");
}

#[tokio::test(start_paused = true)]
async fn where_this_datacenter_is_and_how_its_servers_are_known_is_told_once_and_after_each_change() {
    let (mut machine, mut state, now) = (SecondaryMachine::default(), secondary(), Instant::now());
    let first = told(&machine.poll(&state, now)).expect("at the beginning");
    let facts = &first.facts;
    assert_eq!((facts.name.as_str(), facts.wan_addresses.as_slice()), ("dc2", ["x:8302".to_owned()].as_slice()));
    let unreachable = WanError::Unreachable { datacenter: name("dc1"), reason: "cut".into() };
    machine.handle_input(&state, START, now, Input::Announced(first.clone(), Err(unreachable)));
    assert!(machine.status().unannounced.is_some());
    let later = now + RETRY_DELAY_MAX;
    assert_eq!(told(&machine.poll(&state, later)), Some(first.clone()));
    machine.handle_input(&state, START, later, Input::Announced(first, Ok(())));
    assert_eq!((told(&machine.poll(&state, later)), machine.status().unannounced.clone()), (None, None));
    let addresses = Addresses { raft: "x:8300".into(), grpc: "x:8503".into(), wan: Some("y:8302".into()) };
    let announce = Command::AnnounceServer { node: NodeId(1), addresses, supports: FeatureLevel(1) };
    propose(&mut state, announce);
    let changed = told(&machine.poll(&state, later)).expect("after a change");
    assert_eq!(changed.facts.wan_addresses, ["y:8302"]);
    let verdict = machine.handle_input(&state, START, later, Input::Announced(changed.clone(), Ok(())));
    assert!(verdict.wake_at.is_some_and(|wake| wake <= later + ANNOUNCE_INTERVAL));
    let again = told(&machine.poll(&state, later + ANNOUNCE_INTERVAL));
    assert_eq!(again, Some(changed), "what a deposed leader said may have come later");
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_of_the_primary_is_reported_only_if_it_persists() {
    let (mut machine, state, now) = (SecondaryMachine::default(), secondary(), Instant::now());
    let announcement = told(&machine.poll(&state, now)).expect("the first poll announces");
    for attempt in 1..=THROTTLED_ATTEMPTS_MAX {
        let busy = WanError::Busy { datacenter: name("dc1"), reason: "too many announcements".into() };
        machine.handle_input(&state, START, now, Input::Announced(announcement.clone(), Err(busy)));
        assert_eq!(machine.status().unannounced.is_some(), attempt == THROTTLED_ATTEMPTS_MAX);
    }
}

/// Another server joins and is asked to leave, until the leader has taken it out of the membership.
fn admit_server(state: &mut State) -> NodeId {
    let (secret, public_key, expires_at) = (Digest([5; 32]), Digest([6; 32]), START.plus(Duration::from_secs(3600)));
    let token = JoinToken { secret, node_name: name("y"), expires_at, consumed: None, created: Revision(0) };
    propose(state, Command::CreateJoinToken(token));
    let server = AdmitServer {
        secret,
        name: name("y"),
        store: StoreId([7; 16]),
        addresses: Addresses { raft: "y:8300".into(), grpc: "y:8503".into(), wan: None },
        sealing_recipient: "age1y".into(),
        supports: FeatureLevel(1),
        csr: der("csr"),
        public_key,
    };
    let proposals = vec![Proposal { proposer: NodeId(1), command: Command::AdmitServer(Box::new(server)) }];
    match state.apply(state.index() + 1, &Entry { stamp: START, proposals }).outcomes.as_slice() {
        [Outcome::Admitted { node }] => *node,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_server_is_told_of_at_once() {
    let (mut machine, mut state, now) = (SecondaryMachine::default(), secondary(), Instant::now());
    let mut servers_told = |state: &State| {
        let told = told(&machine.poll(state, now))?;
        machine.handle_input(state, START, now, Input::Announced(told.clone(), Ok(())));
        Some(told.servers)
    };
    let servers = |present: &[u64], next| KnownServers {
        present: present.iter().copied().map(NodeId).collect(),
        next: NodeId(next),
    };
    assert_eq!(servers_told(&state), Some(servers(&[1], 2)));
    let node = admit_server(&mut state);
    assert_eq!(servers_told(&state), Some(servers(&[1, 2], 3)));
    propose(&mut state, Command::RequestRemoval { node });
    assert_eq!(servers_told(&state), None, "it is there until it is out of the membership");
    let expected = state.cluster().member(node).expect("it is leaving").modified;
    propose(&mut state, Command::RemoveServer { node, expected });
    assert_eq!(servers_told(&state), Some(servers(&[1], 3)));
}

#[test]
fn a_primary_has_nothing_to_follow() {
    let state = State::default();
    assert_eq!(SecondaryMachine::default().poll(&state, Instant::now()), MachineOutput::default());
}

fn stood(verdict: &MachineOutput) -> Option<RotationProgress> {
    verdict.actions.iter().find_map(|action| match action {
        Action::ReportStatus(standing) => Some(standing.clone()),
        _ => None,
    })
}

#[tokio::test(start_paused = true)]
async fn where_it_is_with_the_roots_is_told_at_once_when_others_wait_for_it_and_as_a_sign_of_life() {
    let (mut machine, mut state, now) = (SecondaryMachine::default(), secondary(), Instant::now());
    let first = stood(&machine.poll(&state, now)).expect("at the beginning");
    assert!(first.roots.is_empty() && first.activation == 0);
    let unreachable = WanError::Unreachable { datacenter: name("dc1"), reason: "cut".into() };
    machine.handle_input(&state, START, now, Input::StatusReported(first.clone(), Err(unreachable)));
    assert!(machine.status().report_error.is_some());
    let later = now + RETRY_DELAY_MAX;
    assert_eq!(stood(&machine.poll(&state, later)), Some(first.clone()), "again");
    assert_eq!(stood(&machine.poll(&state, later)), None, "it is under way");
    machine.handle_input(&state, START, later, Input::StatusReported(first.clone(), Ok(())));
    assert_eq!((stood(&machine.poll(&state, later)), machine.status().report_error.clone()), (None, None));
    assert_eq!(stood(&machine.poll(&state, later + PROGRESS_REPORT_INTERVAL)), Some(first.clone()), "a sign of life");
    machine.handle_input(&state, START, later, Input::StatusReported(first, Ok(())));

    let ReplicationMessage { change, to, is_all, .. } = ca(5);
    let (primary, from) = (Uuid::from_u128(7), Cursor::default());
    let heard = ReplicationUpdate { primary, table: Table::Ca, from, to, change, is_all };
    propose(&mut state, Command::ReplicateFromPrimary(Box::new(heard)));
    let changed = stood(&machine.poll(&state, later)).expect("a root has come");
    assert_eq!((changed.activation, changed.roots.len()), (1, 1));
    assert!(!changed.roots[0].is_acknowledged && !changed.roots[0].has_issuers);
    machine.handle_input(&state, START, later, Input::StatusReported(changed.clone(), Ok(())));
    machine.observe(BTreeSet::from([NodeId(1)]), Timestamp::EPOCH);
    let without = stood(&machine.poll(&state, later)).expect("its only server is away");
    assert_eq!((without.absent, without.roots[0].is_acknowledged), (1, true), "nobody is waited for");
}

/// A primary that came back from copies may have changed them below the cursor, and they have no digest.
#[tokio::test(start_paused = true)]
async fn a_new_stream_reads_a_small_table_whole_and_goes_on_in_a_large_one() {
    for table in Table::ALL {
        let (mut machine, mut state, now) = (SecondaryMachine::default(), secondary(), Instant::now());
        machine.poll(&state, now);
        let actions = take(&mut machine, &state, now, Input::Received(table, alive(1200)));
        let [Action::CommitUpdate(_, command)] = actions.as_slice() else { panic!("{actions:?}") };
        propose(&mut state, command.clone());
        take(&mut machine, &state, now, Input::UpdateCommitted(table, Ok(())));
        take(&mut machine, &state, now, Input::StreamClosed(table, StreamError::Other("cut".into())));
        let is_small = [Table::Ca, Table::Datacenters, Table::RevokedIssuers].contains(&table);
        let from = if is_small { Cursor::default() } else { alive(1200).to };
        let actions = machine.poll(&state, now + RETRY_DELAY_MIN).actions;
        assert!(actions.contains(&Action::Open(table, from)), "{table}: {actions:?}");
    }
}

/// The primary has activated a second root and prepared the first one again, to roll back. The flip here retires the
/// first one.
#[tokio::test(start_paused = true)]
async fn the_roots_are_read_anew_after_an_activation_was_followed() {
    let (mut machine, mut state, now) = (SecondaryMachine::default(), secondary(), Instant::now());
    let mut rotated = ca(9);
    let Change::Ca(table) = &mut rotated.change else { unreachable!("it is the table of roots") };
    let second = Root { material: new_root("second", KeyId([2; 20])), activation: 2, ..table.roots[0].clone() };
    (table.roots[0].phase, table.activation) = (RootPhase::Prepared, 2);
    table.roots.push(second);
    machine.poll(&state, now);
    for heard in [ca(5), rotated] {
        let actions = take(&mut machine, &state, now, Input::Received(Table::Ca, heard));
        let Some(Action::CommitUpdate(_, command)) = actions.first() else { panic!("{actions:?}") };
        propose(&mut state, command.clone());
        let actions = take(&mut machine, &state, now, Input::UpdateCommitted(Table::Ca, Ok(())));
        assert!(!actions.contains(&Action::Close(Table::Ca)), "{actions:?}");
    }
    propose(&mut state, Command::FollowActivation { activation: 2 });
    assert_eq!(state.roots().mesh().find(&ROOT).map(|root| root.phase), Some(RootPhase::Retired));
    let actions = machine.poll(&state, now).actions;
    assert_eq!(actions[..2], [Action::Close(Table::Ca), Action::Open(Table::Ca, Cursor::default())]);
}
