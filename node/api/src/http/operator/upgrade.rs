//! Handlers that report the feature level and the servers that do not support the newest one, and that finish an
//! upgrade by raising the level.

use carrack_authority::{
    Command, WatchKey,
    plan::upgrade::{UpgradeProgress, upgrade},
};
use carrack_client::{cluster::EmptyRequest, status::UpgradeStatus};
use carrack_server::service::status::upgrade_status;

use crate::http::{error::HttpError, request::context::RequestContext, response::Reply};

/// `GET /v1/carrack/upgrade`
pub(crate) async fn read(request: RequestContext) -> Reply<UpgradeStatus> {
    request.read(WatchKey::Members, |view| Ok(upgrade_status(&upgrade(view.state())))).await
}

/// `PUT /v1/carrack/upgrade/finish`
pub(crate) async fn finish(request: RequestContext, _: EmptyRequest) -> Reply<UpgradeStatus> {
    let view = request.committed_view().await?;
    let now = upgrade(view.state());
    if !now.older.is_empty() {
        return Err(HttpError::Conflict(older_servers_message(&now)));
    }
    if !now.is_in_progress() {
        return request.json(&upgrade_status(&now));
    }
    let raised = request.propose(Command::RaiseFeatureLevel { expected: now.level, level: now.newest }).await?;
    let after = request.state_after(raised.index).await;
    let after = after.map_or(UpgradeProgress { level: now.newest, ..now }, |applied| upgrade(&applied.state));
    request.json(&upgrade_status(&after))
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
