//! Agent registration. A token is single-use, a new key replaces the old key of the same name, and an agent may
//! request only its own certificate.

use std::sync::Arc;

use carrack_authority::{
    Command, Outcome, Rejection, State, WatchKey,
    cluster::agent::{AGENT_TOKEN_TTL_MAX, AGENT_TOKENS_MAX, AgentToken, ProvenNode},
    id::{FeatureLevel, Revision},
    issuance::{Grant, Holder, HolderId, Issuance},
    spiffe::{Identity, SpiffeId, SpiffePath},
    state::StateRecord,
    time::Timestamp,
};

use crate::world::*;

pub(crate) fn agent_token(secret: &str, node: &str, expires_at: Timestamp) -> AgentToken {
    AgentToken { secret: digest(secret), node: name(node), expires_at, consumed: None, created: Revision(0) }
}

pub(crate) fn create_token(state: &mut State, secret: &str, node: &str) {
    let token = Command::CreateAgentToken(agent_token(secret, node, START.plus(HOUR)));
    assert_eq!(propose(state, START, token), Outcome::Done);
}

pub(crate) fn join(state: &mut State, secret: &str, node: &str, key: &str) -> Result<Outcome, Rejection> {
    let admit = Command::AdmitAgent { secret: digest(secret), node: name(node), public_key: digest(key) };
    propose(state, START, admit).into_result()
}

/// Creates a token and admits an agent with it.
pub(crate) fn admit(state: &mut State, node: &str) {
    create_token(state, node, node);
    assert_eq!(join(state, node, node, node), Ok(Outcome::Done));
}

pub(crate) fn own_certificate(serial: u64, grant: &str, identity: &str, key: &str) -> Command {
    let base = issuance(serial, "web", START);
    let SpiffeId { trust_domain, .. } = match &*base.identity {
        Identity::Spiffe(id) => id.clone(),
        other => panic!("{other:?}"),
    };
    let path = SpiffePath::Agent { datacenter: name("dc1"), node: name(identity) };

    Command::RecordIssuance(Issuance {
        identity: Arc::new(Identity::Spiffe(SpiffeId { trust_domain, path })),
        grant: Arc::new(Grant::Agent(name(grant))),
        public_key: digest(key),
        holder: Arc::new(Holder { id: HolderId::Agent(name(grant)), slot: "own".into() }),
        ..base
    })
}

#[test]
fn token_admits_one_agent_and_admission_is_idempotent() {
    let mut state = issuing();
    create_token(&mut state, "s", "n1");

    let unknown = join(&mut state, "other", "n1", "key").unwrap_err().to_string();
    assert!(unknown.contains("unknown or has expired") && unknown.contains("carrack token agent"), "{unknown}");
    let wrong = join(&mut state, "s", "n2", "key").unwrap_err().to_string();
    assert!(wrong.contains("created for agent `n1`, not for `n2`"), "{wrong}");

    assert_eq!(join(&mut state, "s", "n1", "key"), Ok(Outcome::Done));
    assert_eq!(join(&mut state, "s", "n1", "key"), Ok(Outcome::Done), "a retry succeeds");

    let stolen = join(&mut state, "s", "n1", "another key").unwrap_err().to_string();
    assert!(stolen.contains("already used by an agent with a different key"), "{stolen}");
    assert_eq!(state.cluster().agent_by_key(&digest("key")).unwrap().node, name("n1"));

    create_token(&mut state, "s2", "n2");
    let duplicate_key = join(&mut state, "s2", "n2", "key").unwrap_err().to_string();
    assert!(duplicate_key.contains("another agent (`n1`) with the same key"), "{duplicate_key}");
}

