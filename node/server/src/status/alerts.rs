//! Compromised roots and stalled rotations, for `carrack status` and the metrics of every server.
//!
//! Only the primary records compromised servers and rotations. A secondary uses the primary's report, and the taints
//! that it replicates.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    State,
    federation::Datacenter,
    id::{KeyId, NodeId},
    plan::{
        compromise::{CompromiseBlocker, CompromiseStep, respond, respond_to_datacenter},
        rotate::{RotationPlan, blocking_waits, replaces_cross_signer, rotate},
        waits::{Detail, Presence, Wait, WaitKind, WaitState, Waits},
    },
    revocation::crl::CrlGap,
    roots::{
        mesh::OutdatedMesh,
        root::{Root, RootPhase},
        rotation::{Rotation, RotationCause, UNREACHABLE_AFTER},
    },
    spiffe::Name,
    time::Timestamp,
    x509::supplied::is_generated,
};

use super::{meshes, waits::descriptions::describe};
use crate::{agent_feed::AgentFeedContext, context::ServerContext, leader::rotate::ROTATE};

/// A rotation without progress for this long is stalled. Restarting a server delays a healthy rotation by up to two
/// minutes.
const STALLED_AFTER: Duration = Duration::from_secs(300);

/// The command that removes the exposed roots without cutting off a program, formatted for a message.
pub(crate) const REVOKE_ALL: &str = "`carrack ca revoke --compromised-roots`";
pub(super) const ROTATE_ADVICE: &str = "Rotate the root with `carrack ca rotate --watch`";

/// A root in the trust bundle that is compromised or tainted, or leads to a revoked root.
#[derive(Clone, Debug)]
pub struct RootAlert {
    pub id: KeyId,
    /// Whether this datacenter currently issues certificates under this root.
    pub is_active: bool,
    /// A description of the problem, with the commands that resolve it.
    pub problem: String,
}

fn primary(state: &State) -> Option<&Datacenter> {
    state.federation().datacenter(state.cluster().primary()?).map(|primary| &**primary)
}

/// Returns the compromised and tainted roots in this datacenter's trust bundle.
pub fn compromised_roots(context: &ServerContext, state: &State) -> Vec<RootAlert> {
    // A compromised root never becomes safe again, so even an outdated report is used.
    let report =
        primary(state).and_then(|primary| context.status.reports.latest(primary, context.replica.cluster_time()));

    let bundle = state.roots().mesh().bundle();
    let alerts = bundle.iter().filter_map(|root| {
        let id = root.material.id;
        let problem = match state.cluster().primary() {
            None => root_problem(state, root)?,
            Some(primary) => {
                let reported =
                    report.iter().flat_map(|report| &report.compromised_roots).find(|alert| *alert.id == id.0[..]);
                let problem = reported.map(|alert| alert.problem.clone()).or_else(|| root_problem(state, root))?;
                format!("{problem} (run the commands in the primary datacenter {primary})")
            }
        };
        Some(RootAlert { id, is_active: root.phase == RootPhase::Active, problem })
    });
    alerts.collect()
}

fn root_problem(state: &State, root: &Root) -> Option<String> {
    let id = root.material.id;
    let server =
        state.revocation().compromised_servers().find(|server| state.is_exposed(root, &server.datacenter, server.node));
    let is_being_replaced = state
        .roots()
        .rotation()
        .is_some_and(|rotation| rotation.cause == RotationCause::Compromise && rotation.former == id);
    let tainted = state.roots().tainted(&id);
    let datacenter = state.revocation().revoked_datacenter_under(state.cluster(), &id);

    let subject = match (server, tainted) {
        (Some(server), _) => {
            let name = server.name.as_ref().map_or_else(|| server.node.to_string(), Name::to_string);
            format!("compromised root {id} (server {}/{name} could sign under it)", server.datacenter)
        }
        _ if let Some(revoked) = datacenter => {
            format!("compromised root {id} (the revoked datacenter {} can sign under it)", revoked.name)
        }
        _ if state.revocation().was_root_revoked(&id) => format!("root {id}, which another datacenter has revoked,"),
        _ if state.was_root_banned_elsewhere(root) => format!("root {id}, whose taint this datacenter has missed,"),
        _ if is_being_replaced || tainted.is_some_and(|taint| taint.is_compromised) => format!("compromised root {id}"),
        _ if let Some(revoked) = state.roots().revoked_root_behind(state.cluster(), &id) => {
            return Some(cross_signer_problem(state, root, revoked));
        }
        (None, Some(_)) => format!("tainted root {id}"),
        (None, None) => return None,
    };

    Some(match root.phase {
        RootPhase::Active => format!(
            "the {subject} is still active, so new certificates are issued under it. {}; then run {REVOKE_ALL}",
            replacement_advice(state, root)
        ),
        RootPhase::Prepared => format!("the {subject} is in the trust bundle. {}", replacement_advice(state, root)),
        RootPhase::Retired => format!(
            "the {subject} is still in the trust bundle, so verifiers accept any certificate under it. {}",
            removal_advice(state, root)
        ),
    })
}

