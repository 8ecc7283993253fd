//! Tests of the actions that `SecondaryMachine` takes for each input. A response counts only once it is recorded.

use carrack_authority::{
    Entry, Outcome, Proposal,
    cluster::member::{Addresses, AdmitServer, JoinToken},
    federation::{CaTable, Cursor, KnownServers},
    id::{Digest, FeatureLevel, KeyId, StoreId},
    issuance::issuer::IssuerRequest,
    key::KeyKind,
    roots::{
        ca_config::CaConfig,
        root::{Root, RootPhase},
    },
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
    let trust_domain = "example.org".parse().expect("invalid trust domain");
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

fn heartbeat(revision: u64) -> ReplicationMessage {
    let to = Cursor { revision: Revision(revision), ..Cursor::default() };
    ReplicationMessage {
        change: Change::Nothing,
        to,
        is_all: true,
        primary_revision: Revision(revision),
        digests: crate::TableDigests::default(),
    }
}

fn opened(output: &MachineOutput) -> Vec<Table> {
    let tables = output.actions.iter().filter_map(|action| match action {
        Action::Open(table, _) => Some(*table),
        _ => None,
    });
    tables.collect()
}

fn announced(output: &MachineOutput) -> Option<Announcement> {
    output.actions.iter().find_map(|action| match action {
        Action::Announce(announcement) => Some(announcement.clone()),
        _ => None,
    })
}

fn handle(machine: &mut SecondaryMachine, state: &State, now: Instant, input: Input) -> Vec<Action> {
    machine.handle_input(state, START, now, input).actions
}

#[tokio::test(start_paused = true)]
async fn every_table_is_streamed_and_each_update_is_committed_before_the_next_is_read() {
    let mut machine = SecondaryMachine::default();
    let mut state = secondary();
    let now = Instant::now();

    assert_eq!(opened(&machine.poll(&state, now)), Table::ALL);
    assert_eq!(opened(&machine.poll(&state, now)), [], "the streams are already opening");

    let actions = handle(&mut machine, &state, now, Input::Received(Table::Ca, ca(5)));
    let [Action::CommitUpdate(Table::Ca, command)] = actions.as_slice() else { panic!("{actions:?}") };
    propose(&mut state, command.clone());
    assert_eq!(state.roots().mesh().bundle().len(), 1);

    let actions = handle(&mut machine, &state, now, Input::UpdateCommitted(Table::Ca, Ok(())));
    assert_eq!(actions, [Action::Continue(Table::Ca)]);

    let actions = handle(&mut machine, &state, now, Input::Received(Table::Ca, heartbeat(5)));
    assert_eq!(actions, [Action::Continue(Table::Ca)], "a heartbeat needs no commit");
    assert_eq!(machine.status().streams[&Table::Ca].primary_revision, Revision(5));
}

#[tokio::test(start_paused = true)]
async fn digest_mismatch_resets_the_cursor_and_reopens_the_stream() {
    let mut machine = SecondaryMachine::default();
    let mut state = secondary();
    let now = Instant::now();

    machine.poll(&state, now);
    let Some(Action::CommitUpdate(_, command)) =
        handle(&mut machine, &state, now, Input::Received(Table::Ca, ca(5))).pop()
    else {
        panic!("expected CommitUpdate")
    };
    propose(&mut state, command);
    handle(&mut machine, &state, now, Input::UpdateCommitted(Table::Ca, Ok(())));

    let cursor = state.federation().replication_progress(Table::Ca).cursor;
    let actions = handle(&mut machine, &state, now, Input::DigestMismatch(Table::Ca, cursor));
    let [Action::CommitUpdate(Table::Ca, command)] = actions.as_slice() else { panic!("{actions:?}") };
    assert!(matches!(machine.status().streams[&Table::Ca].last_error, Some(StreamError::Other(_))));

    propose(&mut state, command.clone());
    assert_eq!(state.federation().replication_progress(Table::Ca).cursor, Cursor::default());
    assert_eq!(state.roots().mesh().bundle().len(), 1, "existing records must remain during the resync");

    let actions = handle(&mut machine, &state, now, Input::UpdateCommitted(Table::Ca, Ok(())));
    assert_eq!(actions, [Action::Close(Table::Ca), Action::Open(Table::Ca, Cursor::default())]);
}

#[tokio::test(start_paused = true)]
async fn stream_reopens_with_backoff_after_a_close_a_timeout_or_a_rejected_update() {
    let mut machine = SecondaryMachine::default();
    let state = secondary();
    let now = Instant::now();
    machine.poll(&state, now);

    for (at, pause) in [(0, 500), (500, 1000), (1500, 2000), (3500, 4000), (7500, 8000), (15_500, 15_000)] {
        let now = now + Duration::from_millis(at);
        let output = machine.handle_input(
            &state,
            START,
            now,
            Input::StreamClosed(Table::Tokens, StreamError::Other("cut".into())),
        );
        assert_eq!(opened(&output), [], "at {at} ms");
        assert_eq!(machine.status().streams[&Table::Tokens].last_error, Some(StreamError::Other("cut".into())));

        let due = now + Duration::from_millis(pause);
        assert!(output.wake_at.is_some_and(|wake| wake <= due));

        for table in [
            Table::Ca,
            Table::Datacenters,
            Table::Policies,
            Table::Intentions,
            Table::Revocations,
            Table::RevokedIssuers,
        ] {
            machine.handle_input(&state, START, now, Input::Received(table, heartbeat(1)));
        }

        assert_eq!(opened(&machine.poll(&state, due - Duration::from_millis(1))), [], "before the pause is over");
        assert_eq!(opened(&machine.poll(&state, due)), [Table::Tokens]);
    }

    let late = now + Duration::from_secs(100);
    let output = machine.poll(&state, late);
    assert!(output.actions.contains(&Action::Close(Table::Tokens)), "an idle stream must time out: {output:?}");
    assert!(
        output.actions.contains(&Action::AvoidServer(Table::Tokens)),
        "the retry must use another server: {output:?}"
    );

    let late = late + RETRY_DELAY_MAX;
    assert!(opened(&machine.poll(&state, late)).contains(&Table::Tokens));

    let refused = Input::UpdateCommitted(Table::Tokens, Err(CommitError::Log(LogError("too many".into()))));
    let actions = handle(&mut machine, &state, late, refused);
    assert!(actions.contains(&Action::Close(Table::Tokens)) && !actions.contains(&Action::Continue(Table::Tokens)));
    assert_eq!(machine.status().streams[&Table::Tokens].last_error, Some(StreamError::Other("too many".into())));
}

#[tokio::test(start_paused = true)]
async fn last_contact_with_the_primary_is_recorded_periodically() {
    let mut machine = SecondaryMachine::default();
    let mut state = secondary();
    let now = Instant::now();
    machine.poll(&state, now);

    let actions = handle(&mut machine, &state, now, Input::Received(Table::Policies, heartbeat(0)));
    let [Action::CommitUpdate(Table::Policies, command)] = actions.as_slice() else {
        panic!("the first contact must be recorded: {actions:?}")
    };
    propose(&mut state, command.clone());
    assert_eq!(state.federation().replication_progress(Table::Policies).last_contact, START);

    let actions = handle(&mut machine, &state, now, Input::Received(Table::Policies, heartbeat(0)));
    assert_eq!(actions, [Action::Continue(Table::Policies)]);

    let later = Entry { stamp: START.plus(SYNC_RECORD_INTERVAL), proposals: Vec::new() };
    state.apply(state.index() + 1, &later);
    let actions = handle(&mut machine, &state, now, Input::Received(Table::Policies, heartbeat(0)));
    assert!(matches!(actions.as_slice(), [Action::CommitUpdate(Table::Policies, _)]), "{actions:?}");
}

/// The state of a secondary whose server waits for an issuer.
fn awaiting_issuer() -> State {
    let mut state = secondary();
    let mut machine = SecondaryMachine::default();
    machine.poll(&state, Instant::now());

    let actions = handle(&mut machine, &state, Instant::now(), Input::Received(Table::Ca, ca(5)));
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

fn requested_signature(actions: &[Action]) -> Option<Revision> {
    actions.iter().find_map(|action| match action {
        Action::Sign(revision, request) => {
            assert_eq!((request.node, request.root, &request.csr), (NodeId(1), ROOT, &der("csr")));
            Some(*revision)
        }
        _ => None,
    })
}

#[tokio::test(start_paused = true)]
async fn failed_issuer_request_is_reported_and_retried() {
    let mut machine = SecondaryMachine::default();
    let state = awaiting_issuer();
    let mut now = Instant::now();
    let revision = state.issuance().issuer_requests().next().expect("expected an issuer request").revision;

    let output = machine.poll(&state, now);
    assert_eq!(requested_signature(&output.actions), None, "the server must be announced first");
    let announcement = announced(&output).expect("expected an announcement");

    let unreachable = WanError::Unreachable { datacenter: name("dc1"), reason: "cut".into() };
    let actions = handle(&mut machine, &state, now, Input::Announced(announcement, Err(unreachable)));
    assert_eq!(requested_signature(&actions), Some(revision), "an earlier announcement may have succeeded");
    assert_eq!(requested_signature(&machine.poll(&state, now).actions), None, "the request is in flight");

    let dc1 = || name("dc1");
    let responses = [
        (Err(WanError::Refused { datacenter: dc1(), reason: "rate".into() }), "rejected the request: rate"),
        (Err(WanError::Unreachable { datacenter: dc1(), reason: "timeout".into() }), "cannot be reached: timeout"),
        (Ok(der("no certificate")), "the local issuer CSR cannot be read"),
    ];
    for (response, expected) in responses {
        let actions = handle(&mut machine, &state, now, Input::Signed(NodeId(1), revision, response));
        assert!(!actions.iter().any(|action| matches!(action, Action::Record(..))), "{actions:?}");
        assert_eq!(requested_signature(&actions), None, "the retry must be delayed");
        let error = &machine.status().unsigned[&NodeId(1)];
        assert!(error.contains(expected), "{error}");

        now += RETRY_DELAY_MAX;
        let output = machine.poll(&state, now);
        let actions = match announced(&output) {
            Some(announcement) => handle(&mut machine, &state, now, Input::Announced(announcement, Ok(()))),
            None => output.actions,
        };
        assert_eq!(requested_signature(&actions), Some(revision), "the request must be retried");
    }

    let actions = handle(
        &mut machine,
        &state,
        now,
        Input::Recorded(NodeId(1), Err(CommitError::Log(LogError("conflict".into())))),
    );
    assert_eq!(requested_signature(&actions), None);
    assert_eq!(machine.status().unsigned[&NodeId(1)], "conflict");
}

#[tokio::test(start_paused = true)]
async fn datacenter_is_announced_at_startup_after_each_change_and_periodically() {
    let mut machine = SecondaryMachine::default();
    let mut state = secondary();
    let now = Instant::now();

    let first = announced(&machine.poll(&state, now)).expect("the first poll must announce");
    let facts = &first.facts;
    assert_eq!((facts.name.as_str(), facts.wan_addresses.as_slice()), ("dc2", ["x:8302".to_owned()].as_slice()));

    let unreachable = WanError::Unreachable { datacenter: name("dc1"), reason: "cut".into() };
    machine.handle_input(&state, START, now, Input::Announced(first.clone(), Err(unreachable)));
    assert!(machine.status().unannounced.is_some());

    let later = now + RETRY_DELAY_MAX;
    assert_eq!(announced(&machine.poll(&state, later)), Some(first.clone()));
    machine.handle_input(&state, START, later, Input::Announced(first, Ok(())));
    assert_eq!((announced(&machine.poll(&state, later)), machine.status().unannounced.clone()), (None, None));

    let addresses = Addresses { raft: "x:8300".into(), grpc: "x:8503".into(), wan: Some("y:8302".into()) };
    let announce = Command::AnnounceServer { node: NodeId(1), addresses, supports: FeatureLevel::SUPPORTED };
    propose(&mut state, announce);
    let changed = announced(&machine.poll(&state, later)).expect("a change must be announced");
    assert_eq!(changed.facts.wan_addresses, ["y:8302"]);

    let output = machine.handle_input(&state, START, later, Input::Announced(changed.clone(), Ok(())));
    assert!(output.wake_at.is_some_and(|wake| wake <= later + ANNOUNCE_INTERVAL));
    let again = announced(&machine.poll(&state, later + ANNOUNCE_INTERVAL));
    assert_eq!(again, Some(changed), "a deposed leader may have overwritten the announcement");
}

#[tokio::test(start_paused = true)]
async fn datacenter_is_announced_again_after_a_reconnection() {
    let mut machine = SecondaryMachine::default();
    let state = secondary();
    let now = Instant::now();
    let message = || Input::Received(Table::Datacenters, heartbeat(5));

    let announcement = announced(&machine.poll(&state, now)).expect("the first poll must announce");
    machine.handle_input(&state, START, now, Input::Announced(announcement.clone(), Ok(())));
    assert_eq!(announced(&machine.handle_input(&state, START, now, message())), None);

    let closed = Input::StreamClosed(Table::Datacenters, StreamError::Other("cut".into()));
    machine.handle_input(&state, START, now, closed);
    let later = now + RETRY_DELAY_MAX;
    assert_eq!(announced(&machine.poll(&state, later)), None);

    let repeated = announced(&machine.handle_input(&state, START, later, message()));
    assert_eq!(repeated, Some(announcement.clone()), "the primary may have returned to an older state");

    machine.handle_input(&state, START, later, Input::Announced(announcement, Ok(())));
    assert_eq!(announced(&machine.handle_input(&state, START, later, message())), None);
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_of_the_primary_is_reported_only_if_it_persists() {
    let mut machine = SecondaryMachine::default();
    let state = secondary();
    let now = Instant::now();
    let announcement = announced(&machine.poll(&state, now)).expect("the first poll announces");

    for attempt in 1..=THROTTLED_ATTEMPTS_MAX {
        let busy = WanError::Busy { datacenter: name("dc1"), reason: "too many announcements".into() };
        machine.handle_input(&state, START, now, Input::Announced(announcement.clone(), Err(busy)));
        assert_eq!(machine.status().unannounced.is_some(), attempt == THROTTLED_ATTEMPTS_MAX);
    }
}

/// Admits a second server, and returns its ID.
fn admit_server(state: &mut State) -> NodeId {
    let secret = Digest([5; 32]);
    let public_key = Digest([6; 32]);
    let expires_at = START.plus(Duration::from_secs(3600));
    let token = JoinToken { secret, node_name: name("y"), expires_at, consumed: None, created: Revision(0) };
    propose(state, Command::CreateJoinToken(token));

    let server = AdmitServer {
        secret,
        name: name("y"),
        store: StoreId([7; 16]),
        addresses: Addresses { raft: "y:8300".into(), grpc: "y:8503".into(), wan: None },
        sealing_recipient: "age1y".into(),
        supports: FeatureLevel::SUPPORTED,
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
async fn server_removal_is_announced_immediately() {
    let mut machine = SecondaryMachine::default();
    let mut state = secondary();
    let now = Instant::now();

    let mut announced_servers = |state: &State| {
        let announcement = announced(&machine.poll(state, now))?;
        machine.handle_input(state, START, now, Input::Announced(announcement.clone(), Ok(())));
        Some(announcement.servers)
    };
    let servers = |present: &[u64], next| KnownServers {
        present: present.iter().copied().map(NodeId).collect(),
        next: NodeId(next),
    };

    assert_eq!(announced_servers(&state), Some(servers(&[1], 2)));

    let node = admit_server(&mut state);
    assert_eq!(announced_servers(&state), Some(servers(&[1, 2], 3)));

    propose(&mut state, Command::RequestRemoval { node });
    assert_eq!(announced_servers(&state), None, "a leaving server is still a member");

    let expected = state.cluster().member(node).expect("the server is still a member").modified;
    propose(&mut state, Command::RemoveServer { node, expected });
    assert_eq!(announced_servers(&state), Some(servers(&[1], 3)));
}

#[test]
fn machine_is_idle_outside_of_a_secondary() {
    let state = State::default();
    assert_eq!(SecondaryMachine::default().poll(&state, Instant::now()), MachineOutput::default());
}

fn progress_report(output: &MachineOutput) -> Option<RotationProgress> {
    output.actions.iter().find_map(|action| match action {
        Action::ReportStatus(progress) => Some(progress.clone()),
        _ => None,
    })
}

#[tokio::test(start_paused = true)]
async fn rotation_progress_is_reported_on_change_and_periodically() {
    let mut machine = SecondaryMachine::default();
    let mut state = secondary();
    let now = Instant::now();

    let first = progress_report(&machine.poll(&state, now)).expect("the first poll must report");
    assert!(first.roots.is_empty() && first.activation == 0);

    let unreachable = WanError::Unreachable { datacenter: name("dc1"), reason: "cut".into() };
    machine.handle_input(&state, START, now, Input::StatusReported(first.clone(), Err(unreachable)));
    assert!(machine.status().report_error.is_some());

    let later = now + RETRY_DELAY_MAX;
    assert_eq!(progress_report(&machine.poll(&state, later)), Some(first.clone()), "a failed report must be retried");
    assert_eq!(progress_report(&machine.poll(&state, later)), None, "the report is in flight");

    machine.handle_input(&state, START, later, Input::StatusReported(first.clone(), Ok(())));
    assert_eq!((progress_report(&machine.poll(&state, later)), machine.status().report_error.clone()), (None, None));
    assert_eq!(
        progress_report(&machine.poll(&state, later + PROGRESS_REPORT_INTERVAL)),
        Some(first.clone()),
        "expected a periodic report"
    );
    machine.handle_input(&state, START, later, Input::StatusReported(first, Ok(())));

    let ReplicationMessage { change, to, is_all, .. } = ca(5);
    let primary = Uuid::from_u128(7);
    let from = Cursor::default();
    let update = ReplicationUpdate { primary, table: Table::Ca, from, to, change, is_all };
    propose(&mut state, Command::ReplicateFromPrimary(Box::new(update)));
    let changed = progress_report(&machine.poll(&state, later)).expect("a new root must be reported");
    assert_eq!((changed.activation, changed.roots.len()), (1, 1));
    assert!(!changed.roots[0].is_acknowledged && !changed.roots[0].has_issuers);

    machine.handle_input(&state, START, later, Input::StatusReported(changed.clone(), Ok(())));
    machine.observe(BTreeSet::from([NodeId(1)]), Timestamp::EPOCH);
    let without = progress_report(&machine.poll(&state, later)).expect("an absent server must be reported");
    assert_eq!(
        (without.absent, without.roots[0].is_acknowledged),
        (1, true),
        "an absent server must not block the acknowledgement"
    );
}

/// Small tables have no digest, and a primary restored from file-level copies may have changed them before the cursor.
#[tokio::test(start_paused = true)]
async fn reopened_stream_rereads_a_small_table_and_resumes_a_large_one() {
    for table in Table::ALL {
        let mut machine = SecondaryMachine::default();
        let mut state = secondary();
        let now = Instant::now();
        machine.poll(&state, now);

        let actions = handle(&mut machine, &state, now, Input::Received(table, heartbeat(1200)));
        let [Action::CommitUpdate(_, command)] = actions.as_slice() else { panic!("{actions:?}") };
        propose(&mut state, command.clone());
        handle(&mut machine, &state, now, Input::UpdateCommitted(table, Ok(())));

        handle(&mut machine, &state, now, Input::StreamClosed(table, StreamError::Other("cut".into())));
        let is_small = [Table::Ca, Table::Datacenters, Table::RevokedIssuers].contains(&table);
        let from = if is_small { Cursor::default() } else { heartbeat(1200).to };

        let actions = machine.poll(&state, now + RETRY_DELAY_MIN).actions;
        assert!(actions.contains(&Action::Open(table, from)), "{table}: {actions:?}");
    }
}

/// The primary has activated a second root, and prepared the first one again for a rollback. The secondary's own
/// activation retires the first root.
#[tokio::test(start_paused = true)]
async fn ca_table_is_reread_after_a_local_activation() {
    let mut machine = SecondaryMachine::default();
    let mut state = secondary();
    let now = Instant::now();

    let mut rotated = ca(9);
    let Change::Ca(table) = &mut rotated.change else { unreachable!("expected the CA table") };
    let second = Root { material: new_root("second", KeyId([2; 20])), activation: 2, ..table.roots[0].clone() };
    table.roots[0].phase = RootPhase::Prepared;
    table.activation = 2;
    table.roots.push(second);

    machine.poll(&state, now);
    for update in [ca(5), rotated] {
        let actions = handle(&mut machine, &state, now, Input::Received(Table::Ca, update));
        let Some(Action::CommitUpdate(_, command)) = actions.first() else { panic!("{actions:?}") };
        propose(&mut state, command.clone());
        let actions = handle(&mut machine, &state, now, Input::UpdateCommitted(Table::Ca, Ok(())));
        assert!(!actions.contains(&Action::Close(Table::Ca)), "{actions:?}");
    }

    propose(&mut state, Command::FollowActivation { activation: 2 });
    assert_eq!(state.roots().mesh().find(&ROOT).map(|root| root.phase), Some(RootPhase::Retired));

    let actions = machine.poll(&state, now).actions;
    assert_eq!(actions[..2], [Action::Close(Table::Ca), Action::Open(Table::Ca, Cursor::default())]);
}
