//! Handlers that report the feature level and the servers that do not support the newest one, and that finish an
//! upgrade by raising the level.

use carrack_authority::{
    Command, WatchKey,
    plan::upgrade::{UpgradeProgress, upgrade},
};
use carrack_client::{cluster::EmptyRequest, status::UpgradeStatus};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::status::{old_peers, upgrade_status};

use crate::http::request::context::RequestContext;

/// `GET /v1/carrack/upgrade`
pub(crate) async fn read(request: RequestContext) -> Reply<UpgradeStatus> {
    request.read(WatchKey::Members, |view| Ok(upgrade_status(&request.api_state.context, view.state()))).await
}

/// `PUT /v1/carrack/upgrade/finish`
pub(crate) async fn finish(request: RequestContext, _: EmptyRequest) -> Reply<UpgradeStatus> {
    let context = &request.api_state.context;
    let view = request.committed_view().await?;
    let progress = upgrade(view.state());
    if !progress.older.is_empty() {
        return Err(HttpError::Conflict(older_servers_message(&progress)));
    }
    if !progress.is_in_progress() {
        return request.json(&upgrade_status(context, view.state()));
    }

    // Only the previous release serves such a peer, so a downgrade must stay possible.
    old_peers::check_primary(context, view.state()).await;
    let status = upgrade_status(context, view.state());
    if !status.old_peers.is_empty() {
        return Err(HttpError::Conflict(format!(
            "cannot raise the feature level from {} to {}, because a downgrade must stay possible while a peer is \
             refused: {}",
            progress.level,
            progress.newest,
            status.old_peers.join(". Also, ")
        )));
    }

    let raised =
        request.propose(Command::RaiseFeatureLevel { expected: progress.level, level: progress.newest }).await?;
    let after = match request.state_after(raised.index).await {
        Some(applied) => upgrade_status(context, &applied.state),
        None => UpgradeStatus { feature_level: progress.newest.0, can_finish: false, ..status },
    };
    request.json(&after)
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
