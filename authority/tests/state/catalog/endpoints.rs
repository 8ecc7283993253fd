//! The list of endpoints that servers send, and the list that subscribers keep.

use carrack_authority::catalog::{
    Continuity::{Resubscribed, Uninterrupted},
    Endpoint,
    EndpointHealth::{Critical, Passing, Unconfirmed, Warning},
    next_endpoints,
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

#[test]
fn an_empty_list_removes_only_the_observed_deregistrations() {
    assert_eq!(next_endpoints(&previous(), Vec::new(), Uninterrupted), [endpoint(3, Unconfirmed)]);
    assert_eq!(
        next_endpoints(&previous(), Vec::new(), Resubscribed),
        [1, 2, 3].map(|port| endpoint(port, Unconfirmed))
    );
}

#[test]
fn any_instance_replaces_the_previous_list() {
    for continuity in [Uninterrupted, Resubscribed] {
        assert_eq!(next_endpoints(&previous(), vec![endpoint(5, Critical)], continuity), [endpoint(5, Critical)]);
    }
}
