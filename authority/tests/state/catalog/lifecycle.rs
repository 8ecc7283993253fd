//! What happens to instances when their agent, namespace or datacenter changes.

use carrack_authority::{
    WatchKey, catalog::DISCONNECTED_RETENTION, cluster::agent::AgentToken, id::Revision, state::StateRecord,
};

use super::*;
use crate::{namespaces, restore::restore, rotations::done, switchover::recovered};

fn leave(state: &mut State) {
    let command = state.cluster().retirement_command(state.cluster().agent(&name("n1")).unwrap());
    done(state, command);
}

fn observe(state: &mut State, event: NodeEvent) {
    let command = node_event(state, "n1", event);
    done(state, command);
}

#[test]
fn a_disconnected_node_keeps_its_instances_until_it_expires() {
    let mut state = with_web();
    let revision = state.catalog().node_revision(&name("n1"));

    observe(&mut state, NodeEvent::Disconnected);
    observe(&mut state, NodeEvent::Expired);
    assert_eq!(health_of(&state, "web"), [EndpointHealth::Unconfirmed]);
    assert_eq!(state.catalog().node_revision(&name("n1")), revision);

    let expiry = node_event(&state, "n1", NodeEvent::Expired);
    propose(&mut state, START.plus(DISCONNECTED_RETENTION), expiry);
    assert!(state.catalog().is_empty());
}

#[test]
fn a_delayed_disconnection_does_not_undo_a_reconnection() {
    let mut state = with_web();
    let delayed = node_event(&state, "n1", NodeEvent::Disconnected);

    observe(&mut state, NodeEvent::Disconnected);
    observe(&mut state, NodeEvent::Connected);
    done(&mut state, delayed);
    assert_eq!(health_of(&state, "web"), [EndpointHealth::Passing]);
}

#[test]
fn a_new_agent_takes_over_the_instances_of_one_that_has_left() {
    let mut state = with_web();
    leave(&mut state);
    observe(&mut state, NodeEvent::Connected);
    assert_eq!(health_of(&state, "web"), [EndpointHealth::Unconfirmed]);

    let secret = digest("second token");
    let token =
        AgentToken { secret, node: name("n1"), expires_at: START.plus(HOUR), consumed: None, created: Revision(0) };
    done(&mut state, Command::CreateAgentToken(token));
    done(&mut state, Command::AdmitAgent { secret, node: name("n1"), public_key: digest("second key") });

    report(&mut state, "n1", []);
    assert_eq!(health_of(&state, "web"), [EndpointHealth::Passing]);
}

#[test]
fn an_operator_deletes_instances_even_after_their_agent_has_left() {
    let running = with_web();
    let expected = running.cluster().agent(&name("n1")).unwrap().modified;
    let mut left = running.clone();
    leave(&mut left);

    for mut state in [running, left] {
        done(&mut state, Command::RemoveAgent { node: name("n1"), expected });
        assert!(state.catalog().is_empty());
        assert_eq!(state.catalog().instance_count(), 0);
    }
}

#[test]
fn deleting_a_namespace_deletes_only_its_instances() {
    let mut state = with_web();
    register(&mut state, "n1", [sidecar("team-a/web", 1), native("team-a", 2), native("team-b/web", 3)]);
    register(&mut state, "n2", [native("team-a/db", 1)]);

    let deleted = namespaces::deleted(&state, "team-a");
    assert_eq!(namespaces::put(&mut state, &deleted), Outcome::Done);

    let services: Vec<_> =
        state.catalog().instances().map(|stored| stored.instance.definition.service.as_str()).collect();
    assert_eq!(services, ["team-a", "web-sidecar-proxy", "web", "team-b/web"]);
    assert_eq!(state.catalog().node_revision(&name("n1")).0, state.index());
    assert_eq!(state.catalog().node(&name("n2")), None);
    assert!(report(&mut state, "n2", [put(native("team-a/db", 1))])[0].contains("has been deleted"));
}

#[test]
fn a_recovery_keeps_instances_and_advances_their_revisions() {
    let state = recovered(&with_web());

    assert_eq!(health_of(&state, "web"), [EndpointHealth::Passing]);
    assert_eq!(state.modified(&WatchKey::for_service(&name("web"))).0, state.index());
}

#[test]
fn a_restore_and_the_audit_log_ignore_instances() {
    let backup = with_web();
    let mut state = backup.clone();
    register(&mut state, "n1", [native("db", 443)]);

    assert_eq!(backup.differences(&state), []);
    assert_eq!(state.restorable_revision(), backup.restorable_revision());

    done(&mut state, Command::PutPolicy { expected: Revision(0), policy: policy(1) });
    restore(&mut state, &backup);
    assert_eq!(health_of(&state, "web"), []);
    assert_eq!(health_of(&state, "db"), [EndpointHealth::Passing]);
}

#[test]
fn a_snapshot_with_only_nodes_or_only_instances_is_invalid() {
    let state = with_web();
    let without_nodes = state.to_records().filter(|record| !matches!(record, StateRecord::CatalogNode(_)));
    let without_instances = state.to_records().filter(|record| !matches!(record, StateRecord::Instance(_)));

    assert!(State::from_records(without_nodes).is_err());
    assert!(State::from_records(without_instances).is_err());
}
