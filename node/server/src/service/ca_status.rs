//! Reports the roots, the certificates that remain under each root, the rotation in progress, and the conditions that
//! block it.

mod descriptions;

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    State,
    cluster::member::Member,
    id::KeyId,
    issuance::{Grant, HolderId, Issuance},
    plan::{
        rotate::{blocking_waits, rotate, schedule_blocker},
        waits::{Presence, Renewal, Waits, waits},
    },
    revocation::compromise::CompromisedServer,
    roots::{
        mesh::{MeshKind, OutdatedMesh},
        party::PartyId,
        root::{Root, RootPhase},
        rotation::{LastRotation, Rotation, RotationCause, RotationProgress},
    },
    spiffe::Name,
    time::{Timestamp, format_go_duration},
};
use carrack_base::telemetry::problems::{Problem, ProblemCode};
use carrack_client::ca::{
    CaRoot, CaStatus, CompromisedEntry, CrossCertEntry, DatacenterProgress, LeafCounts, PendingActivationEntry,
    RotationEntry, RotationWait, ServerRootEntry, UnattendedEntry, WaitKind,
};

use super::compromise::{
    describe_compromise_wait,
    exposure::{self, company_root_warning, revoked_issuer_advice, trusted_removed_datacenters},
    root_removal::gone_holders,
};
use super::parties::disconnected_holders;
use crate::{
    context::ServerContext,
    issuance::service::halt_unknown_reason,
    leader::rotate::ROTATE,
    service::ServiceError,
    status::{self, alerts, meshes, waits::descriptions::describe},
};

/// Maximum number of certificates that the status lists, per retired root, as not renewed by any agent.
const UNATTENDED_LISTED_MAX: usize = 16;

/// The problems that `TrustProblems` omits, because the entry of a root or an open wait has the same text.
const HAVE_OWN_FIELDS: [ProblemCode; 3] =
    [ProblemCode::RevokedIssuerTrusted, ProblemCode::CrlSubscribersLate, ProblemCode::JwtKeyUnpublished];

/// The certificates that are in use under a retired root.
#[derive(Default)]
struct RemainingLeaves {
    unattended_count: u64,
    unattended: Vec<UnattendedEntry>,
    awaited_holders: Vec<String>,
}

/// Returns the status of the CA as this server sees it.
pub fn read(server: &ServerContext, state: &State) -> Result<CaStatus, ServiceError> {
    let now = server.now();
    let mut status = status(state, now, &server.wait_presence())?;

    // Only the leader knows why a rotation step is failing.
    if let (Some(rotation), Some(message)) = (&mut status.rotation, server.status.task_errors.error_for(ROTATE)) {
        rotation.waits.push(message.clone());
        rotation.wait_details.push(RotationWait { kind: WaitKind::StepFailed, message, ..RotationWait::default() });
    }
    status.schedule_held =
        status.schedule_held.or_else(|| server.provider_status.schedule_blocker(state).map(Into::into));

    for (entry, root) in status.roots.iter_mut().zip(state.roots().mesh().bundle()) {
        if root.phase == RootPhase::Retired {
            entry.gone_holders = gone_holders(server, state, root.material.id);
        }
    }

    let problems = trust_problems(server, state);
    let listed = problems.iter().filter(|problem| !HAVE_OWN_FIELDS.contains(&problem.code));
    status.trust_problems = listed.map(|problem| problem.message.clone()).collect();
    status.causes = status::causes::group(server, state, problems);

    status.leader = remote_leader_name(server, state);
    status.halt_unknown = halt_unknown_reason(state, now, server.settings.halt_staleness_max);
    Ok(status)
}

/// Returns the problems with roots and parties.
fn trust_problems(server: &ServerContext, state: &State) -> Vec<Problem> {
    let compromised = alerts::compromised_roots(server, state).into_iter().map(|root| root.problem);
    let mut problems = Vec::from_iter(ProblemCode::RootCompromised.each(compromised));

    let roots = state.roots().mesh().bundle();
    let with_revoked_issuer = roots.iter().filter_map(|root| revoked_issuer_advice(state, root));
    problems.extend(ProblemCode::RevokedIssuerTrusted.each(with_revoked_issuer));

    problems.extend(exposure::problems(state));
    problems.extend(meshes::problems(server, state));
    problems.extend(status::waits::problems(server, state));
    problems
}

