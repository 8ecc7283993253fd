//! Isolation and deletion of namespaces, tested with two teams that each have a service named `web`.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command, Outcome, State,
    access::{
        acl::{
            Namespace, Policy, PolicyId, Role, ServiceIdentity, Token,
            namespace::{Deletion, record_name},
            parse_namespaced_rules,
        },
        intention::{Action, Source},
        login::{BindKind, BindingRule},
        traffic::TrafficObservation,
    },
    id::{FeatureLevel, Revision},
    spiffe::Name,
    state::StateRecord,
};

use crate::{
    federation::{admit_dc2, expect_equal, follow_all, secondary},
    world::*,
};

pub(crate) fn put(state: &mut State, role: &Role) -> Outcome {
    let expected = state.access().acl().role(role.id).map_or(Revision(0), |found| found.modified);
    propose(state, START, Command::PutRole { expected, role: Box::new(role.clone()) })
}

pub(crate) fn namespace(number: u128, name: &str) -> Role {
    let of_namespace = Some(Namespace::default());
    Role { name: record_name(name), service_identities: Vec::new(), of_namespace, ..role(number) }
}

fn service(text: &str) -> Name {
    Name::parse_service("service", text).unwrap()
}

fn service_token(number: u128, identity: &str) -> Token {
    let service_identities = vec![ServiceIdentity { service: service(identity), datacenters: Vec::new() }];
    Token { service_identities, ..token(number) }
}

fn write(state: &mut State, token: &Token) -> Outcome {
    propose(state, START, Command::PutToken { expected: Revision(0), token: token.clone() })
}

fn policy_of(number: u128, namespace: &str, name: &str, source: &str) -> Policy {
    let namespace = Name::parse_namespace(namespace).unwrap();
    let rules = parse_namespaced_rules(&namespace, source).unwrap().rules.into();
    Policy {
        name: carrack_authority::access::acl::namespace::join(&namespace, name),
        source: source.into(),
        rules,
        ..policy(number)
    }
}

fn refusal(outcome: Outcome) -> String {
    outcome.into_result().unwrap_err().to_string()
}

/// Returns a state with the namespaces `team-a` and `team-b`, and a token for the service `team-a/web`.
pub(crate) fn with_teams() -> (State, Token) {
    let mut state = issuing();
    raise(&mut state);
    for (number, name) in [(11, "team-a"), (12, "team-b")] {
        assert_eq!(put(&mut state, &namespace(number, name)), Outcome::Done);
    }

    let token = Token { roles: vec![role_id(11)], ..service_token(5, "team-a/web") };
    assert_eq!(write(&mut state, &token), Outcome::Done);
    (state, token)
}

#[test]
fn service_identity_applies_only_in_the_tokens_namespace() {
    let (state, token) = with_teams();
    let authz = state.authorizer(&token);

    assert!(authz.service_write(&service("team-a/web")));
    assert!(!authz.service_write(&service("web")) && !authz.service_write(&service("team-b/web")));
    assert_eq!(state.access().namespace_of(&token).as_str(), "team-a");
    assert_eq!(state.access().namespace_of(&management_token()).as_str(), "default");
}

#[test]
fn token_cannot_link_to_or_move_into_another_namespace() {
    let (mut state, _) = with_teams();
    let readers = policy_of(21, "team-b", "readers", "service_prefix \"\" { policy = \"read\" }");
    let command = Command::PutPolicy { expected: Revision(0), policy: readers };
    assert_eq!(propose(&mut state, START, command), Outcome::Done);

    let in_team_a = |token: Token| Token { roles: vec![role_id(11)], ..token };
    for (token, reason) in [
        (in_team_a(service_token(6, "team-b/web")), "in namespace `team-a` cannot link"),
        (in_team_a(service_token(6, "web")), "in namespace `team-a` cannot link"),
        (service_token(6, "team-a/web"), "in namespace `default` cannot link"),
        (in_team_a(Token { policies: vec![policy_id(21)], ..token(6) }), "in namespace `team-a` cannot link"),
        (
            in_team_a(Token { policies: vec![PolicyId::GLOBAL_MANAGEMENT], ..token(6) }),
            "in namespace `team-a` cannot link",
        ),
        (Token { roles: vec![role_id(11), role_id(12)], ..token(6) }, "in two namespaces"),
    ] {
        let refused = refusal(write(&mut state, &token));
        assert!(refused.contains(reason), "{refused}");
    }

    let moved = Token { roles: vec![role_id(12)], service_identities: Vec::new(), ..token(5) };
    let expected = state.access().acl().token(moved.accessor, START).unwrap().modified;
    let refused = refusal(propose(&mut state, START, Command::PutToken { expected, token: moved }));
    assert!(refused.contains("Namespace cannot be changed"), "{refused}");
}

