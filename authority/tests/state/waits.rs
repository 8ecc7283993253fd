//! The deadlines of the waits for agents, and the records of the parties that stay behind.

mod gone_hosts;
mod withdrawals;

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    Command, Outcome, State,
    cluster::member::AdmitServer,
    id::{FeatureLevel, KeyId, NodeId, Revision},
    issuance::{Holder, HolderId, Issuance},
    plan::{
        rotate::{drained_compromised_roots, rotate},
        waits::{Presence, WaitKind, WaitState, waits},
    },
    revocation::crl::subscriber::SubscriberId,
    roots::{
        party::{
            LoadedTrust, PARTIES_PER_COMMAND_MAX, PROGRAMS_PER_SERVICE_MAX, PartyCommand, PartyDisconnection, PartyId,
            PartyReport,
        },
        rotation::{RotationCause, RotationControl, RotationRequest},
    },
    time::Timestamp,
};

use crate::{
    agents::{admit, own_certificate},
    federation::{SECONDARY, admit_dc2, follow_all, secondary},
    rotations::{acknowledge, done, prepare},
    world::*,
};

const OLD: &str = "root 1";
const NEW: &str = "root 2";

fn agent() -> PartyId {
    PartyId::Agent(name("host"))
}

fn ids(roots: &[&str]) -> BTreeSet<KeyId> {
    roots.iter().map(|root| key_id(root)).collect()
}

/// Applies a command, and passes the state through a snapshot.
fn apply(state: &mut State, command: PartyCommand) {
    done(state, Command::Party(command));
    *state = State::from_records(state.to_records()).unwrap();
}

fn report_trust(state: &mut State, trust: LoadedTrust) {
    let report = PartyReport { id: agent(), trust: trust.into(), expires_at: Timestamp::EPOCH, token: None };
    apply(state, PartyCommand::Report(vec![report]));
}

fn report(state: &mut State, roots: &[&str], leaf_root: &str) {
    let leaf_roots = ids(&[leaf_root]);
    let trust = LoadedTrust::from_roots(ids(roots));
    report_trust(state, LoadedTrust { presented: leaf_roots.clone(), renewed: Some(leaf_roots), ..trust });
}

fn disconnect_from(state: &mut State, server: NodeId) {
    let lost = PartyDisconnection { id: agent(), server, last_contact: Revision(state.index()) };
    apply(state, PartyCommand::Disconnect(vec![lost]));
}

fn issue(state: &mut State, leaf: Issuance) {
    let holder = Holder { id: HolderId::Agent(name("host")), slot: "web".into() }.into();
    let outcome = propose(state, START, Command::RecordIssuance(Issuance { holder, ..leaf }));
    assert!(matches!(outcome, Outcome::Recorded { .. }), "{outcome:?}");
}

/// Returns a datacenter with a connected agent that holds one certificate.
fn with_agent() -> State {
    let mut state = issuing();
    raise(&mut state);
    admit(&mut state, "host");

    issue(&mut state, issuance(1, "web", START));
    report(&mut state, &[OLD], OLD);
    state
}

fn prepare_without_cross_signing(state: &mut State, cause: RotationCause) {
    let request = RotationRequest { cause, is_cross_signed: false, ..rotation_from(OLD) };
    done(state, Command::StartRotation(request.into()));
    done(state, publish_rotation_root(state, NEW));

    issuer_under(state, NEW, "issuer 2");
    acknowledge(state);
}

fn activate_new_root(state: &mut State) {
    done(state, activate(state, NEW));
}

fn after(seconds: u64) -> Timestamp {
    START.plus(Duration::from_secs(seconds))
}

fn activates(state: &State, seconds: u64) -> bool {
    rotate(state, after(seconds), &Presence::default()).step.is_some()
}

fn kinds_in(wait_state: WaitState, state: &State, now: Timestamp) -> Vec<WaitKind> {
    let all = waits(state, now, &Presence::default());
    all.iter().filter(|wait| wait.state == wait_state).map(|wait| wait.kind).collect()
}

fn harms(state: &State, now: Timestamp) -> Vec<WaitKind> {
    kinds_in(WaitState::Harmful, state, now)
}

#[test]
fn an_activation_waits_for_a_reload_until_its_deadline() {
    for (cause, deadline, grace) in [(RotationCause::Operator, 75, 60), (RotationCause::Compromise, 30, 10)] {
        let mut state = with_agent();
        prepare_without_cross_signing(&mut state, cause);
        assert!(!activates(&state, deadline - 1) && activates(&state, deadline), "{cause:?}");

        let mut forced = state.clone();
        let rotation = state.roots().rotation().unwrap().id;
        done(&mut forced, Command::ControlRotation { rotation, control: RotationControl::Force });
        assert!(activates(&forced, 0));

        disconnect_from(&mut state, NodeId(1));
        assert!(!activates(&state, grace - 1) && activates(&state, grace), "{cause:?}");

        report(&mut state, &[OLD, NEW], OLD);
        assert!(activates(&state, 0));
    }
}

