//! `GET /v1/carrack/ca`: the roots, what is left under each, the rotation under way and what it waits for, in words.

mod descriptions;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use axum::response::Response;
use carrack_authority::{
    State,
    acl::AccessorId,
    compromise::CompromisedServer,
    id::NodeId,
    issuance::{Grant, IssuanceRecord, Keeper},
    member::Member,
    plan::rotate::{follow_waits, held, rotate},
    root::{Ca, Root, RootPhase},
    rotation::{LastRotation, Rotation, RotationCause, Standing},
    spiffe::Name,
    time::{Timestamp, span},
};
use carrack_daemon::{leader::rotate::ROTATE, server::issuance::service::halt_unknown};
use serde::Serialize;

use super::{compromise::waits, revoked_issuers::revoked_issuer_advice};
use crate::http::{error::HttpError, login::unix::UNIX, operator::raft, request::context::Call};

/// The most leaves under a retired root among which those are looked for that nobody renews.
const UNATTENDED_AMONG_MAX: u64 = 1000;
/// The most of them that are shown.
const UNATTENDED_SHOWN_MAX: usize = 16;

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct CaStatus {
    datacenter: String,
    /// Where roots are rotated.
    primary: String,
    halted: bool,
    /// Why nothing is issued here although nobody is known to have halted it.
    halt_unknown: Option<String>,
    /// The number of the activation under which this datacenter issues.
    activation: u64,
    rotation: Option<RotationEntry>,
    /// In a secondary: the primary's activation that this datacenter does not follow yet.
    following: Option<FollowingEntry>,
    /// On another server than the leader: who leads, and alone knows which servers do not answer.
    leader: Option<String>,
    last_rotation: Option<RotationEntry>,
    /// The rotation that was taken back last, and how far it had come: `abandoned` had activated nothing.
    taken_back: Option<RotationEntry>,
    rotation_period: Option<String>,
    /// Why the root is not rotated by itself, although that is wanted.
    schedule_held: Option<&'static str>,
    roots: Vec<RootEntry>,
    datacenters: Vec<DatacenterEntry>,
    /// Servers in other hands, until nothing that they had is worth anything.
    compromised_servers: Vec<CompromisedEntry>,
    /// Of the server CA of this datacenter.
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
    /// What comes first; none: the leader is at it.
    waits: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServerRootEntry {
    #[serde(rename = "ID")]
    id: String,
    phase: &'static str,
    not_after: String,
    /// Who shows a certificate under it.
    servers: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct FollowingEntry {
    activation: u64,
    #[serde(rename = "RootID")]
    root: String,
    /// What it waits for.
    waits: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct RotationEntry {
    #[serde(rename = "ID")]
    id: u64,
    cause: &'static str,
    /// `making`, `bridging`, `waiting`, `activating`, `flipping`, or how it ended.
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
    /// What it waits for.
    waits: Vec<String>,
    /// Whether it makes the former root active again.
    rolls_back: bool,
    /// Whether it is the response to a compromise, which cannot be rolled back.
    irreversible: bool,
    /// Who can verify nobody for a while, if it goes on without those that it waits for.
    cut_off_if_forced: Vec<String>,
    /// The end of the partner wait, while the rotation is in it.
    partner_wait_until: Option<String>,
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
    bridge: Option<BridgeEntry>,
    tainted: Option<String>,
    /// If an issuer under this root is revoked: the impact and the recovery steps.
    revoked_issuer_advice: Option<String>,
    leaves: Vec<LeavesEntry>,
    /// Of a retired one: why it is still in the bundle.
    waits: Vec<String>,
    /// Of a retired one: leaves in use in this datacenter that no agent renews, and how many there are.
    unattended: Vec<UnattendedEntry>,
    unattended_leaves: u64,
}

/// A leaf that somebody has fetched for himself.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct UnattendedEntry {
    identity: String,
    serial_number: String,
    slot: String,
    not_after: String,
    /// Whether an agent held it for a login that a newer one has replaced, for example after a restart of the agent.
    abandoned: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct BridgeEntry {
    #[serde(rename = "SignedByRootID")]
    signed_by: String,
    not_after: String,
}

/// What is left under a root in one datacenter.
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
    /// When it was heard last; of this datacenter: now.
    heard_at: Option<String>,
}

/// The handler.
pub(crate) async fn read(call: Call) -> Result<Response, HttpError> {
    let view = call.view().await?;
    let absent = call.edge.context.presence.absent(&call.edge.context.replica);
    let mut status = status(view.state(), call.now(), &absent, call.edge.context.polled_refresh_hint)?;
    // The leader alone knows why a step fails.
    if let (Some(rotation), Some(trouble)) = (&mut status.rotation, call.edge.context.troubles.of(ROTATE)) {
        rotation.waits.push(trouble);
    }
    status.schedule_held = status.schedule_held.or_else(|| call.edge.context.providers.schedule_obstacle(view.state()));
    status.leader = raft::leader_elsewhere(&call, view.state());
    status.halt_unknown = halt_unknown(view.state(), call.now(), call.edge.context.halt_staleness_max);
    Ok(call.json(&status)?.with_index(view.state().index()).with_freshness(view.freshness).into_response())
}

fn status(
    state: &State,
    now: Timestamp,
    absent: &BTreeSet<NodeId>,
    own_hint: Option<Duration>,
) -> Result<CaStatus, HttpError> {
    let cluster = state.cluster().ok_or_else(|| HttpError::Unavailable("this datacenter has not begun".into()))?;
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
        rotation: state.rotation().map(|rotation| under_way(state, rotation, now, absent, own_hint)),
        following: following(state, absent),
        leader: None,
        last_rotation: state.last_rotation().map(|last| ended(last)),
        taken_back: state.taken_back().map(|taken| ended(taken)),
        schedule_held: held(state).map(descriptions::held),
        rotation_period: state.rotation_period().map(span),
        roots: state.roots(Ca::Mesh).bundle().iter().map(|root| root_entry(state, root, now, &standings)).collect(),
        datacenters: datacenters(state, &standings, now),
        compromised_servers: state.compromised_servers().map(|server| compromised(state, server)).collect(),
        server_roots: state.roots(Ca::Server).bundle().iter().map(|root| server_root(state, root)).collect(),
        log_time: now.to_string(),
    })
}

