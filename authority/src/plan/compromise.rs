//! What is done about a server that is in other hands, one step after the other, until nothing that it had is worth anything.

use crate::{
    State,
    compromise::CompromisedServer,
    id::{KeyId, NodeId, Revision},
    issuer::IssuerPhase,
    root::{Ca, RootPhase},
    rotation::RotationCause,
    spiffe::Name,
};

/// The next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// Revoke this issuer of its.
    RevokeIssuer(KeyId),
    /// Ask for its removal.
    Remove(NodeId),
    /// Replace the root of the server CA, whose key it could open.
    ReplaceServerRoot,
    /// Discard this key that waits for a company's signature: it could open it.
    DiscardRequest(KeyId),
    /// Taint this retired root, under which it can sign: it then leaves the bundle as soon as no leaf in use is under it.
    Taint(KeyId),
    /// Take this retired root, under which no leaf is in use, out of the bundle: the next one needs its room.
    MakeRoom(KeyId),
    /// Rotate to a root that it has never had.
    Rotate,
    /// Nothing is left to do.
    Close,
    /// Something else comes first.
    Wait(Waits),
}

/// What comes first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waits {
    /// It is to be removed, and is not yet.
    Removal,
    /// Its own operator has to remove it.
    RemovalElsewhere(Name),
    /// The rotation that leads away from its root.
    OwnRotation(Revision),
    /// Another rotation.
    Rotation(Revision),
    /// The bundle has no room for another root, and leaves under each retired one are in use.
    Room,
    /// Issuing is halted, and with it rotations.
    Halt,
    /// The servers' clocks may be wrong.
    Clocks,
}

/// The next step about this server.
pub fn respond(state: &State, server: &CompromisedServer) -> Response {
    let is_own = state.cluster().is_some_and(|cluster| cluster.datacenter == server.datacenter);
    if let Some(issuer) = live_issuers(state, server, is_own).into_iter().find(|id| !is_revoked(state, id)) {
        return Response::RevokeIssuer(issuer);
    }
    match (is_own, state.member(server.node)) {
        (true, Some(member)) if member.is_leaving => return Response::Wait(Waits::Removal),
        (true, Some(_)) => return Response::Remove(server.node),
        (true, None) => {}
        (false, _) if state.has_told_of(&server.datacenter, server.node) => {
            return Response::Wait(Waits::RemovalElsewhere(server.datacenter.clone()));
        }
        (false, _) => {}
    }
    if is_own && had_server_root(state, server.node) {
        return match state.clock().is_in_doubt(state.now()) {
            true => Response::Wait(Waits::Clocks),
            false => Response::ReplaceServerRoot,
        };
    }
    if let Some(key) = state.requested_root_known_to(server.node).filter(|_| is_own) {
        return Response::DiscardRequest(key);
    }
    let mut exposed = state.roots(Ca::Mesh).bundle();
    exposed.retain(|root| state.is_exposed(root, &server.datacenter, server.node));
    let (retired, others): (Vec<_>, Vec<_>) = exposed.into_iter().partition(|root| root.phase == RootPhase::Retired);
    if let Some(root) = retired.iter().find(|root| !state.tainted(&root.made.id).is_some_and(|it| it.is_compromised)) {
        return Response::Taint(root.made.id);
    }
    if others.is_empty() {
        return Response::Close;
    }
    match state.rotation() {
        Some(rotation) if rotation.cause == RotationCause::Compromise => {
            Response::Wait(Waits::OwnRotation(rotation.id))
        }
        Some(rotation) => Response::Wait(Waits::Rotation(rotation.id)),
        None if state.is_halted() => Response::Wait(Waits::Halt),
        None => room(state),
    }
}

/// A rotation, or what makes room for it.
fn room(state: &State) -> Response {
    if state.check_room_to_retire().is_ok() {
        return Response::Rotate;
    }
    let mut retired = state.roots(Ca::Mesh).bundle();
    retired.retain(|root| root.phase == RootPhase::Retired && state.is_drained(root));
    let oldest = retired.into_iter().min_by_key(|root| root.phase_since);
    oldest.map_or(Response::Wait(Waits::Room), |root| Response::MakeRoom(root.made.id))
}

/// Whether a server that was removed could open the key of the server CA's present root.
pub fn had_server_root(state: &State, node: NodeId) -> bool {
    let root = state.roots(Ca::Server).active();
    state.removed_member(node).is_some() && root.is_some_and(|root| state.had_key(node, root))
}

fn is_revoked(state: &State, issuer: &KeyId) -> bool {
    state.revoked_issuers().find(issuer).is_some()
}

/// Those that may still be taken for issuers that sign.
fn live_issuers(state: &State, server: &CompromisedServer, is_own: bool) -> Vec<KeyId> {
    if is_own {
        let own = state.issuers().filter(|issuer| issuer.node == server.node && issuer.phase == IssuerPhase::Live);
        return own.map(|issuer| issuer.id).collect();
    }
    let theirs = state.remote_issuers().filter(|it| it.datacenter == server.datacenter && it.node == server.node);
    theirs.map(|issuer| issuer.id).collect()
}