#[test]
fn an_activation_waits_for_the_agents_of_a_removed_server() {
    let mut state = with_agent();
    done(&mut state, Command::CreateJoinToken(join_token("b", START.plus(HOUR))));
    let server = AdmitServer { supports: FeatureLevel::SUPPORTED, ..crate::world::admit("b") };
    assert_eq!(propose(&mut state, START, Command::AdmitServer(server.into())), Outcome::Admitted { node: NodeId(2) });

    prepare(&mut state);
    issuer_under(&mut state, NEW, "issuer 2");
    acknowledge(&mut state);

    // The agent has lost its server, which is the only one that has not acknowledged the new root.
    disconnect_from(&mut state, NodeId(1));
    done(&mut state, Command::RequestRemoval { node: NodeId(2) });
    let expected = state.cluster().member(NodeId(2)).unwrap().modified;
    done(&mut state, Command::RemoveServer { node: NodeId(2), expected });

    assert_eq!(kinds_in(WaitState::Blocking, &state, after(59)), [WaitKind::RootReceipt]);
    assert!(activates(&state, 60));

    report(&mut state, &[OLD, NEW], OLD);
    assert!(activates(&state, 0));
}

#[test]
fn a_disconnection_from_a_former_server_changes_nothing() {
    let mut state = with_agent();
    disconnect_from(&mut state, NodeId(2));

    assert_eq!(state.roots().parties().find(&agent()).unwrap().disconnected_for(START), None);
}

#[test]
fn a_party_that_trusts_a_revoked_root_is_reported_until_it_updates_is_dismissed_or_expires() {
    let mut state = with_agent();
    disconnect_from(&mut state, NodeId(1));
    prepare(&mut state);
    activate_new_root(&mut state);
    assert_eq!(harms(&state, after(600)), [], "one cross-signed rotation harms no party");

    done(&mut state, Command::RevokeRoot { root: key_id(OLD), reason: String::new(), is_forced: true });
    let expiry = issuance(1, "web", START).not_after;
    assert!(harms(&state, after(10)).contains(&WaitKind::RevokedRoot));
    assert!(harms(&state, expiry).contains(&WaitKind::RevokedRoot));
    assert_eq!(harms(&state, expiry.plus(Duration::from_secs(1))), []);

    apply(&mut state, PartyCommand::Dismiss(vec![agent()]));
    assert_eq!(harms(&state, after(600)), []);

    // The agent returns, but its program does not reload.
    report(&mut state, &[OLD], OLD);
    assert_eq!(harms(&state, after(29)), []);
    assert!(harms(&state, after(30)).contains(&WaitKind::RevokedRoot));

    report(&mut state, &[NEW], NEW);
    assert_eq!(harms(&state, after(600)), []);
}

#[test]
fn an_agent_that_has_left_is_reported_until_the_pods_that_it_served_have_ended() {
    let release = |number| Command::Release { logins: Vec::new(), leaves: vec![serial(number)] };

    for has_left in [true, false] {
        let mut state = with_agent();
        let outcome = propose(&mut state, START, own_certificate(2, "host", "host", "host"));
        assert!(matches!(outcome, Outcome::Recorded { .. }), "{outcome:?}");
        if has_left {
            done(&mut state, release(2));
        }

        let expected = state.cluster().agent(&name("host")).unwrap().modified;
        done(&mut state, Command::RemoveAgent { node: name("host"), expected });
        prepare_without_cross_signing(&mut state, RotationCause::Operator);
        activate_new_root(&mut state);
        assert_eq!(harms(&state, after(600)), has_left.then_some(WaitKind::RootMissing).as_slice());

        done(&mut state, release(1));
        assert_eq!(harms(&state, after(600)), []);
    }
}

#[test]
fn a_revoked_leaf_harms_only_a_disconnected_agent_that_authorizes() {
    let leaf = issuance(1, "web", START);
    let revoke = Command::RevokeLeaf { serial: leaf.serial, until: leaf.not_after, reason: String::new() };

    for (authorizes, is_missed) in [(true, true), (true, false), (false, true)] {
        let mut state = with_agent();
        report_trust(&mut state, LoadedTrust { authorizes, ..LoadedTrust::from_roots(ids(&[OLD])) });

        if is_missed {
            disconnect_from(&mut state, NodeId(1));
        }
        done(&mut state, revoke.clone());
        disconnect_from(&mut state, NodeId(1));

        let expected = (authorizes && is_missed).then_some(WaitKind::MissedRevocation);
        assert_eq!(harms(&state, after(600)), expected.as_slice());
    }
}