/// Describes a root that is not compromised itself, but makes verifiers accept the root `revoked`.
fn cross_signer_problem(state: &State, root: &Root, revoked: KeyId) -> String {
    let next = if root.phase == RootPhase::Retired {
        removal_advice(state, root)
    } else {
        format!("{}; the leader then removes the root", replacement_advice(state, root))
    };

    format!(
        "verifiers accept certificates under the revoked or compromised root {revoked} through a cross-signed \
         certificate, as long as the {} root {} is in the trust bundle. {next}",
        root.phase.as_str(),
        root.material.id
    )
}

/// Returns how an exposed root that is retired leaves the trust bundle.
pub(crate) fn removal_advice(state: &State, root: &Root) -> String {
    let is_automatic = Waits::new(state, state.now(), &Presence::default()).is_removed_early(root);
    let step = if is_automatic {
        format!("The leader removes it once its certificates are renewed, and {REVOKE_ALL} waits for that")
    } else {
        format!("Run {REVOKE_ALL}, which removes it once its certificates are renewed")
    };

    format!(
        "{step}. Only if you cannot wait, `carrack ca revoke --root {} --force` has them rejected immediately",
        root.material.id
    )
}

/// Returns the operator's next step for an exposed root that is active or prepared.
pub(crate) fn replacement_advice(state: &State, root: &Root) -> String {
    let id = root.material.id;
    let rotation = state.roots().rotation();
    if let Some(rotation) = rotation.filter(|_| root.phase == RootPhase::Prepared) {
        return format!(
            "Rotation {0} would activate it. Cancel that rotation with `carrack ca rollback {0}`, or let it finish; in \
             both cases the leader then rotates to a safe root",
            rotation.id
        );
    }

    let server =
        state.revocation().compromised_servers().find(|server| state.is_exposed(root, &server.datacenter, server.node));
    if let Some(server) = server {
        return replacement_step(state, Some(server.node), Some(respond(state, server)));
    }
    if let Some(datacenter) = state.revocation().revoked_datacenter_under(state.cluster(), &id) {
        return replacement_step(state, None, Some(respond_to_datacenter(state, datacenter)));
    }

    let can_start = rotation.is_none() && !state.cluster().is_halted() && state.cluster().primary().is_none();
    if !can_start || state.is_root_compromised(root) {
        return replacement_step(state, None, None);
    }

    if replaces_cross_signer(state, root) {
        return "The leader rotates the root".into();
    }
    if !is_generated(&root.material) && state.roots().revoked_root_behind(state.cluster(), &id).is_some() {
        return "carrack never replaces a root that an operator has supplied for this reason. Rotate to a root with a \
                new key, for example with `carrack ca csr` and `carrack ca import`"
            .into();
    }
    ROTATE_ADVICE.into()
}

