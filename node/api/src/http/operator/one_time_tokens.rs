//! Handlers that list unused one-time tokens (without their secrets) and delete them.

use carrack_authority::{Command, WatchKey, state::UnusedToken};
use carrack_base::log;
use carrack_client::cluster::UnusedTokenEntry;

use crate::http::{error::HttpError, request::context::RequestContext, response::Reply};

/// Number of digest bytes in a token's ID. This is enough to distinguish the maximum number of unused tokens.
const ID_BYTES: usize = 8;

/// Returns a token's public ID. The ID is a prefix of the digest of the random secret, so it reveals nothing about the
/// secret.
fn id(token: &UnusedToken) -> String {
    token.secret.0[..ID_BYTES].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// `GET /v1/carrack/unused-tokens`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<UnusedTokenEntry>> {
    let keys = [WatchKey::JoinTokens, WatchKey::FederationTokens, WatchKey::AgentTokens];
    let (view, index) = request.watched_any(&keys).await?;

    let entries = view.state().unused_tokens().map(|token| UnusedTokenEntry {
        id: id(&token),
        kind: token.joiner.token_kind().into(),
        name: token.name.to_string(),
        expires_at: token.expires_at.to_string(),
        create_index: token.created.0,
    });
    let entries: Vec<_> = entries.collect();
    Ok(request.json(&entries)?.with_index(index).with_freshness(view.freshness))
}

/// `DELETE /v1/carrack/unused-tokens/<id>`
pub(crate) async fn delete(request: RequestContext) -> Reply<bool> {
    let view = request.committed_view().await?;
    let found = view.state().unused_tokens().find(|token| id(token) == request.text());
    let found = found.ok_or_else(|| {
        let text = "no unused token has this ID; run `carrack token list` to see the unused tokens";
        HttpError::NotFound(text.into())
    })?;

    let kind = found.joiner;
    let name = &found.name;
    log::info!(kind = kind.token_kind(), %name, accessor = view.caller.accessor().map(log::display), "deleting an unused one-time token");
    request.propose(Command::DeleteUnusedToken { secret: found.secret }).await?;
    request.respond_true()
}
