//! Auth methods, binding rules, and how long the tokens of logins live.

use std::time::Duration;

use carrack_authority::{
    Command, Outcome, State,
    access::{
        acl::{ServiceIdentity, Token},
        login::{AuthMethod, BindKind, BindingRule, SIGN_IN_DESCRIPTION_PREFIX},
    },
    federation::{Change, Cursor, Datacenter, ReplicationUpdate, Table},
    id::{FeatureLevel, Revision},
    issuance::{Grant, Issuance},
    state::StateRecord,
};
use uuid::Uuid;

use crate::{
    federation::{SECONDARY, admit_dc2, follow_all, primary_as_seen, secondary},
    world::*,
};

const RULE: Uuid = Uuid::from_u128(0x7);

pub(crate) fn method(max_token_ttl: Option<Duration>) -> AuthMethod {
    AuthMethod {
        name: name("platform"),
        kind: "jwt".into(),
        display_name: String::new(),
        description: String::new(),
        max_token_ttl,
        is_global: false,
        namespace_rules: Vec::new(),
        config: "{}".into(),
        created: Revision(0),
        modified: Revision(0),
    }
}

/// Returns a state with an auth method and a binding rule, and a login token that expires after half a leaf TTL.
fn logged_in(max_token_ttl: Option<Duration>) -> (State, Token) {
    let mut state = issuing();
    raise(&mut state);

    let rule = BindingRule {
        id: RULE,
        description: String::new(),
        method: name("platform"),
        selector: String::new(),
        kind: BindKind::Service,
        name: "service-1".into(),
        created: Revision(0),
        modified: Revision(0),
    };
    let leaf_ttl = state.roots().ca_config().config.leaf_ttl;
    let login = Token {
        service_identities: vec![ServiceIdentity { service: name("service-1"), datacenters: Vec::new() }],
        auth_method: Some(name("platform")),
        is_local: true,
        expires_at: Some(START.plus(leaf_ttl / 2)),
        ..token(5)
    };

    for command in [
        Command::PutAuthMethod { expected: Revision(0), method: Box::new(method(max_token_ttl)) },
        Command::PutBindingRule { expected: Revision(0), rule: Box::new(rule) },
        Command::PutToken { expected: Revision(0), token: login.clone() },
    ] {
        assert_eq!(propose(&mut state, START, command), Outcome::Done);
    }
    (state, login)
}

fn token_and_leaf_ttl_after_issuance(max_token_ttl: Option<Duration>) -> (Duration, Duration) {
    let (mut state, login) = logged_in(max_token_ttl);
    let grant = Grant::Token(login.accessor).into();
    let leaf = Command::RecordIssuance(Issuance { grant, ..issuance(1, "service-1", START) });
    assert!(matches!(propose(&mut state, START, leaf), Outcome::Recorded { .. }));

    let expires_at = state.access().acl().token(login.accessor, START).unwrap().expires_at.unwrap();
    (expires_at.since(START), state.roots().ca_config().config.leaf_ttl)
}

#[test]
fn issuance_extends_a_login_token_unless_the_method_has_a_max_token_ttl() {
    let (token_ttl, leaf_ttl) = token_and_leaf_ttl_after_issuance(None);
    assert_eq!(token_ttl, leaf_ttl);

    let (token_ttl, leaf_ttl) = token_and_leaf_ttl_after_issuance(Some(HOUR));
    assert_eq!(token_ttl, leaf_ttl / 2);
}

#[test]
fn a_workload_method_with_the_same_name_does_not_extend_the_token_of_a_person() {
    let (mut state, workload) = logged_in(None);
    let Token { accessor, secret, .. } = token(6);
    let person = Token { accessor, secret, description: SIGN_IN_DESCRIPTION_PREFIX.into(), ..workload };
    let sign_in = Command::PutToken { expected: Revision(0), token: person.clone() };
    assert_eq!(propose(&mut state, START, sign_in), Outcome::Done);

    let grant = Grant::Token(accessor).into();
    let leaf = Command::RecordIssuance(Issuance { grant, ..issuance(1, "service-1", START) });
    assert!(matches!(propose(&mut state, START, leaf), Outcome::Recorded { .. }));

    assert_eq!(state.access().acl().token(accessor, START).unwrap().expires_at, person.expires_at);
}

