//! Promotes a secondary after a disaster or in a switchover, and dismisses the lost servers of a takeover.

use carrack_authority::{
    Command, State, federation::Table, levels::PAUSED_PROMOTION, recovery::takeover::LostServers, spiffe::Name,
};
use carrack_base::log;
use carrack_client::{
    backup::{PromotionRequest, PromotionResponse},
    switchover::{SwitchoverStatus, SwitchoverStepResponse, TargetStepRequest},
    warning::Warnings,
};
use carrack_federation::takeover::promotion::{
    Promotion, PromotionError, ReviewOptions, {self},
};
use carrack_server::{
    issuance::service::TOKEN_IS_STALE,
    service::{
        ca_config::lost_keys,
        promotion::{losses, plan_warnings, warnings, with_limit_warnings},
        rotation::parse_pause_before,
        switchover,
    },
    status::federation::last_contact,
};
use zeroize::Zeroizing;

use crate::http::{
    error::HttpError,
    request::{
        context::{RequestContext, StateView},
        dns_rebinding::is_loopback,
    },
    response::Reply,
};

/// `PUT /v1/carrack/promotion`
pub(crate) async fn promote(request: RequestContext, body: PromotionRequest) -> Reply<PromotionResponse> {
    let is_plan = body.plan;
    let root_key = body.private_key.map(Zeroizing::new);
    let view = request.committed_view().await?;
    let context = &request.api_state.context;
    let state = view.state();
    check_token_staleness(&request, &view)?;

    let requests_pause = parse_pause_before(body.pause_before.as_deref())?;
    if requests_pause {
        state.cluster().require(PAUSED_PROMOTION)?;
    }

    if let Some(response) = promoted(&request, state) {
        return request.json(&response);
    }

    let options = ReviewOptions { is_plan, is_without_fencing: body.without_fencing };
    let review = promotion::review(&*context.federation.forwarder, state, options).await;
    let Promotion { root, primary, is_primary_reachable: primary_reachable } = review.map_err(|error| match error {
        PromotionError::Rejected(rejection) => rejection.into(),
        PromotionError::UnknownPrimary => HttpError::NoLeader,
        conflict => HttpError::Conflict(conflict.to_string()),
    })?;

    let root_key = root_key.map(|pem| lost_keys::seal_key(&request, state, &root, &pem)).transpose()?;
    let root_key = root_key.map(|sealed| (root.material.id, sealed));
    let paused = requests_pause && root_key.is_none();

    if is_plan {
        let replicated_until =
            Table::ALL.iter().map(|table| state.federation().replication_progress(*table).last_contact).min();
        let others = state.federation().datacenters().filter(|other| !other.is_primary);
        let warnings = if paused || root_key.is_some() {
            Warnings::default()
        } else {
            plan_warnings(state, &primary.name, &root.material)
        };

        let plan = PromotionResponse {
            datacenter: context.identity.datacenter.to_string(),
            former_primary: primary.name.to_string(),
            former_primary_cluster_id: primary.cluster.to_string(),
            promoted: false,
            replicated_until: replicated_until.map(|time| time.floor_to_second().to_string()),
            last_contact: last_contact(context, state, &primary).map(|time| time.floor_to_second().to_string()),
            primary_reachable,
            root_id: root.material.id.to_string(),
            has_root_key: root_key.is_some(),
            rotation: None,
            reattach: others.map(|other| other.name.to_string()).collect(),
            paused,
            lost: losses::of_lost_primary(state),
            warnings: with_limit_warnings(state, &context.identity.datacenter, &primary.name, warnings),
        };
        return request.json(&plan);
    }

    let command = if paused { Command::PromotePaused } else { Command::Promote { root_key } };
    request.propose(command).await?;
    let accessor = view.caller.accessor().map(log::display);
    log::warn!(accessor, former_primary = %primary.name, "an operator promoted this datacenter to primary");

    let response = promoted(&request, request.committed_view().await?.state());
    let response =
        response.ok_or_else(|| HttpError::Conflict("the datacenter was reattached after its promotion".into()))?;
    request.json(&response)
}

/// `GET /v1/carrack/switchover`
pub(crate) async fn read_switchover(request: RequestContext) -> Reply<SwitchoverStatus> {
    check_token_staleness(&request, &request.committed_view().await?)?;
    request.json(&switchover::status(&request).await?)
}

/// `PUT /v1/carrack/switchover/target`
pub(crate) async fn step_switchover(request: RequestContext, body: TargetStepRequest) -> Reply<SwitchoverStepResponse> {
    check_token_staleness(&request, &request.committed_view().await?)?;
    request.json(&switchover::target::perform(&request, body).await?)
}

/// Accepts a stale global token only on the server's own machine. A lost or fenced primary cannot confirm any token.
fn check_token_staleness(request: &RequestContext, view: &StateView) -> Result<(), HttpError> {
    let is_local = request.peer.is_some_and(is_loopback) && !request.parameters.is_proxied;
    let staleness_max = request.api_state.context.settings.token_staleness_max;

    if !is_local && view.state().is_stale(view.token()?, request.now(), staleness_max) {
        return Err(HttpError::PermissionDenied(TOKEN_IS_STALE.into()));
    }
    Ok(())
}

/// Describes the promotion of this datacenter, or returns `None` if it was not promoted.
fn promoted(request: &RequestContext, state: &State) -> Option<PromotionResponse> {
    let latest = state.recovery().takeovers().next().filter(|_| state.cluster().primary().is_none())?;
    let LostServers::Primary(former_primary, cluster) = &latest.lost else { return None };
    let root = &state.roots().mesh().active()?.material;
    let own = &request.api_state.context.identity.datacenter;

    Some(PromotionResponse {
        datacenter: own.to_string(),
        former_primary: former_primary.to_string(),
        former_primary_cluster_id: cluster.to_string(),
        promoted: true,
        replicated_until: None,
        last_contact: None,
        primary_reachable: false,
        root_id: root.id.to_string(),
        has_root_key: !root.is_key_lost(),
        rotation: state.roots().rotation().map(|rotation| rotation.id.0),
        reattach: state.recovery().awaited_handbacks().map(Name::to_string).collect(),
        paused: root.is_key_lost() && state.roots().rotation().is_some_and(|rotation| rotation.is_paused),
        lost: Vec::new(),
        warnings: with_limit_warnings(state, own, former_primary, warnings(state, former_primary)),
    })
}

/// `DELETE /v1/carrack/lost-servers`
pub(crate) async fn dismiss(request: RequestContext) -> Reply<bool> {
    let view = request.committed_view().await?;
    if view.state().has_lost_servers() {
        request.propose(Command::DismissLostServers).await?;
        let accessor = view.caller.accessor().map(log::display);
        log::warn!(accessor, "an operator confirmed that the lost servers cannot return");
    }
    request.respond_true()
}