#[test]
fn a_secondary_is_reported_until_it_has_dropped_a_revoked_root() {
    let report_current_roots = |state: &mut State| {
        let progress = state.own_progress(|_| false).into();
        done(state, Command::AnnounceProgress { datacenter: name("dc2"), cluster: SECONDARY, progress });
    };

    let mut state = issuing();
    raise(&mut state);
    admit_dc2(&mut state);
    report_current_roots(&mut state);

    prepare_without_cross_signing(&mut state, RotationCause::Operator);
    activate_new_root(&mut state);
    done(&mut state, Command::RevokeRoot { root: key_id(OLD), reason: String::new(), is_forced: true });
    assert_eq!(harms(&state, after(29)), []);
    assert_eq!(harms(&state, after(30)), [WaitKind::RevokedRoot, WaitKind::RootMissing]);

    report_current_roots(&mut state);
    assert_eq!(harms(&state, after(30)), []);
}

#[test]
fn a_renewal_is_awaited_only_while_a_connected_holder_has_the_certificate() {
    let is_awaited = |state: &State| kinds_in(WaitState::Blocking, state, after(60)).contains(&WaitKind::Renewal);
    let mut state = with_agent();
    prepare(&mut state);
    activate_new_root(&mut state);
    assert!(is_awaited(&state));

    disconnect_from(&mut state, NodeId(1));
    assert!(!is_awaited(&state));

    report(&mut state, &[OLD, NEW], NEW);
    assert!(!is_awaited(&state));
    assert!(kinds_in(WaitState::Blocking, &state, after(60)).contains(&WaitKind::LeafExpiry));
}

#[test]
fn a_compromised_root_stays_until_the_renewed_leaf_is_loaded() {
    let is_removable = |state: &State, seconds| !drained_compromised_roots(state, after(seconds)).0.is_empty();
    let mut state = with_agent();
    prepare_without_cross_signing(&mut state, RotationCause::Compromise);
    activate_new_root(&mut state);
    assert!(!is_removable(&state, 600), "the certificate is not renewed");

    issue(&mut state, Issuance { issuer: key_id("issuer 2"), ..issuance(2, "web", START) });
    assert!(!is_removable(&state, 29) && is_removable(&state, 30));

    let revoke = Command::RevokeRoot { root: key_id(OLD), reason: String::new(), is_forced: false };
    done(&mut state.clone(), revoke);

    report(&mut state, &[OLD, NEW], NEW);
    assert!(is_removable(&state, 0));
}

#[test]
fn a_promotion_without_the_key_announces_the_outage_of_the_former_primary() {
    let mut state = secondary();
    raise(&mut state);
    follow_all(&issuing(), &mut state);
    done(&mut state, Command::Promote { root_key: None });

    let rotation = state.roots().rotation().unwrap().clone();
    let root = new_root(NEW, START, None).into();
    done(&mut state, Command::PublishRotationRoot { rotation: rotation.id, expected: rotation.modified, root });
    assert_eq!(harms(&state, START), [WaitKind::NextRootMissing]);

    activate_new_root(&mut state);
    assert_eq!(harms(&state, START), [WaitKind::RootMissing]);
    assert_eq!(harms(&state, START.plus(DAY * 4)), []);

    done(&mut state, Command::DismissLostServers);
    assert_eq!(harms(&state, START), []);
}

#[test]
fn one_service_cannot_fill_the_table_of_programs() {
    let program = |service: &str, number: usize| PartyReport {
        id: PartyId::Program(SubscriberId::for_service(&name(service), &number.to_string())),
        trust: Default::default(),
        expires_at: START.plus(HOUR),
        token: None,
    };
    let mut state = with_agent();

    let reports: Vec<_> = (0..=PROGRAMS_PER_SERVICE_MAX).map(|number| program("web", number)).collect();
    for batch in reports.chunks(PARTIES_PER_COMMAND_MAX) {
        done(&mut state, Command::Party(PartyCommand::Report(batch.to_vec())));
    }
    assert_eq!(state.roots().parties().all().count(), PROGRAMS_PER_SERVICE_MAX + 1);
    assert!(state.roots().check_party_report(state.cluster(), &program("api", 0)).is_ok());

    let deleted_pod = PartyDisconnection { id: reports[7].id.clone(), server: NodeId(1), last_contact: Revision(0) };
    let successor = program("web", PROGRAMS_PER_SERVICE_MAX);
    done(&mut state, Command::Party(PartyCommand::Disconnect(vec![deleted_pod])));
    done(&mut state, Command::Party(PartyCommand::Report(vec![successor.clone()])));
    assert!(state.roots().parties().find(&successor.id).is_some());
    assert!(state.roots().parties().find(&reports[7].id).is_none());

    // Small steps do not count as jumps of cluster time, which delay the expiry of records.
    for seconds in (10..4000).step_by(10) {
        propose(&mut state, after(seconds), Command::SetHalt { halted: false });
    }
    assert_eq!(state.roots().parties().all().count(), 1, "only the agent outlives its certificates");
}
