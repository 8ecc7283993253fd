//! Root rotation: each command in each phase, the planner's next step, and replication to a secondary.

mod secondary;

use carrack_authority::{
    Command, Outcome, Rejection, State,
    cluster::{agent::LaggingAgents, member::ServerCertificate},
    federation::{Change, Cursor, ReplicationUpdate, Table, next_update},
    id::{NodeId, Revision},
    issuance::issuer::SignedIssuer,
    plan::{
        rotate::{RotationStep, blocking_waits, due_rotation, prune, ready_activation, rotate},
        waits::{Detail, Presence, RemotePrerequisite, Wait, WaitKind},
    },
    roots::{
        root::{Ca, NewRoot, RootPhase},
        rotation::{
            CLOCK_SKEW, RETIRED_MAX, RootSource, RotationCause, RotationControl, RotationEnd, RotationProgress,
            RotationRequest,
        },
    },
    state::RootDependency,
    time::Timestamp,
};
use uuid::Uuid;

use crate::{
    federation::{SECONDARY, admit_dc2, secondary},
    transcript::Transcript,
    world::*,
};

/// Returns the kind of each blocking wait, with the servers that it names.
fn awaited_servers(state: &State) -> Vec<(WaitKind, Detail)> {
    let waits = blocking_waits(state, state.now(), &Presence::default());
    waits.into_iter().map(|wait| (wait.kind, wait.detail)).collect()
}

pub(crate) fn done(state: &mut State, command: Command) {
    let now = state.now();
    assert_eq!(propose(state, now, command.clone()), Outcome::Done, "{command:?}");
}

pub(crate) fn refused(state: &mut State, command: Command) -> String {
    let now = state.now();
    let before: Vec<_> = state.to_records().skip(1).collect();

    let Outcome::Rejected(rejection) = propose(state, now, command.clone()) else {
        panic!("{command:?} was unexpectedly accepted")
    };
    assert_eq!(state.to_records().skip(1).collect::<Vec<_>>(), before);
    rejection.to_string()
}

pub(crate) fn acknowledge(state: &mut State) {
    let bundle = state.revisions().bundle_revision();
    done(state, Command::AcknowledgeBundle { node: NodeId(1), bundle, lagging: LaggingAgents::default() });
}

pub(crate) fn phases(state: &State) -> Vec<(&'static str, u64)> {
    state.roots().mesh().bundle().iter().map(|root| (root.phase.as_str(), root.activation)).collect()
}

/// Starts a rotation, then publishes and cross-signs its root.
pub(crate) fn prepare(state: &mut State) {
    done(state, start_rotation("root 1"));
    for step in [publish_rotation_root, cross_cert_for] {
        let command = step(state, "root 2");
        done(state, command);
    }
}

/// Returns the planner's next step as a command, with test data in place of generated keys and signatures.
pub(crate) fn planned(state: &State) -> Option<Command> {
    Some(match rotate(state, state.now(), &Presence::default()).step? {
        RotationStep::GenerateRoot { .. } => publish_rotation_root(state, "root 2"),
        RotationStep::CrossSign { .. } => cross_cert_for(state, "root 2"),
        RotationStep::Activate { root, expected, expected_active } => {
            Command::ActivateRoot { ca: Ca::Mesh, root, expected, expected_active }
        }
        RotationStep::Abandon { rotation, .. } => Command::RollBack { rotation },
        RotationStep::Finish { rotation, expected } => Command::FinishRotation { rotation, expected },
    })
}

