//! What an operator does about a server that is in other hands.

use axum::response::Response;
use carrack_authority::{
    Command, Rejection, State,
    compromise::CompromisedServer,
    federation::Datacenter,
    id::{KeyId, NodeId},
    levels::COMPROMISE,
    plan::compromise::{Response as Next, Waits, respond},
    redacted::Given,
    root::Ca,
    rotation::{RETIRED_MAX, RotationCause, RotationEnd},
    spiffe::Name,
    x509::CertificateFacts,
};
use carrack_base::{json_fields::Fields, log};
use carrack_daemon::leader::compromise::leading_away;
use carrack_raft::error_chain::chain_of;
use serde::Serialize;

use crate::http::{error::HttpError, request::context::Call};

/// What was done.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Revoked {
    #[serde(rename = "NodeID")]
    node: u64,
    /// The issuers of the server, which sign nothing more, and whose leaves are refused.
    issuers: Vec<String>,
    /// Whether the server is still one of its datacenter's: no rotation is begun before it was removed there.
    is_member: bool,
    /// The rotation to a root that the server has never had; none where the active root is such a one already, or something comes first.
    rotation: Option<u64>,
    /// What comes first, or is still to be done: the leader goes on with it by itself.
    waits: Vec<String>,
}

/// `PUT /v1/carrack/ca/server-revocation`: in the primary for every datacenter. Its issuers are revoked at once; once it is removed, a
/// rotation without a bridge leads away from the root, whose key a server of the primary had. The same may be said again.
pub(crate) async fn revoke_server(call: Call) -> Result<Response, HttpError> {
    let mut fields = Fields::of_body("the server", &call.body)?;
    let datacenter = fields.some_text("Datacenter")?;
    let (node, name) = (fields.index("NodeID")?, fields.some_text("NodeName")?);
    let reason = fields.text("Reason")?.unwrap_or_default();
    fields.finish()?;
    let view = call.committed_view().await?;
    let state = view.state();
    state.only_in_primary("the revocation of a server's issuers")?;
    let other = datacenter.as_deref().filter(|it| state.cluster().is_none_or(|own| own.datacenter.as_str() != *it));
    let named = match (other, name.as_deref()) {
        (Some(other), Some(name)) => remote_id_of(&call, state, find_datacenter(state, other)?, name),
        (None, Some(name)) => id_of(state, name),
        (_, None) => None,
    };
    let node = node.map(NodeId).or(named).ok_or_else(|| match &name {
        Some(name) => HttpError::NotFound(format!(
            "no server `{}` is known in {}: `carrack members list` there shows the names; for a removed server, give its id",
            Given::new(name),
            other.map_or_else(|| "this datacenter".into(), |other| format!("datacenter {}", Given::new(other)))
        )),
        None => HttpError::BadRequest(
            "NodeID is missing: `carrack members list` in the server's datacenter shows it".into(),
        ),
    })?;
    let server = Server::find(state, datacenter.as_deref(), node)?;
    let is_left = |id: &KeyId| state.revoked_issuers().find(id).is_none();
    let (is_recorded, its_datacenter) = (state.supports(COMPROMISE), server.datacenter(state)?);
    if is_recorded {
        let (datacenter, reason) = (its_datacenter.clone(), reason.clone());
        call.propose(Command::ReportCompromise { datacenter, node, reason }).await?;
    }
    let issuers: Vec<KeyId> = server.issuers(state).into_iter().filter(is_left).collect();
    log::warn!(datacenter = datacenter.as_deref(), %node, issuers = issuers.len(), accessor = view.caller.accessor().map(log::display), "an operator revokes a server");
    for issuer in &issuers {
        let (issuer, reason, is_forced) = (*issuer, reason.clone(), true);
        match call.propose(Command::RevokeIssuer { issuer, reason, is_forced }).await {
            // The leader has taken its root out of the bundle meanwhile.
            Ok(_) | Err(HttpError::Rejected(Rejection::NotFound { .. })) => {}
            Err(error) => return Err(error),
        }
    }
    let is_member = server.is_member(state);
    let is_exposed = state.roots(Ca::Mesh).active().is_some_and(|root| state.is_exposed(root, &its_datacenter, node));
    let rotation = match is_exposed && !is_member {
        true => match begin_rotation(&call, state).await {
            Ok(rotation) => Some(rotation),
            // The leader begins it as soon as it can, or has begun it meanwhile.
            Err(error) if is_recorded => {
                log::info!("the rotation for a server in other hands does not begin now: {error}");
                begun_since(state, call.committed_view().await?.state())
            }
            Err(error) => return Err(error),
        },
        false => None,
    };
    let issuers = issuers.iter().map(KeyId::to_string).collect();
    let now = call.edge.context.replica.state();
    let recorded = now.state.compromised_servers().find(|it| it.node == node && it.datacenter == its_datacenter);
    let waits = recorded.and_then(|recorded| waits(&now.state, recorded)).into_iter().collect();
    Ok(call.json(&Revoked { node: node.0, issuers, is_member, rotation, waits })?.into_response())
}

/// The server of this datacenter with that name; the last one that was removed, if there is none any more.
fn id_of(state: &State, name: &str) -> Option<NodeId> {
    let member = state.members().find(|member| member.name.as_str() == name).map(|member| member.node);
    let removed = state.removed_members().filter(|removed| removed.name.as_str() == name).map(|removed| removed.node);
    member.or_else(|| removed.max())
}

