//! Each namespace's share of the tables, the operators' reserve, and the rules for a namespace's default roles.

use carrack_authority::{
    Command, Entry, Outcome, Proposal, Rejection, State,
    access::{
        acl::{Namespace, Policy, PolicyId, Role, namespace::Deletion},
        intention::Action,
        traffic::{FLOWS_MAX, FLOWS_PER_REPORT_MAX, TrafficObservation},
    },
    id::{FeatureLevel, NodeId, Revision},
    spiffe::Name,
};

use crate::{
    namespaces::{namespace, put},
    world::*,
};

const TEAMS: [&str; 4] = ["team-a", "team-b", "team-c", "team-d"];

fn with_teams(level: FeatureLevel) -> State {
    let mut state = issuing();
    raise_to(&mut state, level);
    for (number, team) in (11..).zip(TEAMS) {
        assert_eq!(put(&mut state, &namespace(number, team)), Outcome::Done);
    }
    state
}

fn upgrade(state: &mut State) {
    raise_to(state, FeatureLevel::SUPPORTED);
}

/// Applies the commands in one entry, and returns how many were accepted. The others must have reached a limit.
pub(crate) fn accepted(state: &mut State, commands: impl Iterator<Item = Command>) -> usize {
    let proposals = commands.map(|command| Proposal { proposer: NodeId(1), command }).collect();
    let outcomes = state.apply(state.index() + 1, &Entry { stamp: START, proposals }).outcomes;

    let is_accepted = |outcome: &&Outcome| match outcome {
        Outcome::Rejected(Rejection::LimitReached { .. }) => false,
        Outcome::Rejected(rejection) => panic!("{rejection}"),
        _ => true,
    };
    outcomes.iter().filter(is_accepted).count()
}

fn new_policy(prefix: &str, number: u128) -> Command {
    let policy = Policy { name: format!("{prefix}p{number}"), rules: [].into(), ..policy(number) };
    Command::PutPolicy { expected: Revision(0), policy }
}

#[test]
fn namespaces_get_a_quarter_of_the_policies_each_and_leave_a_tenth_to_operators() {
    let mut state = with_teams(FeatureLevel::SUPPORTED);

    let counts = [1, 2, 3, 4].map(|team: u128| {
        let prefix = format!("{}/", TEAMS[team as usize - 1]);
        accepted(&mut state, (0..2600).map(|number| new_policy(&prefix, team * 10_000 + number)))
    });

    assert_eq!(counts, [2500, 2500, 2500, 1500]);
    assert!(state.check_reserve(&new_policy("", 90_000)).is_err());
    assert_eq!(accepted(&mut state, (90_000..92_000).map(|number| new_policy("", number))), 1000);
}

#[test]
fn a_namespace_above_its_share_can_still_update_and_delete() {
    let mut state = with_teams(FeatureLevel(3));
    assert_eq!(accepted(&mut state, (1000..4000).map(|number| new_policy("team-a/", number))), 3000);

    upgrade(&mut state);
    let mut state = State::from_records(state.to_records()).unwrap();
    assert_eq!(accepted(&mut state, [new_policy("team-a/", 9000), new_policy("team-b/", 9001)].into_iter()), 1);

    let stored = Policy {
        description: "changed".into(),
        ..state.access().policy(state.cluster(), policy_id(1000)).unwrap().clone()
    };
    let update = Command::PutPolicy { expected: stored.modified, policy: stored };
    assert_eq!(accepted(&mut state, [update, Command::DeletePolicy { policy: policy_id(1001) }].into_iter()), 2);
}

