//! Handlers that report the feature level and the servers that do not support the newest one, and that finish an
//! upgrade by raising the level.

use carrack_authority::{
    Command, WatchKey,
    plan::upgrade::{UpgradeProgress, upgrade},
};
use carrack_client::{cluster::EmptyRequest, status::UpgradeStatus};
use carrack_server::status::upgrade_status;

use crate::http::{error::HttpError, request::context::RequestContext, response::Reply};

/// `GET /v1/carrack/upgrade`
pub(crate) async fn read(request: RequestContext) -> Reply<UpgradeStatus> {
    request.read(WatchKey::Members, |view| Ok(upgrade_status(&upgrade(view.state())))).await
}

/// `PUT /v1/carrack/upgrade/finish`
pub(crate) async fn finish(request: RequestContext, _: EmptyRequest) -> Reply<UpgradeStatus> {
    let view = request.committed_view().await?;
    let progress = upgrade(view.state());
    if !progress.older.is_empty() {
        return Err(HttpError::Conflict(older_servers_message(&progress)));
    }
    if !progress.is_in_progress() {
        return request.json(&upgrade_status(&progress));
    }

    let raised =
        request.propose(Command::RaiseFeatureLevel { expected: progress.level, level: progress.newest }).await?;
    let after = request.state_after(raised.index).await;
    let after = after.map_or(UpgradeProgress { level: progress.newest, ..progress }, |applied| upgrade(&applied.state));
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
