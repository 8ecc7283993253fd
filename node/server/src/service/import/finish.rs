//! Ends a migration. Consul's root then stays trusted for the longest `LeafCertTTL` of any Consul datacenter.

use std::{sync::Arc, time::Duration};

use axum::{body::Bytes, http::Method};
use carrack_authority::{
    Command, State,
    access::import::{ImportStep, Migration},
    roots::{ca_config::LEAF_TTL_MAX, root::RootPhase},
    spiffe::Name,
};
use carrack_client::{
    cluster::EmptyRequest,
    endpoints,
    import::{FinishedImport, MigrationStatus, UnreachedSecondary},
};
use carrack_http::forwarding::message::{AttestedCaller, ForwardedRequest};
use futures::future::join_all;

use crate::service::{ServiceError, Session};

const SECONDARY_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the longest `LeafCertTTL` that this datacenter has seen in Consul.
pub fn status(state: &State) -> MigrationStatus {
    MigrationStatus { leaf_ttl_seconds: state.access().migration().map_or(0, |migration| migration.leaf_ttl.as_secs()) }
}

/// Finishes the migration. It can be repeated, to include a secondary that was unreachable.
pub async fn finish(session: &dyn Session, _: EmptyRequest) -> Result<FinishedImport, ServiceError> {
    let view = session.committed_view().await?;
    if let Some(primary) = view.state().cluster().primary() {
        return Err(ServiceError::Conflict(format!(
            "only the primary removes roots, so run `carrack import finish` in `{primary}`"
        )));
    }

    let missing = || {
        ServiceError::Conflict("there is no migration to finish: this datacenter has not imported from Consul".into())
    };
    let mut migration = view.state().access().migration().ok_or_else(missing)?.clone();

    let secondaries = Vec::from_iter(view.state().federation().datacenters().map(|other| &other.name));
    let ttls = join_all(secondaries.iter().map(|name| leaf_ttl_in(session, name))).await;
    if let Some(&leaf_ttl) = ttls.iter().flatten().max().filter(|longest| **longest > migration.leaf_ttl) {
        migration = Arc::new(Migration { leaf_ttl, finished_at: None, ..Migration::clone(&migration) });
        session.propose(Command::Import(ImportStep::Begin(migration.clone()))).await?;
    }
    session.propose(Command::Import(ImportStep::Finish)).await?;

    let expiry = migration.finished_at.unwrap_or_else(|| session.now()).plus(migration.leaf_ttl);
    let unreached = secondaries.iter().zip(ttls).filter_map(|(name, ttl)| {
        Some(UnreachedSecondary { datacenter: name.to_string(), reason: ttl.err()?.to_string() })
    });
    let roots = Vec::from_iter(migration.roots.iter().filter_map(|key| view.state().roots().root_with_key(key)));
    Ok(FinishedImport {
        certificates_expire_at: expiry.floor_to_second().to_string(),
        root_trusted: !roots.is_empty(),
        root_active: roots.iter().any(|root| root.phase == RootPhase::Active),
        unreached_datacenters: unreached.collect(),
    })
}

/// Queries a secondary with this server's own identity, so that the secondary never sees the operator's token.
async fn leaf_ttl_in(session: &dyn Session, secondary: &Name) -> Result<Duration, ServiceError> {
    let request = ForwardedRequest {
        method: Method::GET,
        path_and_query: endpoints::READ_IMPORT_STATUS.request().query("dc", secondary).target(),
        headers: Vec::new(),
        body: Bytes::new(),
        caller: Some(AttestedCaller::Server),
    };
    let response = session.server().federation.forwarder.call(secondary.as_str(), request, SECONDARY_TIMEOUT).await;
    let response = response.map_err(|error| ServiceError::Unavailable(error.to_string()))?;

    let status =
        serde_json::from_slice::<MigrationStatus>(&response.body).ok().filter(|_| response.status.is_success());
    let failed = || ServiceError::Unavailable(format!("it responded with HTTP status {}", response.status.as_u16()));
    Ok(Duration::from_secs(status.ok_or_else(failed)?.leaf_ttl_seconds).min(LEAF_TTL_MAX))
}
