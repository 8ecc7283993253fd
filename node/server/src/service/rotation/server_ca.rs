//! Replaces the root of this datacenter's server CA.

use carrack_authority::{
    Command, Rejection, State,
    id::NodeId,
    plan::{
        compromise::had_server_root,
        server_ca::{expired_at, is_just_replaced},
    },
};
use carrack_base::log;
use carrack_client::ca::{ServerCaRotationRequest, ServerCaRotationResponse};
use carrack_ports::error_chain::format_chain;

use crate::{
    keys::ServerCaKey,
    leader::server_ca::operator_replacement,
    service::{ServiceError, Session},
};

const NOT_CROSS_SIGNED: &str = "the previous root had expired, so it could not cross-sign the new one. The servers of this datacenter renew \
     their certificates automatically. HTTPS clients need the new server-ca.pem. Each agent must join again, with a \
     new token. Other datacenters do not trust the new root: run `carrack federation remove` in the primary for each \
     affected secondary, and reattach it with a new token (docs/runbooks/reattach.md)";

/// Replaces the root of the server CA. If the request has `RemovedNodeID`, the root is replaced only if that server
/// could have decrypted the current root key, so the request is idempotent.
pub async fn rotate(
    session: &dyn Session,
    key: &ServerCaKey,
    request: ServerCaRotationRequest,
) -> Result<ServerCaRotationResponse, ServiceError> {
    let removed = (request.removed_node > 0).then_some(NodeId(request.removed_node));
    let view = session.committed_view().await?;
    let state = view.state();

    let is_new =
        removed.map_or_else(|| Ok(!is_just_replaced(state, session.now())), |node| had_root_key_access(state, node))?;
    let mut root = active_root_id(state)?;
    let warning = expired_at(state, session.now()).filter(|_| is_new).map(|_| NOT_CROSS_SIGNED);
    if is_new {
        // The removed server could have installed a succession key that an attacker controls.
        if removed.is_some() && state.roots().succession_key().is_some() {
            session.propose(Command::SetSuccessionKey(None)).await?;
        }

        let command = operator_replacement(key, state, session.now());
        let proposed = session.propose(command.map_err(|error| ServiceError::Internal(format_chain(&*error)))?).await;
        // The leader also replaces the root after `ca revoke --server`, and may have won the race.
        if let (Err(ServiceError::Rejected(Rejection::Conflict { .. })), Some(node)) = (&proposed, removed) {
            let view = session.committed_view().await?;
            if !had_root_key_access(view.state(), node)? {
                return Ok(ServerCaRotationResponse {
                    root: active_root_id(view.state())?,
                    is_new: false,
                    warning: None,
                });
            }
        }

        let proposed = proposed?;
        log::warn!(
            accessor = view.accessor.map(log::display),
            removed = removed.map(log::display),
            warning,
            "an operator replaced the root of the server CA"
        );
        let after = session.latest_state_after(proposed.index).await;
        root = active_root_id(&after.state)?;
    }
    Ok(ServerCaRotationResponse { root, is_new, warning: warning.map(Into::into) })
}

fn active_root_id(state: &State) -> Result<String, ServiceError> {
    let active = state.roots().server().active().map(|root| root.material.id.to_string());
    active.ok_or_else(ServiceError::uninitialized)
}

/// Returns whether a removed server could have decrypted the key of the current server CA root.
fn had_root_key_access(state: &State, node: NodeId) -> Result<bool, ServiceError> {
    if let Some(member) = state.cluster().member(node) {
        let name = &member.name;
        return Err(ServiceError::Conflict(format!(
            "{name} is still a server of this datacenter and could also decrypt the key of the next root; run \
             `carrack members remove {name}` first"
        )));
    }
    let removed = state.cluster().removed_member(node).ok_or_else(|| {
        ServiceError::NotFound(format!("this datacenter has no current or removed server with node ID {node}"))
    })?;
    Ok(had_server_root(state, removed.node))
}