#[test]
fn namespaced_policy_cannot_grant_access_outside_its_namespace() {
    let (mut state, _) = with_teams();
    let outside = policy_of(21, "team-b", "readers", "service_prefix \"\" { policy = \"read\" }").rules;
    let policy = Policy { rules: outside, ..policy_of(21, "team-a", "readers", "") };
    let refused = refusal(propose(&mut state, START, Command::PutPolicy { expected: Revision(0), policy }));
    assert!(refused.contains("grants access outside its namespace"), "{refused}");

    let policy = policy_of(22, "team-c", "readers", "");
    let refused = refusal(propose(&mut state, START, Command::PutPolicy { expected: Revision(0), policy }));
    assert_eq!(refused, "namespace `team-c` not found");
}

#[test]
fn namespace_default_policies_are_a_fallback_and_cannot_include_global_management() {
    let (mut state, token) = with_teams();
    let source = "namespace \"team-a\" { service_prefix \"\" { policy = \"write\" } }";
    let all = policy_of(21, "default", "all-of-a", source);
    assert_eq!(propose(&mut state, START, Command::PutPolicy { expected: Revision(0), policy: all }), Outcome::Done);
    let with_defaults = |policies| Role { policies, ..namespace(11, "team-a") };
    assert_eq!(put(&mut state, &with_defaults(vec![policy_id(21)])), Outcome::Done);

    let authz = state.authorizer(&token);
    // The service identity includes a read rule for every service, which takes precedence over the default.
    assert!(authz.service_write(&service("team-a/web")) && !authz.service_write(&service("team-a/api")));

    let without_identity = Token { service_identities: Vec::new(), ..token };
    assert!(state.authorizer(&without_identity).service_write(&service("team-a/api")));

    let refused = refusal(put(&mut state, &with_defaults(vec![PolicyId::GLOBAL_MANAGEMENT])));
    assert!(refused.contains("full access to the datacenter"), "{refused}");
}

#[test]
fn intentions_match_only_their_own_namespaces() {
    let (mut state, _) = with_teams();
    for (source, destination) in [("team-a/*", "team-a/web"), ("*/*", "team-b/web"), ("web", "team-b/*")] {
        let intention = Box::new(intention(source, destination, Action::Allow));
        let command = Command::PutIntention { expected: Revision(0), intention };
        assert_eq!(propose(&mut state, START, command), Outcome::Done, "{source} => {destination}");
    }

    let matching = |source: &str, destination: &str| {
        let found = state.access().intentions().matching(&Source::from(&service(source)), &service(destination));
        found.map(|row| (row.precedence(), row.to_string())).collect::<Vec<_>>()
    };
    assert_eq!(
        matching("team-a/api", "team-a/web"),
        [(8, "team-a/* => team-a/web (Precedence: 8, Action: ALLOW)".into())]
    );
    assert_eq!(matching("team-b/api", "team-a/web"), []);
    assert_eq!(matching("team-a/api", "web"), []);
    let precedences: Vec<u8> = matching("web", "team-b/web").into_iter().map(|(precedence, _)| precedence).collect();
    assert_eq!(precedences, [7, 6]);

    let unknown = Box::new(intention("web", "team-c/web", Action::Allow));
    let refused =
        refusal(propose(&mut state, START, Command::PutIntention { expected: Revision(0), intention: unknown }));
    assert_eq!(refused, "namespace `team-c` not found");
}

pub(crate) fn deleted(state: &State, name: &str) -> Role {
    let mut role = Role::clone(state.access().namespace(name).unwrap());
    let of_namespace = role.of_namespace.as_mut().unwrap();
    of_namespace.deletion = Some(Deletion::default());
    role
}

