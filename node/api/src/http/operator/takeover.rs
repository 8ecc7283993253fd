//! Promotes a secondary, dismisses the lost servers of a takeover, and reports what a takeover still needs.

use axum::response::Response;
use carrack_authority::{
    Command, State,
    federation::Table,
    id::KeyId,
    levels::TAKEOVER,
    root::{Ca, Root, SealedKey},
    spiffe::Name,
    takeover::{LostServers, Takeover},
};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code};
use carrack_base::{json_fields::Fields, log};
use carrack_daemon::server::issuance::service::TOKEN_IS_STALE;
use carrack_integrations::provider::SealRecipients;
use carrack_raft::error_chain::format_chain;
use zeroize::Zeroizing;

use super::federation::last_contact;
use crate::http::{
    bodies::backup::PromotionResponse,
    error::HttpError,
    request::{context::RequestContext, dns_rebinding::is_loopback},
};

/// `PUT /v1/carrack/promotion`
pub(crate) async fn promote(call: RequestContext) -> Result<Response, HttpError> {
    let mut fields = Fields::from_body("the promotion request", &call.body)?;
    let is_plan = fields.flag("Plan")?.unwrap_or_default();
    let root_key = fields.non_empty_text("PrivateKey")?.map(Zeroizing::new);
    fields.finish()?;
    let (view, context) = (call.committed_view().await?, &call.api_state.context);
    let state = view.state();
    let is_local = call.peer.is_some_and(is_loopback) && !call.parameters.is_passed_on;
    if !is_local && state.is_stale(view.token()?, call.now(), context.token_staleness_max) {
        return Err(HttpError::PermissionDenied(TOKEN_IS_STALE.into()));
    }
    if let Some(response) = promoted(&call, state) {
        return Ok(call.json(&response)?.into_response());
    }
    let root = state.root_after_promotion()?;
    state.require(TAKEOVER)?;
    let primary = state.primary().and_then(|name| state.datacenter(name)).ok_or(HttpError::NoLeader)?;
    let (primary_reachable, promoted_others) =
        tokio::join!(context.others.is_reachable(primary), context.others.promoted_secondaries(state));
    if let Some(other) = promoted_others.first() {
        return Err(HttpError::Conflict(format!(
            "datacenter `{other}` has already been promoted, and a federation must have only one primary; run `carrack \
             federation token --datacenter {}` there, and restart one server here with `--join-primary TOKEN`",
            context.identity.datacenter
        )));
    }
    if primary_reachable && !is_plan {
        return Err(HttpError::Conflict(format!(
            "the primary `{}` is reachable, and a federation must have only one primary; stop its servers first",
            primary.name
        )));
    }
    let root_key = root_key.map(|pem| seal_root_key(&call, state, &root, &pem)).transpose()?;
    if is_plan {
        let replicated_until = Table::ALL.iter().map(|table| state.replication_progress(*table).heard_at).min();
        let others = state.datacenters().filter(|other| !other.is_primary);
        let plan = PromotionResponse {
            datacenter: context.identity.datacenter.to_string(),
            former_primary: primary.name.to_string(),
            promoted: false,
            replicated_until: replicated_until.map(|time| time.floor_to_second().to_string()),
            last_contact: last_contact(&call, state, primary).map(|time| time.floor_to_second().to_string()),
            primary_reachable,
            root_id: root.made.id.to_string(),
            has_root_key: root_key.is_some(),
            rotation: None,
            reattach: others.map(|other| other.name.to_string()).collect(),
        };
        return Ok(call.json(&plan)?.into_response());
    }
    call.propose(Command::Promote { root_key }).await?;
    let accessor = view.caller.accessor().map(log::display);
    log::warn!(accessor, former_primary = %primary.name, "an operator promoted this datacenter to primary");
    let response = promoted(&call, call.committed_view().await?.state());
    let response =
        response.ok_or_else(|| HttpError::Conflict("the datacenter was reattached after its promotion".into()))?;
    Ok(call.json(&response)?.into_response())
}

