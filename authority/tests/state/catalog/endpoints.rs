//! The list of endpoints that servers send, and the list that subscribers keep.

use carrack_authority::{
    WatchKey,
    catalog::{
        Continuity::{self, Resubscribed, Uninterrupted},
        DISCONNECTED_RETENTION, EMPTIED_SERVICES_MAX, Endpoint,
        EndpointHealth::{Critical, Passing, Unconfirmed, Warning},
        PublishedEndpoints, next_endpoints,
    },
    time::Timestamp,
};

use super::*;

fn endpoint(port: u16, health: EndpointHealth) -> Endpoint {
    Endpoint { address: ([10, 0, 0, 1], port).into(), health }
}

fn previous() -> [Endpoint; 4] {
    [endpoint(1, Passing), endpoint(2, Warning), endpoint(3, Unconfirmed), endpoint(4, Critical)]
}

#[test]
fn an_address_is_listed_once_with_its_best_health() {
    let mut state = with_web();
    let mut stale = native("web", 443);
    stale.checks[0].status = CheckStatus::Critical;
    register(&mut state, "n0", [stale, native("web", 1000), native("Web", 1)]);

    assert_eq!(state.catalog().endpoints(&name("web")), [endpoint(443, Passing), endpoint(1000, Passing)]);
}

fn next(received: PublishedEndpoints, continuity: Continuity) -> Vec<Endpoint> {
    next_endpoints(&previous(), received, continuity).endpoints.to_vec()
}

fn is_withdrawn(state: &State, service: &str) -> bool {
    state.published_endpoints(&service_name(service)).is_withdrawn
}

fn remove_agent(state: &mut State, now: Timestamp, node: &str) {
    let expected = state.cluster().agent(&name(node)).unwrap().modified;
    assert_eq!(propose(state, now, Command::RemoveAgent { node: name(node), expected }), Outcome::Done);
}

#[test]
fn an_empty_list_removes_only_the_observed_deregistrations() {
    assert_eq!(next(PublishedEndpoints::default(), Uninterrupted), [endpoint(3, Unconfirmed)]);
    assert_eq!(next(PublishedEndpoints::default(), Resubscribed), [1, 2, 3].map(|port| endpoint(port, Unconfirmed)));
}

#[test]
fn any_instance_or_a_withdrawal_replaces_the_previous_list() {
    for continuity in [Uninterrupted, Resubscribed] {
        assert_eq!(next(vec![endpoint(5, Critical)].into(), continuity), [endpoint(5, Critical)]);
        assert_eq!(next(PublishedEndpoints { is_withdrawn: true, ..Default::default() }, continuity), []);
    }
}

#[test]
fn a_service_is_withdrawn_from_its_last_deregistration_until_its_next_registration() {
    let mut state = with_web();
    register(&mut state, "n2", [native("web", 444)]);

    remove_agent(&mut state, START, "n1");
    assert!(!is_withdrawn(&state, "web") && !is_withdrawn(&state, "never-registered"));

    report(&mut state, "n2", [InstanceChange::Remove(native("web", 444).definition.key())]);
    assert!(is_withdrawn(&state, "web"));

    register(&mut state, "n2", [native("web", 444)]);
    assert!(!is_withdrawn(&state, "web"));

    // The same ID now belongs to an instance that accepts no mTLS.
    register(&mut state, "n2", [plain("web", 444)]);
    assert!(is_withdrawn(&state, "web"));
}

#[test]
fn an_expiry_withdraws_nothing_until_the_operator_removes_the_agent() {
    let mut state = with_web();
    let expired_at = START.plus(DISCONNECTED_RETENTION);
    for (now, event) in [(START, NodeEvent::Disconnected), (expired_at, NodeEvent::Expired)] {
        let command = node_event(&state, "n1", event);
        propose(&mut state, now, command);
    }
    assert_eq!(state.published_endpoints(&name("web")), PublishedEndpoints::default());

    let before = state.modified(&WatchKey::for_service(&name("web")));
    remove_agent(&mut state, expired_at, "n1");
    assert!(is_withdrawn(&state, "web"));
    assert!(state.modified(&WatchKey::for_service(&name("web"))) > before);
}

#[test]
fn churn_in_one_namespace_evicts_only_its_own_oldest_withdrawals() {
    let mut state = with_web();
    remove_agent(&mut state, START, "n1");

    // Each registration replaces the previous one, which has the same ID.
    for number in 0..=EMPTIED_SERVICES_MAX {
        register(&mut state, "n2", [native(&format!("team-a/job-{number}"), 1)]);
    }

    assert_eq!(state.catalog().emptied_services().count(), EMPTIED_SERVICES_MAX);
    assert_eq!(
        ["web", "team-a/job-0", "team-a/job-1"].map(|service| is_withdrawn(&state, service)),
        [true, false, true]
    );
}
