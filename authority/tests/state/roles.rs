//! Permissions that a token gets from its roles, in the primary and in secondary datacenters.

use carrack_authority::{
    Command, Outcome, Rejection, State,
    access::acl::{PolicyId, Role, Token, token::NodeIdentity},
    federation::{Change, Cursor, Table, next_update},
    id::{FeatureLevel, Revision},
    state::StateRecord,
};

use crate::{
    federation::{admit_dc2, expect_equal, follow_all, secondary},
    world::*,
};

fn put(state: &mut State, expected: u64, role: Role) -> Outcome {
    propose(state, START, Command::PutRole { expected: Revision(expected), role: Box::new(role) })
}

fn state_at_latest_level() -> State {
    let mut state = issuing();
    raise(&mut state);
    state
}

/// Returns a state with one role, and token 5, whose only permissions come from that role.
fn with_role() -> (State, Token) {
    let mut state = state_at_latest_level();
    assert_eq!(put(&mut state, 0, role(1)), Outcome::Done);

    let token = Token { service_identities: Vec::new(), roles: vec![role_id(1)], ..token(5) };
    let command = Command::PutToken { expected: Revision(0), token: token.clone() };
    assert_eq!(propose(&mut state, START, command), Outcome::Done);
    (state, token)
}

#[test]
fn token_permissions_track_role_updates_and_deletion() {
    let (mut state, token) = with_role();
    let one = name("service-1");
    let two = name("service-2");
    let permissions = |state: &State| {
        let authorizer = state.authorizer(&token);
        (authorizer.service_write(&one), authorizer.service_write(&two), authorizer.operator_write())
    };
    assert_eq!(permissions(&state), (true, false, false));

    let modified = state.access().acl().role(role_id(1)).unwrap().modified.0;
    let node_identities = vec![NodeIdentity { node: name("n1"), datacenter: name("dc1") }];
    let policies = vec![PolicyId::GLOBAL_MANAGEMENT];
    assert_eq!(put(&mut state, modified, Role { policies, node_identities, ..role(1) }), Outcome::Done);
    assert_eq!(permissions(&state), (true, true, true), "the role's policy must apply");

    assert_eq!(propose(&mut state, START, Command::DeleteRole { role: role_id(1) }), Outcome::Done);
    assert_eq!(permissions(&state), (false, false, false));
}

#[test]
fn role_with_a_duplicate_name_or_id_or_an_unknown_policy_is_rejected() {
    let (mut state, _) = with_role();
    let command = Command::PutPolicy { expected: Revision(0), policy: policy(7) };
    assert_eq!(propose(&mut state, START, command), Outcome::Done);

    let refusal = |state: &mut State, role: Role| put(state, 0, role).into_result().unwrap_err().to_string();
    assert_eq!(refusal(&mut state, Role { name: "role-1".into(), ..role(2) }), "a role named `role-1` already exists");
    let id = carrack_authority::access::acl::RoleId(policy_id(7).0);
    assert!(refusal(&mut state, Role { id, ..role(2) }).starts_with("a policy with the id"));
    assert!(refusal(&mut state, Role { policies: vec![policy_id(9)], ..role(2) }).contains("policy"));

    let taken = carrack_authority::access::acl::Policy { id: PolicyId(role_id(1).0), ..policy(8) };
    let command = Command::PutPolicy { expected: Revision(0), policy: taken };
    assert!(
        propose(&mut state, START, command).into_result().unwrap_err().to_string().starts_with("a role with the id")
    );
}

#[test]
fn roles_require_their_feature_level() {
    let mut state = issuing();
    let refusal = Rejection::LevelTooLow { needs: FeatureLevel(2), level: FeatureLevel(1), older: vec![name("a")] };
    assert_eq!(put(&mut state, 0, role(1)), Outcome::Rejected(refusal));

    raise_to(&mut state, FeatureLevel(2));
    assert_eq!(put(&mut state, 0, role(1)), Outcome::Done);
}

#[test]
fn a_snapshot_keeps_roles() {
    let (state, token) = with_role();

    let records: Vec<StateRecord> = state.to_records().collect();
    let restored = State::from_records(records).unwrap();

    assert!(restored.authorizer(&token).service_write(&name("service-1")));
    assert!(restored.access().acl().role_by_name("role-1").is_some());
}

#[test]
fn roles_replicate() {
    let (mut primary, token) = with_role();
    let mut secondary = secondary();
    raise(&mut secondary);
    admit_dc2(&mut primary);

    follow_all(&primary, &mut secondary);
    expect_equal(&primary, &secondary);
    assert!(secondary.authorizer(&token).service_write(&name("service-1")));

    let whole =
        next_update(&primary, Table::Policies, &Cursor::default()).expect("expected an update with the role").change;
    assert!(matches!(&whole, Change::PoliciesAndRoles { roles, .. } if roles.len() == 1), "{whole:?}");

    assert_eq!(propose(&mut primary, START, Command::DeleteRole { role: role_id(1) }), Outcome::Done);
    follow_all(&primary, &mut secondary);
    expect_equal(&primary, &secondary);
    assert!(!secondary.authorizer(&token).service_write(&name("service-1")));
}
