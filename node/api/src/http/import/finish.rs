//! Ends a migration. Consul's root then stays trusted for the longest `LeafCertTTL` of any Consul datacenter.

use std::{sync::Arc, time::Duration};

use axum::{body::Bytes, http::Method, response::Response};
use carrack_authority::{
    Command,
    ca_config::LEAF_TTL_MAX,
    import::{ImportStep, Migration},
    root::RootPhase,
    spiffe::Name,
};
use carrack_base::json_fields::Fields;
use carrack_daemon::server::federation::forwarding::{AttestedCaller, ForwardedRequest};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::http::{error::HttpError, request::context::RequestContext};

pub(crate) const STATUS: &str = "/v1/carrack/import";
const SECONDARY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct MigrationStatus {
    /// Zero if this datacenter has not imported from Consul.
    #[serde(rename = "LeafCertTTLSeconds")]
    leaf_ttl_seconds: u64,
}

/// `GET /v1/carrack/import`: the longest `LeafCertTTL` that this datacenter has seen in Consul.
pub(crate) async fn status(call: RequestContext) -> Result<Response, HttpError> {
    let leaf_ttl_seconds = call.committed_view().await?.state().migration().map_or(0, |it| it.leaf_ttl.as_secs());
    Ok(call.json(&MigrationStatus { leaf_ttl_seconds })?.into_response())
}

/// `PUT /v1/carrack/import/finish`. It can be repeated, to include a secondary that was unreachable.
pub(crate) async fn finish(call: RequestContext) -> Result<Response, HttpError> {
    Fields::from_body("the request", &call.body)?.finish()?;
    let view = call.committed_view().await?;
    if let Some(primary) = view.state().primary() {
        return Err(HttpError::Conflict(format!(
            "only the primary removes roots, so run `carrack import finish` in `{primary}`"
        )));
    }
    let missing =
        || HttpError::Conflict("there is no migration to finish: this datacenter has not imported from Consul".into());
    let mut migration = view.state().migration().ok_or_else(missing)?.clone();
    let secondaries = Vec::from_iter(view.state().datacenters().map(|other| &other.name));
    let ttls = join_all(secondaries.iter().map(|name| leaf_ttl_in(&call, name))).await;
    if let Some(&leaf_ttl) = ttls.iter().flatten().max().filter(|longest| **longest > migration.leaf_ttl) {
        migration = Arc::new(Migration { leaf_ttl, finished_at: None, ..Migration::clone(&migration) });
        call.propose(Command::Import(ImportStep::Begin(migration.clone()))).await?;
    }
    call.propose(Command::Import(ImportStep::Finish)).await?;
    let expiry = migration.finished_at.unwrap_or_else(|| call.now()).plus(migration.leaf_ttl);
    let unreached = secondaries
        .iter()
        .zip(ttls)
        .filter_map(|(name, ttl)| Some(json!({ "Datacenter": name.as_str(), "Reason": ttl.err()? })));
    let body = json!({
        "CertificatesExpireAt": expiry.floor_to_second().to_string(),
        "RootTrusted": migration.roots.iter().any(|key| view.state().root_with_key(key).is_some()),
        "RootActive": migration.roots.iter().filter_map(|key| view.state().root_with_key(key)).any(|root| root.phase == RootPhase::Active),
        "UnreachedDatacenters": Vec::from_iter(unreached),
    });
    Ok(call.json(&body)?.into_response())
}

/// Queries a secondary with this server's own identity, so that the secondary never sees the operator's token.
async fn leaf_ttl_in(call: &RequestContext, secondary: &Name) -> Result<Duration, String> {
    let request = ForwardedRequest {
        method: Method::GET,
        path_and_query: format!("{STATUS}?dc={secondary}"),
        headers: Vec::new(),
        body: Bytes::new(),
        caller: Some(AttestedCaller::Server),
    };
    let response = call.api_state.context.others.call(secondary.as_str(), request, SECONDARY_TIMEOUT).await;
    let response = response.map_err(|error| error.to_string())?;
    let status =
        serde_json::from_slice::<MigrationStatus>(&response.body).ok().filter(|_| response.status.is_success());
    let failed = || format!("it responded with HTTP status {}, and may run an older release", response.status.as_u16());
    Ok(Duration::from_secs(status.ok_or_else(failed)?.leaf_ttl_seconds).min(LEAF_TTL_MAX))
}
