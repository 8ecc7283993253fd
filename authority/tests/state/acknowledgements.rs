//! Servers acknowledge the trust bundle that their agents have. Tests cover validation and the timing of reports.

use std::time::Duration;

use carrack_authority::{
    Command, Outcome, Rejection, State, WatchKey,
    cluster::agent::{Acknowledgement, LAGGING_NAMED_MAX, LaggingAgents},
    id::{NodeId, Revision},
    plan::{
        acknowledge::{AcknowledgeStep, AgentsView, LAG_AFTER, ObservedAgent, REPORT_EVERY, acknowledge},
        rotate::blocking_waits,
        waits::{Presence, WaitKind},
    },
    roots::root::Ca,
    state::StateRecord,
};

use crate::{
    agents::admit,
    rotations::{done, prepare},
    world::*,
};

const NODE: NodeId = NodeId(1);

fn lagging(names: &[&str]) -> LaggingAgents {
    LaggingAgents { count: names.len() as u64, named: names.iter().map(|node| name(node)).collect() }
}

fn propose_ack(
    state: &mut State,
    node: NodeId,
    bundle: Revision,
    lagging: LaggingAgents,
) -> Result<Outcome, Rejection> {
    propose(state, START, Command::AcknowledgeBundle { node, bundle, lagging }).into_result()
}

fn agent(node: &str, revision: Revision, known_for: Duration) -> ObservedAgent {
    ObservedAgent { node: name(node), bundle_revision: revision, known_for }
}

fn view(agents: Vec<ObservedAgent>) -> AgentsView {
    AgentsView { agents, newest_for: LAG_AFTER * 2, ..AgentsView::default() }
}

fn report(bundle: Revision, names: &[&str]) -> AcknowledgeStep {
    AcknowledgeStep::Report { bundle, lagging: lagging(names) }
}

#[test]
fn acknowledgement_must_come_from_its_server_name_a_known_bundle_and_not_regress() {
    let mut state = issuing();
    let newest = state.revisions().bundle_revision();
    assert_eq!(newest, state.modified(&WatchKey::Roots(Ca::Mesh)));

    let other = propose_ack(&mut state, NodeId(2), newest, lagging(&[])).unwrap_err();
    assert!(matches!(other, Rejection::WrongProposer { .. }), "{other}");
    let future = propose_ack(&mut state, NODE, Revision(newest.0 + 1), lagging(&[])).unwrap_err().to_string();
    assert!(future.contains(&format!("the latest revision is only {newest}")), "{future}");

    let many = LaggingAgents { count: 100, named: vec![name("n1"); LAGGING_NAMED_MAX + 1] };
    assert!(matches!(propose_ack(&mut state, NODE, newest, many), Err(Rejection::Invalid { .. })));
    let miscounted = LaggingAgents { count: 0, named: vec![name("n1")] };
    assert!(matches!(propose_ack(&mut state, NODE, newest, miscounted), Err(Rejection::Invalid { .. })));
    assert_eq!(state.roots().acknowledgement(NODE), None);

    assert_eq!(propose_ack(&mut state, NODE, Revision(2), lagging(&["n1"])), Ok(Outcome::Done));
    assert_eq!(propose_ack(&mut state, NODE, newest, lagging(&[])), Ok(Outcome::Done));
    let late = propose_ack(&mut state, NODE, Revision(2), lagging(&["n1"])).unwrap_err();
    assert!(matches!(late, Rejection::Conflict { .. }), "{late}");

    let modified = state.modified(&WatchKey::Acknowledgements);
    assert_eq!(propose_ack(&mut state, NODE, newest, lagging(&[])), Ok(Outcome::Done), "a retry succeeds");
    assert_eq!(state.modified(&WatchKey::Acknowledgements), modified, "a retry changes nothing");
    assert_eq!(state.roots().acknowledgement(NODE).map(|ack| ack.bundle), Some(newest));

    let restored = State::from_records(state.to_records()).unwrap();
    assert_eq!(restored.roots().acknowledgement(NODE), state.roots().acknowledgement(NODE));

    let unknown_server = state.to_records().map(|record| match record {
        StateRecord::Acknowledgement(ack) => StateRecord::Acknowledgement(Acknowledgement { node: NodeId(9), ..ack }),
        record => record,
    });
    let error = State::from_records(unknown_server).unwrap_err().to_string();
    assert!(error.contains("acknowledgement of server 9") && error.contains("not a cluster member"), "{error}");
}