#[test]
fn rejoining_replaces_the_agent_key_and_removal_deletes_it() {
    let mut state = issuing();
    create_token(&mut state, "s", "n1");
    join(&mut state, "s", "n1", "key").unwrap();
    let first = state.cluster().agent(&name("n1")).unwrap().clone();
    let modified = state.modified(&WatchKey::Agent(first.public_key));

    create_token(&mut state, "s2", "n1");
    join(&mut state, "s2", "n1", "new key").unwrap();
    let second = state.cluster().agent(&name("n1")).unwrap().clone();
    assert_eq!((second.created, second.public_key), (first.created, digest("new key")));
    assert!(state.cluster().agent_by_key(&first.public_key).is_none());
    assert!(state.modified(&WatchKey::Agent(first.public_key)) > modified, "watchers of the old key are notified");

    let late = join(&mut state, "s", "n1", "key").unwrap_err().to_string();
    assert!(late.contains("has since been removed or replaced"), "{late}");

    let remove = |expected| Command::RemoveAgent { node: name("n1"), expected };
    let stale_removal = propose(&mut state, START, remove(first.modified)).into_result();
    assert!(
        matches!(stale_removal, Err(Rejection::Conflict { .. })),
        "the expected revision is stale: {stale_removal:?}"
    );
    assert_eq!(propose(&mut state, START, remove(second.modified)), Outcome::Done);
    assert_eq!((state.cluster().agent_count(), state.cluster().agent_by_key(&digest("new key"))), (0, None));
    assert_eq!(propose(&mut state, START, remove(second.modified)), Outcome::Done, "removal is idempotent");
}

#[test]
fn an_agent_gets_its_own_certificate_with_its_own_key_and_nothing_else() {
    let mut state = issuing();
    create_token(&mut state, "s", "n1");
    join(&mut state, "s", "n1", "key").unwrap();

    let accepted = propose(&mut state, START, own_certificate(1, "n1", "n1", "key"));
    assert!(matches!(accepted, Outcome::Recorded { .. }), "{accepted:?}");

    let mut web = issuance(9, "web", START);
    web.grant = Arc::new(Grant::Agent(name("n1")));
    for (command, reason) in [
        (own_certificate(2, "n2", "n2", "key"), "the agent `n2` is not registered"),
        (own_certificate(3, "n1", "n2", "key"), "may only request its own certificate"),
        (own_certificate(4, "n1", "n1", "other"), "is registered with a different key"),
        (Command::RecordIssuance(web), "may only request its own certificate"),
    ] {
        let error = propose(&mut state, START, command).into_result().unwrap_err();
        assert!(matches!(error, Rejection::GrantRefused { .. }) && error.to_string().contains(reason), "{error}");
    }

    let expected = state.cluster().agent(&name("n1")).unwrap().modified;
    propose(&mut state, START, Command::RemoveAgent { node: name("n1"), expected }).into_result().unwrap();
    let removed = propose(&mut state, START, own_certificate(5, "n1", "n1", "key")).into_result().unwrap_err();
    assert!(removed.to_string().contains("not registered"), "{removed}");
}

#[test]
fn localhost_is_the_only_dns_name_of_an_agent() {
    let mut state = issuing();
    admit(&mut state, "n1");
    let Command::RecordIssuance(own) = own_certificate(1, "n1", "n1", "n1") else { unreachable!() };
    let record = |state: &mut State, issuance: &Issuance, names: &[&str]| {
        let names = names.iter().map(|name| name.parse().unwrap()).collect();
        propose(state, START, Command::RecordNamedIssuance { issuance: issuance.clone(), names }).into_result()
    };

    raise_to(&mut state, FeatureLevel(3));
    assert!(record(&mut state, &own, &["localhost"]).unwrap_err().to_string().contains("feature level 4"));

    raise(&mut state);
    for (issuance, names) in
        [(&own, &["web.test"][..]), (&own, &["localhost", "web.test"]), (&issuance(2, "web", START), &["localhost"])]
    {
        let error = record(&mut state, issuance, names).unwrap_err().to_string();
        assert!(error.contains("the DNS name"), "{error}");
    }
    assert!(matches!(record(&mut state, &own, &["localhost"]), Ok(Outcome::Recorded { .. })));
}