#[test]
fn deleting_an_auth_method_deletes_its_rules_and_login_tokens() {
    let (mut state, login) = logged_in(None);
    let records: Vec<StateRecord> = state.to_records().collect();
    let restored = State::from_records(records).unwrap();
    assert!(
        restored.access().logins().method(&name("platform")).is_some()
            && restored.access().logins().rule(&RULE).is_some()
    );
    assert_eq!(restored.access().acl().login_token_count(&name("platform")), 1);

    assert_eq!(propose(&mut state, START, Command::DeleteAuthMethod { name: name("platform") }), Outcome::Done);
    assert!(state.access().acl().token(login.accessor, START).is_none());
    assert_eq!(
        (state.access().logins().rules().count(), state.access().acl().login_token_count(&name("platform"))),
        (0, 0)
    );

    let late = Command::PutToken { expected: Revision(0), token: login };
    let refused = propose(&mut state, START, late).into_result().unwrap_err().to_string();
    assert!(refused.contains("auth method `platform`"), "{refused}");
}

#[test]
fn deleting_an_auth_method_after_a_clock_jump_also_deletes_seemingly_expired_tokens() {
    let (mut state, login) = logged_in(None);
    let ahead = START.plus(DAY * 400);
    assert_eq!(propose(&mut state, ahead, Command::SetHalt { halted: false }), Outcome::Done);
    assert!(state.access().acl().token(login.accessor, START).is_some(), "a clock jump deletes nothing");

    assert_eq!(propose(&mut state, ahead, Command::DeleteAuthMethod { name: name("platform") }), Outcome::Done);
    assert!(state.access().acl().token(login.accessor, START).is_none());
}

#[test]
fn login_token_must_expire_and_match_the_locality_of_its_method() {
    let (mut state, login) = logged_in(None);
    for wrong in [Token { expires_at: None, ..login.clone() }, Token { is_local: false, ..login.clone() }] {
        let other = token(6);
        let wrong = Token { accessor: other.accessor, secret: other.secret, ..wrong };
        let command = Command::PutToken { expected: Revision(0), token: wrong };
        assert!(propose(&mut state, START, command).into_result().is_err());
    }
}

#[test]
fn deleting_a_secondarys_auth_method_keeps_tokens_of_the_primarys_method_of_the_same_name() {
    let mut primary = issuing();
    let mut secondary = secondary();
    raise(&mut primary);
    raise(&mut secondary);

    let global = AuthMethod { is_global: true, ..method(None) };
    let expires_at = Some(START.plus(HOUR));
    let login = Token { auth_method: Some(name("platform")), expires_at, ..token(5) };
    for command in [
        Command::PutAuthMethod { expected: Revision(0), method: Box::new(global) },
        Command::PutToken { expected: Revision(0), token: login.clone() },
    ] {
        assert_eq!(propose(&mut primary, START, command), Outcome::Done);
    }
    follow_all(&primary, &mut secondary);

    let own = Command::PutAuthMethod { expected: Revision(0), method: Box::new(method(None)) };
    assert_eq!(propose(&mut secondary, START, own), Outcome::Done);
    let delete = Command::DeleteAuthMethod { name: name("platform") };
    assert_eq!(propose(&mut secondary, START, delete), Outcome::Done);

    assert!(secondary.access().logins().method(&name("platform")).is_none());
    assert!(secondary.access().acl().token(login.accessor, START).is_some());
}

