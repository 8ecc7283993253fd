//! Handlers that report the feature level and the servers that do not support the newest one, and that finish an
//! upgrade by raising the level.

use axum::response::Response;
use carrack_authority::{
    Command, State, WatchKey,
    plan::upgrade::{UpgradeProgress, upgrade},
};
use carrack_base::json_fields::Fields;
use carrack_client::status::{OlderServer, UpgradeStatus};

use crate::http::{error::HttpError, request::context::RequestContext};

/// Returns the status of the upgrade in progress, if any.
pub(crate) fn in_progress(state: &State) -> Option<UpgradeStatus> {
    let upgrade = upgrade(state);
    upgrade.is_in_progress().then(|| entry(&upgrade))
}

fn entry(upgrade: &UpgradeProgress) -> UpgradeStatus {
    let older = upgrade.older.iter();
    let older = older.map(|(name, level)| OlderServer { node_name: name.to_string(), feature_level: level.0 });
    UpgradeStatus {
        feature_level: upgrade.level.0,
        newest_feature_level: upgrade.newest.0,
        can_finish: upgrade.can_finish(),
        older_servers: older.collect(),
    }
}

/// `GET /v1/carrack/upgrade`
pub(crate) async fn read(call: RequestContext) -> Result<Response, HttpError> {
    call.read(WatchKey::Members, |view| Ok(entry(&upgrade(view.state())))).await
}

/// `PUT /v1/carrack/upgrade/finish`
pub(crate) async fn finish(call: RequestContext) -> Result<Response, HttpError> {
    Fields::from_body("the request to finish the upgrade", &call.body)?.finish()?;
    let view = call.committed_view().await?;
    let now = upgrade(view.state());
    if !now.older.is_empty() {
        return Err(HttpError::Conflict(older_servers_message(&now)));
    }
    if !now.is_in_progress() {
        return Ok(call.json(&entry(&now))?.into_response());
    }
    let raised = call.propose(Command::RaiseFeatureLevel { expected: now.level, level: now.newest }).await?;
    let after = call.state_after(raised.index).await;
    let after = after.map_or(UpgradeProgress { level: now.newest, ..now }, |applied| upgrade(&applied.state));
    Ok(call.json(&entry(&after))?.into_response())
}

fn older_servers_message(upgrade: &UpgradeProgress) -> String {
    let older: Vec<String> = upgrade.older.iter().map(|(name, level)| format!("{name} ({level})")).collect();
    format!(
        "cannot raise the feature level from {} to {}, because these servers do not support it yet: {}; upgrade \
         carrack on them, or remove a server that no longer exists with `carrack members remove`",
        upgrade.level,
        upgrade.newest,
        older.join(", ")
    )
}