/// Returns the leader's name, unless this server is the leader.
pub fn remote_leader_name(server: &ServerContext, state: &State) -> Option<String> {
    let leader = server.replica.subscribe().borrow().leader.filter(|leader| *leader != server.identity.node)?;
    Some(state.cluster().member(leader).map_or_else(|| leader.to_string(), |member| member.name.to_string()))
}

fn status(state: &State, now: Timestamp, presence: &Presence) -> Result<CaStatus, ServiceError> {
    let cluster = state.cluster().identity().ok_or_else(ServiceError::uninitialized)?;
    let own = (cluster.datacenter.clone(), state.own_progress(|node| presence.absent_servers.contains(&node)));
    let others = state
        .federation()
        .datacenters()
        .filter_map(|other| Some((other.name.clone(), state.roots().progress_of(&other.name)?.progress.clone())));
    let reports: Vec<(Name, RotationProgress)> = std::iter::once(own).chain(others).collect();

    Ok(CaStatus {
        datacenter: cluster.datacenter.to_string(),
        primary: state.cluster().primary().unwrap_or(&cluster.datacenter).to_string(),
        halted: state.cluster().is_halted(),
        superseded_by: state.cluster().superseded_by().map(Name::to_string),
        halt_unknown: None,
        activation: state.roots().mesh().activation(),
        rotation: state.roots().rotation().map(|rotation| current_rotation_entry(state, rotation, now, presence)),
        following: pending_activation(state, now, presence),
        leader: None,
        last_rotation: state.roots().last_rotation().map(|last| finished_rotation_entry(last)),
        last_rolled_back: state.roots().last_rolled_back().map(|rollback| finished_rotation_entry(rollback)),
        schedule_held: schedule_blocker(state).map(|blocker| descriptions::describe_schedule_block(blocker).into()),
        rotation_period: state.roots().rotation_period().map(format_go_duration),
        roots: state
            .roots()
            .mesh()
            .bundle()
            .iter()
            .map(|root| root_entry(state, root, now, presence, &reports))
            .collect(),
        datacenters: datacenters(state, &reports, now),
        compromised_servers: state
            .revocation()
            .compromised_servers()
            .map(|server| compromised_entry(state, server))
            .collect(),
        removed_datacenters: trusted_removed_datacenters(state)
            .map(|removed| exposure::removed_datacenter_entry(&removed))
            .collect(),
        trust_problems: Vec::new(),
        compromise_warning: company_root_warning(state),
        linkerd_anchors: (state.cluster().primary().is_none()
            && state.roots().has_mesh(state.issuance(), MeshKind::Linkerd, now))
        .then(|| Some(state.roots().linkerd_anchors()?.iter().map(KeyId::to_string).collect()))
        .flatten(),
        server_roots: state.roots().server().bundle().iter().map(|root| server_root(state, root)).collect(),
        open_waits: waits(state, now, presence).iter().map(|wait| status::waits::entry(state, wait, now)).collect(),
        causes: Vec::new(),
        log_time: now.to_string(),
    })
}

fn compromised_entry(state: &State, server: &CompromisedServer) -> CompromisedEntry {
    CompromisedEntry {
        datacenter: server.datacenter.to_string(),
        node: server.node.0,
        node_name: server.name.as_ref().map(Name::to_string),
        reason: server.reason.clone(),
        since: server.reported_at.to_string(),
        waits: describe_compromise_wait(state, server),
    }
}

fn server_root(state: &State, root: &Root) -> ServerRootEntry {
    let uses_root = |member: &&Arc<Member>| {
        member.certificate.as_ref().is_some_and(|certificate| certificate.root == root.material.id)
    };
    ServerRootEntry {
        id: root.material.id.to_string(),
        phase: root.phase.as_str().into(),
        not_after: root.material.not_after.to_string(),
        servers: state.cluster().members().filter(uses_root).map(|member| member.name.to_string()).collect(),
    }
}

