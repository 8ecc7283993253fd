//! Responds to an operator's report that a server is compromised.

pub mod exposure;
mod provider_credentials;
pub mod root_removal;

use carrack_authority::{
    Command, Rejection, State,
    federation::Datacenter,
    id::{KeyId, NodeId},
    plan::compromise::{CompromiseBlocker, CompromiseStep, respond},
    revocation::compromise::CompromisedServer,
    roots::rotation::{RETIRED_MAX, RotationCause, RotationEnd},
    spiffe::Name,
    text::redacted::Redacted,
    x509::CertificateFacts,
};
use carrack_base::{config::key_encryption::OFF, log};
use carrack_client::ca::{ServerRevocationRequest, ServerRevocationResponse};
use carrack_ports::error_chain::format_chain;

use self::exposure::company_root_warning;
use super::{crl::emergency_warning, login::method_secret::MethodSecret};
use crate::{
    context::ServerContext,
    leader::compromise::compromise_rotation,
    service::{ServiceError, Session},
    status::{alerts::remote_removal_advice, reports::key_encryption},
};

/// Revokes a compromised server of any datacenter. Runs in the primary, and is idempotent.
///
/// The server's issuers are revoked immediately. A server of the primary also had the root key, so once it is removed,
/// a rotation without cross-signing replaces the root.
pub async fn revoke_server(
    session: &dyn Session,
    request: ServerRevocationRequest,
) -> Result<ServerRevocationResponse, ServiceError> {
    let ServerRevocationRequest { datacenter, node, node_name: name, reason } = request;
    let view = session.committed_view().await?;
    let state = view.state();
    state.cluster().require_primary("the revocation status of a server's issuers")?;

    let other = datacenter
        .as_deref()
        .filter(|requested| state.cluster().identity().is_none_or(|own| own.datacenter.as_str() != *requested));
    let named = match (other, name.as_deref()) {
        (Some(other), Some(name)) => find_remote_server(session, state, find_datacenter(state, other)?, name),
        (None, Some(name)) => find_local_server(state, name),
        (_, None) => None,
    };
    let node = (node > 0).then_some(NodeId(node)).or(named).ok_or_else(|| match &name {
        Some(name) => ServiceError::NotFound(format!(
            "there is no server `{}` in {}: run `carrack members list` there to see the names; for a removed \
             server, give its id",
            Redacted::new(name),
            other.map_or_else(|| "this datacenter".into(), |other| format!("datacenter {}", Redacted::new(other)))
        )),
        None => ServiceError::Invalid(
            "NodeID is missing: run `carrack members list` in the server's datacenter to see it".into(),
        ),
    })?;

    let server = RevocationTarget::find(state, datacenter.as_deref(), node)?;
    let is_unrevoked = |id: &KeyId| state.revocation().revoked_issuers().find(id).is_none();
    let target_datacenter = server.datacenter(state)?;

    let report = Command::ReportCompromise { datacenter: target_datacenter.clone(), node, reason: reason.clone() };
    let reported_index = session.propose(report).await?.index;

    let issuers = state
        .trusted_issuers()
        .into_iter()
        .filter(|issuer| issuer.datacenter == target_datacenter && issuer.node == node);
    let issuers: Vec<KeyId> = issuers.map(|issuer| issuer.id).filter(is_unrevoked).collect();
    log::warn!(datacenter = datacenter.as_deref(), %node, issuers = issuers.len(), accessor = view.accessor.map(log::display), "an operator is revoking a server");
    for issuer in &issuers {
        match session.propose(Command::RevokeIssuer { issuer: *issuer, reason: reason.clone(), is_forced: true }).await
        {
            // The leader has removed the issuer's root from the bundle in the meantime.
            Ok(_) | Err(ServiceError::Rejected(Rejection::NotFound { .. })) => {}
            Err(error) => return Err(error),
        }
    }

    let is_member = server.is_member(state);
    let is_exposed = state.roots().mesh().active().is_some_and(|root| state.is_exposed(root, &target_datacenter, node));
    let rotation = if is_exposed && !is_member {
        match start_compromise_rotation(session, state).await {
            Ok(rotation) => Some(rotation),
            // The leader starts the rotation as soon as it can, or has already started it.
            Err(error) => {
                log::info!("cannot start the root rotation for a compromised server yet: {error}");
                rotation_started_since(state, session.committed_view().await?.state())
            }
        }
    } else {
        None
    };

    let issuers = issuers.iter().map(KeyId::to_string).collect();
    let after = session.latest_state_after(reported_index).await;
    let recorded = after
        .state
        .revocation()
        .compromised_servers()
        .find(|server| server.node == node && server.datacenter == target_datacenter);
    let waits = recorded.and_then(|recorded| describe_compromise_wait(&after.state, recorded)).into_iter().collect();

    let credentials_warning = provider_credentials::warning(&after.state, &target_datacenter, node);
    let had_provider_credentials = credentials_warning.is_some();
    let secrets_warning = method_secrets_warning(state).filter(|_| other.is_none());
    let root_warnings = [company_root_warning(state), emergency_warning(state, session.now())];
    let root_warnings = root_warnings.into_iter().flatten().filter(|_| is_exposed);
    let key_warning = match &server {
        RevocationTarget::Own(_) => wrapping_key_warning(session.server(), node),
        RevocationTarget::Other(..) => inherited_key_warning(state, &target_datacenter, node),
    };
    let secret_warnings = [credentials_warning, secrets_warning, key_warning, join_secret_warning(session, other)];
    let warnings = root_warnings.chain(secret_warnings.into_iter().flatten()).collect();

    Ok(ServerRevocationResponse {
        node: node.0,
        issuers,
        is_member,
        rotation,
        waits,
        warnings,
        had_provider_credentials,
    })
}