#[test]
fn rotation_phases_and_rejection_messages_match_the_transcript() {
    let mut story = Transcript::new(issuing());
    let publish = |story: &Transcript, root: &str| publish_rotation_root(&story.state, root);

    story.title("it begins");
    let rotation = |root: &str| Command::StartRotation(Box::new(rotation_from(root)));
    story.step("away from a root that is not active", rotation("root 9"));
    story.step("while halted: halt", Command::SetHalt { halted: true });
    story.step("while halted", rotation("root 1"));
    story.step("resume", Command::SetHalt { halted: false });
    let too_long = RotationRequest { ack_timeout: DAY * 366, ..rotation_from("root 1") };
    story.step("with a patience of 366 days", Command::StartRotation(Box::new(too_long)));
    story.step("well", rotation("root 1"));
    story.step("a second one", rotation("root 1"));
    let id = story.state.roots().rotation().unwrap().id;

    story.title("its root is published");
    let expected = Revision(1);
    let root = Box::new(new_root("root 2", START, Some(sealed(&[(1, "a")]))));
    story.step("as it was before", Command::PublishRotationRoot { rotation: id, expected, root: root.clone() });
    story.step("of another rotation", Command::PublishRotationRoot { rotation: Revision(3), expected, root });
    story.step("root 1 again", publish(&story, "root 1"));
    story.step("well", publish(&story, "root 2"));
    let duplicate = Command::PublishRotationRoot {
        rotation: id,
        expected,
        root: Box::new(new_root("root 2", START.minus(HOUR), Some(sealed(&[(1, "a")])))),
    };
    story.step("again", duplicate);
    story.step("beside the rotation", Command::PublishRoot { ca: Ca::Mesh, root: new_root("root 3", START, None) });

    story.title("it gets its bridge");
    story.step("activation before", activate(&story.state, "root 2"));
    let Command::CrossSignRoot { root, expected, cross_cert } = cross_cert_for(&story.state, "root 2") else {
        unreachable!()
    };
    let cross_sign_with = |edit: fn(&mut carrack_authority::roots::root::CrossCert)| {
        let mut cross_cert = cross_cert.clone();
        edit(&mut cross_cert);
        Command::CrossSignRoot { root, expected, cross_cert }
    };
    story.step("that ends in an hour", cross_sign_with(|cross_cert| cross_cert.not_after = START.plus(HOUR)));
    story.step("that outlives the roots", cross_sign_with(|cross_cert| cross_cert.not_after = START.plus(DAY * 3651)));
    story.step("by the new root itself", cross_sign_with(|cross_cert| cross_cert.signed_by = key_id("root 2")));
    story.step("well", cross_cert_for(&story.state, "root 2"));

    story.title("it is paused and goes on");
    let control = |rotation, control| Command::ControlRotation { rotation, control };
    story.step("another one is paused", control(Revision(2), RotationControl::Pause));
    story.step("pause", control(id, RotationControl::Pause));
    story.step("activation", activate(&story.state, "root 2"));
    story.step("resume", control(id, RotationControl::Resume));
    let expected = story.state.roots().rotation().unwrap().modified;
    story.step("the end, too early", Command::FinishRotation { rotation: id, expected });
    story.step("activation", activate(&story.state, "root 2"));
    story.step("pause, too late", control(id, RotationControl::Pause));
    let expected = story.state.roots().rotation().unwrap().modified;
    story.step("the end", Command::FinishRotation { rotation: id, expected });

    story.title("what is left");
    let root = key_id("root 2");
    let reason = "stolen".to_owned();
    story.step("the active root is tainted", Command::TaintRoot { root, reason: reason.clone() });
    story.step("the active root is revoked", Command::RevokeRoot { root, reason: reason.clone(), is_forced: true });
    story.step("root 1 is tainted", Command::TaintRoot { root: key_id("root 1"), reason });
    let expected = story.state.roots().mesh().find(&key_id("root 1")).unwrap().modified;
    story.step("root 1 is pruned", Command::PruneRoot { root: key_id("root 1"), expected });
    story.step("the roll back, too late", Command::RollBack { rotation: id });

    story.show();
    story.check("rotation");
}

