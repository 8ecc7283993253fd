//! Describes a rotation's phase and its waits for `ca status`.

use carrack_authority::{
    State,
    plan::{
        rotate::{RotationPlan, RotationStep, ScheduleBlocker},
        waits::{Detail, RemotePrerequisite, Wait, WaitKind, WaitState},
    },
    roots::rotation::Rotation,
    spiffe::Name,
    time::{Timestamp, format_go_duration},
};
use carrack_client::ca::{
    PHASE_ABANDONING, PHASE_ACTIVATED, PHASE_CROSS_SIGNING, PHASE_GENERATING, RotationWait, WaitKind as Cause,
};

use crate::status::{meshes, pod_names::append_pod_names, waits::descriptions::describe};

/// Returns the name of the rotation's current phase.
pub(super) fn phase(state: &State, rotation: &Rotation, is_paused: bool, plan: &RotationPlan) -> &'static str {
    match (&plan.step, rotation.activated_at) {
        (Some(RotationStep::GenerateRoot { .. }), _) => PHASE_GENERATING,
        (Some(RotationStep::CrossSign { .. }), _) => PHASE_CROSS_SIGNING,
        (Some(RotationStep::Activate { .. }), _) => "activating",
        (Some(RotationStep::Abandon { .. }), _) => PHASE_ABANDONING,
        (_, Some(_)) => PHASE_ACTIVATED,
        _ if state.cluster().is_halted() => "halted",
        _ if is_paused => "paused",
        _ => "waiting",
    }
}

/// Describes the waits that block a rotation, and the decision that is due after `ack_timeout`.
pub(super) fn rotation_waits(state: &State, waits: &[Wait], rotation: &Rotation, now: Timestamp) -> Vec<RotationWait> {
    let mut described: Vec<_> = waits.iter().map(|wait| rotation_wait(state, wait, now)).collect();

    if let Some(last) = waits.iter().rposition(|wait| wait.state == WaitState::NeedsDecision) {
        let waited = format_go_duration(rotation.ack_timeout);
        let message = format!(
            "the rotation has waited for {waited}: `carrack ca rotate --force-activate` activates the new root without \
             waiting for the agents and servers that do not have it yet; they then rely on the cross-signed certificate"
        );
        described.insert(last + 1, RotationWait { kind: Cause::OperatorDecision, message, ..RotationWait::default() });
    }
    described
}

pub(super) fn rotation_wait(state: &State, wait: &Wait, now: Timestamp) -> RotationWait {
    let (kind, until) = match wait.kind {
        _ if matches!(wait.detail, Detail::Datacenter { .. }) => (Cause::Datacenter, None),
        WaitKind::RootReceipt | WaitKind::RootReceiptInOutage => (Cause::Agents, None),
        WaitKind::RootLoad => (Cause::Agents, wait.deadline),
        WaitKind::ServerIssuers => (Cause::Issuers, None),
        WaitKind::PodBundle => (Cause::PodBundles, None),
        WaitKind::Partners => (Cause::Partners, wait.deadline),
        WaitKind::Mesh => (Cause::Mesh, None),
        WaitKind::RootCrl | WaitKind::RotationCrls => (Cause::Crls, wait.deadline),
        WaitKind::Pause => (Cause::Paused, None),
        _ => (Cause::Other, wait.deadline),
    };

    let (datacenter, servers) = match &wait.detail {
        Detail::Datacenter { name, .. } => (Some(name.to_string()), Vec::new()),
        Detail::Servers(servers) => (None, servers.iter().map(Name::to_string).collect()),
        _ => (None, Vec::new()),
    };

    let mut message = describe(wait, now);
    append_pod_names(state, &mut message);

    RotationWait { kind, message, datacenter, servers, until: until.map(|until| until.to_string()) }
}

/// Describes the parties that could no longer verify peer certificates if activation were forced despite `wait`. A
/// cross-signed certificate links the new root only to the immediately preceding root.
pub(super) fn describe_forced_impact(wait: &Wait, rotation: &Rotation) -> Option<String> {
    let parties = &wait.parties;

    match (&wait.detail, wait.kind) {
        (Detail::Datacenter { missing: RemotePrerequisite::Activation | RemotePrerequisite::Issuers, .. }, _) => None,
        (Detail::Datacenter { has_active: true, .. }, _) if rotation.is_cross_signed => None,
        (Detail::Datacenter { name, has_active: true, .. }, _) => Some(format!(
            "agents in datacenter {name} that lack the new root cannot verify services of another datacenter until \
             they receive it, because there is no cross-signed certificate"
        )),
        (Detail::Datacenter { name, has_active: false, .. }, _) => Some(format!(
            "datacenter {name} cannot verify peers of another datacenter until it reconnects: it has not confirmed \
             receiving the new root or the currently active root, and no cross-signed certificate links the new root \
             to an older one"
        )),
        (Detail::Mesh(mesh), _) => Some(meshes::describe_cut_off(mesh)),
        (Detail::CrlGap(gap), _) => Some(format!("CRL subscribers may reject all new certificates: {gap}")),
        _ if parties.named.is_empty() => None,
        (_, WaitKind::RootReceipt | WaitKind::RootReceiptInOutage) if !rotation.is_cross_signed => Some(format!(
            "workloads on {parties} cannot verify any service until their agents receive the new root, because there \
             is no cross-signed certificate"
        )),
        (_, WaitKind::RootLoad) => {
            Some(format!("the programs of {parties} reject new certificates until they have loaded the new root"))
        }
        (_, WaitKind::PodBundle) => Some(format!(
            "the pods of the auth method {parties} get no certificates until its ClusterTrustBundle has the new root"
        )),
        (_, WaitKind::Partners) if !rotation.is_cross_signed => Some(
            "partners (federated trust domains) that have not fetched the new root reject all new certificates, \
             because there is no cross-signed certificate"
                .into(),
        ),
        (_, WaitKind::RotationCrls) => Some(format!(
            "these CRL subscribers reject all new certificates until they have loaded the new CRLs: {parties}"
        )),
        _ => None,
    }
}

/// Describes why scheduled root rotation is blocked.
pub(super) const fn describe_schedule_block(blocker: ScheduleBlocker) -> &'static str {
    match blocker {
        ScheduleBlocker::UnderExternalCa => {
            "the active root is signed by your own external CA, and an automatically generated root would not be; \
             supply the next root with `carrack ca config PrivateKey=@FILE RootCert=@FILE`"
        }
        ScheduleBlocker::KeyLost => {
            "the active root's key is lost; `carrack status` shows how to restore or replace it"
        }
        ScheduleBlocker::AwaitsReattachment => {
            "a datacenter has not reattached since the promotion or recovery; reattach or remove it, and run \
             `carrack ca dismiss-lost-servers` if the former primary is destroyed"
        }
        ScheduleBlocker::CannotCrossSign => {
            "the active root's path length constraint does not allow cross-signing the next root, so clients that \
             verify certificates without an agent would fail; to rotate anyway, run `carrack ca rotate \
             --without-cross-signing`"
        }
    }
}
