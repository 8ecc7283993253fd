//! The progress of a root rotation, and the past rotations.

use axum::response::Response;
use carrack_client::{
    ca::{CaStatus, DatacenterProgress},
    endpoints::READ_CA_STATUS,
};
use carrack_server::audit::record::Record;
use serde_json::{Value, json};

use super::audit;
use crate::{api::Failure, visit::Visit};

const HISTORY_ROWS: usize = 20;
/// The number of pages of the audit log that are searched for the history, which bounds the cost of a refresh.
const HISTORY_PAGES: usize = 4;

/// Returns the CA status from the primary's leader, which runs rotations. If the primary is unavailable, returns this
/// datacenter's status and the reason.
pub(crate) async fn primary_status(visit: &Visit<'_>) -> Result<(CaStatus, Option<String>), Failure> {
    let mut status = visit.api.get(&READ_CA_STATUS, &[]).await?;
    let primary = status.primary.clone();
    if primary != visit.datacenter() {
        if visit.token.local {
            return Ok((status, Some("your token is valid only in this datacenter".into())));
        }
        match visit.api.get(&READ_CA_STATUS, &[("dc", &primary)]).await {
            Ok(from_primary) => status = from_primary,
            Err(failure) => return Ok((status, Some(failure.message))),
        }
    }

    // A follower's status lacks only the leader's errors and its view of unreachable servers.
    if let Some(leader) = &status.leader
        && let Ok(from_leader) = visit.api.get(&READ_CA_STATUS, &[("dc", &primary), ("server", leader)]).await
    {
        status = from_leader;
    }
    Ok((status, None))
}

pub(crate) async fn show(visit: &Visit<'_>) -> Result<Response, Failure> {
    let (ca, primary_error) = primary_status(visit).await?;
    let datacenters = Vec::from_iter(ca.datacenters.iter().map(|datacenter| datacenter_progress(&ca, datacenter)));
    let history = if visit.may_audit {
        history(visit).await.map_or_else(|failure| json!({ "error": failure.message }), |rows| json!({ "rows": rows }))
    } else {
        Value::Null
    };

    let values = json!({
        "step": step(&ca), "datacenters": datacenters, "ca": ca, "primary_error": primary_error, "history": history,
        "open_waits": Vec::from_iter(ca.other_waits()),
    });
    visit.render("rotation.html", values)
}

async fn history(visit: &Visit<'_>) -> Result<Vec<Value>, Failure> {
    let server = visit.ui.context.identity.name.as_str();
    let found = audit::newest(visit, server, "changes", &[("action", "rotation")], HISTORY_ROWS, HISTORY_PAGES).await?;
    Ok(found.records.iter().map(|record: &Record| audit::row(record)).collect())
}

/// Returns the number of completed steps in the template's progress line.
fn step(ca: &CaStatus) -> usize {
    let Some(rotation) = &ca.rotation else {
        return match ca.retired_roots().next() {
            Some(_) if ca.drain_counts().0 > 0 => 4,
            Some(_) => 5,
            None => 6,
        };
    };

    match ca.roots.iter().find(|root| Some(&root.id) == rotation.root.as_ref()) {
        None => 0,
        Some(_) if rotation.activated_at.is_some() || (rotation.paused && rotation.waits.len() == 1) => 3,
        Some(root) if rotation.is_cross_signed && root.cross_cert.is_none() => 1,
        Some(_) => 2,
    }
}

fn datacenter_progress(ca: &CaStatus, datacenter: &DatacenterProgress) -> Value {
    let name = &datacenter.name;
    let target = match &ca.rotation {
        Some(rotation) => ca.roots.iter().find(|root| Some(&root.id) == rotation.root.as_ref()),
        None => ca.active_root(),
    };

    let waits = ca.rotation.iter().flat_map(|rotation| rotation.wait_details.clone());
    let waits =
        waits.filter(|wait| wait.datacenter.as_ref().unwrap_or(&ca.datacenter) == name).map(|wait| wait.message);
    let following =
        ca.following.iter().filter(|_| *name == ca.datacenter).flat_map(|following| following.waits.clone());

    json!({
        "report": datacenter,
        "moved": target.map_or(0, |root| root.in_use(Some(name))),
        "total": ca.roots.iter().map(|root| root.in_use(Some(name))).fold(0, u64::saturating_add),
        "waits": Vec::from_iter(waits.chain(following)),
    })
}