/// Describes the promotion of this datacenter, or returns `None` if it was not promoted.
fn promoted(call: &RequestContext, state: &State) -> Option<PromotionResponse> {
    let LostServers::Primary(former_primary, _) = &state.takeover()?.lost else { return None };
    let root = &state.roots(Ca::Mesh).active()?.made;
    Some(PromotionResponse {
        datacenter: call.api_state.context.identity.datacenter.to_string(),
        former_primary: former_primary.to_string(),
        promoted: true,
        replicated_until: None,
        last_contact: None,
        primary_reachable: false,
        root_id: root.id.to_string(),
        has_root_key: !root.is_key_lost(),
        rotation: state.rotation().map(|rotation| rotation.id.0),
        reattach: state.awaited_handbacks().map(Name::to_string).collect(),
    })
}

fn seal_root_key(
    call: &RequestContext,
    state: &State,
    root: &Root,
    pem: &str,
) -> Result<(KeyId, SealedKey), HttpError> {
    let (builtin, id) = (&call.api_state.context.builtin, root.made.id);
    builtin.signer_from_pem(&root.made, pem.as_bytes()).map_err(|error| {
        HttpError::BadRequest(format!("PrivateKey is not the key of the active root {id}: {}", format_chain(&error)))
    })?;
    let recovery = state.cluster().and_then(|cluster| cluster.recovery.clone());
    let sealed = builtin.seal_bytes(pem.as_bytes(), &SealRecipients { slots: state.sealing_slots(), recovery });
    Ok((id, sealed.map_err(|error| HttpError::Internal(format_chain(&error)))?))
}

/// `DELETE /v1/carrack/lost-servers`
pub(crate) async fn dismiss(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.committed_view().await?;
    if view.state().takeover().is_some() {
        call.propose(Command::DismissLostServers).await?;
        let accessor = view.caller.accessor().map(log::display);
        log::warn!(accessor, "an operator confirmed that the lost servers cannot return");
    }
    call.respond_true()
}

/// Returns the problems that remain after a recovery or a promotion.
pub(super) fn problems(state: &State) -> Vec<Problem> {
    let takeover = state.takeover();
    let lost_servers = takeover.filter(|it| !it.is_dismissed).and_then(|it| lost_servers_problem(state, it));
    let was_promoted = takeover.is_some_and(|it| matches!(it.lost, LostServers::Primary(..)));
    let awaited = state.awaited_handbacks().map(|name| {
        let next = if was_promoted {
            format!(
                "Run `carrack federation token --datacenter {name}` here, and restart one server of `{name}` with \
                 `--join-primary TOKEN`"
            )
        } else {
            format!("If this datacenter has new addresses, restart the servers of `{name}` with `--server-address`")
        };
        format!(
            "datacenter `{name}` has not connected since this datacenter took over, so revocations and token deletions \
             that only `{name}` has are not in effect here. {next}; if `{name}` is lost too, run `carrack federation \
             remove {name}`"
        )
    });
    let keyless = state.roots(Ca::Mesh).active().filter(|root| root.made.is_key_lost());
    let keyless = keyless.filter(|_| state.primary().is_none() && state.rotation().is_none()).map(|root| {
        format!(
            "the key of the active root {} is lost, so no server can get a new issuer; run `carrack ca rotate \
             --without-cross-signing`, or configure a CA provider or import a root without cross-signing",
            root.made.id
        )
    });
    let problems = Code::LostServersTrusted.each(lost_servers).chain(Code::HandbackPending.each(awaited));
    problems.chain(Code::RootKeyLost.each(keyless)).collect()
}

fn lost_servers_problem(state: &State, takeover: &Takeover) -> Option<String> {
    let roots = Vec::from_iter(state.roots_of_lost_servers().map(|root| root.made.id.to_string()));
    let servers = match &takeover.lost {
        LostServers::Own(_) => "a server from before this datacenter's recovery".to_owned(),
        LostServers::Primary(name, _) => format!("a server of the former primary `{name}`"),
    };
    (!roots.is_empty()).then(|| {
        format!(
            "{servers} can still sign certificates under the roots {} if it returns where this datacenter cannot reach \
             it. In the primary, run `carrack ca rotate` if one of these roots is active, and then `carrack ca revoke \
             --root` for each. If the lost servers' disks are destroyed, run `carrack ca dismiss-lost-servers` instead",
            roots.join(", ")
        )
    })
}