#[test]
fn plan_waits_for_acknowledgements_and_issuers_then_finishes_the_rotation() {
    let mut state = issuing();
    assert_eq!(
        rotate(&state, state.now(), &Presence::default()),
        carrack_authority::plan::rotate::RotationPlan::default()
    );

    done(&mut state, start_rotation("root 1"));
    let mut steps = Vec::new();
    while let Some(command) = planned(&state) {
        steps.push(format!("{command:?}").chars().take_while(|letter| letter.is_alphanumeric()).collect::<String>());
        done(&mut state, command);
    }
    assert_eq!(steps, ["PublishRotationRoot", "CrossSignRoot"]);

    let servers = Detail::Servers(vec![name("a")]);
    assert_eq!(
        awaited_servers(&state),
        [WaitKind::RootReceipt, WaitKind::ServerIssuers].map(|kind| (kind, servers.clone()))
    );

    acknowledge(&mut state);
    assert_eq!(awaited_servers(&state), [(WaitKind::ServerIssuers, servers)]);

    issuer_under(&mut state, "root 2", "issuer 2");
    assert!(matches!(rotate(&state, state.now(), &Presence::default()).step, Some(RotationStep::Activate { .. })));

    while let Some(command) = planned(&state) {
        done(&mut state, command);
    }
    assert_eq!(phases(&state), [("active", 2), ("retired", 1)]);
    assert_eq!(state.roots().last_rotation().unwrap().end, RotationEnd::Finished);
    assert_eq!(state.roots().rotation(), None);
}

#[test]
fn rotation_skips_absent_servers_and_force_skips_only_agents() {
    let mut state = issuing();
    done(&mut state, Command::CreateJoinToken(join_token("b", START.plus(HOUR))));
    let admitted = propose(&mut state, START, Command::AdmitServer(Box::new(admit("b"))));
    let Outcome::Admitted { node } = admitted else { panic!("{admitted:?}") };

    let not_before = START;
    let not_after = START.plus(DAY);
    let certificate = der("b");
    let public_key = digest("key b");
    let root = key_id("server root");
    let certificate = ServerCertificate { certificate, public_key, root, not_before, not_after };
    let expected = state.cluster().member(node).unwrap().request.as_ref().unwrap().revision;
    done(&mut state, Command::RecordServerCertificate { node, expected, certificate });

    prepare(&mut state);
    acknowledge(&mut state);
    issuer_under(&mut state, "root 2", "issuer 2");

    let waits = rotate(&state, state.now(), &Presence::default()).waits;
    assert_eq!(waits.len(), 2, "{waits:?}");
    assert!(
        rotate(&state, state.now(), &Presence { absent_servers: [node].into(), ..Presence::default() })
            .waits
            .is_empty()
    );

    let rotation = state.roots().rotation().unwrap().id;
    done(&mut state, Command::ControlRotation { rotation, control: RotationControl::Force });
    assert_eq!(
        awaited_servers(&state),
        [(WaitKind::ServerIssuers, Detail::Servers(vec![name("b")]))],
        "force must not skip a server that has no issuer"
    );
}

pub(crate) fn progress_report(activation: u64, edit: impl FnOnce(&mut RotationProgress), state: &State) -> Command {
    let mut progress = state.own_progress(|_| false);
    progress.activation = activation;
    edit(&mut progress);
    Command::AnnounceProgress { datacenter: name("dc2"), cluster: SECONDARY, progress: Box::new(progress) }
}

#[test]
fn rotation_waits_for_other_datacenters_until_an_operator_decides() {
    let mut state = issuing();
    admit_dc2(&mut state);
    prepare(&mut state);
    acknowledge(&mut state);
    issuer_under(&mut state, "root 2", "issuer 2");

    let missing_prerequisite = |state: &State| match &*rotate(state, state.now(), &Presence::default()).waits {
        [Wait { detail: Detail::Datacenter { missing, .. }, .. }] => Some(*missing),
        [] => None,
        waits => panic!("{waits:?}"),
    };
    assert_eq!(missing_prerequisite(&state), Some(RemotePrerequisite::Root), "dc2 has not reported yet");

    let report = progress_report(1, |progress| progress.roots.retain(|root| root.root == key_id("root 1")), &state);
    done(&mut state, report);
    assert_eq!(missing_prerequisite(&state), Some(RemotePrerequisite::Root));

    let report =
        progress_report(1, |progress| progress.roots.iter_mut().for_each(|root| root.is_acknowledged = false), &state);
    done(&mut state, report);
    assert_eq!(missing_prerequisite(&state), Some(RemotePrerequisite::Agents));

    let report =
        progress_report(1, |progress| progress.roots.iter_mut().for_each(|root| root.has_issuers = false), &state);
    done(&mut state, report);
    assert_eq!(missing_prerequisite(&state), Some(RemotePrerequisite::Issuers));

    let late = state.now().plus(DAY);
    assert!(rotate(&state, late, &Presence::default()).needs_decision());

    let report = progress_report(1, |_| {}, &state);
    done(&mut state, report);
    assert_eq!(missing_prerequisite(&state), None);

    let command = activate(&state, "root 2");
    done(&mut state, command);
    assert_eq!(missing_prerequisite(&state), Some(RemotePrerequisite::Activation));

    let unreachable_at = state.now().plus(carrack_authority::roots::rotation::UNREACHABLE_AFTER);
    assert!(
        matches!(rotate(&state, unreachable_at, &Presence::default()).step, Some(RotationStep::Finish { .. })),
        "an unreachable datacenter must not block the last step"
    );

    let report = progress_report(9, |_| {}, &state);
    assert!(refused(&mut state, report).contains("latest root activation is number 2"));

    let report = progress_report(2, |_| {}, &state);
    done(&mut state, report);
    assert_eq!(missing_prerequisite(&state), None);

    let report = progress_report(1, |_| {}, &state);
    assert!(
        refused(&mut state, report).contains("revision 1 was expected, but the current revision is 2"),
        "a stale report must be rejected"
    );
}

