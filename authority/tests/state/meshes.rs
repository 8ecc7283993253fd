//! Rotations wait for Linkerd and Istio proxies, and a revoked root is tracked while a proxy still trusts it.

use std::time::Duration;

use carrack_authority::{
    Command, Outcome, State,
    access::login::{AuthMethod, KUBERNETES},
    id::{FeatureLevel, Revision},
    issuance::{Grant, Holder, HolderId, Issuance, Review},
    plan::{
        rotate::{drained_compromised_roots, prune, rotate},
        waits::{Detail, Presence},
    },
    roots::{
        mesh::{MeshConfirmation, MeshKind, OutdatedMesh, ProxyAnnouncement, ProxyCount},
        rotation::{CLOCK_SKEW, RotationCause, RotationControl, RotationRequest},
    },
    spiffe::Identity,
};

use crate::{
    federation::{SECONDARY, admit_dc2},
    logins::method,
    rotations::{acknowledge, done},
    world::*,
};

const UNKNOWN_ANCHORS: OutdatedMesh = OutdatedMesh::Linkerd { are_anchors_known: false };
const OLD_ANCHORS: OutdatedMesh = OutdatedMesh::Linkerd { are_anchors_known: true };

pub(crate) fn datacenter(level: FeatureLevel) -> State {
    let mut state = issuing();
    raise_to(&mut state, level);
    let method = AuthMethod { kind: KUBERNETES.into(), ..method(None) };
    done(&mut state, Command::PutAuthMethod { expected: Revision(0), method: method.into() });
    state
}

/// Issues a certificate to a pod's proxy, and passes the state through a snapshot.
fn issue(state: &mut State, mesh: MeshKind, pod: &str, issuer: &str) {
    let identity = match mesh {
        MeshKind::Linkerd => Identity::LinkerdDns("web.shop.serviceaccount.identity.linkerd.example.org".into()),
        MeshKind::Istio => Identity::Spiffe("spiffe://example.org/ns/shop/sa/web".parse().unwrap()),
    };
    let leaf = Issuance {
        identity: identity.into(),
        grant: Grant::Review(Review { method: name("platform"), digest: digest("web") }.into()).into(),
        holder: Holder { id: HolderId::Pod("shop/web".into()), slot: pod.into() }.into(),
        issuer: key_id(issuer),
        ..issuance(state.index(), "web", START)
    };

    assert!(matches!(propose(state, START, Command::RecordIssuance(leaf)), Outcome::Recorded { .. }));
    *state = State::from_records(state.to_records()).unwrap();
}

/// Starts a rotation to `root N`, and completes every step before its activation.
fn prepare(state: &mut State, number: u32, cause: RotationCause, is_cross_signed: bool) {
    let root = format!("root {number}");
    let expected_active = state.roots().mesh().active().unwrap().material.id;
    let request = RotationRequest { cause, expected_active, is_cross_signed, ..rotation_from("") };
    done(state, Command::StartRotation(request.into()));

    done(state, publish_rotation_root(state, &root));
    if is_cross_signed {
        done(state, cross_cert_for(state, &root));
    }
    issuer_under(state, &root, &format!("issuer {number}"));
    acknowledge(state);
}

fn awaited(state: &State) -> Vec<OutdatedMesh> {
    let waits = rotate(state, state.now(), &Presence::default()).waits.into_iter();
    waits.filter_map(|wait| if let Detail::Mesh(mesh) = wait.detail { Some(mesh) } else { None }).collect()
}

fn control(state: &mut State, control: RotationControl) {
    done(state, Command::ControlRotation { rotation: state.roots().rotation().unwrap().id, control });
}

fn istio(count: u64) -> OutdatedMesh {
    OutdatedMesh::Istio(ProxyCount { count, until: START.plus(DAY) })
}

#[test]
fn only_the_second_rotation_waits_for_both_meshes() {
    let mut state = datacenter(FeatureLevel::SUPPORTED);
    issue(&mut state, MeshKind::Linkerd, "a", "issuer a");
    issue(&mut state, MeshKind::Istio, "b", "issuer a");

    let mut first = state.clone();
    prepare(&mut first, 2, RotationCause::Operator, true);
    assert_eq!(awaited(&first), []);

    rotate_to(&mut state, "root 2", "issuer 2");
    issue(&mut state, MeshKind::Istio, "c", "issuer 2");
    prepare(&mut state, 3, RotationCause::Schedule, true);
    assert_eq!(awaited(&state), [OLD_ANCHORS, istio(1)]);
    assert!(rotate(&state, START.plus(DAY * 2), &Presence::default()).step.is_some(), "all certificates expire");

    control(&mut state, RotationControl::Resume);
    assert_eq!(state.roots().linkerd_anchors(), Some(["root 1", "root 2", "root 3"].map(key_id).into()));

    issue(&mut state, MeshKind::Istio, "b", "issuer 2");
    assert_eq!(awaited(&state), []);
}

#[test]
fn a_mesh_that_is_installed_after_a_rotation_has_unknown_anchors() {
    let mut state = datacenter(FeatureLevel::SUPPORTED);
    rotate_to(&mut state, "root 2", "issuer 2");
    issue(&mut state, MeshKind::Linkerd, "a", "issuer 2");
    assert_eq!(state.cut_off_meshes(START, START), []);

    prepare(&mut state, 3, RotationCause::Operator, true);
    assert_eq!(awaited(&state), [UNKNOWN_ANCHORS]);

    control(&mut state, RotationControl::Force);
    assert_eq!(awaited(&state), []);

    let activation = activate(&state, "root 3");
    done(&mut state, activation);
    assert_eq!(state.cut_off_meshes(START, START), [UNKNOWN_ANCHORS]);

    done(&mut state, Command::ConfirmMesh(MeshConfirmation::Linkerd(None)));
    assert_eq!(state.cut_off_meshes(START, START), []);
}

