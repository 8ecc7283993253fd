//! Traffic observations are summed per source and destination, and expire after the retention period.

use std::time::Duration;

use carrack_authority::{
    Command, State,
    access::{
        dropped_traffic::{DROPS_MAX, DROPS_PER_COMMAND_MAX, TrafficScope},
        traffic::{DECIDER_BYTES_MAX, FLOW_RETENTION, FLOWS_MAX, FLOWS_PER_REPORT_MAX, TrafficObservation},
    },
    transparent::edge::{EdgeClient, PORT_EDGES_MAX, PORT_EDGES_PER_REPORT_MAX, PortEdge, PortObservation},
};

use crate::{
    rotations::{done, refused},
    world::*,
};

pub(crate) fn seen(source: &str, destination: &str, allowed: u64, denied: u64) -> TrafficObservation {
    TrafficObservation {
        source: format!("spiffe://example.org/ns/default/dc/dc1/svc/{source}").parse().unwrap(),
        destination: name(destination),
        allowed,
        denied,
        is_allowed: denied == 0,
        decider: "Default intention policy".into(),
    }
}

pub(crate) fn plaintext(namespace: &str, port: u16) -> PortObservation {
    let client = EdgeClient::Plaintext;
    let edge = PortEdge { namespace: namespace.into(), account: "web".into(), service: name("web"), port, client };
    PortObservation { edge, address: Some([10, 0, 0, 1].into()), is_http: false }
}

fn dropped_scopes(state: &State) -> Vec<&TrafficScope> {
    state.access().dropped_traffic().all().map(|(scope, _)| scope).collect()
}

fn state_at_latest_level() -> State {
    let mut state = issuing();
    raise(&mut state);
    state
}

#[test]
fn flow_sums_its_counts_keeps_the_last_decision_and_expires() {
    let mut state = state_at_latest_level();
    done(&mut state, Command::NoteFlows(vec![seen("web", "db", 3, 0), seen("web", "cache", 1, 0)]));
    let first_at = state.now();
    propose(&mut state, first_at.plus(HOUR), Command::NoteFlows(vec![seen("web", "db", 0, 2)]));

    let flow = state.access().flows().find(&name("db"), &seen("web", "db", 0, 0).source).unwrap();
    assert_eq!((flow.observation.allowed, flow.observation.denied, flow.observation.is_allowed), (3, 2, false));
    assert_eq!((flow.first_at, flow.last_at), (first_at, first_at.plus(HOUR)));

    let records: Vec<_> = state.to_records().collect();
    assert!(State::from_records(records.clone()).unwrap().to_records().eq(records));

    // After a clock jump, nothing expires until the servers have run for an hour.
    let later = first_at.plus(FLOW_RETENTION + HOUR / 2);
    for minute in (0..62).rev() {
        propose(&mut state, later.minus(Duration::from_secs(60 * minute)), Command::SetHalt { halted: false });
    }
    assert_eq!(state.access().flows().count(), 1, "only the flow observed an hour later remains");
}

#[test]
fn flow_table_is_bounded_and_evicts_the_oldest_flows() {
    let mut state = state_at_latest_level();
    for page in 0..=FLOWS_MAX / FLOWS_PER_REPORT_MAX {
        let report = (0..FLOWS_PER_REPORT_MAX).map(|number| seen(&format!("s{page}-{number}"), "db", 1, 0)).collect();
        let at = state.now().plus(Duration::from_secs(1));
        propose(&mut state, at, Command::NoteFlows(report));
    }

    assert_eq!(state.access().flows().count(), FLOWS_MAX);
    let has_flow = |source: &str| state.access().flows().find(&name("db"), &seen(source, "db", 0, 0).source).is_some();
    assert!(!has_flow("s0-0") && has_flow("s1-511"));
    assert_eq!(dropped_scopes(&state), [&TrafficScope::Pairs("default".into())]);

    let many = vec![seen("web", "db", 1, 0); FLOWS_PER_REPORT_MAX + 1];
    assert!(refused(&mut state, Command::NoteFlows(many)).contains("pairs in a traffic report"));

    let long = TrafficObservation { decider: "x".repeat(DECIDER_BYTES_MAX + 1), ..seen("web", "db", 1, 0) };
    assert!(refused(&mut state, Command::NoteFlows(vec![long])).contains("the description of the deciding rule"));
}

#[test]
fn a_namespace_with_many_ports_evicts_only_its_own_edges() {
    let mut state = state_at_latest_level();
    done(&mut state, Command::NotePortFlows(vec![plaintext("shop", 80)]));

    let scanned = Vec::from_iter((1..=u16::try_from(PORT_EDGES_MAX).unwrap()).map(|port| plaintext("noisy", port)));
    for report in scanned.chunks(PORT_EDGES_PER_REPORT_MAX) {
        let at = state.now().plus(Duration::from_secs(1));
        propose(&mut state, at, Command::NotePortFlows(report.to_vec()));
    }

    let flows = state.access().port_flows();
    assert_eq!(flows.count(), PORT_EDGES_MAX);
    assert!(flows.find(&plaintext("shop", 80).edge).is_some());
    assert!(flows.find(&scanned[PORT_EDGES_MAX - 1].edge).is_some());
    assert_eq!(dropped_scopes(&state), [&TrafficScope::Edges("noisy".into())]);

    let records: Vec<_> = state.to_records().collect();
    assert!(State::from_records(records.clone()).unwrap().to_records().eq(records));
}

#[test]
fn a_drop_affects_its_scope_and_period_until_an_eviction_makes_every_scope_unknown() {
    let mut state = state_at_latest_level();
    let shop = TrafficScope::Edges("shop".into());
    let affects = |state: &State, since, scope: &TrafficScope| {
        state.access().dropped_traffic().affects(since, |dropped| dropped == scope)
    };

    done(&mut state, Command::NoteDroppedTraffic(vec![shop.clone()]));
    let start = state.now();
    let later = start.plus(HOUR);

    let restored = State::from_records(state.to_records()).unwrap();
    assert!(affects(&restored, start, &shop));
    assert!(!affects(&restored, later, &shop));
    assert!(!affects(&restored, start, &TrafficScope::Pairs("shop".into())));

    let others = Vec::from_iter((0..DROPS_MAX).map(|number| TrafficScope::Edges(format!("n{number}"))));
    for scopes in others.chunks(DROPS_PER_COMMAND_MAX) {
        propose(&mut state, later, Command::NoteDroppedTraffic(scopes.to_vec()));
    }

    assert_eq!(state.access().dropped_traffic().count(), DROPS_MAX);
    assert!(!dropped_scopes(&state).contains(&&shop));
    assert!(affects(&state, start, &shop));
    assert!(refused(&mut state, Command::NoteDroppedTraffic(others)).contains("namespaces with dropped traffic"));
}
