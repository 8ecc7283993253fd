//! `GET /v1/carrack/ca`: reports the roots, the certificates that remain under each root, the rotation in progress, and
//! the conditions that block it.

mod descriptions;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use axum::response::Response;
use carrack_authority::{
    State,
    acl::AccessorId,
    compromise::CompromisedServer,
    id::{KeyId, NodeId},
    issuance::{Grant, IssuanceRecord, Keeper},
    member::Member,
    mesh::{MeshKind, OutdatedMesh},
    plan::rotate::{activation_blockers, rotate, schedule_blocker},
    root::{Ca, Root, RootPhase},
    rotation::{LastRotation, Rotation, RotationCause, Standing},
    spiffe::Name,
    time::{Timestamp, format_go_duration},
};
use carrack_daemon::{
    leader::rotate::ROTATE,
    server::{
        issuance::service::halt_unknown_reason,
        monitoring::{alerts, meshes},
    },
};
use serde::Serialize;

use super::{
    compromise::describe_compromise_wait,
    exposure::{self, RemovedDatacenterEntry, company_root_warning, trusted_removed_datacenters},
    revoked_issuers::revoked_issuer_advice,
};
use crate::http::{error::HttpError, login::unix::UNIX, operator::raft, request::context::RequestContext};

/// A retired root is scanned for certificates that no agent renews only if it has at most this many certificates in
/// use.
const UNATTENDED_SCAN_MAX: u64 = 1000;
/// Maximum number of certificates that the status lists, per retired root, as not renewed by any agent.
const UNATTENDED_LISTED_MAX: usize = 16;

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct CaStatus {
    datacenter: String,
    /// The primary datacenter, which runs root rotations.
    primary: String,
    halted: bool,
    /// Set if this datacenter has stopped issuing certificates because it cannot confirm that the primary has not
    /// halted issuance. Contains the explanation.
    halt_unknown: Option<String>,
    /// Sequence number of the root activation (the switch to a new signing root) under which this datacenter issues
    /// certificates.
    activation: u64,
    rotation: Option<RotationEntry>,
    /// In a secondary datacenter: a root activation by the primary that this datacenter has not applied yet.
    following: Option<PendingActivationEntry>,
    /// The leader's name, if this server is not the leader. Only the leader knows which servers are unreachable.
    leader: Option<String>,
    last_rotation: Option<RotationEntry>,
    /// The most recently rolled-back rotation, with the phase that it reached. `abandoned` means that it never
    /// activated a root.
    #[serde(rename = "TakenBack")]
    last_rolled_back: Option<RotationEntry>,
    rotation_period: Option<String>,
    /// The reason why scheduled root rotation is blocked although a schedule is configured.
    schedule_held: Option<&'static str>,
    roots: Vec<RootEntry>,
    datacenters: Vec<DatacenterEntry>,
    /// Compromised servers. A server stays listed until none of the keys that it held is trusted any more.
    compromised_servers: Vec<CompromisedEntry>,
    /// The removed datacenters that can still sign certificates that verify against the trust bundle.
    removed_datacenters: Vec<RemovedDatacenterEntry>,
    /// The ways in which compromised or revoked keys are still trusted, each with the commands that resolve it.
    trust_problems: Vec<String>,
    /// Set if a compromise response would replace a company-signed root with a self-signed one.
    compromise_warning: Option<String>,
    /// In the primary, while Linkerd is in use: its trust anchors, or `None` if they are unknown.
    #[serde(rename = "LinkerdAnchorIDs")]
    linkerd_anchors: Option<Vec<String>>,
    /// The roots of this datacenter's server CA.
    server_roots: Vec<ServerRootEntry>,
    log_time: String,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct CompromisedEntry {
    datacenter: String,
    #[serde(rename = "NodeID")]
    node: u64,
    node_name: Option<String>,
    reason: String,
    since: String,
    /// The condition that blocks the recovery from this server's compromise. `None` if the leader is working on the
    /// recovery.
    waits: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServerRootEntry {
    #[serde(rename = "ID")]
    id: String,
    phase: &'static str,
    not_after: String,
    /// The servers whose TLS certificate was issued under this root.
    servers: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PendingActivationEntry {
    activation: u64,
    #[serde(rename = "RootID")]
    root: String,
    /// The conditions that keep this datacenter from activating the root.
    waits: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct RotationEntry {
    #[serde(rename = "ID")]
    id: u64,
    cause: &'static str,
    /// The root rotation's current phase, or its outcome if the rotation has finished.
    phase: String,
    #[serde(rename = "FormerRootID")]
    former_root: String,
    #[serde(rename = "RootID")]
    root: Option<String>,
    bridged: bool,
    paused: bool,
    forced: bool,
    began_at: String,
    activated_at: Option<String>,
    ended_at: Option<String>,
    /// The conditions that block the rotation's next step.
    waits: Vec<String>,
    /// Whether the rotation is a rollback, which reactivates the previous root.
    rolls_back: bool,
    /// Whether the rotation responds to a compromise. Such a rotation cannot be rolled back.
    irreversible: bool,
    /// The parties that would temporarily fail to verify peer certificates if activation were forced now.
    cut_off_if_forced: Vec<String>,
    /// The deadline for federated trust domains to fetch the new root, while the rotation is waiting for them.
    partner_wait_until: Option<String>,
    /// The rotation's effect on each mesh that cannot verify the new root, with the operator's steps.
    mesh_warnings: Vec<String>,
    /// The number of Istio proxies that cannot verify the new root, and the expiry of their last certificate.
    outdated_istio_proxies: u64,
    istio_wait_until: Option<String>,
    /// Whether resuming the rotation confirms the trust bundle as Linkerd's anchors.
    resume_confirms_anchors: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct RootEntry {
    #[serde(rename = "ID")]
    id: String,
    phase: &'static str,
    since: String,
    activation: u64,
    key_type: String,
    provider: String,
    not_before: String,
    not_after: String,
    bridge: Option<CrossCertEntry>,
    tainted: Option<String>,
    /// If an issuer under this root is revoked: the impact and the recovery steps.
    revoked_issuer_advice: Option<String>,
    leaves: Vec<LeavesEntry>,
    /// For a retired root: the reasons why it is still in the trust bundle.
    waits: Vec<String>,
    /// For a retired root: this datacenter's certificates that are in use and that no agent renews. The list is capped;
    /// `unattended_leaves` is the total.
    unattended: Vec<UnattendedEntry>,
    unattended_leaves: u64,
    /// For a retired root: some of this datacenter's agents and servers that have yet to renew a certificate.
    awaited_holders: Vec<String>,
    /// For a retired root: this datacenter's pod certificates that are in use, and when the last is due for renewal.
    pod_certificates: u64,
    last_pod_refresh_at: Option<String>,
    /// This datacenter's certificates of Linkerd and Istio proxies that are in use.
    linkerd_certificates: u64,
    istio_certificates: u64,
}

/// A certificate that no agent renews, usually because a client requested it directly.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct UnattendedEntry {
    identity: String,
    serial_number: String,
    slot: String,
    not_after: String,
    /// Whether an agent held the certificate for a login that has since been replaced, for example after the agent
    /// restarted.
    abandoned: bool,
    /// The agent or server that held the certificate, if it has been removed.
    removed_holder: Option<String>,
}

/// The certificates that are in use under a retired root.
#[derive(Default)]
struct RemainingLeaves {
    unattended_count: u64,
    unattended: Vec<UnattendedEntry>,
    awaited_holders: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct CrossCertEntry {
    #[serde(rename = "SignedByRootID")]
    signed_by: String,
    not_after: String,
}

/// Counts of the certificates that remain under a root in one datacenter.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct LeavesEntry {
    datacenter: String,
    current: u64,
    unexpired: u64,
    last_not_after: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct DatacenterEntry {
    name: String,
    activation: u64,
    halted: bool,
    absent_servers: u64,
    lagging_agents: u64,
    /// When the datacenter's last status report arrived. For the local datacenter, this is the current time.
    heard_at: Option<String>,
}

/// `GET /v1/carrack/ca`
pub(crate) async fn read(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.view().await?;
    let absent = call.api_state.context.presence.absent(&call.api_state.context.replica);
    let mut status = status(view.state(), call.now(), &absent, call.api_state.context.polled_refresh_hint)?;
    // Only the leader knows why a rotation step is failing.
    if let (Some(rotation), Some(trouble)) = (&mut status.rotation, call.api_state.context.troubles.error_for(ROTATE)) {
        rotation.waits.push(trouble);
    }
    status.schedule_held =
        status.schedule_held.or_else(|| call.api_state.context.providers.schedule_blocker(view.state()));
    let roots = alerts::compromised_roots(&call.api_state.context, view.state());
    status.trust_problems.splice(..0, roots.into_iter().map(|root| root.problem));
    let mesh_problems = meshes::problems(&call.api_state.context, view.state());
    status.trust_problems.extend(mesh_problems.into_iter().map(|problem| problem.message));
    status.leader = raft::remote_leader_name(&call, view.state());
    status.halt_unknown = halt_unknown_reason(view.state(), call.now(), call.api_state.context.halt_staleness_max);
    Ok(call.json(&status)?.with_index(view.state().index()).with_freshness(view.freshness).into_response())
}

fn status(
    state: &State,
    now: Timestamp,
    absent: &BTreeSet<NodeId>,
    own_hint: Option<Duration>,
) -> Result<CaStatus, HttpError> {
    let cluster =
        state.cluster().ok_or_else(|| HttpError::Unavailable("this datacenter is not initialized yet".into()))?;
    let own = (cluster.datacenter.clone(), state.own_standing(|node| absent.contains(&node)));
    let others = state.datacenters().filter_map(|other| {
        let heard = state.standing_of(&other.name)?;
        Some((other.name.clone(), heard.standing.clone()))
    });
    let standings: Vec<(Name, Standing)> = std::iter::once(own).chain(others).collect();
    Ok(CaStatus {
        datacenter: cluster.datacenter.to_string(),
        primary: state.primary().unwrap_or(&cluster.datacenter).to_string(),
        halted: state.is_halted(),
        halt_unknown: None,
        activation: state.roots(Ca::Mesh).activation(),
        rotation: state.rotation().map(|rotation| current_rotation_entry(state, rotation, now, absent, own_hint)),
        following: pending_activation(state, absent),
        leader: None,
        last_rotation: state.last_rotation().map(|last| finished_rotation_entry(last)),
        last_rolled_back: state.last_rolled_back().map(|taken| finished_rotation_entry(taken)),
        schedule_held: schedule_blocker(state).map(descriptions::describe_schedule_block),
        rotation_period: state.rotation_period().map(format_go_duration),
        roots: state.roots(Ca::Mesh).bundle().iter().map(|root| root_entry(state, root, now, &standings)).collect(),
        datacenters: datacenters(state, &standings, now),
        compromised_servers: state.compromised_servers().map(|server| compromised_entry(state, server)).collect(),
        removed_datacenters: trusted_removed_datacenters(state).map(|it| RemovedDatacenterEntry::new(&it)).collect(),
        trust_problems: exposure::problems(state).into_iter().map(|problem| problem.message).collect(),
        compromise_warning: company_root_warning(state),
        linkerd_anchors: (state.primary().is_none() && state.has_mesh(MeshKind::Linkerd, now))
            .then(|| Some(state.linkerd_anchors()?.iter().map(KeyId::to_string).collect()))
            .flatten(),
        server_roots: state.roots(Ca::Server).bundle().iter().map(|root| server_root(state, root)).collect(),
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
    let shows = |member: &&Arc<Member>| member.certificate.as_ref().is_some_and(|shown| shown.root == root.made.id);
    ServerRootEntry {
        id: root.made.id.to_string(),
        phase: root.phase.as_str(),
        not_after: root.made.not_after.to_string(),
        servers: state.members().filter(shows).map(|member| member.name.to_string()).collect(),
    }
}

fn current_rotation_entry(
    state: &State,
    rotation: &Rotation,
    now: Timestamp,
    absent: &BTreeSet<NodeId>,
    own_hint: Option<Duration>,
) -> RotationEntry {
    let next = rotate(state, now, absent, own_hint);
    let paused = rotation.is_paused || state.is_paused_for_linkerd(rotation, now);
    let phase = descriptions::phase(state, rotation, paused, &next);
    let waits = next.waits.iter().map(|waits| descriptions::describe_wait(waits, rotation, now)).collect();
    let cut_off_if_forced =
        next.waits.iter().filter_map(|waits| descriptions::describe_forced_impact(waits, rotation)).collect();
    let partner_wait_until = next.partner_wait_until().map(|until| until.to_string());
    let outdated = state.meshes_behind_rotation(rotation, now);
    let describe = if state.is_emergency(rotation) { meshes::describe_cut_off } else { meshes::describe_wait };
    let istio = outdated.iter().find_map(|mesh| if let OutdatedMesh::Istio(it) = mesh { Some(it) } else { None });
    RotationEntry {
        paused,
        waits,
        cut_off_if_forced,
        partner_wait_until,
        mesh_warnings: outdated.iter().map(describe).collect(),
        outdated_istio_proxies: istio.map_or(0, |proxies| proxies.count),
        istio_wait_until: istio.map(|proxies| proxies.until.to_string()),
        resume_confirms_anchors: state.resume_confirms_anchors(rotation, now),
        ..entry(rotation, phase.into())
    }
}

fn pending_activation(state: &State, absent: &BTreeSet<NodeId>) -> Option<PendingActivationEntry> {
    let heard = state.pending_activation()?;
    let waits = activation_blockers(state, absent).iter().map(descriptions::describe_local_wait).collect();
    Some(PendingActivationEntry { activation: heard.activation, root: heard.root.to_string(), waits })
}

fn finished_rotation_entry(last: &LastRotation) -> RotationEntry {
    let entry = entry(&last.rotation, last.end.to_string());
    RotationEntry { ended_at: Some(last.ended_at.to_string()), ..entry }
}

fn entry(rotation: &Rotation, phase: String) -> RotationEntry {
    RotationEntry {
        id: rotation.id.0,
        cause: rotation.cause.as_str(),
        phase,
        former_root: rotation.former.to_string(),
        root: rotation.root.map(|root| root.to_string()),
        bridged: rotation.is_cross_signed,
        paused: rotation.is_paused,
        forced: rotation.is_forced,
        began_at: rotation.began_at.to_string(),
        activated_at: rotation.activated_at.map(|at| at.to_string()),
        ended_at: None,
        waits: Vec::new(),
        rolls_back: rotation.cause == RotationCause::RollBack,
        irreversible: rotation.cause == RotationCause::Compromise
            || (matches!(rotation.cause, RotationCause::LostKey | RotationCause::SignedRevokedRoot)
                && rotation.activated_at.is_some()),
        cut_off_if_forced: Vec::new(),
        partner_wait_until: None,
        mesh_warnings: Vec::new(),
        outdated_istio_proxies: 0,
        istio_wait_until: None,
        resume_confirms_anchors: false,
    }
}

fn root_entry(state: &State, root: &Root, now: Timestamp, standings: &[(Name, Standing)]) -> RootEntry {
    let id = root.made.id;
    let leaves = standings.iter().filter_map(|(name, standing)| {
        let left = standing.for_root(&id)?;
        let last = Some(left.last_not_after).filter(|last| *last > Timestamp::EPOCH);
        Some(LeavesEntry {
            datacenter: name.to_string(),
            current: left.current,
            unexpired: left.unexpired,
            last_not_after: last.map(|last| last.to_string()),
        })
    });
    // Only the primary datacenter knows why a retired root cannot be pruned yet.
    let is_asked = root.phase == RootPhase::Retired && state.primary().is_none();
    let depends = if is_asked { state.root_dependencies(root, now) } else { Vec::new() };
    let (pod_certificates, last_pod_refresh_at) = pod_certificates(state, root);
    let [linkerd_certificates, istio_certificates] =
        [MeshKind::Linkerd, MeshKind::Istio].map(|mesh| state.proxies_under(&id, mesh).count);
    let of_pods = pod_certificates + linkerd_certificates + istio_certificates;
    let remaining = remaining_leaves(state, root, of_pods);
    RootEntry {
        id: id.to_string(),
        phase: root.phase.as_str(),
        since: root.phase_since.to_string(),
        activation: root.activation,
        key_type: root.made.key_kind.to_string(),
        provider: root.made.provider.clone(),
        not_before: root.made.not_before.to_string(),
        not_after: root.made.not_after.to_string(),
        bridge: root.bridge.as_ref().map(|bridge| CrossCertEntry {
            signed_by: bridge.signed_by.to_string(),
            not_after: bridge.not_after.to_string(),
        }),
        tainted: state.tainted(&id).map(|tainted| tainted.reason.clone()),
        revoked_issuer_advice: revoked_issuer_advice(state, root),
        leaves: leaves.collect(),
        waits: depends.iter().map(descriptions::describe_dependency).collect(),
        unattended: remaining.unattended,
        unattended_leaves: remaining.unattended_count,
        awaited_holders: remaining.awaited_holders,
        pod_certificates,
        last_pod_refresh_at: last_pod_refresh_at.map(|time| time.to_string()),
        linkerd_certificates,
        istio_certificates,
    }
}

fn pod_certificates(state: &State, root: &Root) -> (u64, Option<Timestamp>) {
    if root.phase != RootPhase::Retired || !state.issuances().has_pod_certificates() {
        return (0, None);
    }
    let pods =
        state.in_use_under(root.made.id).filter(|record| matches!(*record.issuance.grant, Grant::ServiceAccount(_)));
    pods.fold((0, None), |(count, last), record| (count + 1, last.max(Some(record.issuance.pod_refresh_at()))))
}

/// Returns nothing while more than `UNATTENDED_SCAN_MAX` certificates are in use, because agents are then still
/// renewing theirs.
fn remaining_leaves(state: &State, root: &Root, pods: u64) -> RemainingLeaves {
    let current = || state.own_standing(|_| false).for_root(&root.made.id).map_or(0, |standing| standing.current);
    if root.phase != RootPhase::Retired || !(1..=UNATTENDED_SCAN_MAX).contains(&current().saturating_sub(pods)) {
        return RemainingLeaves::default();
    }
    let replaced = replaced_socket_logins(state);
    let (mut remaining, mut awaited) = (RemainingLeaves::default(), BTreeSet::new());
    for IssuanceRecord { issuance, .. } in state.in_use_under(root.made.id) {
        let abandoned = matches!(&*issuance.grant, Grant::Token(token) if replaced.contains(token));
        let removed_holder = match &issuance.holder.keeper {
            Keeper::Agent(node) if state.agent(node).is_none() => Some(format!("agent {node}")),
            Keeper::Server(node) if state.member(*node).is_none() => Some(format!("server {node}")),
            _ => None,
        };
        match &issuance.holder.keeper {
            keeper if abandoned || removed_holder.is_some() || matches!(keeper, Keeper::Login(_)) => {
                remaining.unattended_count += 1;
                remaining.unattended.push(UnattendedEntry {
                    identity: issuance.identity.to_string(),
                    serial_number: issuance.serial.to_string(),
                    slot: issuance.holder.slot.to_string(),
                    not_after: issuance.not_after.to_string(),
                    abandoned,
                    removed_holder,
                });
            }
            Keeper::Agent(node) => drop(awaited.insert(format!("agent {node}"))),
            Keeper::Server(node) => awaited.extend(state.member(*node).map(|it| format!("server {}", it.name))),
            Keeper::Login(_) | Keeper::Pod(_) => {}
        }
    }
    remaining.unattended.truncate(UNATTENDED_LISTED_MAX);
    RemainingLeaves { awaited_holders: awaited.into_iter().take(UNATTENDED_LISTED_MAX).collect(), ..remaining }
}

/// Returns the tokens that were replaced when a program logged in again at an agent's socket. An agent keeps these
/// tokens in memory, so after a restart it never renews their certificates. A token's description identifies the node
/// and the program.
fn replaced_socket_logins(state: &State) -> BTreeSet<AccessorId> {
    let is_unix = |name: &Name| state.logins().method(name).is_some_and(|method| method.kind == UNIX);
    let mut logins: Vec<_> =
        state.acl().tokens().filter(|token| token.auth_method.as_ref().is_some_and(is_unix)).collect();
    logins.sort_by_key(|token| (&token.description, token.created));
    logins.windows(2).filter(|pair| pair[0].description == pair[1].description).map(|pair| pair[0].accessor).collect()
}

fn datacenters(state: &State, standings: &[(Name, Standing)], now: Timestamp) -> Vec<DatacenterEntry> {
    let told = standings.iter().map(|(name, standing)| {
        let heard = state.standing_of(name).map_or(now, |heard| heard.heard_at);
        DatacenterEntry {
            name: name.to_string(),
            activation: standing.activation,
            halted: standing.is_halted,
            absent_servers: standing.absent,
            lagging_agents: standing.lagging,
            heard_at: Some(heard.to_string()),
        }
    });
    let is_silent = |name: &Name| state.primary().is_none() && standings.iter().all(|(told, _)| told != name);
    let silent = state.datacenters().filter(|other| is_silent(&other.name)).map(|other| DatacenterEntry {
        name: other.name.to_string(),
        activation: 0,
        halted: false,
        absent_servers: 0,
        lagging_agents: 0,
        heard_at: None,
    });
    told.chain(silent).collect()
}