fn current_rotation_entry(state: &State, rotation: &Rotation, now: Timestamp, presence: &Presence) -> RotationEntry {
    let plan = rotate(state, now, presence);
    let paused = rotation.is_paused || state.is_paused_for_linkerd(rotation, now);
    let phase = descriptions::phase(state, rotation, paused, &plan);
    let wait_details = descriptions::rotation_waits(state, &plan.waits, rotation, now);
    let cut_off_if_forced =
        plan.waits.iter().filter_map(|wait| descriptions::describe_forced_impact(wait, rotation)).collect();
    let partner_wait_until = plan.partner_wait_until().map(|until| until.to_string());

    let outdated = state.meshes_behind_rotation(rotation, now);
    let describe = if state.overrides_meshes(rotation) { meshes::describe_cut_off } else { meshes::describe_wait };
    let istio =
        outdated.iter().find_map(|mesh| if let OutdatedMesh::Istio(proxies) = mesh { Some(proxies) } else { None });

    RotationEntry {
        paused,
        waits: wait_details.iter().map(|wait| wait.message.clone()).collect(),
        wait_details,
        cut_off_if_forced,
        partner_wait_until,
        mesh_warnings: outdated.iter().map(describe).collect(),
        outdated_istio_proxies: istio.map_or(0, |proxies| proxies.count),
        istio_wait_until: istio.map(|proxies| proxies.until.to_string()),
        resume_confirms_anchors: state.resume_confirms_anchors(rotation, now),
        ..entry(rotation, phase.into())
    }
}

fn pending_activation(state: &State, now: Timestamp, presence: &Presence) -> Option<PendingActivationEntry> {
    let pending = state.roots().pending_activation()?;
    let wait_details = Vec::from_iter(
        blocking_waits(state, now, presence).iter().map(|wait| descriptions::rotation_wait(state, wait, now)),
    );
    let waits = wait_details.iter().map(|wait| wait.message.clone()).collect();
    Some(PendingActivationEntry { activation: pending.activation, root: pending.root.to_string(), waits, wait_details })
}

fn finished_rotation_entry(last: &LastRotation) -> RotationEntry {
    let entry = entry(&last.rotation, last.end.to_string());
    RotationEntry { ended_at: Some(last.ended_at.to_string()), ..entry }
}

fn entry(rotation: &Rotation, phase: String) -> RotationEntry {
    RotationEntry {
        id: rotation.id.0,
        cause: rotation.cause.as_str().into(),
        phase,
        former_root: rotation.former.to_string(),
        root: rotation.root.map(|root| root.to_string()),
        is_cross_signed: rotation.is_cross_signed,
        paused: rotation.is_paused,
        forced: rotation.is_forced,
        began_at: rotation.started_at.to_string(),
        activated_at: rotation.activated_at.map(|time| time.to_string()),
        rolls_back: rotation.cause == RotationCause::RollBack,
        irreversible: rotation.cause == RotationCause::Compromise
            || (matches!(rotation.cause, RotationCause::LostKey | RotationCause::SignedRevokedRoot)
                && rotation.activated_at.is_some()),
        ..RotationEntry::default()
    }
}

fn root_entry(
    state: &State,
    root: &Root,
    now: Timestamp,
    presence: &Presence,
    reports: &[(Name, RotationProgress)],
) -> CaRoot {
    let id = root.material.id;
    let leaves = reports.iter().filter_map(|(name, report)| {
        let counts = report.for_root(&id)?;
        let last = Some(counts.last_not_after).filter(|last| *last > Timestamp::EPOCH);
        Some(LeafCounts {
            datacenter: name.to_string(),
            current: counts.current,
            unexpired: counts.unexpired,
            last_not_after: last.map(|last| last.to_string()),
        })
    });

    let waits = Waits::new(state, now, presence);
    let (pruning, remaining) = match root.phase {
        RootPhase::Retired => (waits.of_pruning(root), remaining_leaves(state, &waits, id)),
        RootPhase::Prepared | RootPhase::Active => Default::default(),
    };

    let (pod_certificates, last_pod_refresh_at) = pod_certificates(state, root);
    let [linkerd_certificates, istio_certificates] =
        [MeshKind::Linkerd, MeshKind::Istio].map(|mesh| state.issuance().proxies_under(&id, mesh).count);

    CaRoot {
        id: id.to_string(),
        phase: root.phase.as_str().into(),
        since: root.phase_since.to_string(),
        activation: root.activation,
        key_type: root.material.key_kind.to_string(),
        provider: root.material.provider.clone(),
        not_before: root.material.not_before.to_string(),
        not_after: root.material.not_after.to_string(),
        cross_cert: root.cross_cert.as_ref().map(|cross_cert| CrossCertEntry {
            signed_by: cross_cert.signed_by.to_string(),
            not_after: cross_cert.not_after.to_string(),
        }),
        tainted: state.roots().tainted(&id).map(|tainted| tainted.reason.clone()),
        revoked_issuer_advice: revoked_issuer_advice(state, root),
        leaves: leaves.collect(),
        waits: pruning.iter().map(|wait| describe(wait, now)).collect(),
        unattended: remaining.unattended,
        unattended_leaves: remaining.unattended_count,
        awaited_holders: remaining.awaited_holders,
        gone_holders: Vec::new(),
        pod_certificates,
        last_pod_refresh_at: last_pod_refresh_at.map(|time| time.to_string()),
        linkerd_certificates,
        istio_certificates,
    }
}

