//! The datacenter setting under which token secrets are stored encrypted, and the reads that return them.

use carrack_authority::{
    Command, State,
    access::acl::{Token, annotations::AclObjectId, secrets::TokenSecretKey, token::secret_digest},
};
use carrack_base::keys::token_secrets::TokenCipherError;
use carrack_client::acl::TokenSecretsSetting;
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::{
    http_error::map_propose_error,
    keys::TokenSecretKeys,
    service::{ServiceError, random_uuid},
};
use uuid::Uuid;

use crate::http::{
    request::context::{RequestContext, StateView},
    routes::keys::KeyedRequest,
};

/// `GET /v1/carrack/acl/token-secrets`
pub(crate) async fn read_setting(request: RequestContext) -> Reply<TokenSecretsSetting> {
    let is_readable = request.view().await?.state().access().acl().secret_key().is_some();
    request.json(&TokenSecretsSetting { readable: Some(is_readable) })
}

/// `PUT /v1/carrack/acl/token-secrets`
pub(crate) async fn write_setting(
    request: KeyedRequest<TokenSecretKeys>,
    body: TokenSecretsSetting,
) -> Reply<TokenSecretsSetting> {
    let is_readable =
        body.readable.ok_or_else(|| HttpError::BadRequest("Readable is required: set it to true or false".into()))?;

    let view = request.committed_view().await?;
    let current = view.state().access().acl().secret_key();
    if is_readable != current.is_some() {
        let key = is_readable.then(|| generate_key(&request, view.state())).transpose()?;
        let expected = current.map(|key| key.modified).unwrap_or_default();
        request.propose(Command::SetTokenSecretKey { expected, key }).await?;
    }

    request.json(&TokenSecretsSetting { readable: Some(is_readable) })
}

fn generate_key(request: &KeyedRequest<TokenSecretKeys>, state: &State) -> Result<Box<TokenSecretKey>, HttpError> {
    let context = &request.api_state.context;
    let sealed = request.keys.generate(state, &*context.entropy)?;
    Ok(Box::new(TokenSecretKey { id: random_uuid(context), sealed, modified: Default::default() }))
}

/// Returns a token's secret if it is stored and the caller may write the token. The audit log records the disclosure.
pub(crate) async fn disclose(
    request: &KeyedRequest<TokenSecretKeys>,
    view: &StateView,
    token: &Token,
) -> Result<Option<Uuid>, HttpError> {
    let context = &request.api_state.context;
    let state = view.state();
    let stored = state
        .access()
        .acl()
        .annotations(&AclObjectId::Token(token.accessor))
        .and_then(|annotations| annotations.secret);
    let Some(stored) = stored.filter(|_| view.has_acl_access(state.access().namespace_of(token).as_str(), true)) else {
        return Ok(None);
    };

    let secret =
        request.keys.cipher(state)?.ok_or(TokenCipherError).and_then(|cipher| cipher.decrypt(token.accessor, &stored));
    let secret = secret.map_err(ServiceError::from)?;
    // Replication can replace a token with another one that has the same accessor ID.
    if secret_digest(&secret) != token.secret {
        return Ok(None);
    }

    let target = ("token/{accessor}", token.accessor.to_string());
    request.trail.record_disclosure(context, "token.read-secret", target).await.map_err(map_propose_error)?;
    Ok(Some(secret))
}
