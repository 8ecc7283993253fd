//! Moves the primary role to a secondary. The operator's client requests each step. The server reads the previous step
//! from the other datacenter, so no sequence of requests can create two primaries or lose a write.

pub mod primary;
pub mod problems;
pub mod target;

use carrack_authority::{
    State,
    federation::Datacenter,
    id::Revision,
    recovery::switchover::{SwitchoverPhase, SwitchoverReport},
    spiffe::Name,
};
use carrack_client::switchover::SwitchoverStatus;
use futures::future::join_all;

use super::{ServiceError, Session};
use crate::federation::{FederationContext, switchover::fetch_report};

/// Describes this datacenter's role and its latest switchover.
pub async fn status(session: &dyn Session) -> Result<SwitchoverStatus, ServiceError> {
    let context = session.server();
    let view = session.committed_view().await?;
    let state = view.state();

    let switchover = state.recovery().switchover();
    let former_primary = state.cluster().primary().or_else(|| switchover.map(|switchover| &switchover.id.from));
    let key_source = former_primary.and_then(|name| state.federation().datacenter(name));

    let mut awaited = Vec::new();
    if state.recovery().switchover_in(SwitchoverPhase::Confirmed).is_some() {
        let secondaries = state.federation().datacenters();
        let results = join_all(secondaries.map(|secondary| awaited_name(&context.federation, state, secondary))).await;
        awaited.extend(results.into_iter().flatten());
    }

    Ok(SwitchoverStatus {
        datacenter: context.identity.datacenter.to_string(),
        primary: state.cluster().primary().unwrap_or(&context.identity.datacenter).to_string(),
        from: switchover.map(|switchover| switchover.id.from.to_string()),
        to: switchover.map(|switchover| switchover.id.to.to_string()),
        phase: switchover.map(|switchover| switchover.phase.as_str().into()),
        backup_cluster_id: key_source.map(|datacenter| datacenter.cluster.to_string()),
        awaited,
    })
}

/// Returns the secondary's name if it does not replicate from this primary yet.
async fn awaited_name(federation: &FederationContext, state: &State, secondary: &Datacenter) -> Option<String> {
    if state.recovery().awaits_handback(&secondary.name) {
        return Some(secondary.name.to_string());
    }

    // A firewall may admit only the secondary's own connections. Its handback then has to suffice.
    let report = fetch_report(federation, secondary).await.ok()?;

    // A reattachment resets the cursors. They need not be current, because a busy primary is always ahead.
    let mut unsynced = report.cursors.iter().filter(|(_, cursor)| cursor.revision == Revision(0));
    let is_missing_records = unsynced.any(|(table, _)| state.revisions().table_revision(*table) > Revision(0));
    is_missing_records.then(|| secondary.name.to_string())
}

async fn read_report(session: &dyn Session, state: &State, name: &Name) -> Result<SwitchoverReport, ServiceError> {
    let Some(datacenter) = state.federation().datacenter(name) else {
        return Err(ServiceError::NotFound(format!("there is no datacenter `{name}`: see `carrack federation list`")));
    };

    fetch_report(&session.server().federation, datacenter)
        .await
        .map_err(|error| ServiceError::Unavailable(error.to_string()))
}