/// Returns whether a rotation is running that will activate its root without an operator's action.
pub(crate) fn is_replacement_unattended(context: &ServerContext, state: &State) -> bool {
    let Some(rotation) = state.roots().rotation() else { return false };
    if state.cluster().is_halted() || state.is_paused_for_linkerd(rotation, context.now()) {
        return false;
    }

    let needs_operator = |wait: &Wait| match wait.detail {
        Detail::Datacenter { .. } => unreachable_datacenter(wait, context.now()).is_some(),
        _ => matches!(wait.kind, WaitKind::Pause | WaitKind::Mesh) || wait.state == WaitState::NeedsDecision,
    };
    let waits = blocking_waits(state, context.now(), &context.wait_presence());

    !rotation.is_paused && !waits.iter().any(needs_operator) && stalled_rotation(context, state).is_none()
}

/// Returns the datacenter that a wait is for, if that datacenter has stopped reporting.
pub(super) fn unreachable_datacenter(wait: &Wait, now: Timestamp) -> Option<&Name> {
    let Detail::Datacenter { name, last_report, .. } = &wait.detail else { return None };

    last_report.is_none_or(|reported_at| now.since(reported_at) >= UNREACHABLE_AFTER).then_some(name)
}

/// Returns the operator's next step towards replacing the active root. `step` is the leader's next step in the response
/// to the compromised `server`, or to a revoked datacenter.
fn replacement_step(state: &State, server: Option<NodeId>, step: Option<CompromiseStep>) -> String {
    if state.cluster().primary().is_some() {
        return "Run `carrack ca status` in this datacenter to see why the datacenter has not switched to the new root"
            .into();
    }

    match (server, step) {
        (Some(node), Some(CompromiseStep::Wait(CompromiseBlocker::RemovalElsewhere(datacenter)))) => {
            return format!(
                "The rotation starts when the server is removed. {}",
                remote_removal_advice(&datacenter, node)
            );
        }
        (Some(node), Some(CompromiseStep::Wait(CompromiseBlocker::Removal))) => {
            return format!("The rotation starts when the server is removed: run `carrack members remove {node}`");
        }
        (_, Some(CompromiseStep::Wait(CompromiseBlocker::LastServer))) => {
            return "The rotation starts when the server is removed, but it is the only one: join another server"
                .into();
        }
        (_, Some(CompromiseStep::Wait(CompromiseBlocker::Clocks))) => {
            return "The rotation is blocked because cluster time has jumped: check it with `carrack clock status`"
                .into();
        }
        (_, Some(CompromiseStep::Wait(CompromiseBlocker::BundleFull))) => {
            let bundle = state.roots().mesh().bundle();
            if let Some(oldest) = bundle.iter().find(|root| root.phase == RootPhase::Retired) {
                let id = oldest.material.id;
                return format!(
                    "The trust bundle is full, and the rotation starts once a retired root has no certificates in use. \
                     If you cannot wait, make room with `carrack ca revoke --root {id} --force`"
                );
            }
        }
        _ => {}
    }

    match state.roots().rotation() {
        _ if state.cluster().is_halted() => {
            "Resume issuing with `carrack ca unhalt`, so that the root can be rotated".into()
        }
        Some(rotation) if state.is_paused_for_linkerd(rotation, state.now()) => {
            format!("Rotation {} waits for new Linkerd trust anchors (`carrack ca status` has the steps)", rotation.id)
        }
        Some(rotation) if rotation.is_paused => format!("Continue rotation {} with `carrack ca resume`", rotation.id),
        Some(rotation) => format!(
            "Wait for rotation {} (`carrack ca status --watch`), or skip its waits with `carrack ca rotate \
             --force-activate`",
            rotation.id
        ),
        None => {
            "Rotate the root with `carrack ca rotate --without-cross-signing`, unless the leader starts a rotation \
         first"
                .into()
        }
    }
}

/// Returns the operator's options while another datacenter has not removed its compromised server.
pub fn remote_removal_advice(datacenter: &Name, node: NodeId) -> String {
    format!(
        "{datacenter} removes the server as soon as it receives the revocation. If its replication fails, run `carrack \
         ca revoke --server {node}` there. If {datacenter} is unreachable, has no other server or cannot be \
         trusted, run `carrack ca revoke --datacenter {datacenter}`"
    )
}