#[test]
fn below_level_4_only_istio_is_awaited() {
    let mut state = datacenter(FeatureLevel(3));
    issue(&mut state, MeshKind::Linkerd, "a", "issuer a");
    issue(&mut state, MeshKind::Istio, "b", "issuer a");

    prepare(&mut state, 2, RotationCause::Operator, false);
    control(&mut state, RotationControl::Pause);
    control(&mut state, RotationControl::Resume);

    assert_eq!(awaited(&state), [istio(1)]);
}

#[test]
fn a_compromise_response_waits_for_no_proxy() {
    let mut state = datacenter(FeatureLevel::SUPPORTED);
    issue(&mut state, MeshKind::Linkerd, "a", "issuer a");
    issue(&mut state, MeshKind::Istio, "b", "issuer a");

    prepare(&mut state, 2, RotationCause::Compromise, false);
    assert_eq!(awaited(&state), []);

    let activation = activate(&state, "root 2");
    done(&mut state, activation);
    assert_eq!(state.cut_off_meshes(START, START), [OLD_ANCHORS, istio(1)]);
    assert_eq!(drained_compromised_roots(&state, START), (vec![key_id("root 1")], false));
}

#[test]
fn a_revoked_root_is_trusted_through_an_anchor_that_cross_signed_it() {
    let mut state = datacenter(FeatureLevel::SUPPORTED);
    issue(&mut state, MeshKind::Linkerd, "a", "issuer a");
    issue(&mut state, MeshKind::Istio, "b", "issuer a");
    (2..=3).for_each(|number| rotate_to(&mut state, &format!("root {number}"), &format!("issuer {number}")));
    assert_eq!((state.revoked_linkerd_anchors(START), state.istio_proxies_with_revoked_root(START).count), (None, 0));

    done(&mut state, Command::RevokeRoot { root: key_id("root 2"), reason: String::new(), is_forced: true });
    issue(&mut state, MeshKind::Istio, "c", "issuer 3");
    assert!(state.revoked_linkerd_anchors(START).is_some_and(|roots| roots.contains(&key_id("root 2"))));
    assert_eq!(state.istio_proxies_with_revoked_root(START).count, 1);

    let with_old_root = ["root 1", "root 3"].map(key_id).into();
    done(&mut state, Command::ConfirmMesh(MeshConfirmation::Linkerd(Some(with_old_root))));
    assert!(state.revoked_linkerd_anchors(START).is_some());

    done(&mut state, Command::ConfirmMesh(MeshConfirmation::Linkerd(None)));
    done(&mut state, Command::ConfirmMesh(MeshConfirmation::Istio));
    assert_eq!((state.revoked_linkerd_anchors(START), state.istio_proxies_with_revoked_root(START).count), (None, 0));
}

#[test]
fn the_proxies_of_a_secondary_count_until_its_report_has_the_change() {
    let mut secondary = datacenter(FeatureLevel::SUPPORTED);
    issue(&mut secondary, MeshKind::Istio, "a", "issuer a");

    let mut primary = datacenter(FeatureLevel::SUPPORTED);
    admit_dc2(&mut primary);
    let announcement =
        ProxyAnnouncement { datacenter: name("dc2"), cluster: SECONDARY, report: secondary.own_proxy_report() };
    done(&mut primary, Command::AnnounceProxies(announcement.into()));

    prepare(&mut primary, 2, RotationCause::Operator, false);
    assert_eq!(awaited(&primary), [istio(1)]);

    let activation = activate(&primary, "root 2");
    done(&mut primary, activation);
    done(&mut primary, Command::RevokeRoot { root: key_id("root 1"), reason: String::new(), is_forced: true });
    assert_eq!(primary.istio_proxies_with_revoked_root(START).count, 1);
}

#[test]
fn from_level_4_a_revoked_leaf_does_not_keep_its_root() {
    for (level, is_pruned) in [(FeatureLevel(3), false), (FeatureLevel::SUPPORTED, true)] {
        let mut state = datacenter(level);
        let short = Issuance { not_after: START.plus(Duration::from_secs(20)), ..issuance(3, "api", START) };
        // The second leaf supersedes the first.
        for leaf in [issuance(1, "web", START), issuance(2, "web", START), short] {
            assert!(matches!(propose(&mut state, START, Command::RecordIssuance(leaf)), Outcome::Recorded { .. }));
        }

        rotate_to(&mut state, "root 2", "issuer 2");
        let revoke =
            |number| Command::RevokeLeaf { serial: serial(number), until: START.plus(DAY), reason: String::new() };
        (1..=2).for_each(|number| done(&mut state, revoke(number)));
        assert_eq!(prune(&state, START).0, []);

        let mut expired = state.clone();
        let later = START.plus(Duration::from_secs(40));
        propose(&mut expired, later, Command::SetHalt { halted: false });
        assert_eq!(prune(&expired, later).0, [], "the expired leaf gets the allowance for clock skew");
        assert_eq!(!prune(&expired, later.plus(CLOCK_SKEW * 2)).0.is_empty(), is_pruned);

        done(&mut state, revoke(3));
        assert_eq!(!prune(&State::from_records(state.to_records()).unwrap(), START).0.is_empty(), is_pruned);
    }
}
