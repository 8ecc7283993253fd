//! Plans the next step of a root rotation. Steps depend on which servers and datacenters have acknowledged the new
//! root, never on elapsed time alone. The module also plans the pruning of a retired root once nothing in any
//! datacenter depends on it.

use std::{collections::BTreeSet, fmt, time::Duration};

use super::{
    acknowledge::awaits_every_agent,
    crl::{CrlWait, rotation_wait},
    partner_wait::wait_ends_at,
};
use crate::{
    State,
    id::{KeyId, NodeId, Revision},
    key::KeyKind,
    levels::{CLOCKS, EXPOSURE},
    mesh::OutdatedMesh,
    root::{Root, RootPhase},
    rotation::{
        ACK_TIMEOUT, EXPIRY_PERCENT, ReportedStanding, RootSource, Rotation, RotationCause, RotationRequest,
        TaintedRoot, UNREACHABLE_AFTER,
    },
    spiffe::Name,
    state::RootDependency,
    time::Timestamp,
    x509::supplied::{can_cross_sign, has_parent_ca, is_generated},
};

/// How long a rotation away from a lost key waits for agents while no server of the primary can issue certificates.
pub const LOST_KEY_AGENT_WAIT: Duration = Duration::from_secs(600);

/// One step of a root rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RotationStep {
    /// Have the CA provider generate the new root, and publish it.
    GenerateRoot {
        /// The rotation's ID.
        rotation: Revision,
        /// The revision of the rotation's record, for compare-and-set.
        expected: Revision,
        provider: String,
        key_kind: KeyKind,
    },
    /// Have the active root cross-sign the new root.
    CrossSign {
        /// The new root.
        root: KeyId,
        /// The revision of the new root's record, for compare-and-set.
        expected: Revision,
        /// The active root.
        signed_by: KeyId,
    },
    /// Start issuing under the new root.
    Activate {
        /// The new root.
        root: KeyId,
        /// The revision of the new root's record, for compare-and-set.
        expected: Revision,
        /// The root that the leader saw as active.
        expected_active: Option<KeyId>,
    },
    /// Abandon the rotation. Its root was generated while the clocks were ahead, so nothing signed under it would be
    /// valid yet.
    Abandon {
        /// The rotation's ID.
        rotation: Revision,
        /// The time from which the new root is valid.
        begins_at: Timestamp,
    },
    /// Finish the rotation, because every reachable datacenter issues under the new root.
    Finish {
        /// The rotation's ID.
        rotation: Revision,
        /// The revision of the rotation's record, for compare-and-set.
        expected: Revision,
    },
}

/// A condition that blocks a rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RotationBlocker {
    /// An operator has paused the rotation.
    Paused,
    /// The local datacenter is not ready.
    Local(LocalPrerequisite),
    /// Another datacenter is not ready.
    Datacenter {
        name: Name,
        /// The time of the datacenter's last report, or `None` if it has never reported.
        heard_at: Option<Timestamp>,
        /// The prerequisite that the datacenter is missing.
        lacks: RemotePrerequisite,
        /// Whether the datacenter's agents have the active root. The cross-signed certificate reaches back only one
        /// root, so it does not help agents with an older one.
        has_active: bool,
    },
    /// `ack_timeout` has passed with acknowledgements still missing, so an operator must decide how to proceed.
    Decision,
    /// Federated trust domains may not have fetched the new root yet.
    Partners {
        /// The time at which the rotation stops waiting for federated trust domains.
        until: Timestamp,
    },
    /// The proxies of a mesh cannot verify certificates under the new root.
    Mesh(OutdatedMesh),
    /// Verifiers that enforce CRLs cannot verify certificates under the new root.
    Crls(CrlWait),
}

/// A prerequisite for activating a root that the local datacenter is missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalPrerequisite {
    /// Some agents do not have the new root.
    Agents {
        /// The servers that have not reported that all their agents have the new root.
        servers: Vec<Name>,
        /// The number of lagging agents that the servers have reported.
        lagging: u64,
        /// The names of some of the lagging agents.
        named: Vec<Name>,
    },
    /// Some servers have no issuer under the new root.
    Issuers { servers: Vec<Name> },
    /// The ClusterTrustBundles of some auth methods do not have the new root.
    PodBundles { methods: Vec<Name> },
}

/// A rotation prerequisite that another datacenter is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemotePrerequisite {
    /// The datacenter has not reported that the new root is in its trust bundle.
    Root,
    /// Some of the datacenter's agents or ClusterTrustBundles do not have the new root.
    Agents,
    /// Some of the datacenter's servers have no issuer under the new root.
    Issuers,
    /// The datacenter does not issue under the new root yet.
    Activation,
}