#[test]
fn agent_tokens_expire_and_only_unused_ones_count_toward_the_limit() {
    let mut state = issuing();
    for wrong in [START, START.plus(AGENT_TOKEN_TTL_MAX + HOUR)] {
        let refused = propose(&mut state, START, Command::CreateAgentToken(agent_token("s", "n1", wrong)));
        assert!(matches!(refused, Outcome::Rejected(Rejection::Invalid { .. })), "{refused:?}");
    }

    for number in 0..AGENT_TOKENS_MAX {
        create_token(&mut state, &format!("used {number}"), "n1");
        join(&mut state, &format!("used {number}"), "n1", &format!("key {number}")).unwrap();
    }
    for number in 0..AGENT_TOKENS_MAX {
        create_token(&mut state, &format!("unused {number}"), "n1");
    }

    let token = Command::CreateAgentToken(agent_token("one more", "n1", START.plus(HOUR)));
    let refused = propose(&mut state, START, token).into_result().unwrap_err();
    assert!(matches!(refused, Rejection::LimitReached { .. }), "{refused}");
    let tokens =
        |state: &State| state.to_records().filter(|record| matches!(record, StateRecord::AgentToken(_))).count();
    assert_eq!(tokens(&state), 2 * AGENT_TOKENS_MAX);

    let records: Vec<StateRecord> = state.to_records().collect();
    let restored = State::from_records(records.clone()).unwrap();
    assert_eq!(restored.to_records().collect::<Vec<_>>(), records);
    assert_eq!(
        restored.cluster().agent_by_key(&state.cluster().agent(&name("n1")).unwrap().public_key),
        state.cluster().agent(&name("n1"))
    );

    propose(&mut state, START.plus(HOUR * 2), Command::SetHalt { halted: false }).into_result().unwrap();
    assert_eq!(tokens(&state), 0, "all tokens have expired");
}

#[test]
fn a_newer_agent_token_can_expire_before_an_older_one() {
    let mut state = issuing();
    let [long, short] = [("long", 3), ("short", 1)].map(|(secret, hours)| {
        let token = agent_token(secret, secret, START.plus(HOUR * hours));
        propose(&mut state, START, Command::CreateAgentToken(token.clone())).into_result().unwrap();
        token.secret
    });

    propose(&mut state, START.plus(HOUR * 2), Command::SetHalt { halted: false }).into_result().unwrap();
    assert!(state.cluster().agent_token(&long).is_some() && state.cluster().agent_token(&short).is_none());
}

#[test]
fn a_proven_node_belongs_only_to_the_key_that_used_the_logins_token() {
    let mut state = issuing();
    raise(&mut state);
    let method = Box::new(crate::logins::method(None));
    let proven = Arc::new(ProvenNode { method: method.name.clone(), account: "a/b".into(), node: "worker".into() });
    let log_in = |state: &mut State, secret: &str| {
        let token = agent_token(secret, "n1", START.plus(HOUR));
        propose(state, START, Command::CreateAgentTokenForNode(token, proven.clone())).into_result()
    };
    let count =
        |state: &State| state.to_records().filter(|record| matches!(record, StateRecord::ProvenNode(..))).count();

    assert!(log_in(&mut state, "no method").is_err());
    assert_eq!(propose(&mut state, START, Command::PutAuthMethod { expected: Revision(0), method }), Outcome::Done);

    log_in(&mut state, "first").unwrap();
    join(&mut state, "first", "n1", "key").unwrap();
    log_in(&mut state, "first").unwrap();
    assert_eq!((state.cluster().proven_node(&digest("key")), count(&state)), (Some(&proven), 1));

    create_token(&mut state, "from an operator", "n1");
    join(&mut state, "from an operator", "n1", "key").unwrap();
    assert_eq!(count(&state), 0);

    log_in(&mut state, "deleted").unwrap();
    assert_eq!(propose(&mut state, START, Command::DeleteUnusedToken { secret: digest("deleted") }), Outcome::Done);
    log_in(&mut state, "removed").unwrap();
    join(&mut state, "removed", "n1", "second key").unwrap();
    let expected = state.cluster().agent(&name("n1")).unwrap().modified;
    assert_eq!(propose(&mut state, START, Command::RemoveAgent { node: name("n1"), expected }), Outcome::Done);
    assert_eq!(count(&state), 0);

    log_in(&mut state, "last").unwrap();
    join(&mut state, "last", "n1", "third key").unwrap();
    assert_eq!(propose(&mut state, START, Command::DeleteAuthMethod { name: name("platform") }), Outcome::Done);
    assert_eq!(count(&state), 0);
}
