//! Destinations are case-insensitive, as in Consul. All spellings share decisions and watchers. The leader merges
//! them into one, and deny wins a conflict.

use carrack_authority::{
    Command, State,
    access::intention::{Action, DefaultPolicy, Effect, Intention, Source, decide, permission::JwtRequirement},
    id::Revision,
    plan::merge_intentions::{DestinationMerge, plan},
};

use crate::{intentions::match_revision, world::*};

fn put(state: &mut State, intention: Intention) {
    propose(state, START, put_intention(0, intention)).into_result().unwrap();
}

fn is_allowed(state: &State, source: &str, destination: &str) -> bool {
    let source = name(source);
    let destination = name(destination);
    let rows: Vec<_> = state.access().intentions().matching(&Source::from(&source), &destination).collect();
    let default = DefaultPolicy::Acl(Action::Deny);
    decide(rows.iter().map(|row| &***row), &Source::from(&source), &destination, None, default).is_allowed
}

/// Plans and applies one merge, as the leader does.
fn merge(state: &mut State) -> Option<DestinationMerge> {
    let merge = plan(state)?;

    for (Revision(expected), intention) in merge.put.clone() {
        propose(state, START, put_intention(expected, intention)).into_result().unwrap();
    }
    for (expected, destination) in merge.others.clone() {
        let command = Command::DeleteServiceIntentions { expected: Some(expected), destination };
        propose(state, START, command).into_result().unwrap();
    }

    Some(merge)
}

#[test]
fn destinations_are_case_insensitive_but_sources_are_not() {
    let mut state = issuing();
    put(&mut state, intention("*", "Pay", Action::Deny));
    put(&mut state, intention("*", "*", Action::Allow));
    for destination in ["pay", "Pay", "PAY"] {
        assert!(!is_allowed(&state, "web", destination), "{destination}");
    }

    put(&mut state, intention("Web", "db", Action::Deny));
    assert!(is_allowed(&state, "web", "DB") && !is_allowed(&state, "Web", "DB"));
}

#[test]
fn change_notifies_watchers_of_every_spelling() {
    let mut state = issuing();
    put(&mut state, intention("web", "pay", Action::Allow));
    put(&mut state, intention("web", "Pay", Action::Deny));
    assert_eq!(match_revision(&state, "pay"), Revision(state.index()));

    let restored = State::from_records(state.to_records()).unwrap();
    assert_eq!(match_revision(&restored, "PAY"), Revision(state.index()));

    let destination = party("Pay");
    let source = party("web");
    propose(&mut state, START, Command::DeleteIntention { destination, source }).into_result().unwrap();
    assert_eq!(match_revision(&state, "pay"), Revision(state.index()));
}

#[test]
fn merging_spellings_of_a_destination_preserves_denials() {
    let mut state = issuing();
    for (source, destination, action) in [
        ("web", "db", Action::Allow),
        ("api", "db", Action::Deny),
        ("web", "DB", Action::Deny),
        ("api", "DB", Action::Allow),
        ("job", "DB", Action::Allow),
        ("job", "Db", Action::Allow),
        ("web", "other", Action::Allow),
    ] {
        put(&mut state, intention(source, destination, action));
    }
    let permissions = Effect::Permissions(vec![permission(Action::Allow, "/")]);
    put(&mut state, Intention { effect: permissions.clone(), ..intention("l7", "db", Action::Allow) });
    put(&mut state, intention("l7", "DB", Action::Allow));

    let decisions = |state: &State| ["web", "api", "job", "l7", "x"].map(|source| is_allowed(state, source, "db"));
    let before = decisions(&state);
    assert_eq!(before, [false, false, true, false, false]);

    let merged = merge(&mut state).unwrap();

    assert_eq!((merged.name, merged.others.len()), (party("db"), 2), "the oldest name stays");
    assert_eq!(merged.contradictions, [party("api"), party("l7"), party("web")]);
    assert_eq!((plan(&state), decisions(&state)), (None, before));
    assert_eq!(
        state.access().intentions().for_config_entry(&party("DB")).len(),
        state.access().intentions().for_destination(&party("db")).count()
    );
    let l7_row = state.access().intentions().between(&party("db"), &party("l7")).unwrap();
    assert_eq!(l7_row.effect, permissions, "permissions are stricter than `allow`");
}

#[test]
fn row_with_a_different_jwt_requirement_is_merged_as_deny() {
    let mut state = issuing();
    put(&mut state, intention("web", "db", Action::Allow));
    let jwt = Some(JwtRequirement { providers: Vec::new() });
    put(&mut state, Intention { jwt, ..intention("api", "DB", Action::Allow) });

    merge(&mut state).unwrap();

    assert!(is_allowed(&state, "web", "db") && !is_allowed(&state, "api", "db"));
    assert_eq!(
        state.access().intentions().between(&party("db"), &party("api")).unwrap().effect,
        Effect::Action(Action::Deny)
    );
}
