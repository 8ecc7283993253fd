//! Pod agents: their restriction, their namespace's shares, and the cleanup when one is removed.

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    Command, Outcome, Rejection, State,
    access::{
        acl::{ServiceIdentity, Token},
        login::{Login, NewLogin},
    },
    cluster::agent::{
        AGENT_TOKENS_PER_NAMESPACE_MAX, AGENT_TOKENS_PER_NAMESPACE_RESERVED, AGENT_TOKENS_PER_POD_MAX, Agent,
        POD_AGENTS_PER_NAMESPACE_MAX, ProvenPod,
    },
    id::{FeatureLevel, Revision},
    issuance::{Grant, Holder, HolderId, Issuance},
    levels::readers::Reader,
    state::StateRecord,
};

use crate::{
    agents::{self, agent_token, create_token, join},
    catalog::{register, sidecar},
    logins::method,
    restore::restore,
    rotations::done,
    switchover::recovered,
    world::*,
};

pub(crate) fn pod(namespace: &str, uid: &str) -> ProvenPod {
    ProvenPod { method: name("platform"), namespace: namespace.into(), name: "web".into(), uid: uid.into() }
}

fn with_auth_method() -> State {
    let mut state = issuing();
    raise(&mut state);
    done(&mut state, Command::PutAuthMethod { expected: Revision(0), method: Box::new(method(None)) });
    state
}

fn log_in_agent(state: &mut State, secret: &str, pod: ProvenPod) -> Result<Outcome, Rejection> {
    let token = agent_token(secret, &format!("pod-{}", pod.uid), START.plus(HOUR));
    propose(state, START, Command::CreateAgentTokenForPod(token, Arc::new(pod))).into_result()
}

/// Admits the agent of a pod in `shop`, and returns the agent's name.
fn start_agent(state: &mut State, uid: &str, key: &str) -> String {
    let node = format!("pod-{uid}");
    log_in_agent(state, key, pod("shop", uid)).unwrap();
    join(state, key, &node, key).unwrap();
    node
}

fn workload_login(number: u64, node: &str) -> Command {
    let token = Token {
        service_identities: vec![ServiceIdentity { service: name("web"), datacenters: Vec::new() }],
        auth_method: Some(name("platform")),
        is_local: true,
        expires_at: Some(START.plus(DAY)),
        ..token(number.into())
    };
    let login = Login { attributes: "{}".into(), grants: BTreeSet::new(), evaluated: Revision(0) };

    Command::RecordPodLogin(Box::new(NewLogin { token, subject: "web".into(), login }), name(node))
}

/// Gives a pod a login token and a leaf with this number, and an instance.
fn start_workload(state: &mut State, number: u64, node: &str) {
    done(state, workload_login(number, node));

    let holder = Arc::new(Holder { id: HolderId::Agent(name(node)), slot: number.to_string().into() });
    let grant = Arc::new(Grant::Token(accessor(number.into())));
    let leaf = Issuance { holder, grant, ..issuance(number, "web", START) };
    propose(state, START, Command::RecordIssuance(leaf)).into_result().unwrap();

    register(state, node, [sidecar("web", 20_000)]);
}

fn leave(state: &mut State, node: &str) {
    let command = state.cluster().retirement_command(state.cluster().agent(&name(node)).unwrap());
    done(state, command);
}

/// Omits the issuance log, which keeps each record until its certificate expires.
fn count_records(state: &State) -> usize {
    state.to_records().filter(|record| !matches!(record, StateRecord::Issuance(_))).count()
}

#[test]
fn the_restriction_survives_snapshots_new_keys_recovery_and_the_loss_of_the_auth_method() {
    let mut state = with_auth_method();
    start_agent(&mut state, "a", "first key");
    log_in_agent(&mut state, "secret", pod("shop", "a")).unwrap();
    assert!(join(&mut recovered(&state), "secret", "pod-a", "key").is_err());

    let mut state = State::from_records(state.to_records()).unwrap();
    done(&mut state, Command::DeleteAuthMethod { name: name("platform") });
    join(&mut state, "secret", "pod-a", "key").unwrap();

    let mut restored = state.clone();
    restore(&mut restored, &with_auth_method());

    for state in [recovered(&state), restored, state] {
        assert_eq!(state.cluster().proven_pod(&digest("key")), Some(&Arc::new(pod("shop", "a"))));
    }
}

#[test]
fn pod_agents_and_other_agents_never_replace_each_other() {
    let mut state = with_auth_method();
    start_agent(&mut state, "a", "key");
    create_token(&mut state, "unrestricted", "pod-a");
    log_in_agent(&mut state, "restricted", pod("shop", "b")).unwrap();
    agents::admit(&mut state, "pod-b");

    for result in [
        join(&mut state, "unrestricted", "pod-a", "key"),
        join(&mut state, "restricted", "pod-b", "other key"),
        log_in_agent(&mut state, "unrestricted", pod("shop", "a")),
        log_in_agent(&mut state, "same UID", pod("bank", "a")),
    ] {
        assert!(matches!(result, Err(Rejection::AlreadyExists { .. })), "{result:?}");
    }
}

