//! Plans the response to a compromised server or datacenter one step at a time, until none of the keys that it held are
//! trusted.

use crate::{
    State,
    id::{KeyId, NodeId, Revision},
    revocation::{compromise::CompromisedServer, exposure::RemovedDatacenter},
    roots::{
        root::{Root, RootPhase},
        rotation::RotationCause,
    },
    spiffe::Name,
};

/// The next step in the response to a compromised server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompromiseStep {
    /// Revoke this issuer of the compromised server.
    RevokeIssuer(KeyId),
    /// Request the server's removal.
    Remove(NodeId),
    /// Replace the server CA's root, because the compromised server could unseal its key.
    ReplaceServerRoot,
    /// Discard this root key that is waiting for a company CA's signature, because the compromised server could unseal
    /// it.
    DiscardRequest(KeyId),
    /// Taint this retired root, under which the compromised server can sign. The root then leaves the trust bundle as
    /// soon as none of its leaves are in use.
    Taint(KeyId),
    /// Remove this retired root, which has no leaves in use, so that the trust bundle can hold the next root.
    EvictRetiredRoot(KeyId),
    /// Rotate to a root whose key the compromised server never had.
    Rotate,
    /// Close the response, because every step is complete.
    Close,
    Wait(CompromiseBlocker),
}

/// The condition that blocks the response to a compromised server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompromiseBlocker {
    /// The server's removal has been requested but is not complete.
    Removal,
    /// The server cannot be removed, because it is the only server of its datacenter.
    LastServer,
    /// This other datacenter has not removed the server yet.
    RemovalElsewhere(Name),
    /// The rotation away from the compromised root is still running.
    OwnRotation(Revision),
    /// An unrelated rotation is running.
    Rotation(Revision),
    /// The trust bundle is full, and every retired root has leaves in use.
    BundleFull,
    /// Issuance is halted, which also halts rotations.
    Halt,
    /// The servers' clocks may be wrong.
    Clocks,
}

/// Plans the next step in the response to the compromised `server`. `State::apply` calls this for `CloseCompromise`, so
/// a change to when it returns [`CompromiseStep::Close`] needs a feature level.
pub fn respond(state: &State, server: &CompromisedServer) -> CompromiseStep {
    let is_own = state.cluster().identity().is_some_and(|cluster| cluster.datacenter == server.datacenter);
    if let Some(issuer) = state.issuers_to_revoke(server).into_iter().find(|id| !is_revoked(state, id)) {
        return CompromiseStep::RevokeIssuer(issuer);
    }

    match (is_own, state.cluster().member(server.node)) {
        (true, Some(member)) if member.is_leaving => return CompromiseStep::Wait(CompromiseBlocker::Removal),
        (true, Some(_)) if state.cluster().members().all(|other| other.node == server.node || other.is_leaving) => {
            return CompromiseStep::Wait(CompromiseBlocker::LastServer);
        }
        (true, Some(_)) => return CompromiseStep::Remove(server.node),
        (true, None) => {}
        (false, _) if state.federation().has_reported_server(&server.datacenter, server.node) => {
            return CompromiseStep::Wait(CompromiseBlocker::RemovalElsewhere(server.datacenter.clone()));
        }
        (false, _) => {}
    }

    if is_own && had_server_root(state, server.node) {
        return if state.cluster().clock().is_unreliable(state.now()) {
            CompromiseStep::Wait(CompromiseBlocker::Clocks)
        } else {
            CompromiseStep::ReplaceServerRoot
        };
    }
    if let Some(key) = state.requested_root_known_to(server.node).filter(|_| is_own) {
        return CompromiseStep::DiscardRequest(key);
    }

    if state.cluster().primary().is_some() {
        return CompromiseStep::Close;
    }
    replace_roots(state, &|root| state.is_exposed(root, &server.datacenter, server.node))
}

/// Plans the next step in the response to a revoked datacenter.
pub fn respond_to_datacenter(state: &State, revoked: &RemovedDatacenter) -> CompromiseStep {
    replace_roots(state, &|root| revoked.roots.contains(&root.material.id))
}

/// Plans the next step towards replacing a root that another primary has revoked or tainted while it was active here.
pub fn respond_to_revoked_root(state: &State) -> CompromiseStep {
    replace_roots(state, &|root| state.was_root_banned_elsewhere(root))
}

/// Plans the next step towards replacing the roots under which an attacker can sign.
fn replace_roots(state: &State, is_exposed: &dyn Fn(&Root) -> bool) -> CompromiseStep {
    let mut exposed = state.roots().mesh().bundle();
    exposed.retain(|root| is_exposed(root));
    let (retired, others): (Vec<_>, Vec<_>) = exposed.into_iter().partition(|root| root.phase == RootPhase::Retired);

    let is_marked = |root: &Root| state.roots().tainted(&root.material.id).is_some_and(|taint| taint.is_compromised);
    if let Some(root) = retired.iter().find(|root| !is_marked(root)) {
        return CompromiseStep::Taint(root.material.id);
    }
    if others.is_empty() {
        return CompromiseStep::Close;
    }

    match state.roots().rotation() {
        Some(rotation) if rotation.cause == RotationCause::Compromise => {
            CompromiseStep::Wait(CompromiseBlocker::OwnRotation(rotation.id))
        }
        Some(rotation) => CompromiseStep::Wait(CompromiseBlocker::Rotation(rotation.id)),
        None if state.cluster().is_halted() => CompromiseStep::Wait(CompromiseBlocker::Halt),
        None => rotate_or_evict(state),
    }
}

/// Plans a rotation or, if the trust bundle is full, the removal of a retired root.
fn rotate_or_evict(state: &State) -> CompromiseStep {
    if state.roots().check_retired_root_limit().is_ok() {
        return CompromiseStep::Rotate;
    }

    let mut retired = state.roots().mesh().bundle();
    retired.retain(|root| root.phase == RootPhase::Retired && state.is_drained(root));
    let oldest = retired.into_iter().min_by_key(|root| root.phase_since);
    oldest.map_or(CompromiseStep::Wait(CompromiseBlocker::BundleFull), |root| {
        CompromiseStep::EvictRetiredRoot(root.material.id)
    })
}

/// Returns whether a removed server could unseal the key of the server CA's active root.
pub fn had_server_root(state: &State, node: NodeId) -> bool {
    let root = state.roots().server().active();
    state.cluster().removed_member(node).is_some() && root.is_some_and(|root| state.cluster().had_root_key(node, root))
}

fn is_revoked(state: &State, issuer: &KeyId) -> bool {
    state.revocation().revoked_issuers().find(issuer).is_some()
}