/// The join secret is a local setting, so this server knows only whether its own datacenter has one.
fn join_secret_warning(session: &dyn Session, other_datacenter: Option<&str>) -> Option<String> {
    if other_datacenter.is_some() {
        return None;
    }

    let file = session.server().settings.join_secret_file.as_ref()?.display();
    Some(format!(
        "the join secret is disabled, because the server could read it. Generate a new one with `openssl rand -base64 \
         32`, and write it to {file} on every remaining server"
    ))
}

/// Warns that other servers may share the wrapping key of this datacenter's server `node`. That key is a local
/// setting, so the state has no record of who had it.
fn wrapping_key_warning(context: &ServerContext, node: NodeId) -> Option<String> {
    // A server that does not respond probably had the same settings as this one.
    let backend = key_encryption(context, node).or_else(|| key_encryption(context, context.identity.node))?;
    if backend == OFF {
        return None;
    }

    Some(format!(
        "the server may have had a wrapping key ({backend}), which decrypts the disk of every server that shares it. \
         Change that key on those servers, and revoke the server's credentials for it. `carrack status` does not track \
         this"
    ))
}

/// Warns about the built-in roots that the response does not replace, although a server of a former primary may have
/// their keys. This primary knows only the issuers of such a server, and not when it was a member.
fn inherited_key_warning(state: &State, datacenter: &Name, node: NodeId) -> Option<String> {
    let last_switchover = state.recovery().switchover().filter(|switchover| switchover.id.from == *datacenter)?;

    let mut roots = state.roots().mesh().bundle();
    roots.retain(|root| {
        root.material.sealed_key.is_some()
            && root.material.not_before < last_switchover.since
            && state.roots().is_unlogged(&root.material.id)
            && !state.is_exposed(root, datacenter, node)
    });
    if roots.is_empty() {
        return None;
    }

    let ids = Vec::from_iter(roots.iter().map(|root| root.material.id.to_string()));
    Some(format!(
        "`{datacenter}` was the primary, so the server may have the keys of the roots {}, which are not replaced \
         automatically. If it was a member while they existed, run `carrack ca rotate --without-cross-signing` if one \
         is active, and `carrack ca revoke --root ID` for each",
        ids.join(", ")
    ))
}