#[test]
fn a_retired_root_stays_until_nothing_anywhere_depends_on_it() {
    let mut state = issuing();
    admit_dc2(&mut state);
    let leaf = Command::RecordIssuance(issuance(1, "web", START));
    assert!(matches!(propose(&mut state, START, leaf), Outcome::Recorded { .. }));
    rotate_to(&mut state, "root 2", "issuer 2");

    let root = |state: &State| state.roots().mesh().find(&key_id("root 1")).unwrap().clone();
    let until = START.plus(DAY).plus(CLOCK_SKEW);
    let dependencies = state.root_dependencies(&root(&state), state.now());
    assert_eq!(dependencies, [RootDependency::Leaves { datacenter: None, unexpired: 1, until }]);
    assert_eq!(prune(&state, state.now()), (Vec::new(), Some(until)));

    let report = progress_report(
        2,
        |progress| progress.roots.iter_mut().for_each(|root| root.last_not_after = START.plus(DAY * 2)),
        &state,
    );
    done(&mut state, report);
    propose(&mut state, until.plus(HOUR), Command::SetHalt { halted: false });
    let dependencies = state.root_dependencies(&root(&state), state.now());
    assert!(
        matches!(&*dependencies, [RootDependency::Leaves { datacenter: Some(dc2), .. }] if *dc2 == name("dc2")),
        "{dependencies:?}"
    );

    let command = Command::PruneRoot { root: key_id("root 1"), expected: root(&state).modified };
    assert!(refused(&mut state, command.clone()).contains("still depend on it"));

    propose(&mut state, START.plus(DAY * 2 + HOUR), Command::SetHalt { halted: false });
    assert_eq!(prune(&state, state.now()).0.len(), 1);
    done(&mut state, command);
    assert_eq!(phases(&state), [("active", 2)]);
    assert!(
        state.issuance().issuers().all(|issuer| issuer.root == key_id("root 2")),
        "the pruned root's issuers must be removed"
    );
    assert_eq!(state.roots().fence_of(&key_id("root 1")), None);
}

#[test]
fn datacenter_without_a_current_report_blocks_pruning_until_its_issuers_expire() {
    let mut state = issuing();
    admit_dc2(&mut state);
    let known = carrack_authority::federation::KnownServers { present: vec![NodeId(1)], next: NodeId(2) };
    done(&mut state, Command::AnnounceServersOf { datacenter: name("dc2"), cluster: SECONDARY, servers: known });

    let expiry = START.plus(DAY * 30);
    let issuer = carrack_authority::federation::RemoteIssuer {
        id: key_id("dc2's"),
        datacenter: name("dc2"),
        node: NodeId(1),
        root: key_id("root 1"),
        certificate: der("dc2's"),
        not_before: START,
        not_after: expiry,
        created: Revision(0),
    };
    done(&mut state, Command::RecordRemoteIssuer(Box::new(issuer)));

    rotate_to(&mut state, "root 2", "issuer 2");
    let root = state.roots().mesh().find(&key_id("root 1")).unwrap().clone();
    let report = progress_report(1, |_| {}, &state);
    done(&mut state, report);

    let datacenter = name("dc2");
    let until = expiry.plus(CLOCK_SKEW);
    let dependencies = state.root_dependencies(&root, state.now());
    assert_eq!(
        dependencies,
        [RootDependency::NoFence { datacenter, until }],
        "dc2 reported only the previous activation"
    );
    assert_eq!(state.root_dependencies(&root, until), dependencies);
    assert_eq!(state.root_dependencies(&root, until.plus(HOUR)), []);
}