/// The server of another datacenter with that name. Without a current report, the name comes from the issuers signed for the server.
fn remote_id_of(call: &Call, state: &State, datacenter: &Datacenter, name: &str) -> Option<NodeId> {
    let report = call.edge.context.reports().current(datacenter, call.now());
    let member = report.into_iter().flat_map(|report| report.servers).find(|server| server.node_name == name);
    member.map(|server| NodeId(server.node_id)).or_else(|| {
        // The common name is `carrack issuer DATACENTER/SERVER KEY`, and ids only grow.
        let part = format!(" {}/{name} ", datacenter.name);
        let has_name =
            |facts: CertificateFacts| facts.subject.as_bytes().windows(part.len()).any(|it| it == part.as_bytes());
        let issuers = state.remote_issuers().filter(|issuer| issuer.datacenter == datacenter.name);
        let named = issuers.filter(|issuer| CertificateFacts::read(issuer.certificate.as_bytes()).is_ok_and(has_name));
        named.map(|issuer| issuer.node).max()
    })
}

fn find_datacenter<'a>(state: &'a State, name: &str) -> Result<&'a Datacenter, HttpError> {
    state.datacenters().find(|other| other.name.as_str() == name).map(|other| &**other).ok_or_else(|| {
        HttpError::NotFound(format!("no datacenter `{}` is known: see `carrack federation list`", Given::new(name)))
    })
}

/// The rotation away from the root that the server may have had; one that was begun for that already is it.
async fn begin_rotation(call: &Call, state: &State) -> Result<u64, HttpError> {
    if let Some(rotation) = state.rotation().filter(|rotation| rotation.cause == RotationCause::Compromise) {
        return Ok(rotation.id.0);
    }
    let command = leading_away(state).map_err(|error| HttpError::Unavailable(chain_of(&*error)))?;
    Ok(call.propose(command).await?.index)
}

/// The rotation that leads away from the root that was active `before` because of a server in other hands. It may be over already.
fn begun_since(before: &State, now: &State) -> Option<u64> {
    let former = before.roots(Ca::Mesh).active()?.made.id;
    let last = now.last_rotation().filter(|last| last.end == RotationEnd::Finished).map(|last| &last.rotation);
    let mut rotations = now.rotation().map(|rotation| &**rotation).into_iter().chain(last);
    rotations.find(|it| it.cause == RotationCause::Compromise && it.former == former).map(|it| it.id.0)
}

/// What comes before the next step about a server in other hands, in words.
pub(crate) fn waits(state: &State, server: &CompromisedServer) -> Option<String> {
    let waits = match respond(state, server) {
        Next::Wait(waits) => waits,
        Next::Close => return None,
        _ => return Some("the leader is at it".into()),
    };
    let node = server.node;
    Some(match waits {
        Waits::Removal => "it is to be removed, and is not yet: `carrack status` on the leader says why".into(),
        Waits::RemovalElsewhere(datacenter) => {
            format!("it is still a server of {datacenter}: `carrack members remove {node}` there")
        }
        Waits::OwnRotation(id) => format!("rotation {id} leads to a root that it has never had"),
        Waits::Rotation(id) => format!(
            "rotation {id} is under way, and the one to a root that it has never had comes after it: `carrack ca resume` if that is paused, or \
             `carrack ca rollback {id}`"
        ),
        Waits::Clocks => {
            "the log's time has moved on by more than a day at once: `carrack clock status` says whether it is wrong"
                .into()
        }
        Waits::Halt => "issuing is halted: the root is rotated after `carrack ca unhalt`".into(),
        Waits::Room => format!(
            "the bundle has {RETIRED_MAX} retired roots, leaves under each are in use, and there is no room for a root that it has never had: \
             `carrack ca revoke --root ID --force` takes one out, and its leaves are refused until they are renewed"
        ),
    })
}

/// A server of this datacenter, or of another one.
enum Server {
    Own(NodeId),
    Other(Name, NodeId),
}

impl Server {
    fn datacenter(&self, state: &State) -> Result<Name, HttpError> {
        match self {
            Self::Own(_) => {
                let cluster = state.cluster();
                let cluster = cluster.ok_or_else(|| HttpError::Unavailable("this datacenter has not begun".into()))?;
                Ok(cluster.datacenter.clone())
            }
            Self::Other(datacenter, _) => Ok(datacenter.clone()),
        }
    }

    fn find(state: &State, datacenter: Option<&str>, node: NodeId) -> Result<Self, HttpError> {
        let own = state.cluster().map(|cluster| cluster.datacenter.clone());
        let unknown = || {
            HttpError::NotFound(format!(
                "no server {node} is known there: `carrack members list` in its datacenter shows the ids"
            ))
        };
        let Some(datacenter) = datacenter.filter(|name| own.as_ref().is_none_or(|own| own.as_str() != *name)) else {
            let is_known = state.member(node).is_some() || state.removed_member(node).is_some();
            return if is_known { Ok(Self::Own(node)) } else { Err(unknown()) };
        };
        let name = find_datacenter(state, datacenter)?.name.clone();
        let is_known = state.has_told_of(&name, node) || state.servers_of(&name).is_some_and(|it| it.is_removed(node));
        if is_known { Ok(Self::Other(name, node)) } else { Err(unknown()) }
    }

    fn is_member(&self, state: &State) -> bool {
        match self {
            Self::Own(node) => state.member(*node).is_some(),
            Self::Other(datacenter, node) => state.has_told_of(datacenter, *node),
        }
    }

    /// Those that sign nothing more too.
    fn issuers(&self, state: &State) -> Vec<KeyId> {
        match self {
            Self::Own(node) => state.issuers().filter(|it| it.node == *node).map(|it| it.id).collect(),
            Self::Other(datacenter, node) => {
                let theirs = state.remote_issuers().filter(|it| it.datacenter == *datacenter && it.node == *node);
                theirs.map(|it| it.id).collect()
            }
        }
    }
}
