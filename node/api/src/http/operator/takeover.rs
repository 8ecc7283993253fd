//! Promotes a secondary, dismisses the lost servers of a takeover, and reports what a takeover still needs.

use axum::response::Response;
use carrack_authority::{
    Command, State,
    federation::Table,
    plan::rotate::agent_wait_ends_at,
    root::Ca,
    spiffe::Name,
    takeover::{LostServers, NO_MANAGEMENT_TOKEN, Takeover},
};
use carrack_base::telemetry::problems::{Problem, ProblemCode as Code};
use carrack_base::{json_fields::Fields, log};
use carrack_client::backup::PromotionResponse;
use carrack_daemon::server::issuance::service::TOKEN_IS_STALE;
use carrack_federation::takeover::promotion::{self, Promotion, PromotionError};
use zeroize::Zeroizing;

use super::federation::last_contact;
use crate::http::{
    ca::lost_keys,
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
    let review = promotion::review(&*context.others, state, is_plan).await;
    let Promotion { root, primary, is_primary_reachable: primary_reachable } = review.map_err(|error| match error {
        PromotionError::Rejected(rejection) => rejection.into(),
        PromotionError::UnknownPrimary => HttpError::NoLeader,
        conflict => HttpError::Conflict(conflict.to_string()),
    })?;
    let root_key = root_key.map(|pem| lost_keys::seal_key(&call, state, &root, &pem)).transpose()?;
    let root_key = root_key.map(|sealed| (root.made.id, sealed));
    if is_plan {
        let replicated_until = Table::ALL.iter().map(|table| state.replication_progress(*table).heard_at).min();
        let others = state.datacenters().filter(|other| !other.is_primary);
        let plan = PromotionResponse {
            datacenter: context.identity.datacenter.to_string(),
            former_primary: primary.name.to_string(),
            former_primary_cluster_id: primary.cluster.to_string(),
            promoted: false,
            replicated_until: replicated_until.map(|time| time.floor_to_second().to_string()),
            last_contact: last_contact(&call, state, &primary).map(|time| time.floor_to_second().to_string()),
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
    let latest = state.takeovers().next().filter(|_| state.primary().is_none())?;
    let LostServers::Primary(former_primary, cluster) = &latest.lost else { return None };
    let root = &state.roots(Ca::Mesh).active()?.made;
    Some(PromotionResponse {
        datacenter: call.api_state.context.identity.datacenter.to_string(),
        former_primary: former_primary.to_string(),
        former_primary_cluster_id: cluster.to_string(),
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

/// `DELETE /v1/carrack/lost-servers`
pub(crate) async fn dismiss(call: RequestContext) -> Result<Response, HttpError> {
    let view = call.committed_view().await?;
    if view.state().takeovers().next().is_some() {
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
            "the key of the active root {} is lost, so no server can get a new issuer. If a backup or a CA \
             provider has the key, run `carrack ca restore-key` or configure that provider. Otherwise run `carrack ca \
             rotate --without-cross-signing`, or configure a CA provider or import a root without cross-signing",
            root.made.id
        )
    });
    let problems = Code::LostServersTrusted.each(lost_servers).chain(Code::HandbackPending.each(awaited));
    let no_management = state.has_lost_management().then(|| NO_MANAGEMENT_TOKEN.to_owned());
    problems.chain(Code::RootKeyLost.each(keyless)).chain(Code::NoManagementToken.each(no_management)).collect()
}

/// Returns a problem if a rotation away from a lost key waits for agents.
pub(super) fn missing_agents_problem(state: &State) -> Option<String> {
    let reports = state.members().filter_map(|member| state.acknowledgement(member.node));
    let missing = &reports.max_by_key(|it| it.lagging.count).filter(|it| it.lagging.count > 0)?.lagging;
    let more = missing.count.saturating_sub(missing.named.len() as u64);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let bound = agent_wait_ends_at(state).map(|end| {
        format!(". No server can issue certificates, so the rotation continues without these agents at {end}")
    });
    Some(format!(
        "the next root is not cross-signed, and waits for these agents, which do not have it yet: {}{more}. Start them, \
         or remove those that are gone with `carrack agent remove`. To activate the root anyway, run `carrack ca rotate \
         --force-activate` in the primary; their workloads then reject new certificates until they reconnect{}",
        Vec::from_iter(missing.named.iter().map(Name::as_str)).join(", "),
        bound.unwrap_or_default()
    ))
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
