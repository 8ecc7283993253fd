//! Updates from agents, and the revisions that they move.

use carrack_authority::{
    WatchKey,
    id::{FeatureLevel, Revision},
    state::StateRecord,
};

use super::*;
use crate::scenario::outcome_code;

#[test]
fn the_catalog_needs_feature_level_5() {
    let mut state = issuing();
    raise_to(&mut state, FeatureLevel(4));
    agents::admit(&mut state, "n1");

    let command = Command::UpdateInstances(vec![update(&state, "n1", [put(native("web", 443))])]);
    assert_eq!(outcome_code(&propose(&mut state, START, command)), "level_too_low");
}

#[test]
fn a_report_without_differences_stores_nothing() {
    let mut state = with_web();
    agents::admit(&mut state, "n2");
    let before = state.clone();

    register(&mut state, "n1", [sidecar("web", 443)]);
    register(&mut state, "n2", []);
    assert!(state.to_records().skip(1).eq(before.to_records().skip(1)));
}

#[test]
fn an_update_from_another_revision_or_agent_is_outdated() {
    let mut state = with_web();
    let current = update(&state, "n1", [put(native("db", 5432))]);

    assert_eq!(submit(&mut state, NodeUpdate { based_on: Revision(0), ..current.clone() }), NodeResult::Outdated);
    assert_eq!(submit(&mut state, NodeUpdate { agent_key: digest("x"), ..current.clone() }), NodeResult::Outdated);
    assert_eq!(health_of(&state, "db"), []);

    let outcome = propose(&mut state, START, Command::UpdateInstances(vec![current.clone(), current]));
    let applied = NodeResult::Applied { revision: Revision(state.index()), refused: Vec::new() };
    assert_eq!(outcome, Outcome::InstancesUpdated(vec![applied, NodeResult::Outdated]));
}

#[test]
fn a_refused_change_does_not_affect_the_others() {
    let mut state = with_web();
    let changes = [
        put(native("missing/db", 1)),
        put(native("db", 0)),
        InstanceChange::SetStatuses(sidecar("web", 443).definition.key(), Vec::new()),
        put(native("team-a/web", 443)),
    ];

    assert_eq!(report(&mut state, "n1", changes).len(), 3);
    assert_eq!(health_of(&state, "team-a/web"), [EndpointHealth::Passing]);
    assert_eq!(health_of(&state, "web"), [EndpointHealth::Passing], "each namespace has its own IDs");
}

#[test]
fn a_change_moves_only_the_revisions_of_its_services() {
    let mut state = with_web();
    register(&mut state, "n2", [native("db", 5432)]);
    let just_changed = |state: &State| {
        ["web", "db"].map(|service| state.modified(&WatchKey::for_service(&name(service))).0 == state.index())
    };

    let failure = InstanceChange::SetStatuses(sidecar("web", 443).definition.key(), vec![CheckStatus::Critical]);
    report(&mut state, "n1", [failure]);
    assert_eq!(health_of(&state, "web"), [EndpointHealth::Critical]);
    assert_eq!(just_changed(&state), [true, false]);

    let moved = NodeUpdate { address: [10, 0, 0, 2].into(), ..update(&state, "n2", []) };
    submit(&mut state, moved);
    assert_eq!(state.catalog().endpoints(&name("db"))[0].address.to_string(), "10.0.0.2:5432");
    assert_eq!(just_changed(&state), [false, true]);

    report(&mut state, "n2", [InstanceChange::Remove(native("db", 5432).definition.key())]);
    assert_eq!(state.catalog().node_revision(&name("n2")), Revision(0));
    assert_eq!(just_changed(&state), [false, true]);
}

#[test]
fn deleted_services_leave_no_revisions() {
    let (mut state, _) = with_teams();
    for number in 0..20 {
        register(&mut state, "n1", [native(&format!("job-{number}"), 443)]);
    }

    let revisions =
        state.to_records().filter(|record| matches!(record, StateRecord::Modified(WatchKey::Service(_), _)));
    assert_eq!(revisions.count(), 1);
}

#[test]
fn an_output_is_shortened_and_lasts_until_its_instance_changes() {
    let mut state = with_web();
    let key = sidecar("web", 443).definition.key();
    let set_status = |status| InstanceChange::SetStatuses(key.clone(), vec![status]);

    report(&mut state, "n1", [set_status(CheckStatus::Critical), set_output(sidecar("web", 443), &"€".repeat(100))]);
    assert_eq!(state.catalog().check_output(&name("n1"), &key, "tcp"), Some("€".repeat(85).as_str()));

    report(&mut state, "n1", [set_status(CheckStatus::Warning)]);
    assert_eq!(state.catalog().check_output(&name("n1"), &key, "tcp"), None);
}
