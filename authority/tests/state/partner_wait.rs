//! A new root is published for three refresh intervals before it is activated, unless the rotation is urgent.

use std::time::Duration;

use carrack_authority::{
    Command, Outcome, State,
    id::{FeatureLevel, NodeId},
    plan::{
        partner_wait::partner_wait,
        rotate::{RotationStep, rotate},
        waits::Presence,
    },
    roots::{
        partners::{BundleHost, REFRESH_HINT_MAX},
        rotation::{RotationCause, RotationControl},
    },
    time::Timestamp,
};

use crate::{
    federation::{SECONDARY, admit_dc2},
    rotations::{acknowledge, done, prepare, progress_report, refused},
    world::*,
};

const HINT: Duration = Duration::from_secs(300);
const WAIT: Duration = Duration::from_secs(900);

fn announce(host: BundleHost, refresh_hint: Option<Duration>) -> Command {
    Command::AnnounceRefreshHint { host, refresh_hint }
}

/// A datacenter at the newest level whose server is polled.
fn polled() -> State {
    let mut state = issuing();
    raise(&mut state);
    done(&mut state, announce(BundleHost::Server(NodeId(1)), Some(HINT)));
    state
}

/// Starts a rotation and satisfies every condition within this datacenter.
fn start_ready_rotation(state: &mut State) {
    prepare(state);
    acknowledge(state);
    issuer_under(state, "root 2", "issuer 2");
}

fn wait_until(state: &State) -> Option<Timestamp> {
    rotate(state, state.now(), &Presence::default()).partner_wait_until()
}

fn control(state: &State, control: RotationControl) -> Command {
    Command::ControlRotation { rotation: state.roots().rotation().unwrap().id, control }
}

#[test]
fn a_recorded_hint_delays_activation_on_any_leader_and_survives_a_snapshot() {
    let mut state = polled();
    start_ready_rotation(&mut state);
    let state = State::from_records(state.to_records()).unwrap();

    let until = START.plus(WAIT);
    let plan = |now, own_hint| rotate(&state, now, &Presence { refresh_hint: own_hint, ..Presence::default() });
    let early = plan(until.minus(Duration::from_millis(1)), None);
    assert_eq!((early.partner_wait_until(), early.step, early.waits.len()), (Some(until), None, 1));
    assert!(matches!(plan(until, None).step, Some(RotationStep::Activate { .. })));
    assert_eq!(plan(START, Some(HINT / 2)).partner_wait_until(), Some(until), "the longest hint applies");
}

#[test]
fn the_leaders_own_setting_applies_before_it_is_recorded() {
    let mut state = issuing();
    raise(&mut state);
    start_ready_rotation(&mut state);

    assert_eq!(wait_until(&state), None);
    assert_eq!(
        rotate(&state, START, &Presence { refresh_hint: Some(HINT), ..Presence::default() }).partner_wait_until(),
        Some(START.plus(WAIT))
    );
}

#[test]
fn skipping_the_wait_needs_feature_level_3() {
    let mut state = issuing();
    raise_to(&mut state, FeatureLevel(2));
    start_ready_rotation(&mut state);

    let skip = control(&state, RotationControl::SkipPartnerWait);
    assert!(refused(&mut state, skip).contains("feature level 3"));
}

#[test]
fn the_wait_counts_from_when_a_polled_server_received_the_root() {
    let mut state = polled();
    prepare(&mut state);

    assert_eq!(propose(&mut state, START.plus(HOUR), Command::SetHalt { halted: false }), Outcome::Done);
    acknowledge(&mut state);
    assert_eq!(wait_until(&state), Some(START.plus(HOUR + WAIT)));

    let node = NodeId(1);
    let bundle = state.revisions().bundle_revision();
    let lagging = carrack_authority::cluster::agent::LaggingAgents { count: 1, named: Vec::new() };
    let later = Command::AcknowledgeBundle { node, bundle, lagging };
    assert_eq!(propose(&mut state, START.plus(HOUR + HINT), later), Outcome::Done);
    assert_eq!(wait_until(&state), Some(START.plus(HOUR + WAIT)), "a later report does not restart it");
}