#[test]
fn a_rotation_is_rolled_back_before_and_after_it_activates() {
    let mut state = issuing();
    done(&mut state, start_rotation("root 1"));
    let command = publish_rotation_root(&state, "root 2");
    done(&mut state, command);
    issuer_under(&mut state, "root 2", "issuer 2");

    let id = state.roots().rotation().unwrap().id;
    done(&mut state, Command::RollBack { rotation: id });
    assert_eq!((phases(&state), state.roots().rotation()), (vec![("active", 1)], None));
    assert_eq!(state.issuance().issuers().count(), 1, "the abandoned root's issuer must be removed");
    assert_eq!(state.roots().last_rotation().unwrap().end, RotationEnd::Abandoned);

    rotate_to(&mut state, "root 3", "issuer 3");
    let id = state.roots().last_rotation().unwrap().rotation.id;
    done(&mut state, Command::RollBack { rotation: id });
    let root = state.roots().mesh().find(&key_id("root 1")).unwrap().clone();
    assert_eq!((root.phase, root.activation), (RootPhase::Prepared, 1));
    assert!(refused(&mut state, Command::RollBack { rotation: id }).contains("the rotation in progress"));

    // The old root still has its issuers and is still in every bundle.
    let mut repeated = state.clone();
    acknowledge(&mut state);
    while let Some(command) = planned(&state) {
        done(&mut state, command);
    }
    assert_eq!(phases(&state), [("active", 3), ("retired", 2)]);
    assert_eq!(state.roots().last_rotation().unwrap().end, RotationEnd::RolledBack);

    let id = repeated.roots().rotation().unwrap().id;
    done(&mut repeated, Command::RollBack { rotation: id });
    assert_eq!(repeated.roots().rotation().unwrap().id, id, "a repeated rollback must change nothing");
}

#[test]
fn abandoning_a_scheduled_rotation_disables_the_schedule_and_keeps_the_previous_rollback() {
    let mut state = issuing();
    rotate_to(&mut state, "root 2", "issuer 2");
    let first = state.roots().last_rotation().unwrap().rotation.id;

    let period = Some(DAY * 90);
    done(&mut state, Command::SetRotationPeriod { period });
    assert_eq!(due_rotation(&state, START.plus(DAY * 89)), None);
    let request = due_rotation(&state, START.plus(DAY * 90)).unwrap();
    assert_eq!((request.cause, request.expected_active), (RotationCause::Schedule, key_id("root 2")));

    let near_expiry = START.plus(DAY * 3000);
    done(&mut state, Command::SetRotationPeriod { period: Some(DAY * 3600) });
    assert_eq!(due_rotation(&state, near_expiry).map(|request| request.cause), Some(RotationCause::Expiry));

    done(&mut state, Command::StartRotation(Box::new(request)));
    let scheduled = state.roots().rotation().unwrap().id;
    done(&mut state, Command::RollBack { rotation: scheduled });
    assert_eq!((state.roots().rotation_period(), due_rotation(&state, near_expiry)), (None, None));
    assert_eq!(state.roots().last_rotation().unwrap().rotation.id, first);

    done(&mut state, Command::RollBack { rotation: first });
    assert_eq!(state.roots().rotation().unwrap().root, Some(key_id("root 1")));
}