/// Names the stored secrets of this datacenter's auth methods, which each of its servers can decrypt.
fn method_secrets_warning(state: &State) -> Option<String> {
    let describe = |secret: MethodSecret| format!("the {} of auth method `{}`", secret.noun(), secret.method.name);
    let secrets: Vec<_> = MethodSecret::all(state).map(describe).collect();

    (!secrets.is_empty()).then(|| {
        format!("the server may have read these secrets, so replace them once it is removed: {}", secrets.join(", "))
    })
}

/// Returns the id of the server with this name in this datacenter. If no member has the name, returns the most recently
/// added of the removed servers that had it.
fn find_local_server(state: &State, name: &str) -> Option<NodeId> {
    let member = state.cluster().members().find(|member| member.name.as_str() == name).map(|member| member.node);
    let removed =
        state.cluster().removed_members().filter(|removed| removed.name.as_str() == name).map(|removed| removed.node);
    member.or_else(|| removed.max())
}

/// Returns the id of the server with this name in another datacenter. Without a current report from that datacenter,
/// the name is looked up in the issuers that were signed for its servers.
fn find_remote_server(session: &dyn Session, state: &State, datacenter: &Datacenter, name: &str) -> Option<NodeId> {
    let report = session.server().status.reports.current(datacenter, session.now());
    let member = report.into_iter().flat_map(|report| report.servers).find(|server| server.node_name == name);
    member.map(|server| NodeId(server.node_id)).or_else(|| {
        // The common name is `carrack issuer DATACENTER/SERVER KEY`. Node ids only increase, so the highest id is the
        // newest server.
        let part = format!(" {}/{name} ", datacenter.name);
        let has_name = |facts: CertificateFacts| {
            facts.subject.as_bytes().windows(part.len()).any(|window| window == part.as_bytes())
        };

        let issuers = state.issuance().remote_issuers().filter(|issuer| issuer.datacenter == datacenter.name);
        let named = issuers.filter(|issuer| CertificateFacts::read(issuer.certificate.as_bytes()).is_ok_and(has_name));
        named.map(|issuer| issuer.node).max()
    })
}

fn find_datacenter<'a>(state: &'a State, name: &str) -> Result<&'a Datacenter, ServiceError> {
    state.federation().datacenters().find(|other| other.name.as_str() == name).map(|other| &**other).ok_or_else(|| {
        let is_removed = state.removed_datacenters().iter().any(|removed| removed.name.as_str() == name);
        ServiceError::NotFound(if is_removed {
            format!("datacenter `{name}` has been removed: run `carrack ca revoke --datacenter {name}`")
        } else {
            format!("there is no datacenter `{}`: see `carrack federation list`", Redacted::new(name))
        })
    })
}

/// Starts a rotation away from the root whose key the server may have had, and returns its id. Reuses a running
/// rotation that was started for a compromise.
async fn start_compromise_rotation(session: &dyn Session, state: &State) -> Result<u64, ServiceError> {
    if let Some(rotation) = state.roots().rotation().filter(|rotation| rotation.cause == RotationCause::Compromise) {
        return Ok(rotation.id.0);
    }

    let command = compromise_rotation(state).map_err(|error| ServiceError::Unavailable(format_chain(&*error)))?;
    Ok(session.propose(command).await?.index)
}

/// Returns the id of the rotation, started because of a compromise, that replaces the root that was active in the
/// earlier state `before`. The rotation may already have finished.
fn rotation_started_since(before: &State, after: &State) -> Option<u64> {
    let former = before.roots().mesh().active()?.material.id;
    let last =
        after.roots().last_rotation().filter(|last| last.end == RotationEnd::Finished).map(|last| &last.rotation);
    let mut rotations = after.roots().rotation().map(|rotation| &**rotation).into_iter().chain(last);
    rotations
        .find(|rotation| rotation.cause == RotationCause::Compromise && rotation.former == former)
        .map(|rotation| rotation.id.0)
}