impl fmt::Display for RemotePrerequisite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Root => "does not have the new root",
            Self::Agents => "has not confirmed that its agents and ClusterTrustBundles have the new root",
            Self::Issuers => "has servers without an issuer under the new root",
            Self::Activation => "does not yet issue certificates under the new root",
        })
    }
}

/// The next step of a rotation, or the conditions that block it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RotationPlan {
    /// The next step, if it can be taken now.
    pub step: Option<RotationStep>,
    /// The conditions that block the rotation if `step` is `None`.
    pub waits: Vec<RotationBlocker>,
}

impl RotationPlan {
    /// Returns the time at which the rotation stops waiting for federated trust domains to fetch the new root, if it is
    /// waiting for them.
    pub fn partner_wait_until(&self) -> Option<Timestamp> {
        self.waits.iter().find_map(|waits| match waits {
            RotationBlocker::Partners { until } => Some(*until),
            _ => None,
        })
    }
}

/// Plans the next step of the running rotation. `absent` holds the local servers that have not responded to the leader
/// for a while. `own_hint` is this server's bundle refresh hint if federated trust domains poll it.
pub fn rotate(state: &State, now: Timestamp, absent: &BTreeSet<NodeId>, own_hint: Option<Duration>) -> RotationPlan {
    let Some(rotation) = state.roots().rotation() else { return RotationPlan::default() };
    if let Some((provider, key_kind)) = &rotation.to_make {
        let (provider, key_kind) = (provider.clone(), *key_kind);
        return step(RotationStep::GenerateRoot {
            rotation: rotation.id,
            expected: rotation.modified,
            provider,
            key_kind,
        });
    }
    let Some(root) = rotation.root.and_then(|id| state.roots().mesh().find(&id)) else {
        return RotationPlan::default();
    };
    if root.phase == RootPhase::Active {
        return after_activation(state, now, rotation, root);
    }
    if state.roots().is_rotation_to_future_root(state.cluster(), now) {
        return step(RotationStep::Abandon { rotation: rotation.id, begins_at: root.made.not_before });
    }
    let active = state.roots().mesh().active().map(|active| active.made.id);
    if let Some(signed_by) = active.filter(|_| rotation.is_cross_signed && root.bridge.is_none()) {
        return step(RotationStep::CrossSign { root: root.made.id, expected: root.modified, signed_by });
    }
    let waits = before_activation(state, now, rotation, root, absent, own_hint);
    if waits.is_empty() {
        return step(RotationStep::Activate { root: root.made.id, expected: root.modified, expected_active: active });
    }
    RotationPlan { step: None, waits }
}

fn step(step: RotationStep) -> RotationPlan {
    RotationPlan { step: Some(step), waits: Vec::new() }
}

fn before_activation(
    state: &State,
    now: Timestamp,
    rotation: &Rotation,
    root: &Root,
    absent: &BTreeSet<NodeId>,
    own_hint: Option<Duration>,
) -> Vec<RotationBlocker> {
    let is_waived = rotation.is_forced;
    let mut here = missing_local_prerequisites(state, root, absent);
    if is_waived {
        here.retain(|lacks| matches!(lacks, LocalPrerequisite::Issuers { .. }));
    }
    let mut waits: Vec<RotationBlocker> = here.into_iter().map(RotationBlocker::Local).collect();
    if !is_waived {
        // Skip datacenters whose activation number is ahead of this restored primary's. They accept no new roots until
        // this root is activated.
        let others =
            state.federation().datacenters().filter(|other| state.roots().forgotten_activation(&other.name).is_none());
        let others = others.map(|other| (&other.name, state.roots().standing_of(&other.name)));
        waits.extend(others.filter_map(|(name, heard)| {
            let lacks = missing_remote_prerequisite(heard, &root.made.id)?;
            let of_active = heard.and_then(|heard| heard.standing.for_root(&rotation.former));
            let has_active = of_active.is_some_and(|standing| standing.is_acknowledged);
            let heard_at = heard.map(|heard| heard.heard_at);
            Some(RotationBlocker::Datacenter { name: name.clone(), heard_at, lacks, has_active })
        }));
        if agent_wait_ends_at(state).is_some_and(|end| end <= now) {
            waits.retain(|blocker| {
                !matches!(
                    blocker,
                    RotationBlocker::Local(LocalPrerequisite::Agents { .. })
                        | RotationBlocker::Datacenter { lacks: RemotePrerequisite::Agents, .. }
                )
            });
        }
        // An operator cannot override missing local issuers, because this datacenter could not issue without them.
        let is_decidable =
            waits.iter().any(|waits| !matches!(waits, RotationBlocker::Local(LocalPrerequisite::Issuers { .. })));
        if is_decidable && rotation.began_at.plus(rotation.ack_timeout) <= now {
            waits.push(RotationBlocker::Decision);
        }
    }
    if !rotation.is_forced {
        let until = wait_ends_at(state, rotation, root, own_hint).filter(|until| now < *until);
        waits.extend(until.map(|until| RotationBlocker::Partners { until }));
    }
    if !state.is_emergency(rotation) {
        waits.extend(state.meshes_behind_rotation(rotation, now).into_iter().map(RotationBlocker::Mesh));
        waits.extend(rotation_wait(state, now, rotation, root, absent).map(RotationBlocker::Crls));
    }
    if rotation.is_paused {
        waits.push(RotationBlocker::Paused);
    }
    waits
}