#[test]
fn backdating_a_root_does_not_bring_its_expiry_rotation_forward() {
    let mut state = issuing();
    let root = NewRoot { not_after: START.plus(HOUR * 6), ..new_root("root 2", START.minus(DAY), None) };
    let source = RootSource::Supplied(Box::new(root));
    let request = RotationRequest { source, is_cross_signed: false, ..rotation_from("root 1") };
    done(&mut state, Command::StartRotation(Box::new(request)));

    done(&mut state, Command::RequestIssuer(issuer_request(1, "root 2", "issuer 2")));
    let signed = SignedIssuer { certificate: der("issuer 2"), ..signed_issuer(1, state.index(), START.minus(DAY)) };
    done(&mut state, Command::RecordIssuer(SignedIssuer { not_after: START.plus(HOUR * 6), ..signed }));
    acknowledge(&mut state);
    while let Some(command) = planned(&state) {
        done(&mut state, command);
    }

    done(&mut state, Command::SetRotationPeriod { period: Some(DAY * 90) });
    assert_eq!(
        (phases(&state), due_rotation(&state, START.plus(HOUR * 4))),
        (vec![("active", 2), ("retired", 1)], None)
    );
    assert_eq!(due_rotation(&state, START.plus(HOUR * 5)).map(|request| request.cause), Some(RotationCause::Expiry));
}

#[test]
fn root_created_with_clocks_ahead_is_rotated_automatically() {
    let mut state = issuing();
    raise(&mut state);

    done(&mut state, start_rotation("root 1"));
    let Command::PublishRotationRoot { rotation, expected, mut root } = publish_rotation_root(&state, "root 2") else {
        panic!("expected PublishRotationRoot")
    };
    root.not_before = START.plus(DAY * 400);
    done(&mut state, Command::PublishRotationRoot { rotation, expected, root });

    let cross_sign = cross_cert_for(&state, "root 2");
    done(&mut state, cross_sign);
    done(&mut state, Command::RequestIssuer(issuer_request(1, "root 2", "issuer 2")));
    let signed = signed_issuer(1, state.index(), START.plus(DAY * 400));
    done(&mut state, Command::RecordIssuer(SignedIssuer { certificate: der("issuer 2"), ..signed }));

    acknowledge(&mut state);
    let activation = activate(&state, "root 2");
    done(&mut state, activation);
    while let Some(command) = planned(&state) {
        done(&mut state, command);
    }
    assert_eq!((phases(&state), state.roots().rotation_period()), (vec![("active", 2), ("retired", 1)], None));

    assert_eq!(due_rotation(&state, START.plus(DAY * 400)), None, "the root is valid by then");
    let request = due_rotation(&state, START).unwrap();
    assert_eq!((request.cause, request.is_cross_signed), (RotationCause::NotYetValid, false));

    let mut ahead = state.clone();
    done(&mut ahead, Command::RecordClocks { ahead: HOUR * 20 });
    let cause = due_rotation(&ahead, START.plus(DAY * 400 + HOUR)).map(|request| request.cause);
    assert_eq!(cause, Some(RotationCause::NotYetValid), "the root is valid only in cluster time");

    rotate_to(&mut state, "root 3", "issuer 3");
    assert_eq!(due_rotation(&state, START), None);
    let rollback = Command::RollBack { rotation: state.roots().last_rotation().unwrap().rotation.id };
    assert!(refused(&mut state, rollback).contains("is not valid before"));
}

#[test]
fn secondary_with_a_pending_activation_keeps_its_root_through_a_rollback() {
    let mut primary = issuing();
    let mut secondary = secondary();
    replicate_ca(&mut secondary, &primary);
    rotate_to(&mut primary, "root 2", "issuer 2");
    replicate_ca(&mut secondary, &primary);

    let id = primary.roots().last_rotation().unwrap().rotation.id;
    done(&mut primary, Command::RollBack { rotation: id });
    replicate_ca(&mut secondary, &primary);
    assert_eq!(phases(&secondary), [("active", 1), ("prepared", 0)], "its active root is prepared in the primary");

    acknowledge(&mut primary);
    while let Some(command) = planned(&primary) {
        done(&mut primary, command);
    }
    replicate_ca(&mut secondary, &primary);
    assert_eq!(phases(&secondary), [("active", 3), ("retired", 2)]);
    assert_eq!(secondary.roots().pending_activation(), None);
}