#[test]
fn deleting_a_namespace_removes_its_contents_and_reserves_its_name_for_one_leaf_ttl() {
    let (mut state, token) = with_teams();
    let policy = policy_of(21, "team-a", "readers", "service_prefix \"\" { policy = \"read\" }");
    assert_eq!(propose(&mut state, START, Command::PutPolicy { expected: Revision(0), policy }), Outcome::Done);
    let unrelated = Box::new(intention("web", "team-b/web", Action::Allow));
    let from_team_a = Box::new(intention("team-a/web", "team-b/web", Action::Allow));
    for intention in [unrelated, from_team_a] {
        let command = Command::PutIntention { expected: Revision(0), intention };
        assert_eq!(propose(&mut state, START, command), Outcome::Done);
    }

    let record = Arc::clone(state.access().namespace("team-a").unwrap());
    let content = state.access().count_namespace_contents(&record);
    assert_eq!(content, [("tokens", 1), ("policies", 1), ("roles", 0), ("intentions", 1)]);

    let role = deleted(&state, "team-a");
    assert_eq!(put(&mut state, &role), Outcome::Done);
    assert!(
        state.access().acl().token(token.accessor, START).is_none()
            && state.access().acl().policy(policy_id(21)).is_none()
    );
    assert_eq!((state.access().intentions().count(), state.access().has_namespace("team-a")), (1, false));
    assert_eq!(state.access().deleted_namespaces().collect::<Vec<_>>(), ["team-a"]);

    let refused = refusal(write(&mut state, &Token { roles: vec![role_id(11)], ..self::token(7) }));
    assert!(refused.contains("the namespace has been deleted"), "{refused}");
    let again = refusal(put(&mut state, &namespace(11, "team-a")));
    assert!(again.contains("its name cannot be reused yet"), "{again}");

    let release = Command::DeleteRole { role: role_id(11) };
    assert!(refusal(propose(&mut state, START, release.clone())).contains("may still be in use"));

    let free_at = role_free_at(&state);
    assert_eq!(free_at.since(START), state.roots().ca_config().config.leaf_ttl);
    assert_eq!(propose(&mut state, free_at.plus(Duration::from_secs(1)), release), Outcome::Done);
    assert!(state.access().namespace("team-a").is_none());
}

pub(crate) fn role_free_at(state: &State) -> carrack_authority::time::Timestamp {
    let record = state.access().namespace("team-a").unwrap();
    record.of_namespace.as_ref().unwrap().deletion.as_ref().unwrap().free_at.unwrap()
}

#[test]
fn secondaries_replicate_namespaces_and_must_confirm_a_deletion() {
    let (mut primary, token) = with_teams();
    let mut secondary = secondary();
    raise(&mut secondary);
    admit_dc2(&mut primary);
    follow_all(&primary, &mut secondary);
    expect_equal(&primary, &secondary);
    assert!(secondary.authorizer(&token).service_write(&service("team-a/web")));

    let local = Token { is_local: true, ..Token { roles: vec![role_id(11)], ..service_token(8, "team-a/api") } };
    assert_eq!(write(&mut secondary, &local), Outcome::Done);

    let role = deleted(&primary, "team-a");
    assert_eq!(put(&mut primary, &role), Outcome::Done);
    let deletion_of = |state: &State| {
        let record = state.access().namespace("team-a").unwrap();
        record.of_namespace.as_ref().unwrap().deletion.clone().unwrap()
    };
    assert_eq!((deletion_of(&primary).unconfirmed.len(), deletion_of(&primary).free_at), (1, None));

    follow_all(&primary, &mut secondary);
    assert!(secondary.access().acl().token(local.accessor, START).is_none(), "local tokens are deleted too");
    assert!(!secondary.access().has_namespace("team-a") && secondary.access().has_namespace("team-b"));

    let mut confirmed = Role::clone(primary.access().namespace("team-a").unwrap());
    confirmed.of_namespace.as_mut().unwrap().deletion.as_mut().unwrap().unconfirmed.clear();
    assert_eq!(put(&mut primary, &confirmed), Outcome::Done);
    assert!(deletion_of(&primary).free_at.is_some());
}

/// Adds a binding rule and an observed connection for a service of each team.
fn refer_to_teams(state: &mut State) {
    let method = Box::new(crate::logins::method(None));
    assert_eq!(propose(state, START, Command::PutAuthMethod { expected: Revision(0), method }), Outcome::Done);

    for (number, name) in [(1, "team-a/web"), (2, "team-b/web")] {
        let rule = Box::new(BindingRule {
            id: uuid::Uuid::from_u128(number),
            description: String::new(),
            method: crate::logins::method(None).name,
            selector: String::new(),
            kind: BindKind::Service,
            name: name.into(),
            created: Revision(0),
            modified: Revision(0),
        });
        assert_eq!(propose(state, START, Command::PutBindingRule { expected: Revision(0), rule }), Outcome::Done);
        note_connection(state, name);
    }
}

