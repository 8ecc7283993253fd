//! Destinations have no letter case, as with Consul: one name decides for the other, wakes its readers, and both become
//! one with the deny winning.

use carrack_authority::{
    Command, State,
    id::Revision,
    intention::{Action, DefaultPolicy, Effect, Intention, Source, decide, permission::JwtRequirement},
    plan::merge_intentions::{DestinationMerge, plan},
};

use crate::{intentions::match_revision, world::*};

fn put(state: &mut State, intention: Intention) {
    propose(state, START, put_intention(0, intention)).into_result().unwrap();
}

fn is_allowed(state: &State, source: &str, destination: &str) -> bool {
    let (source, destination) = (name(source), name(destination));
    let rows: Vec<_> = state.access().intentions().matching(&Source::from(&source), &destination).collect();
    let default = DefaultPolicy::Acl(Action::Deny);
    decide(rows.iter().map(|row| &***row), &Source::from(&source), &destination, None, default).is_allowed
}

/// Does what the leader does.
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
fn a_deny_holds_whatever_the_letter_case_of_its_destination_and_a_source_has_one() {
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
fn a_change_under_one_name_wakes_who_waits_for_the_other() {
    let mut state = issuing();
    put(&mut state, intention("web", "pay", Action::Allow));
    put(&mut state, intention("web", "Pay", Action::Deny));
    assert_eq!(match_revision(&state, "pay"), Revision(state.index()));
    let restored = State::from_records(state.to_records()).unwrap();
    assert_eq!(match_revision(&restored, "PAY"), Revision(state.index()));
    let (destination, source) = (party("Pay"), party("web"));
    propose(&mut state, START, Command::DeleteIntention { destination, source }).into_result().unwrap();
    assert_eq!(match_revision(&state, "pay"), Revision(state.index()));
}

#[test]
fn names_of_one_destination_are_merged_and_what_is_denied_stays_denied() {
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
    let decided = |state: &State| ["web", "api", "job", "l7", "x"].map(|source| is_allowed(state, source, "db"));
    let before = decided(&state);
    assert_eq!(before, [false, false, true, false, false]);
    let merged = merge(&mut state).unwrap();
    assert_eq!((merged.name, merged.others.len()), (party("db"), 2), "the oldest name stays");
    assert_eq!(merged.contradictions, [party("api"), party("l7"), party("web")]);
    assert_eq!((plan(&state), decided(&state)), (None, before));
    assert_eq!(
        state.access().intentions().for_config_entry(&party("DB")).len(),
        state.access().intentions().for_destination(&party("db")).count()
    );
    let of_requests = state.access().intentions().between(&party("db"), &party("l7")).unwrap();
    assert_eq!(of_requests.effect, permissions, "permissions are stricter than `allow`");
}

#[test]
fn what_asks_for_another_jwt_lets_nobody_in_by_being_merged() {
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