/// Returns a problem if an agent of this server knows of a revocation that this datacenter has lost.
pub fn lost_revocation(agent_feed: &AgentFeedContext, state: &State) -> Option<String> {
    let (agent, root) = agent_feed.agents.disputed_root(|id| state.roots().mesh().find(id).is_some())?;
    let is_active = state.roots().mesh().active().is_some_and(|active| active.material.id == root);
    let rotate = if is_active { "`carrack ca rotate --without-cross-signing`, and then " } else { "" };
    Some(format!(
        "the agent `{agent}` reports that root {root} or one of its issuers was revoked, but this datacenter has \
         returned to an older state and lost that revocation. Agents that know of a revoked root keep their \
         certificates, and get none under it. Connect any surviving datacenter. If there is none, run {rotate}`carrack \
         ca revoke --root {root} --force` in the primary"
    ))
}

/// Plans the rotation's next step. Also returns the last time at which the rotation was waiting intentionally, because
/// such time does not count towards a stall.
pub(crate) fn observe_rotation(context: &ServerContext, state: &State) -> (RotationPlan, Timestamp) {
    let now = context.replica.cluster_time();
    let absent: BTreeSet<NodeId> =
        context.cluster.peer_health.unreachable_servers(now).into_iter().map(|(node, _)| node).collect();
    let plan = rotate(state, now, &Presence { absent_servers: absent, ..context.wait_presence() });

    let mut held_at = context.status.reports.rotation_held_at.lock();
    if is_waiting_intentionally(&plan.waits) {
        *held_at = now;
    }
    (plan, *held_at)
}

fn is_waiting_intentionally(waits: &[Wait]) -> bool {
    waits.iter().any(|wait| {
        matches!(wait.kind, WaitKind::Pause | WaitKind::Partners | WaitKind::Mesh)
            || matches!(wait.detail, Detail::CrlGap(CrlGap::RootNotValidYet { .. }))
    })
}

/// Returns the problem to report if the root rotation is stalled.
pub fn stalled_rotation(context: &ServerContext, state: &State) -> Option<String> {
    let now = context.replica.cluster_time();
    if let Some(primary) = primary(state) {
        let problem = context.status.reports.current(primary, now)?.stalled_rotation?;
        return Some(format!("in the primary datacenter {}, {problem}", primary.name));
    }

    let error = match context.replica.status().reachable_leader {
        Some(leader) if leader != context.identity.node => context.status.reports.rotation_error_of(leader),
        _ => context.status.task_errors.error_for(ROTATE),
    };
    let Some(rotation) = state.roots().rotation() else {
        return error.map(|error| format!("the root rotation is stalled and has not started: {error}"));
    };

    let (plan, held_at) = observe_rotation(context, state);
    let published_at = rotation.root.and_then(|id| state.roots().mesh().find(&id)).map(|root| root.phase_since);
    let progress_at = rotation.started_at.max(published_at.unwrap_or_default()).max(held_at);

    // A stolen issuer key stays usable while the rotation waits for a mesh.
    let has_revoked_issuer = state.revocation().revoked_issuers().all().any(|revoked| revoked.root == rotation.former);
    for blocker in plan.waits.iter().filter(|_| has_revoked_issuer) {
        if let Detail::Mesh(mesh) = &blocker.detail {
            let wait = meshes::describe_wait(mesh);
            return Some(format!("root rotation {} replaces the root of a revoked issuer, but {wait}", rotation.id));
        }
    }

    let is_compromise =
        rotation.cause == RotationCause::Compromise || state.revocation().compromised_servers().next().is_some();
    let reason = stall_reason(rotation, &plan.waits, error, is_compromise, (progress_at, now))?;
    Some(format!("root rotation {} is stalled: {reason}", rotation.id))
}