#[test]
fn a_token_without_recorded_attributes_is_listed_unless_an_agent_can_log_in_again() {
    for kind in ["jwt", "unix"] {
        let (state, login) = logged_in(None);
        let with_kind = |record| match record {
            StateRecord::AuthMethod(stored) => {
                StateRecord::AuthMethod(AuthMethod { kind: kind.into(), ..AuthMethod::clone(&stored) }.into())
            }
            other => other,
        };
        let mut state = State::from_records(state.to_records().map(with_kind)).unwrap();

        assert_eq!(propose(&mut state, START, Command::DeleteBindingRule { id: RULE }), Outcome::Done);

        let is_retained = kind == "jwt";
        assert_eq!(state.access().acl().token(login.accessor, START).is_some(), is_retained, "{kind}");
        assert_eq!(
            state.access().unchecked_logins(state.cluster(), &name("platform")).len(),
            usize::from(is_retained),
            "{kind}"
        );
    }
}

/// Returns a former primary that has reattached to `dc2`, and a token that its global auth method created before that.
fn reattached_with_global_login(level: FeatureLevel) -> (State, Token) {
    let mut state = issuing();
    raise_to(&mut state, level);
    admit_dc2(&mut state);

    let global = AuthMethod { is_global: true, ..method(None) };
    let login = Token {
        service_identities: vec![ServiceIdentity { service: name("service-1"), datacenters: Vec::new() }],
        auth_method: Some(name("platform")),
        expires_at: Some(START.plus(HOUR)),
        ..token(5)
    };
    let promoted = Datacenter { name: name("dc2"), cluster: SECONDARY, ..primary_as_seen() };

    for command in [
        Command::PutAuthMethod { expected: Revision(0), method: Box::new(global) },
        Command::PutToken { expected: Revision(0), token: login.clone() },
        Command::Supersede { datacenter: name("dc2"), cluster: SECONDARY },
        Command::Reattach { primary: Box::new(promoted), is_successor: true },
    ] {
        assert_eq!(propose(&mut state, START, command), Outcome::Done);
    }
    (state, login)
}

#[test]
fn a_former_primary_stops_extending_global_login_tokens_at_level_5() {
    for (level, is_extended) in [(FeatureLevel(4), true), (FeatureLevel(5), false)] {
        let (mut state, login) = reattached_with_global_login(level);

        let grant = Grant::Token(login.accessor).into();
        let leaf = Command::RecordIssuance(Issuance { grant, ..issuance(1, "service-1", START) });
        assert!(matches!(propose(&mut state, START, leaf), Outcome::Recorded { .. }));

        let expires_at = state.access().acl().token(login.accessor, START).unwrap().expires_at;
        assert_eq!(expires_at > login.expires_at, is_extended, "level {level}");
    }
}

#[test]
fn a_former_primary_deletes_a_global_auth_method_only_once_its_tokens_are_gone() {
    let (mut state, login) = reattached_with_global_login(FeatureLevel(5));
    let delete = Command::DeleteAuthMethod { name: name("platform") };

    let refusal = propose(&mut state, START, delete.clone()).into_result().unwrap_err().to_string();
    assert!(refusal.contains(&login.accessor.to_string()) && refusal.contains("dc2"), "{refusal}");
    assert!(state.access().logins().method(&name("platform")).is_some());

    // The new primary deletes that token, and creates another with its own method of the same name.
    let later_login = Token { auth_method: login.auth_method, expires_at: login.expires_at, ..token(6) };
    let update = ReplicationUpdate {
        primary: SECONDARY,
        table: Table::Tokens,
        from: Cursor::default(),
        to: Cursor::default(),
        change: Change::Tokens { page: None, put: vec![later_login.clone()], deleted: vec![login.accessor] },
        is_all: true,
    };
    assert_eq!(propose(&mut state, START, Command::ReplicateFromPrimary(Box::new(update))), Outcome::Done);

    assert_eq!(propose(&mut state, START, delete), Outcome::Done);
    assert!(state.access().logins().method(&name("platform")).is_none());
    assert!(state.access().acl().token(later_login.accessor, START).is_some());
}

#[test]
fn a_release_deletes_only_login_tokens() {
    let (mut state, login) = logged_in(None);
    let logins = vec![login.accessor, accessor(1), accessor(99)];

    assert_eq!(propose(&mut state, START, Command::Release { logins, leaves: Vec::new() }), Outcome::Done);
    assert!(state.access().acl().token(login.accessor, START).is_none());
    assert!(state.access().acl().token(accessor(1), START).is_some());
}