#[test]
fn server_acknowledges_immediately_but_reports_lagging_agents_after_a_delay() {
    let mut state = issuing();
    let newest = state.revisions().bundle_revision();
    let old = Revision(1);
    let plan = |state: &State, view: &AgentsView| acknowledge(state, NODE, view);

    assert_eq!(acknowledge(&state, NodeId(7), &view(vec![])), AcknowledgeStep::Wait(None), "server 7 is not a member");
    assert_eq!(plan(&state, &view(vec![])), report(newest, &[]), "no agent lags");
    let all = vec![agent("n1", newest, LAG_AFTER), agent("n2", Revision(newest.0 + 5), Duration::ZERO)];
    assert_eq!(plan(&state, &view(all.clone())), report(newest, &[]));

    // An agent does not lag yet if the agent or the bundle is new, but it still delays the acknowledgement.
    let second = Duration::from_secs(1);
    let new_agent = view(vec![agent("n1", old, second)]);
    assert_eq!(plan(&state, &new_agent), AcknowledgeStep::Wait(Some(LAG_AFTER - second)));
    let recent_bundle = AgentsView { newest_for: second, ..view(vec![agent("n1", old, LAG_AFTER * 9)]) };
    assert_eq!(plan(&state, &recent_bundle), AcknowledgeStep::Wait(Some(LAG_AFTER - second)));

    let one_lags = view(vec![agent("n1", old, LAG_AFTER), agent("n2", newest, LAG_AFTER)]);
    assert_eq!(plan(&state, &one_lags), report(Revision(0), &["n1"]));
    propose_ack(&mut state, NODE, Revision(0), lagging(&["n1"])).unwrap();
    assert_eq!(plan(&state, &one_lags), AcknowledgeStep::Wait(None), "already reported");

    let two_lag = view(vec![agent("n1", old, LAG_AFTER), agent("n2", old, LAG_AFTER)]);
    let again = AgentsView { reported: Some(second), ..two_lag.clone() };
    assert_eq!(plan(&state, &again), AcknowledgeStep::Wait(Some(REPORT_EVERY - second)), "reports are rate limited");
    assert_eq!(plan(&state, &two_lag), report(Revision(0), &["n1", "n2"]));

    let done = AgentsView { reported: Some(second), ..view(all) };
    assert_eq!(plan(&state, &done), report(newest, &[]), "a complete acknowledgement is not rate limited");

    // A restarted server does not know which agents were connected to it, unless none are registered.
    let restarted = AgentsView { unknown_for: second, reported: None, ..done.clone() };
    assert_eq!(plan(&state, &restarted), report(newest, &[]), "no agents are registered");

    admit(&mut state, "n1");
    assert_eq!(plan(&state, &restarted), report(Revision(0), &[]), "the lagging agents are gone");
    propose_ack(&mut state, NODE, Revision(0), lagging(&[])).unwrap();
    assert_eq!(plan(&state, &restarted), AcknowledgeStep::Wait(Some(second)));
    propose_ack(&mut state, NODE, newest, lagging(&[])).unwrap();
    assert_eq!(plan(&state, &done), AcknowledgeStep::Wait(None));

    let many_agents = (0..100).map(|number| agent(&format!("n{number}"), old, LAG_AFTER)).collect();
    let AcknowledgeStep::Report { bundle, lagging } = plan(&state, &view(many_agents)) else {
        panic!("expected a report")
    };
    assert_eq!((bundle, lagging.count, lagging.named.len()), (newest, 100, LAGGING_NAMED_MAX));
}

#[test]
fn removed_agent_stops_lagging_before_its_server_reports_again() {
    let mut state = issuing();
    admit(&mut state, "n1");
    admit(&mut state, "n2");
    propose_ack(&mut state, NODE, Revision(0), lagging(&["n1", "n2"])).unwrap();

    let expected = state.cluster().agent(&name("n1")).unwrap().modified;
    done(&mut state, Command::RemoveAgent { node: name("n1"), expected });
    prepare(&mut state);

    let waits = blocking_waits(&state, state.now(), &Presence::default());
    let receipt = waits.iter().find(|wait| wait.kind == WaitKind::RootReceipt).unwrap();
    assert_eq!(receipt.parties.named, ["agent/n2"]);
    assert_eq!(receipt.parties.count, 1);
    assert_eq!(state.own_progress(|_| false).lagging, 1);
}