#[test]
fn a_polled_secondary_counts_from_its_first_report_of_the_root_until_it_is_removed() {
    let mut state = issuing();
    raise(&mut state);
    admit_dc2(&mut state);
    done(&mut state, announce(BundleHost::Datacenter(name("dc2"), SECONDARY), Some(HINT)));
    start_ready_rotation(&mut state);

    for reported_after in [HOUR, HOUR + HINT] {
        let report = progress_report(1, |_| {}, &state);
        assert_eq!(propose(&mut state, START.plus(reported_after), report), Outcome::Done);
        assert_eq!(wait_until(&state), Some(START.plus(HOUR + WAIT)));
    }

    done(&mut state, Command::RemoveDatacenter { name: name("dc2") });
    assert_eq!(wait_until(&state), None);
}

#[test]
fn setting_the_cluster_time_back_restarts_the_wait() {
    let mut state = polled();
    let ahead = DAY * 2;
    assert_eq!(propose(&mut state, START.plus(ahead), Command::RecordClocks { ahead }), Outcome::Done);
    prepare(&mut state);

    done(&mut state, Command::SetTimeBack { clocks: START });
    assert_eq!(wait_until(&state), Some(START.plus(WAIT)));
}

#[test]
fn skipping_applies_to_one_rotation_and_keeps_its_other_waits() {
    let mut state = polled();
    prepare(&mut state);

    let skip = control(&state, RotationControl::SkipPartnerWait);
    done(&mut state, skip);
    let next = rotate(&state, START, &Presence { refresh_hint: Some(HINT), ..Presence::default() });
    assert_eq!((next.partner_wait_until(), next.step, next.waits.len()), (None, None, 2));

    let rotation = state.roots().rotation().unwrap().id;
    done(&mut state, Command::RollBack { rotation });
    prepare(&mut state);
    assert_eq!(wait_until(&state), Some(START.plus(WAIT)));
}

#[test]
fn forcing_revoking_an_issuer_or_reporting_a_compromise_ends_a_running_wait() {
    let mut waiting = polled();
    start_ready_rotation(&mut waiting);

    for command in [
        control(&waiting, RotationControl::Force),
        Command::RevokeIssuer { issuer: key_id("issuer a"), reason: String::new(), is_forced: true },
        Command::ReportCompromise { datacenter: name("dc1"), node: NodeId(1), reason: String::new() },
        announce(BundleHost::Server(NodeId(1)), None),
    ] {
        let mut state = waiting.clone();
        done(&mut state, command.clone());
        assert_eq!(wait_until(&state), None, "{command:?}");
    }
}

#[test]
fn only_routine_rotations_wait_and_never_until_the_active_root_expires() {
    use RotationCause::*;
    let state = polled();
    for cause in [Operator, Configuration, Schedule, Expiry, FollowsProvider] {
        assert_eq!(partner_wait(&state, cause, START, None), Some(WAIT), "{cause:?}");
    }
    for cause in [RollBack, Compromise, NotYetValid] {
        assert_eq!(partner_wait(&state, cause, START, None), None, "{cause:?}");
    }

    let expiry = state.roots().mesh().active().unwrap().material.not_after;
    assert_eq!(partner_wait(&state, Expiry, expiry.minus(HINT), None), Some(HINT / 2));
    assert_eq!(partner_wait(&state, Expiry, expiry.plus(HINT), None), None);
}

#[test]
fn a_hint_is_bounded_and_comes_from_a_known_host() {
    let mut state = polled();
    for command in [
        announce(BundleHost::Server(NodeId(1)), Some(REFRESH_HINT_MAX + HINT)),
        announce(BundleHost::Server(NodeId(2)), Some(HINT)),
        announce(BundleHost::Datacenter(name("dc2"), SECONDARY), Some(HINT)),
    ] {
        refused(&mut state, command);
    }
}
