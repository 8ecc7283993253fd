//! Promotes a secondary after a disaster or in a switchover, and dismisses the lost servers and changes of a takeover.

use carrack_authority::{
    Command, State,
    federation::Table,
    recovery::{command::RecoveryCommand, history::EpochCause, takeover::LostServers},
    spiffe::Name,
};
use carrack_base::log;
use carrack_client::{
    backup::{LostChanges, PromotionRequest, PromotionResponse},
    switchover::{SwitchoverStatus, SwitchoverStepResponse, TargetStepRequest},
    warning::Warnings,
};
use carrack_federation::takeover::promotion::{self, Promotion, PromotionError, ReviewOptions};
use carrack_http::{error::HttpError, request::dns_rebinding::is_loopback, response::Reply};
use carrack_server::{
    issuance::service::TOKEN_IS_STALE,
    keys::RootKeys,
    service::{
        promotion::{certificate, losses, plan_warnings, warnings, with_limit_warnings},
        rotation::parse_pause_before,
        switchover,
    },
    status::{federation::last_contact, lost_changes::secondaries_with_lost_changes},
};
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::http::{
    request::context::{RequestContext, StateView},
    routes::keys::KeyedRequest,
};

/// `PUT /v1/carrack/promotion`
pub(crate) async fn promote(request: KeyedRequest<RootKeys>, body: PromotionRequest) -> Reply<PromotionResponse> {
    let is_plan = body.plan;
    let root_key = body.private_key.map(Zeroizing::new);
    let view = request.committed_view().await?;
    let context = &request.api_state.context;
    let state = view.state();
    check_token_staleness(&request, &view)?;

    let requests_pause = parse_pause_before(body.pause_before.as_deref())?;

    if let Some(response) = promoted(&request, state) {
        let Some(signed) = body.certificate.filter(|_| !is_plan) else { return request.json(&response) };

        certificate::store(&*request, state, &signed).await?;
        return respond_promoted(&request).await;
    }
    if body.certificate.is_some() {
        return Err(HttpError::Conflict("this datacenter is not promoted, so there is nothing to certify".into()));
    }

    let options = ReviewOptions { is_plan, is_without_fencing: body.without_fencing };
    let review = promotion::review(&*context.federation.forwarder, state, options).await;
    let Promotion { root, primary, is_primary_reachable: primary_reachable, mutual_history } =
        review.map_err(|error| match error {
            PromotionError::Rejected(rejection) => rejection.into(),
            PromotionError::UnknownPrimary => HttpError::NoLeader,
            conflict => HttpError::Conflict(conflict.to_string()),
        })?;

    let root_key = root_key.map(|pem| request.keys.seal_key(state, &root, &pem)).transpose()?;
    let root_key = root_key.map(|sealed| (root.material.id, sealed));
    let paused = requests_pause && root_key.is_none();

    if is_plan {
        let replicated_until =
            Table::ALL.iter().map(|table| state.federation().replication_progress(*table).last_contact).min();
        let others = state.federation().datacenters().filter(|other| !other.is_primary);
        let warnings = if paused || root_key.is_some() {
            Warnings::default()
        } else {
            plan_warnings(&primary.name, &root.material)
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
            lost: losses::of_lost_primary(),
            epoch: None,
            succession_key_sha256: succession_key_digest(state),
            certified_until: None,
            warnings: with_limit_warnings(state, &context.identity.datacenter, &primary.name, warnings),
        };
        return request.json(&plan);
    }

    let command = match mutual_history {
        Some(history) => RecoveryCommand::PromoteMutual { root_key, history, pauses_before_activation: paused }.into(),
        None if paused => Command::PromotePaused,
        None => Command::Promote { root_key },
    };
    request.propose(command).await?;
    let accessor = view.caller.accessor().map(log::display);
    log::warn!(accessor, former_primary = %primary.name, "an operator promoted this datacenter to primary");
    respond_promoted(&request).await
}

async fn respond_promoted(request: &RequestContext) -> Reply<PromotionResponse> {
    let response = promoted(request, request.committed_view().await?.state());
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
pub(crate) async fn step_switchover(
    request: KeyedRequest<RootKeys>,
    body: TargetStepRequest,
) -> Reply<SwitchoverStepResponse> {
    check_token_staleness(&request, &request.committed_view().await?)?;
    request.json(&switchover::target::perform(&request.session(), body).await?)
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
    let (former_primary, cluster) = replaced_primary(state)?;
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
        epoch: certificate::promotion_epoch(state),
        succession_key_sha256: succession_key_digest(state),
        certified_until: state.recovery().promotion_certificate().map(|signed| signed.expires_at.to_string()),
        warnings: with_limit_warnings(state, own, former_primary, warnings(state, former_primary)),
    })
}

/// Returns the name and the cluster ID of the primary that a promotion of this datacenter has replaced.
fn replaced_primary(state: &State) -> Option<(&Name, Uuid)> {
    if state.cluster().primary().is_some() {
        return None;
    }

    // No server is lost in this kind of promotion, so it leaves no takeover.
    if let Some((previous, epoch)) = state.recovery().history().last_handover()
        && epoch.cause == EpochCause::MutualPromotion
    {
        return Some((&previous.primary, previous.cluster));
    }

    match &state.recovery().takeovers().next()?.lost {
        LostServers::Primary(name, cluster) => Some((name, *cluster)),
        LostServers::Own(_) => None,
    }
}

fn succession_key_digest(state: &State) -> Option<String> {
    state.recovery().primary_succession_key().map(|key| key.digest().to_string())
}

/// `GET /v1/carrack/lost-changes`
pub(crate) async fn list_lost_changes(request: RequestContext) -> Reply<LostChanges> {
    let view = request.view().await?;
    request.json(&lost_changes(&request, view.state()))
}

/// `DELETE /v1/carrack/lost-changes`
pub(crate) async fn dismiss_lost_changes(request: RequestContext) -> Reply<LostChanges> {
    let lost = lost_changes(&request, request.committed_view().await?.state());
    if lost.count > 0 {
        request.propose(RecoveryCommand::DismissLostChanges { count: lost.count }.into()).await?;
    }
    request.json(&lost)
}

fn lost_changes(request: &RequestContext, state: &State) -> LostChanges {
    let context = &request.api_state.context;

    LostChanges {
        datacenter: context.identity.datacenter.to_string(),
        count: state.recovery().lost_change_count(),
        changes: state.recovery().lost_changes().map(ToString::to_string).collect(),
        other_datacenters: secondaries_with_lost_changes(context, state).iter().map(Name::to_string).collect(),
    }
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