#[test]
fn rotation_finishes_after_a_timeout_if_a_secondary_is_slow_to_activate() {
    let mut state = issuing();
    admit_dc2(&mut state);
    done(&mut state, start_rotation("root 1"));
    for step in [publish_rotation_root, cross_cert_for, activate] {
        let command = step(&state, "root 2");
        done(&mut state, command);
    }

    let report = progress_report(1, |_| {}, &state);
    done(&mut state, report);
    assert_eq!(rotate(&state, state.now(), &Presence::default()).step, None);

    let late = state.now().plus(DAY);
    let report = progress_report(1, |progress| progress.lagging = 1, &state);
    assert_eq!(propose(&mut state, late, report), Outcome::Done);
    assert!(matches!(rotate(&state, late, &Presence::default()).step, Some(RotationStep::Finish { .. })));
}

#[test]
fn rotation_is_rejected_at_the_limit_of_retired_roots() {
    let mut state = issuing();
    for number in 0..RETIRED_MAX {
        rotate_to(&mut state, &format!("root {}", number + 2), &format!("issuer {number}"));
        let later = state.now().plus(HOUR / 60);
        propose(&mut state, later, Command::SetHalt { halted: false });
    }

    let active = state.roots().mesh().active().unwrap().material.id;
    let request = RotationRequest { expected_active: active, ..rotation_from("") };
    let refused = refused(&mut state, Command::StartRotation(Box::new(request)));
    assert!(refused.contains(&key_id("root 1").to_string()), "{refused}");
}

#[test]
fn supplied_root_is_published_when_the_rotation_starts() {
    let mut state = issuing();
    let own = || Box::new(new_root("own", START.minus(HOUR), Some(sealed(&[(1, "a")]))));
    let begin = |source| Command::StartRotation(Box::new(RotationRequest { source, ..rotation_from("root 1") }));

    let wrong_recipients = Box::new(new_root("own", START, Some(sealed(&[(1, "a"), (2, "b")]))));
    assert!(
        refused(&mut state, begin(RootSource::Supplied(wrong_recipients))).contains("recipients of the sealed key")
    );

    done(&mut state, begin(RootSource::Supplied(own())));
    assert_eq!(phases(&state), [("active", 1), ("prepared", 0)]);
    assert!(matches!(rotate(&state, state.now(), &Presence::default()).step, Some(RotationStep::CrossSign { .. })));
}

/// Replicates the primary's CA table to a secondary.
pub(crate) fn replicate_ca(secondary: &mut State, primary: &State) {
    let from = secondary.federation().replication_progress(Table::Ca).cursor;
    let Some(next) = next_update(primary, Table::Ca, &from) else { return };

    let primary: Uuid = primary.cluster().identity().unwrap().id;
    let to: Cursor = next.to;
    let update = ReplicationUpdate { primary, table: Table::Ca, from, to, change: next.change, is_all: true };
    done(secondary, Command::ReplicateFromPrimary(Box::new(update)));
}

#[test]
fn revoking_a_root_with_leaves_in_use_requires_force() {
    let mut state = issuing();
    let leaf = Command::RecordIssuance(issuance(1, "web", START));
    assert!(matches!(propose(&mut state, START, leaf), Outcome::Recorded { .. }));
    rotate_to(&mut state, "root 2", "issuer 2");

    let revoke = |is_forced| Command::RevokeRoot { root: key_id("root 1"), reason: "stolen".into(), is_forced };
    let rejection = refused(&mut state, revoke(false));
    assert!(
        rejection.contains("has 1 certificate in use (for example spiffe://example.org/ns/default/dc/dc1/svc/web)"),
        "{rejection}"
    );

    let renewed = carrack_authority::issuance::Issuance { issuer: key_id("issuer 2"), ..issuance(2, "web", START) };
    let mut drained = state.clone();
    assert!(matches!(propose(&mut drained, START, Command::RecordIssuance(renewed)), Outcome::Recorded { .. }));
    done(&mut drained, revoke(false));

    done(&mut state, revoke(true));
    assert_eq!((phases(&state), phases(&drained)), (vec![("active", 2)], vec![("active", 2)]));
    assert!(matches!(
        propose(&mut state, Timestamp::EPOCH, revoke(true)),
        Outcome::Rejected(Rejection::NotFound { .. })
    ));
}
