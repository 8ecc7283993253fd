//! Reports whether this server can issue certificates, in the format of Vault's health check. Load balancers and
//! cert-manager's Vault issuer use it.

use axum::http::StatusCode;
use carrack_client::vault::VaultHealth;
use carrack_http::{
    error::HttpError,
    response::{Reply, ResponseBuilder},
};
use carrack_server::status::{readiness::not_ready_reasons, replica::ReplicaSummary};

use super::super::request::context::RequestContext;

/// The status codes that a client may request instead of the defaults.
const STATUS_CODE_RANGE: std::ops::RangeInclusive<u64> = 200..=599;

/// The server's health, in Vault's terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VaultHealthState {
    /// The datacenter has no CA yet.
    Uninitialized,
    /// The server cannot issue certificates now, because there is no leader or for another reason that `/readyz`
    /// reports.
    Sealed,
    /// The server is the leader.
    Active,
    /// The server is a follower. Unlike a Vault standby, it also issues certificates.
    Standby,
}

impl VaultHealthState {
    /// Returns the default status code, and the query parameter that overrides it.
    const fn status(self) -> (u64, &'static str) {
        match self {
            Self::Uninitialized => (501, "uninitcode"),
            Self::Sealed => (503, "sealedcode"),
            Self::Active => (200, "activecode"),
            Self::Standby => (429, "standbycode"),
        }
    }
}

/// `GET /v1/sys/health`
pub(crate) async fn read(request: RequestContext) -> Reply<VaultHealth> {
    let context = &request.api_state.context;
    let applied = context.replica.state();
    let state = &applied.state;

    let condition = match state.cluster().identity() {
        Some(_) if state.roots().mesh().active().is_some() => {
            let is_leader = ReplicaSummary::capture(&context.replica).is_leader();
            let can_issue = not_ready_reasons(context, state).is_empty();
            match (can_issue, is_leader) {
                (false, _) => VaultHealthState::Sealed,
                (true, true) => VaultHealthState::Active,
                (true, false) => VaultHealthState::Standby,
            }
        }
        _ => VaultHealthState::Uninitialized,
    };

    let health = VaultHealth {
        initialized: condition != VaultHealthState::Uninitialized,
        sealed: matches!(condition, VaultHealthState::Uninitialized | VaultHealthState::Sealed),
        standby: condition == VaultHealthState::Standby,
        performance_standby: false,
        replication_performance_mode: "disabled".into(),
        replication_dr_mode: "disabled".into(),
        server_time_utc: request.now().seconds(),
        version: env!("CARGO_PKG_VERSION").into(),
        cluster_name: context.identity.datacenter.to_string(),
        cluster_id: state.cluster().identity().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
    };
    Ok(ResponseBuilder::json(&health, request.parameters.is_pretty)?.with_status(status(&request, condition)?))
}

/// Returns the HTTP status for `condition`. As in Vault, query parameters such as `standbycode` override it.
fn status(request: &RequestContext, condition: VaultHealthState) -> Result<StatusCode, HttpError> {
    let counts_as_active = condition == VaultHealthState::Standby && request.parameters.flag("standbyok")?;
    let (default, parameter) = if counts_as_active { VaultHealthState::Active.status() } else { condition.status() };
    let code = request.parameters.number(parameter)?.unwrap_or(default);

    let status = Some(code).filter(|code| STATUS_CODE_RANGE.contains(code)).and_then(|code| u16::try_from(code).ok());
    let status = status.and_then(|status| StatusCode::from_u16(status).ok());
    status.ok_or_else(|| HttpError::BadRequest(format!("Invalid {parameter}: expected a status code from 200 to 599")))
}