#[test]
fn a_pod_agent_cannot_block_a_feature_with_a_low_level() {
    let mut state = with_auth_method();
    start_agent(&mut state, "a", "key");
    done(&mut state, Command::AnnounceReader { reader: Reader::Agent(digest("key")), reads: FeatureLevel(1) });

    assert_eq!(state.cluster().require_readers(state.federation(), FeatureLevel(5)), Ok(()));
}

#[test]
fn removal_covers_earlier_keys_and_unused_tokens_and_drains_the_root() {
    let mut state = with_auth_method();
    start_agent(&mut state, "a", "first key");
    start_workload(&mut state, 10, "pod-a");
    start_agent(&mut state, "a", "second key");
    start_workload(&mut state, 11, "pod-a");
    done(&mut state, workload_login(12, "pod-a"));
    log_in_agent(&mut state, "unused", pod("shop", "a")).unwrap();

    let mut state = State::from_records(state.to_records()).unwrap();
    let expected = state.cluster().agent(&name("pod-a")).unwrap().modified;
    done(&mut state, Command::RemoveAgent { node: name("pod-a"), expected });

    assert!(join(&mut state, "unused", "pod-a", "third key").is_err());
    assert!(propose(&mut state, START, workload_login(13, "pod-a")).into_result().is_err());
    assert_eq!(state.access().acl().login_token_count(&name("platform")), 0);
    assert!(state.catalog().is_empty());

    rotate_to(&mut state, "root 2", "issuer b");
    assert!(state.is_drained(state.roots().mesh().find(&key_id("root 1")).unwrap()));
}

#[test]
fn a_thousand_short_lived_pods_leave_the_tables_at_their_earlier_size() {
    let mut state = with_auth_method();
    start_agent(&mut state, "lasting", "key");
    start_workload(&mut state, 10, "pod-lasting");

    let mut counts = Vec::new();
    // The first pod adds the revisions of the tables that change for the first time.
    for numbers in [11..12, 12..1012] {
        for number in numbers {
            let uid = format!("{number}");
            let node = start_agent(&mut state, &uid, &uid);
            start_workload(&mut state, number, &node);
            leave(&mut state, &node);
        }
        counts.push(count_records(&state));
    }

    assert_eq!(counts[0], counts[1]);
    assert_eq!(state.access().acl().login_tokens(&name("platform")), [accessor(10)]);
    assert_eq!(state.issuance().log().current(), 1);
    assert_eq!(state.catalog().instance_count(), 1);
}

#[test]
fn a_crash_loop_keeps_only_its_newest_agent_tokens() {
    let mut state = with_auth_method();
    for attempt in 1..=5 {
        log_in_agent(&mut state, &attempt.to_string(), pod("shop", "a")).unwrap();
    }

    assert_eq!(state.unused_tokens().count(), AGENT_TOKENS_PER_POD_MAX);
    join(&mut state, "4", "pod-a", "key").unwrap();
    join(&mut state, "5", "pod-a", "key").unwrap();
}

#[test]
fn namespaces_cannot_exhaust_the_agent_tokens() {
    let mut state = with_auth_method();

    let accepted = ["a", "b", "c"].map(|namespace| {
        let uids = (0..=AGENT_TOKENS_PER_NAMESPACE_MAX).map(|number| format!("{namespace}{number}"));
        uids.take_while(|uid| log_in_agent(&mut state, uid, pod(namespace, uid)).is_ok()).count()
    });

    assert_eq!(
        accepted,
        [AGENT_TOKENS_PER_NAMESPACE_MAX, AGENT_TOKENS_PER_NAMESPACE_MAX, AGENT_TOKENS_PER_NAMESPACE_RESERVED]
    );
    start_agent(&mut state, "other", "key");
    agents::admit(&mut state, "host");
}

#[test]
fn a_full_namespace_refuses_only_its_own_new_pods() {
    let mut state = with_auth_method();
    start_agent(&mut state, "a", "first key");
    log_in_agent(&mut state, "early", pod("shop", "b")).unwrap();

    let template = Agent::clone(state.cluster().agent(&name("pod-a")).unwrap());
    let others = (1..POD_AGENTS_PER_NAMESPACE_MAX).flat_map(|number| {
        let node = name(&format!("pod-{number}"));
        let agent = Agent { node: node.clone(), public_key: digest(node.as_str()), ..template };
        [StateRecord::Agent(agent.into()), StateRecord::ProvenPod(node, pod("shop", &number.to_string()).into())]
    });
    let mut state = State::from_records(state.to_records().chain(others)).unwrap();

    assert!(matches!(log_in_agent(&mut state, "late", pod("shop", "c")), Err(Rejection::LimitReached { .. })));
    assert!(matches!(join(&mut state, "early", "pod-b", "key"), Err(Rejection::LimitReached { .. })));
    log_in_agent(&mut state, "elsewhere", pod("bank", "d")).unwrap();
    start_agent(&mut state, "a", "second key");

    leave(&mut state, "pod-a");
    join(&mut state, "early", "pod-b", "key").unwrap();
}
