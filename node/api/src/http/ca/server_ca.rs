//! `PUT /v1/carrack/ca/server-ca-rotation`: replaces the root of this datacenter's server CA.

use axum::response::Response;
use carrack_authority::{
    Command, Rejection, State,
    id::NodeId,
    levels::SERVER_CA,
    plan::{
        compromise::had_server_root,
        server_ca::{expired_at, is_just_replaced},
    },
    root::Ca,
};
use carrack_base::{json_fields::Fields, log};
use carrack_daemon::leader::server_ca::operator_replacement;
use carrack_raft::error_chain::format_chain;
use serde::Serialize;

use crate::http::{error::HttpError, request::context::RequestContext};

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct ServerCaRotationResponse {
    #[serde(rename = "RootID")]
    root: String,
    /// Whether this request created a new server CA root. False if the root was already replaced recently, or after the
    /// server named in the request was removed.
    is_new: bool,
    /// Recovery steps for the operator. Present if the previous root had expired and could not cross-sign the new one.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
}

const NOT_CROSS_SIGNED: &str = "the previous root had expired, so it could not cross-sign the new one. The servers of this datacenter renew \
     their certificates automatically. HTTPS clients need the new server-ca.pem. Each agent must join again, with a \
     new token. Other datacenters do not trust the new root: run `carrack federation remove` in the primary for each \
     affected secondary, and reattach it with a new token (docs/operations/recovery.md)";

/// Replaces the root of the server CA. If the request has `RemovedNodeID`, the root is replaced only if that server
/// could have decrypted the current root key, so the request is idempotent.
pub(crate) async fn rotate(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the server CA rotation request", &call.body)?;
    let removed = fields.index("RemovedNodeID")?.map(NodeId);
    fields.finish()?;
    let view = call.committed_view().await?;
    let state = view.state();
    state.require(SERVER_CA)?;
    let is_new =
        removed.map_or_else(|| Ok(!is_just_replaced(state, call.now())), |node| had_root_key_access(state, node))?;
    let mut root = active_root_id(state)?;
    let warning = expired_at(state, call.now()).filter(|_| is_new).map(|_| NOT_CROSS_SIGNED);
    if is_new {
        // The removed server could have installed a succession key that an attacker controls.
        if removed.is_some() && state.succession_key().is_some() {
            call.propose(Command::SetSuccessionKey(None)).await?;
        }
        let command = operator_replacement(&call.api_state.context.builtin, state, call.now());
        let proposed = call.propose(command.map_err(|error| HttpError::Internal(format_chain(&*error)))?).await;
        // The leader also replaces the root after `ca revoke --server`, and may have won the race.
        if let (Err(HttpError::Rejected(Rejection::Conflict { .. })), Some(node)) = (&proposed, removed) {
            let view = call.committed_view().await?;
            if !had_root_key_access(view.state(), node)? {
                return Ok(call
                    .json(&ServerCaRotationResponse {
                        root: active_root_id(view.state())?,
                        is_new: false,
                        warning: None,
                    })?
                    .into_response());
            }
        }
        let proposed = proposed?;
        log::warn!(
            accessor = view.caller.accessor().map(log::display),
            removed = removed.map(log::display),
            warning,
            "an operator replaced the root of the server CA"
        );
        let after = call.state_after(proposed.index).await.unwrap_or_else(|| call.api_state.context.replica.state());
        root = active_root_id(&after.state)?;
    }
    Ok(call.json(&ServerCaRotationResponse { root, is_new, warning })?.into_response())
}

fn active_root_id(state: &State) -> Result<String, HttpError> {
    let active = state.roots(Ca::Server).active().map(|root| root.made.id.to_string());
    active.ok_or_else(|| HttpError::Unavailable("this datacenter is not initialized yet".into()))
}

/// Returns whether a removed server could have decrypted the key of the current server CA root.
fn had_root_key_access(state: &State, node: NodeId) -> Result<bool, HttpError> {
    if let Some(member) = state.member(node) {
        let name = &member.name;
        return Err(HttpError::Conflict(format!(
            "{name} is still a server of this datacenter and could also decrypt the key of the next root; run \
             `carrack members remove {name}` first"
        )));
    }
    let removed = state.removed_member(node).ok_or_else(|| {
        HttpError::NotFound(format!("this datacenter has no current or removed server with node ID {node}"))
    })?;
    Ok(had_server_root(state, removed.node))
}