fn stall_reason(
    rotation: &Rotation,
    waits: &[Wait],
    error: Option<String>,
    is_compromise: bool,
    (progress_at, now): (Timestamp, Timestamp),
) -> Option<String> {
    let rollback = format!("cancel the rotation with `carrack ca rollback {}`", rotation.id);
    if let Some(error) = error {
        return Some(format!(
            "the rotation's next step fails: {error}. The leader keeps retrying. Fix the cause, or {rollback}"
        ));
    }

    // No operator has seen the steps of a rotation that the leader has started.
    let is_automatic =
        !matches!(rotation.cause, RotationCause::Operator | RotationCause::Configuration | RotationCause::RollBack);
    for blocker in waits.iter().filter(|_| is_automatic) {
        if let Detail::Mesh(linkerd @ OutdatedMesh::Linkerd { .. }) = &blocker.detail {
            return Some(meshes::describe_wait(linkerd));
        }
    }

    if waits.iter().any(|wait| wait.kind == WaitKind::Pause) {
        return is_compromise.then(|| {
            "the rotation is paused although a server is compromised. Continue it with `carrack ca resume`".into()
        });
    }
    if waits.iter().all(|wait| wait.state != WaitState::NeedsDecision)
        && (is_waiting_intentionally(waits) || now.since(progress_at) < STALLED_AFTER)
    {
        return None;
    }

    let causes = waits.iter().filter(|wait| !matches!(wait.kind, WaitKind::Partners | WaitKind::Mesh));
    let can_force = causes.clone().any(|wait| !matches!(wait.kind, WaitKind::ServerIssuers | WaitKind::RootCrl));
    let causes = causes.map(|wait| format!("; {}", describe(wait, now)));

    let force = if can_force { " stop waiting with `carrack ca rotate --force-activate`," } else { "" };
    Some(format!(
        "the rotation has made no progress since {progress_at}{}. Fix the cause (see `carrack ca status` on the \
         leader),{force} or {rollback}",
        causes.collect::<String>()
    ))
}

#[cfg(test)]
mod tests {
    use carrack_authority::{
        id::Revision,
        plan::waits::{PartyKind, PartyList, RemotePrerequisite},
        roots::rotation::ACK_TIMEOUT,
    };

    use super::*;

    fn reason(waits: &[Wait], error: Option<&str>, is_compromise: bool, idle_seconds: u64) -> Option<String> {
        let rotation = Rotation {
            id: Revision(7),
            cause: RotationCause::Operator,
            former: KeyId([1; 20]),
            root_to_generate: None,
            root: None,
            is_cross_signed: true,
            is_paused: false,
            is_forced: false,
            ack_timeout: ACK_TIMEOUT,
            started_at: Timestamp::EPOCH,
            activated_at: None,
            modified: Revision(7),
        };
        let times = (Timestamp::EPOCH, Timestamp::from_seconds(idle_seconds));
        stall_reason(&rotation, waits, error.map(Into::into), is_compromise, times)
    }

    fn wait(kind: WaitKind, state: WaitState, detail: Detail) -> Wait {
        let parties = PartyList::new(PartyKind::Datacenter, ["datacenter/dc2"]);
        Wait { kind, key: None, parties, since: Timestamp::EPOCH, deadline: None, state, detail }
    }

    #[test]
    fn a_rotation_is_stalled_by_a_failing_step_or_a_long_wait_but_not_by_a_deliberate_wait() {
        let name = Name::parse("datacenter", "dc2").unwrap();
        let detail =
            Detail::Datacenter { name, last_report: None, missing: RemotePrerequisite::Root, has_active: true };
        let behind = [wait(WaitKind::SecondaryReady, WaitState::Blocking, detail.clone())];
        let overdue = || wait(WaitKind::SecondaryReady, WaitState::NeedsDecision, detail.clone());
        let blocking = |kind| wait(kind, WaitState::Blocking, Detail::None);

        assert_eq!(reason(&behind, None, false, 299), None);
        let stalled = reason(&behind, None, false, 300).unwrap();
        assert!(stalled.contains("datacenter dc2 does not have the new root"), "{stalled}");
        assert!(stalled.contains("--force-activate") && stalled.contains("ca rollback 7"), "{stalled}");
        assert!(reason(&[overdue()], None, false, 1).is_some());
        assert!(reason(&[], Some("Vault is sealed"), false, 0).unwrap().contains("Vault is sealed"));
        assert_eq!(reason(&[blocking(WaitKind::Partners)], None, false, 9000), None);
        assert_eq!(reason(&[overdue(), blocking(WaitKind::Pause)], None, false, 9000), None);
        assert!(reason(&[blocking(WaitKind::Pause)], None, true, 0).unwrap().contains("carrack ca resume"));
    }
}