/// Returns the time at which the rotation stops waiting for agents. The wait is bounded only while the active root's key
/// is lost and no local server has an issuer under that root.
pub fn agent_wait_ends_at(state: &State) -> Option<Timestamp> {
    let active = state.roots().mesh().active().filter(|root| root.made.is_key_lost())?;
    let can_issue = state
        .cluster()
        .members()
        .any(|member| state.issuance().has_issuer(state.cluster(), member.node, &active.made.id));
    let rotation = state.roots().rotation().filter(|_| !can_issue && awaits_every_agent(state))?;
    Some(rotation.began_at.plus(LOST_KEY_AGENT_WAIT))
}

/// Returns the prerequisites that the local datacenter must still meet before it can issue under `root`.
fn missing_local_prerequisites(state: &State, root: &Root, absent: &BTreeSet<NodeId>) -> Vec<LocalPrerequisite> {
    let mut lacks = Vec::new();
    let there = || state.cluster().members().filter(|member| !absent.contains(&member.node));
    let unheard: Vec<_> = there().filter(|member| !state.roots().has_acknowledged(member.node, root)).collect();
    if !unheard.is_empty() {
        let told = || unheard.iter().filter_map(|member| state.roots().acknowledgement(member.node));
        // While every agent is awaited, all servers report the same missing agents.
        let (counts, named) = (told().map(|it| it.lagging.count), told().flat_map(|it| &it.lagging.named));
        lacks.push(LocalPrerequisite::Agents {
            servers: unheard.iter().map(|member| member.name.clone()).collect(),
            lagging: if awaits_every_agent(state) { counts.max().unwrap_or_default() } else { counts.sum() },
            named: BTreeSet::from_iter(named).into_iter().take(NAMED_MAX).cloned().collect(),
        });
    }
    let methods = state.access().pod_bundles_without(state.roots(), root);
    if !methods.is_empty() {
        lacks.push(LocalPrerequisite::PodBundles { methods });
    }
    let without = there().filter(|member| !state.issuance().has_issuer(state.cluster(), member.node, &root.made.id));
    let servers: Vec<Name> = without.map(|member| member.name.clone()).collect();
    if !servers.is_empty() {
        lacks.push(LocalPrerequisite::Issuers { servers });
    }
    lacks
}

/// Returns the first prerequisite that another datacenter must still meet before `root` is activated.
fn missing_remote_prerequisite(heard: Option<&ReportedStanding>, root: &KeyId) -> Option<RemotePrerequisite> {
    match heard.and_then(|heard| heard.standing.for_root(root)) {
        None => Some(RemotePrerequisite::Root),
        Some(standing) if !standing.is_acknowledged => Some(RemotePrerequisite::Agents),
        Some(standing) if !standing.has_issuers => Some(RemotePrerequisite::Issuers),
        Some(_) => None,
    }
}

/// Plans the phase after activation, in which each other datacenter switches to the new root when it is ready. A
/// datacenter that is unreachable or exceeds `ack_timeout` switches after the rotation has finished.
fn after_activation(state: &State, now: Timestamp, rotation: &Rotation, root: &Root) -> RotationPlan {
    let behind = state.federation().datacenters().filter_map(|other| {
        let heard = state.roots().standing_of(&other.name)?;
        let is_heard = heard.heard_at.plus(UNREACHABLE_AFTER) > now;
        let is_behind = heard.standing.activation < root.activation;
        let heard_at = Some(heard.heard_at);
        (is_heard && is_behind).then(|| RotationBlocker::Datacenter {
            name: other.name.clone(),
            heard_at,
            lacks: RemotePrerequisite::Activation,
            has_active: true,
        })
    });
    let waits: Vec<RotationBlocker> = behind.collect();
    let has_waited = rotation.activated_at.is_some_and(|at| at.plus(rotation.ack_timeout) <= now);
    if waits.is_empty() || rotation.is_forced || has_waited {
        return step(RotationStep::Finish { rotation: rotation.id, expected: rotation.modified });
    }
    RotationPlan { step: None, waits }
}

