//! The progress of a root rotation, and the past rotations.

use axum::response::Response;
use carrack_daemon::audit::record::Record;
use serde_json::{Value, json};

use super::audit;
use crate::{
    api::{Failure, items, text},
    visit::Visit,
};

const CA: &str = "/v1/carrack/ca";
const HISTORY_ROWS: usize = 20;
/// The number of pages of the audit log that are searched for the history, which bounds the cost of a refresh.
const HISTORY_PAGES: usize = 4;

/// Returns the CA status from the primary's leader, which runs rotations. If the primary is unavailable, returns this
/// datacenter's status and the reason.
pub(crate) async fn primary_status(visit: &Visit<'_>) -> Result<(Value, Option<String>), Failure> {
    let mut status = visit.api.get(CA, &[]).await?;
    let primary = text(&status["Primary"]).to_owned();
    if primary != visit.datacenter() {
        if visit.token["Local"] == true {
            return Ok((status, Some("your token is valid only in this datacenter".into())));
        }
        match visit.api.get(CA, &[("dc", &primary)]).await {
            Ok(of_primary) => status = of_primary,
            Err(failure) => return Ok((status, Some(failure.message))),
        }
    }
    // A follower's status lacks only the leader's errors and its view of unreachable servers.
    if let Some(leader) = status["Leader"].as_str()
        && let Ok(of_leader) = visit.api.get(CA, &[("dc", &primary), ("server", leader)]).await
    {
        status = of_leader;
    }
    Ok((status, None))
}

pub(crate) async fn show(visit: &Visit<'_>) -> Result<Response, Failure> {
    let (ca, primary_error) = primary_status(visit).await?;
    let datacenters = Vec::from_iter(items(&ca["Datacenters"]).iter().map(|it| datacenter_progress(&ca, it)));
    let history = match visit.may_audit {
        true => history(visit).await.map_or_else(|it| json!({ "error": it.message }), |rows| json!({ "rows": rows })),
        false => Value::Null,
    };
    let values = json!({
        "step": step(&ca), "datacenters": datacenters, "ca": ca, "primary_error": primary_error, "history": history,
    });
    visit.render("rotation.html", values)
}

async fn history(visit: &Visit<'_>) -> Result<Vec<Value>, Failure> {
    let server = visit.ui.context.identity.name.as_str();
    let found = audit::newest(visit, server, "changes", &[("action", "rotation")], HISTORY_ROWS, HISTORY_PAGES).await?;
    Ok(found.records.iter().map(|record: &Record| audit::row(record)).collect())
}

/// Returns the number of certificates in use under the selected roots, in one datacenter or in all.
fn in_use(ca: &Value, datacenter: Option<&Value>, is_selected: impl Fn(&Value) -> bool) -> u64 {
    let counts = items(&ca["Roots"]).iter().filter(|root| is_selected(root)).flat_map(|root| items(&root["Leaves"]));
    let counts = counts.filter(|count| datacenter.is_none_or(|name| count["Datacenter"] == *name));
    counts.filter_map(|count| count["Current"].as_u64()).fold(0, u64::saturating_add)
}

/// Returns the number of completed steps in the template's progress line.
fn step(ca: &Value) -> usize {
    let (rotation, is_retired) = (&ca["Rotation"], |root: &Value| root["Phase"] == "retired");
    let root = items(&ca["Roots"]).iter().find(|root| root["ID"] == rotation["RootID"]);
    match root {
        _ if rotation.is_null() && in_use(ca, None, is_retired) > 0 => 4,
        _ if rotation.is_null() && items(&ca["Roots"]).iter().any(is_retired) => 5,
        _ if rotation.is_null() => 6,
        None => 0,
        Some(_)
            if !rotation["ActivatedAt"].is_null()
                || rotation["Paused"] == true && items(&rotation["Waits"]).len() == 1 =>
        {
            3
        }
        Some(root) if rotation["Bridged"] == true && root["Bridge"].is_null() => 1,
        Some(_) => 2,
    }
}

fn datacenter_progress(ca: &Value, datacenter: &Value) -> Value {
    let (name, rotation) = (&datacenter["Name"], &ca["Rotation"]);
    let is_target = |root: &Value| match rotation {
        Value::Null => root["Phase"] == "active",
        rotation => root["ID"] == rotation["RootID"],
    };
    // A condition in another datacenter starts with that datacenter's name. The others are the primary's.
    let is_own = |wait: &&Value| match text(wait).strip_prefix("datacenter ").and_then(|it| it.split_once(' ')) {
        Some((other, _)) => name == other,
        None => *name == ca["Datacenter"],
    };
    let waits = items(&rotation["Waits"]).iter().chain(items(&ca["Following"]["Waits"])).filter(is_own);
    json!({
        "report": datacenter,
        "moved": in_use(ca, Some(name), is_target),
        "total": in_use(ca, Some(name), |_| true),
        "waits": Vec::from_iter(waits),
    })
}