fn note_connection(state: &mut State, destination: &str) {
    let observation =
        TrafficObservation { destination: service(destination), ..crate::traffic::seen("api", "web", 1, 0) };
    assert_eq!(propose(state, START, Command::NoteFlows(vec![observation])), Outcome::Done);
}

/// The bind names of all rules, then the destinations of all observed connections.
fn references(state: &State) -> Vec<String> {
    let rules = state.access().logins().rules().map(|rule| rule.name.clone());
    rules.chain(state.access().flows().all().map(|flow| flow.observation.destination.to_string())).collect()
}

#[test]
fn every_datacenter_drops_its_binding_rules_and_traffic_of_a_deleted_namespace() {
    let (mut primary, _) = with_teams();
    let mut secondary = secondary();
    raise(&mut secondary);
    follow_all(&primary, &mut secondary);
    refer_to_teams(&mut primary);
    refer_to_teams(&mut secondary);

    let role = deleted(&primary, "team-a");
    assert_eq!(put(&mut primary, &role), Outcome::Done);
    follow_all(&primary, &mut secondary);

    assert_eq!([references(&primary), references(&secondary)], [["team-b/web"; 2]; 2]);

    // Traffic that is reported after the deletion does not carry over to the next namespace of that name.
    note_connection(&mut primary, "team-a/web");
    let later = role_free_at(&primary).plus(Duration::from_secs(1));
    assert_eq!(propose(&mut primary, later, Command::DeleteRole { role: role_id(11) }), Outcome::Done);
    let create = Command::PutRole { expected: Revision(0), role: Box::new(namespace(13, "team-a")) };
    assert_eq!(propose(&mut primary, later, create), Outcome::Done);
    assert_eq!(references(&primary), ["team-b/web"; 2]);
}

#[test]
fn namespaces_whose_default_policy_is_gone_can_be_deleted_and_are_freed_in_one_round() {
    let (mut state, _) = with_teams();
    let policy = policy_of(21, "default", "readers", "");
    assert_eq!(propose(&mut state, START, Command::PutPolicy { expected: Revision(0), policy }), Outcome::Done);
    assert_eq!(put(&mut state, &Role { policies: vec![policy_id(21)], ..namespace(11, "team-a") }), Outcome::Done);
    assert_eq!(propose(&mut state, START, Command::DeletePolicy { policy: policy_id(21) }), Outcome::Done);

    for name in ["team-a", "team-b"] {
        let role = deleted(&state, name);
        assert_eq!(put(&mut state, &role), Outcome::Done);
    }

    let (commands, _) = carrack_authority::plan::namespaces::plan(&state, role_free_at(&state));
    assert_eq!(commands.iter().map(|(name, _)| *name).collect::<Vec<_>>(), ["team-a", "team-b"]);
}

#[test]
fn a_deletion_keeps_the_traffic_of_a_partners_namespace_with_the_same_name() {
    let mut state = issuing();
    raise(&mut state);
    assert_eq!(put(&mut state, &namespace(11, "team-a")), Outcome::Done);
    let observations = ["example.org", "partner.test"].map(|trust_domain| TrafficObservation {
        source: format!("spiffe://{trust_domain}/ns/team-a/dc/dc1/svc/api").parse().unwrap(),
        ..crate::traffic::seen("api", "web", 1, 0)
    });
    assert_eq!(propose(&mut state, START, Command::NoteFlows(observations.into())), Outcome::Done);

    let role = deleted(&state, "team-a");
    assert_eq!(put(&mut state, &role), Outcome::Done);

    let remaining: Vec<&str> =
        state.access().flows().all().map(|flow| flow.observation.source.trust_domain.as_str()).collect();
    assert_eq!(remaining, ["partner.test"]);
}

#[test]
fn at_feature_level_2_a_deletion_keeps_binding_rules_and_traffic() {
    let mut state = issuing();
    raise_to(&mut state, FeatureLevel(2));
    assert_eq!(put(&mut state, &namespace(11, "team-a")), Outcome::Done);
    refer_to_teams(&mut state);

    let role = deleted(&state, "team-a");
    assert_eq!(put(&mut state, &role), Outcome::Done);

    assert_eq!(references(&state), ["team-a/web", "team-b/web", "team-a/web", "team-b/web"]);
}

#[test]
fn a_snapshot_keeps_namespaces() {
    let (state, token) = with_teams();
    let restored = State::from_records(state.to_records().collect::<Vec<StateRecord>>()).unwrap();
    assert!(restored.access().has_namespace("team-a") && restored.access().namespace_of(&token).as_str() == "team-a");
}