/// The reason why the schedule does not rotate the active root. An operator must rotate it instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScheduleBlocker {
    /// The root is an intermediate under the operator's own CA, and a generated successor would not chain to that CA.
    UnderExternalCa,
    /// The root's path length constraint does not allow cross-signing, so verifiers without an agent would fail.
    CannotCrossSign,
}

/// Returns the reason why scheduled rotation is blocked, or `None` if there is no schedule or nothing blocks it.
pub fn schedule_blocker(state: &State) -> Option<ScheduleBlocker> {
    state
        .roots()
        .rotation_period()
        .and_then(|_| state.roots().mesh().active())
        .and_then(|active| root_schedule_blocker(active))
}

fn root_schedule_blocker(active: &Root) -> Option<ScheduleBlocker> {
    if has_parent_ca(&active.made) {
        return Some(ScheduleBlocker::UnderExternalCa);
    }
    (!can_cross_sign(&active.made)).then_some(ScheduleBlocker::CannotCrossSign)
}

/// Returns whether the leader replaces the active root because it cross-signed a revoked root. Only an operator
/// replaces a root that an operator has supplied, because verifiers outside the mesh may trust only that root.
pub fn replaces_cross_signer(state: &State, active: &Root) -> bool {
    state.cluster().supports(EXPOSURE)
        && state.roots().revoked_root_behind(state.cluster(), &active.made.id).is_some()
        // A compromised root is replaced without cross-signing, by the compromise response.
        && !state.is_root_compromised(active)
        && is_generated(&active.made)
        && !active.made.is_key_lost()
}

/// Returns the rotation that should start automatically: on schedule, because the active root is not valid yet, or
/// because it cross-signed a revoked root.
pub fn due_rotation(state: &State, now: Timestamp) -> Option<RotationRequest> {
    let active = state.roots().mesh().active()?;
    // Use the servers' clocks, because they match what verifiers see.
    let begins_later =
        state.cluster().supports(CLOCKS) && active.made.not_before > state.cluster().clock().to_wall_time(now);
    let is_free =
        state.roots().rotation().is_none() && state.cluster().primary().is_none() && !state.cluster().is_halted();
    // Do not start a rotation based on a cluster time that may be wrong.
    let is_free = is_free && !state.cluster().clock().is_unreliable(now);
    let is_free = is_free && state.roots().check_retired_root_limit().is_ok();
    let has_ended = active.made.not_after <= now;
    let is_free = is_free
        && match root_schedule_blocker(active) {
            None => true,
            // A root that is not currently valid would not cross-sign anyway, so its path length does not matter.
            Some(ScheduleBlocker::CannotCrossSign) => has_ended || begins_later,
            Some(ScheduleBlocker::UnderExternalCa) => false,
        };
    let scheduled = || state.roots().rotation_period().and_then(|period| due_cause(active, period, now));
    let after_revocation = replaces_cross_signer(state, active).then_some(RotationCause::SignedRevokedRoot);
    let cause = if begins_later { Some(RotationCause::NotYetValid) } else { after_revocation.or_else(scheduled) };
    let cause = cause.filter(|_| is_free)?;
    let wanted = RootSource::Generated {
        provider: active.made.provider.clone(),
        key_kind: state.roots().ca_config().config.key_kind,
    };
    Some(RotationRequest {
        cause,
        expected_active: active.made.id,
        wanted,
        // Cross-signing is useless if the active root is not currently valid, because verifiers cannot build a path to
        // it.
        is_cross_signed: !has_ended && !begins_later,
        pauses_before_activation: false,
        ack_timeout: ACK_TIMEOUT,
    })
}

fn due_cause(active: &Root, period: Duration, now: Timestamp) -> Option<RotationCause> {
    if active.phase_since.plus(period) <= now {
        return Some(RotationCause::Schedule);
    }
    // Count from the activation. A root generated while cluster time was ahead is dated hours earlier, and its TTL may
    // be no longer than that gap.
    let from = active.made.not_before.max(active.phase_since);
    (life_percent(from, active.made.not_after, now) >= EXPIRY_PERCENT).then_some(RotationCause::Expiry)
}