#[test]
fn roles_and_intentions_have_shares_that_deletions_free_again() {
    let mut state = with_teams(FeatureLevel::SUPPORTED);
    let new_role = |number| {
        let role = Role { name: format!("team-a/r{number}"), service_identities: Vec::new(), ..role(number) };
        Command::PutRole { expected: Revision(0), role: Box::new(role) }
    };
    assert_eq!(accepted(&mut state, (1000..6010).map(new_role)), 5000);

    let entry = |destination: &str, sources: usize| Command::PutServiceIntentions {
        expected: None,
        destination: party(destination),
        intentions: Vec::from_iter(
            (0..sources).map(|number| intention(&format!("s{number}"), destination, Action::Allow)),
        ),
    };
    assert_eq!(accepted(&mut state, (0..60).map(|number| entry(&format!("team-a/d{number}"), 500))), 50);

    let mut state = State::from_records(state.to_records()).unwrap();
    let single = |destination| put_intention(0, intention("web", destination, Action::Deny));
    assert_eq!(accepted(&mut state, [single("team-a/db"), single("team-b/db"), single("db")].into_iter()), 2);
    assert_eq!(accepted(&mut state, [entry("team-a/d0", 499), single("team-a/db")].into_iter()), 2);
}

#[test]
fn a_namespace_that_fills_the_traffic_table_evicts_only_its_own_flows() {
    let mut state = with_teams(FeatureLevel::SUPPORTED);
    let flow = |destination: String| TrafficObservation {
        destination: Name::parse_service("service", &destination).unwrap(),
        source: "spiffe://example.org/ns/default/dc/dc1/svc/web".parse().unwrap(),
        ..crate::traffic::seen("web", "db", 1, 0)
    };
    let others = ["db", "team-b/db"].map(|name| flow(name.into()));
    assert_eq!(propose(&mut state, START, Command::NoteFlows(others.to_vec())), Outcome::Done);

    let flood = Vec::from_iter((0..FLOWS_MAX + 1000).map(|number| flow(format!("team-a/s{number}"))));
    for report in flood.chunks(FLOWS_PER_REPORT_MAX) {
        assert_eq!(propose(&mut state, START.plus(HOUR / 3600), Command::NoteFlows(report.to_vec())), Outcome::Done);
    }

    assert_eq!(state.access().flows().count(), FLOWS_MAX);
    assert!(others.iter().all(|other| state.access().flows().find(&other.destination, &other.source).is_some()));
}

/// Returns a state in which role 21 is a default of `team-a`, that role with `global-management`, and the namespace.
fn with_default_role(level: FeatureLevel) -> (State, Role, Role) {
    let mut state = with_teams(level);
    let of_namespace = Some(Namespace { roles: vec![role_id(21)], ..Namespace::default() });
    let record = Role { of_namespace, ..namespace(11, "team-a") };
    assert_eq!([put(&mut state, &role(21)), put(&mut state, &record)], [Outcome::Done, Outcome::Done]);
    (state, Role { policies: vec![PolicyId::GLOBAL_MANAGEMENT], ..role(21) }, record)
}

#[test]
fn a_default_role_cannot_get_management_in_either_order() {
    let (mut state, management, record) = with_default_role(FeatureLevel::SUPPORTED);
    assert!(put(&mut state, &management).into_result().is_err());

    assert_eq!(
        [put(&mut state, &namespace(11, "team-a")), put(&mut state, &management)],
        [Outcome::Done, Outcome::Done]
    );
    assert!(put(&mut state, &record).into_result().is_err());
}

#[test]
fn a_stored_default_role_with_management_grants_none_and_blocks_no_deletion() {
    let (mut state, management, mut record) = with_default_role(FeatureLevel(3));
    let member =
        carrack_authority::access::acl::Token { roles: vec![role_id(11)], service_identities: Vec::new(), ..token(5) };
    assert_eq!(put(&mut state, &management), Outcome::Done);
    assert!(state.is_operator(&member));

    upgrade(&mut state);
    assert!(!state.is_operator(&member));

    record.of_namespace.get_or_insert_default().deletion = Some(Deletion::default());
    assert_eq!(put(&mut state, &record), Outcome::Done);
    assert!(!state.access().has_namespace("team-a"));
}