fn pod_certificates(state: &State, root: &Root) -> (u64, Option<Timestamp>) {
    if root.phase != RootPhase::Retired || !state.issuance().log().has_pod_certificates() {
        return (0, None);
    }

    let pods = state
        .issuance()
        .in_use_under(root.material.id)
        .filter(|record| matches!(*record.issuance.grant, Grant::ServiceAccount(_)));
    pods.fold((0, None), |(count, last), record| (count + 1, last.max(Some(record.issuance.pod_refresh_at()))))
}

fn remaining_leaves(state: &State, waits: &Waits<'_>, root: KeyId) -> RemainingLeaves {
    let mut remaining = RemainingLeaves::default();
    let mut awaited = BTreeSet::new();
    let disconnected = disconnected_holders(state);

    for (issuance, renewal) in waits.renewals(root) {
        match renewal {
            Renewal::Pod => {}
            Renewal::Awaited(holder) => {
                awaited.insert(holder);
            }
            renewal => {
                remaining.unattended_count += 1;
                if remaining.unattended.len() < UNATTENDED_LISTED_MAX {
                    let holder = disconnected.get(&issuance.serial).copied();
                    remaining.unattended.push(unattended_entry(state, issuance, &renewal, holder));
                }
            }
        }
    }

    remaining.awaited_holders = awaited.iter().take(UNATTENDED_LISTED_MAX).map(holder_name).collect();
    remaining
}

fn unattended_entry(
    state: &State,
    leaf: &Issuance,
    renewal: &Renewal,
    disconnected: Option<&PartyId>,
) -> UnattendedEntry {
    let removed_holder = match (renewal, &leaf.holder.id) {
        (Renewal::HolderRemoved, HolderId::Agent(node)) => Some(format!("agent {node}")),
        (Renewal::HolderRemoved, HolderId::Server(node)) => Some(format!("server {node}")),
        _ => None,
    };
    let disconnected_holder = match renewal {
        Renewal::Disconnected(holder) => Some(holder),
        _ => disconnected,
    };

    UnattendedEntry {
        identity: leaf.identity.to_string(),
        serial_number: leaf.serial.to_string(),
        slot: leaf.holder.slot.to_string(),
        not_after: leaf.not_after.to_string(),
        abandoned: *renewal == Renewal::Abandoned,
        removed_holder,
        datacenter: state.cluster().identity().map(|own| own.datacenter.to_string()),
        disconnected_holder: disconnected_holder.map(holder_name),
    }
}

/// Formats a holder as `agent NAME`, `server NAME` or `program ID`.
fn holder_name(holder: &PartyId) -> String {
    if let PartyId::Program(id) = holder {
        return format!("program {id}");
    }
    holder.to_string().replacen('/', " ", 1)
}

fn datacenters(state: &State, reports: &[(Name, RotationProgress)], now: Timestamp) -> Vec<DatacenterProgress> {
    let reported = reports.iter().map(|(name, report)| DatacenterProgress {
        name: name.to_string(),
        activation: report.activation,
        halted: report.is_halted,
        absent_servers: report.absent,
        lagging_agents: report.lagging,
        reported_at: Some(state.roots().progress_of(name).map_or(now, |last| last.received_at).to_string()),
    });

    let has_no_report =
        |name: &Name| state.cluster().primary().is_none() && reports.iter().all(|(other, _)| other != name);
    let unreported = state.federation().datacenters().filter(|other| has_no_report(&other.name));

    reported
        .chain(
            unreported
                .map(|other| DatacenterProgress { name: other.name.to_string(), ..DatacenterProgress::default() }),
        )
        .collect()
}
