//! Handlers that list and remove datacenters, and create the tokens with which new ones join.

pub(crate) mod confirmation;

use carrack_authority::{Command, WatchKey, spiffe::Name};
use carrack_client::federation::{
    FederationResponse, FederationToken, FederationTokenRequest, PromotionPolicy, PromotionPolicyRequest,
};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::{
    enroll::{
        federation_token::{ExternalAddresses, create_federation_token_via},
        one_time_token::TOKEN_TTL_DEFAULT,
    },
    service::{Session, address_warnings, promotion, switchover},
    status::federation::{datacenter, secondary},
};
use zeroize::Zeroizing;

use crate::http::request::context::RequestContext;

/// `GET /v1/carrack/federation`
pub(crate) async fn list(request: RequestContext) -> Reply<FederationResponse> {
    let view = request.view().await?;
    let own = view.state().own_datacenter().ok_or(HttpError::NoLeader)?;

    let entry = FederationResponse {
        datacenter: own.name.to_string(),
        primary: view.state().cluster().primary().unwrap_or(&own.name).to_string(),
        trust_domain: request.api_state.context.identity.trust_domain.to_string(),
        cluster_id: own.cluster.to_string(),
        wan_addresses: own.wan_addresses,
        datacenters: view
            .state()
            .federation()
            .datacenters()
            .map(|other| datacenter(request.server(), view.state(), other))
            .collect(),
        secondary: secondary(request.server(), view.state()),
        promotion: promotion::policy(view.state(), &own.name),
    };

    let index = view.state().modified(&WatchKey::Datacenters).0.max(1);
    Ok(request.json(&entry)?.with_index(index).with_freshness(view.freshness))
}

/// `PUT /v1/carrack/federation/token`
pub(crate) async fn create_token(request: RequestContext, body: FederationTokenRequest) -> Reply<FederationToken> {
    let ttl = body.ttl.non_zero().unwrap_or(TOKEN_TTL_DEFAULT);
    let external = ExternalAddresses { grpc: body.external_addresses, wan: body.external_wan_addresses };
    let name = body.datacenter.ok_or_else(|| {
        HttpError::BadRequest(
            "Datacenter is missing: a federation token must name the datacenter that it is for".into(),
        )
    })?;
    let name = Name::parse("datacenter", &name).map_err(|error| HttpError::BadRequest(error.to_string()))?;

    let view = request.committed_view().await?;
    if body.no_promotion {
        view.state().check_may_forbid_promotion(&name)?;
    }

    // The policy is committed before the secret leaves this server, so the datacenter cannot join without it.
    let (token, expires_at) =
        create_federation_token_via(request.server(), name, ttl, &external, Some(&request.trail)).await?;
    super::one_time_tokens::record_creator(&request, &view, token.digest()).await?;

    let promotion = if body.no_promotion {
        promotion::commit_policy(&request, &token.datacenter, true).await?
    } else {
        promotion::policy(view.state(), &token.datacenter)
    };

    let text = token.expose_text();
    let datacenter = token.datacenter.to_string();
    let command = Zeroizing::new(format!(
        "carrack server --bootstrap --datacenter {datacenter} --recovery-recipient age1... --join-primary {}",
        *text
    ));
    let entry = FederationToken {
        token: text.into(),
        datacenter,
        expires_at: expires_at.to_string(),
        command: command.into(),
        promotion,
    };
    request.json(&entry)?.with_no_store().with_warnings(&address_warnings::for_external_addresses(&external))
}

/// `DELETE /v1/carrack/federation/{datacenter}`
pub(crate) async fn remove(request: RequestContext) -> Reply<bool> {
    let name = request.name("datacenter")?;
    let view = request.committed_view().await?;
    switchover::primary::check_removal(&request, view.state(), &name).await?;

    request.propose(Command::RemoveDatacenter { name }).await?;
    request.respond_true()
}

/// `PUT /v1/carrack/promotion-policy/{datacenter}`
pub(crate) async fn set_promotion_policy(
    request: RequestContext,
    body: PromotionPolicyRequest,
) -> Reply<PromotionPolicy> {
    let name = request.name("datacenter")?;
    let is_forbidden = body.no_promotion.ok_or_else(|| HttpError::BadRequest("NoPromotion is missing".into()))?;

    request.json(&promotion::set_policy(&request, name, is_forbidden).await?)
}