fn compromised(state: &State, server: &CompromisedServer) -> CompromisedEntry {
    CompromisedEntry {
        datacenter: server.datacenter.to_string(),
        node: server.node.0,
        node_name: server.name.as_ref().map(Name::to_string),
        reason: server.reason.clone(),
        since: server.reported_at.to_string(),
        waits: waits(state, server),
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

fn under_way(
    state: &State,
    rotation: &Rotation,
    now: Timestamp,
    absent: &BTreeSet<NodeId>,
    own_hint: Option<Duration>,
) -> RotationEntry {
    let next = rotate(state, now, absent, own_hint);
    let phase = descriptions::phase(state, rotation, &next);
    let waits = next.waits.iter().map(|waits| descriptions::waits(waits, rotation, now)).collect();
    let cut_off_if_forced = next.waits.iter().filter_map(|waits| descriptions::cut_off(waits, rotation)).collect();
    let partner_wait_until = next.partner_wait_until().map(|until| until.to_string());
    RotationEntry { waits, cut_off_if_forced, partner_wait_until, ..entry(rotation, phase.into()) }
}

fn following(state: &State, absent: &BTreeSet<NodeId>) -> Option<FollowingEntry> {
    let heard = state.heard_activation()?;
    let waits = follow_waits(state, absent).iter().map(descriptions::lacks_here).collect();
    Some(FollowingEntry { activation: heard.activation, root: heard.root.to_string(), waits })
}

fn ended(last: &LastRotation) -> RotationEntry {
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
        bridged: rotation.is_bridged,
        paused: rotation.is_paused,
        forced: rotation.is_forced,
        began_at: rotation.began_at.to_string(),
        activated_at: rotation.activated_at.map(|at| at.to_string()),
        ended_at: None,
        waits: Vec::new(),
        rolls_back: rotation.cause == RotationCause::RollBack,
        irreversible: rotation.cause == RotationCause::Compromise,
        cut_off_if_forced: Vec::new(),
        partner_wait_until: None,
    }
}

fn root_entry(state: &State, root: &Root, now: Timestamp, standings: &[(Name, Standing)]) -> RootEntry {
    let id = root.made.id;
    let leaves = standings.iter().filter_map(|(name, standing)| {
        let left = standing.of_root(&id)?;
        let last = Some(left.last_not_after).filter(|last| *last > Timestamp::EPOCH);
        Some(LeavesEntry {
            datacenter: name.to_string(),
            current: left.current,
            unexpired: left.unexpired,
            last_not_after: last.map(|last| last.to_string()),
        })
    });
    // What a retired root waits for the primary knows, and it alone.
    let is_asked = root.phase == RootPhase::Retired && state.primary().is_none();
    let depends = if is_asked { state.depends_on(root, now) } else { Vec::new() };
    let (unattended_leaves, unattended) = unattended(state, root);
    RootEntry {
        id: id.to_string(),
        phase: root.phase.as_str(),
        since: root.phase_since.to_string(),
        activation: root.activation,
        key_type: root.made.key_kind.to_string(),
        provider: root.made.provider.clone(),
        not_before: root.made.not_before.to_string(),
        not_after: root.made.not_after.to_string(),
        bridge: root.bridge.as_ref().map(|bridge| BridgeEntry {
            signed_by: bridge.signed_by.to_string(),
            not_after: bridge.not_after.to_string(),
        }),
        tainted: state.tainted(&id).map(|tainted| tainted.reason.clone()),
        revoked_issuer_advice: revoked_issuer_advice(state, root),
        leaves: leaves.collect(),
        waits: depends.iter().map(descriptions::depends).collect(),
        unattended,
        unattended_leaves,
    }
}

/// The leaves under a retired root that nobody renews by himself, counted while they are few: before that, agents are still at theirs.
fn unattended(state: &State, root: &Root) -> (u64, Vec<UnattendedEntry>) {
    let current = || state.own_standing(|_| false).of_root(&root.made.id).map_or(0, |standing| standing.current);
    if root.phase != RootPhase::Retired || !(1..=UNATTENDED_AMONG_MAX).contains(&current()) {
        return (0, Vec::new());
    }
    let replaced = replaced_socket_logins(state);
    let is_abandoned =
        |record: &IssuanceRecord| matches!(&*record.issuance.grant, Grant::Token(token) if replaced.contains(token));
    let is_unattended =
        |record: &&IssuanceRecord| matches!(record.issuance.holder.keeper, Keeper::Login(_)) || is_abandoned(record);
    let records: Vec<&IssuanceRecord> = state.in_use_under(root.made.id).filter(is_unattended).collect();
    let entry = |record: &&IssuanceRecord| UnattendedEntry {
        identity: record.issuance.identity.to_string(),
        serial_number: record.issuance.serial.to_string(),
        slot: record.issuance.holder.slot.to_string(),
        not_after: record.issuance.not_after.to_string(),
        abandoned: is_abandoned(record),
    };
    (records.len() as u64, records.iter().take(UNATTENDED_SHOWN_MAX).map(entry).collect())
}

/// The tokens of programs that have logged in again at an agent's socket. An agent keeps these tokens in memory, so after a restart it never
/// renews their leaves. A token's description identifies the node and the program.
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
