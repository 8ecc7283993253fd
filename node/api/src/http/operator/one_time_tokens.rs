//! Handlers that list unused one-time tokens (without their secrets) and delete them.

use carrack_authority::{Command, WatchKey, access::people::PersonCommand, id::Digest};
use carrack_base::log;
use carrack_client::cluster::UnusedTokenEntry;
use carrack_http::{error::HttpError, response::Reply};

use crate::http::request::context::{RequestContext, StateView};

/// Gives a new one-time token the creator of the caller's token, so that an offboarding deletes it. If this fails, the
/// response must not contain the secret.
pub(super) async fn record_creator(
    request: &RequestContext,
    view: &StateView,
    secret: Digest,
) -> Result<(), HttpError> {
    let Ok(caller) = view.token() else { return Ok(()) };

    if view.state().access().people().creator_of(&**caller).is_some() {
        request.propose(PersonCommand::ClaimOneTimeToken { parent: caller.accessor, secret }.into()).await?;
    }
    Ok(())
}

/// `GET /v1/carrack/unused-tokens`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<UnusedTokenEntry>> {
    let keys = [WatchKey::JoinTokens, WatchKey::FederationTokens, WatchKey::AgentTokens];
    let (view, index) = request.watched_any(&keys).await?;

    let entries = view.state().unused_tokens().map(|token| UnusedTokenEntry {
        id: token.id(),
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
    let found = view.state().unused_tokens().find(|token| token.id() == request.text());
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