/// Describes what the handling of a compromised server is still waiting for. Returns `None` if all steps are complete.
pub fn describe_compromise_wait(state: &State, server: &CompromisedServer) -> Option<String> {
    describe_step(respond(state, server), Some(server.node))
}

/// Describes the next step in the response to the compromised `server`, or to a revoked datacenter.
pub(super) fn describe_step(step: CompromiseStep, server: Option<NodeId>) -> Option<String> {
    let blocker = match step {
        CompromiseStep::Wait(blocker) => blocker,
        CompromiseStep::Close => return None,
        _ => return Some("the leader is performing the next step of the response to the compromise".into()),
    };

    Some(match blocker {
        CompromiseBlocker::Removal => {
            "the compromised server has not been removed from the cluster yet: run `carrack status` on the leader \
             to see why"
                .into()
        }
        CompromiseBlocker::RemovalElsewhere(datacenter) => {
            let advice = server.map(|node| remote_removal_advice(&datacenter, node)).unwrap_or_default();
            format!("the compromised server is still a member of {datacenter}. {advice}")
        }
        CompromiseBlocker::LastServer => {
            "the compromised server cannot be removed, because it is the only server of this datacenter: join another \
             server, or run `carrack ca revoke --datacenter` in the primary if this is a secondary"
                .into()
        }
        CompromiseBlocker::OwnRotation(id) => {
            format!("rotation {id} is switching to a new root under which the compromised keys cannot sign")
        }
        CompromiseBlocker::Rotation(id) => format!(
            "rotation {id} is in progress, and must end before the rotation to a safe root can start: run `carrack \
             ca resume` if it is paused, or cancel it with `carrack ca rollback {id}`"
        ),
        CompromiseBlocker::Clocks => {
            "cluster time has jumped forward by more than a day: run `carrack clock status` to check whether it is \
             wrong"
                .into()
        }
        CompromiseBlocker::Halt => "issuing is halted: the root will be rotated after `carrack ca unhalt`".into(),
        CompromiseBlocker::BundleFull => format!(
            "there is no room for a new root: the bundle has {RETIRED_MAX} retired roots, and each still has \
             certificates in use. `carrack ca status` shows what holds them. As a last resort, `carrack ca revoke \
             --root ID --force` removes a root, whose certificates are then rejected until they are renewed"
        ),
    })
}

/// The server to revoke, which belongs to this or another datacenter.
enum RevocationTarget {
    Own(NodeId),
    Other(Name, NodeId),
}

impl RevocationTarget {
    fn datacenter(&self, state: &State) -> Result<Name, ServiceError> {
        match self {
            Self::Own(_) => Ok(state.cluster().identity().ok_or_else(ServiceError::uninitialized)?.datacenter.clone()),
            Self::Other(datacenter, _) => Ok(datacenter.clone()),
        }
    }

    fn find(state: &State, datacenter: Option<&str>, node: NodeId) -> Result<Self, ServiceError> {
        let own = state.cluster().identity().map(|cluster| cluster.datacenter.clone());
        let unknown = || {
            ServiceError::NotFound(format!(
                "there is no server {node} in the specified datacenter: run `carrack members list` there to see the ids"
            ))
        };

        let Some(datacenter) = datacenter.filter(|name| own.as_ref().is_none_or(|own| own.as_str() != *name)) else {
            let is_known = state.cluster().member(node).is_some() || state.cluster().removed_member(node).is_some();
            return if is_known { Ok(Self::Own(node)) } else { Err(unknown()) };
        };

        let name = find_datacenter(state, datacenter)?.name.clone();
        let is_known = state.federation().has_reported_server(&name, node)
            || state.federation().servers_of(&name).is_some_and(|servers| servers.is_removed(node));
        if is_known { Ok(Self::Other(name, node)) } else { Err(unknown()) }
    }

    fn is_member(&self, state: &State) -> bool {
        match self {
            Self::Own(node) => state.cluster().member(*node).is_some(),
            Self::Other(datacenter, node) => state.federation().has_reported_server(datacenter, *node),
        }
    }
}