/// Returns the percentage of a certificate's lifetime that has elapsed.
pub fn life_percent(not_before: Timestamp, not_after: Timestamp, now: Timestamp) -> u32 {
    let (life, lived) = (not_after.since(not_before).as_millis(), now.since(not_before).as_millis());
    let percent = lived.saturating_mul(100).checked_div(life).unwrap_or(100);
    u32::try_from(percent.min(100)).unwrap_or(100)
}

/// In a secondary, returns the number of the primary's pending activation once this datacenter is ready to issue under
/// that root.
pub fn ready_activation(state: &State, absent: &BTreeSet<NodeId>) -> Option<u64> {
    let heard = state.roots().pending_activation()?;
    let standing = state.own_standing(|node| absent.contains(&node));
    let standing = standing.for_root(&heard.root)?;
    (standing.is_acknowledged && standing.has_issuers).then_some(heard.activation)
}

/// In a secondary, returns the prerequisites that are still missing before it can issue under the root that the primary
/// has activated.
pub fn activation_blockers(state: &State, absent: &BTreeSet<NodeId>) -> Vec<LocalPrerequisite> {
    let root = state.roots().pending_activation().and_then(|heard| state.roots().mesh().find(&heard.root));
    root.map(|root| missing_local_prerequisites(state, root, absent)).unwrap_or_default()
}

/// A retired root that can be pruned because nothing depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrunableRoot {
    pub root: KeyId,
    /// The revision of the root's record, for compare-and-set.
    pub expected: Revision,
}

/// Returns the retired roots that can be pruned now, and the time at which to check again if no new reports arrive.
pub fn prune(state: &State, now: Timestamp) -> (Vec<PrunableRoot>, Option<Timestamp>) {
    let (mut prunes, mut look_again) = (Vec::new(), None::<Timestamp>);
    // Leaves that have expired by an unreliable cluster time may still be in use.
    if state.cluster().primary().is_some() || state.cluster().clock().is_unreliable(now) {
        return (prunes, look_again);
    }
    for root in state.roots().mesh().bundle().iter().filter(|root| root.phase == RootPhase::Retired) {
        let depends = state.root_dependencies(root, now);
        if depends.is_empty() {
            prunes.push(PrunableRoot { root: root.made.id, expected: root.modified });
        }
        let ends = depends.iter().filter_map(|depends| match depends {
            RootDependency::Leaves { until, .. } | RootDependency::NoFence { until, .. } => Some(*until),
            RootDependency::Consul { until } => *until,
            RootDependency::NotRetired => None,
        });
        look_again = ends.chain(look_again).min();
    }
    (prunes, look_again)
}

/// Returns the retired roots to taint, each with a revoked root that verifiers accept through it.
pub fn untainted_cross_signers(state: &State) -> Vec<(KeyId, KeyId)> {
    let mut retired = state.roots().mesh().bundle();
    retired.retain(|root| root.phase == RootPhase::Retired && state.roots().tainted(&root.made.id).is_none());
    retired.retain(|root| {
        state.cluster().primary().is_none()
            && state.recovery().check_not_needed_by_handback(state.roots(), root).is_ok()
    });
    retired
        .iter()
        .filter_map(|root| Some((root.made.id, state.roots().revoked_root_behind(state.cluster(), &root.made.id)?)))
        .collect()
}

/// Returns the drained roots among the tainted ones that are compromised or lead to a revoked root, and whether any
/// others still have leaves in use. The returned roots leave the trust bundle although their superseded leaves have not
/// expired.
pub fn drained_compromised_roots(state: &State) -> (Vec<KeyId>, bool) {
    if state.cluster().primary().is_some() {
        return (Vec::new(), false);
    }
    let bundle = state.roots().mesh().bundle();
    let retired = bundle.iter().filter(|root| root.phase == RootPhase::Retired);
    let is_exposed =
        |it: &TaintedRoot| it.is_compromised || state.roots().revoked_root_behind(state.cluster(), &it.root).is_some();
    let compromised = retired.filter(|root| state.roots().tainted(&root.made.id).is_some_and(is_exposed));
    let (drained, left): (Vec<_>, Vec<_>) = compromised.partition(|root| state.is_drained(root));
    (drained.iter().map(|root| root.made.id).collect(), !left.is_empty())
}

/// Maximum number of lagging agents that are listed by name.
const NAMED_MAX: usize = 16;
