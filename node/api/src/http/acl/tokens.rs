//! Handlers that create, read, update, clone and delete ACL tokens.

use std::sync::{Arc, LazyLock};

use axum::body::Bytes;
use carrack_authority::{
    Command, Rejection, WatchKey,
    access::{
        acl::{
            AccessorId, RoleId, Token,
            annotations::{AclObject, AclObjectId, AnnotatedObject, Annotations, WrittenForm},
            token::secret_digest,
        },
        people::PersonCommand,
    },
    id::Revision,
    spiffe::DEFAULT_NAMESPACE,
    text::stable_text::ACL_NOT_FOUND,
    time::Timestamp,
};
use carrack_client::{
    acl::{CloneTokenRequest, TokenDetails, TokenEntry, TokenRequest},
    cluster::EmptyRequest,
};
use carrack_http::{
    error::HttpError,
    request::permission::RequiredPermission,
    response::{Reply, ResponseBuilder},
};
use carrack_integrations::auth::kubernetes::account::Account;
use carrack_server::{
    keys::TokenSecretKeys,
    service::{
        Session,
        acl::{
            entries::{anonymous_token_entry, policy_exists, token_entry, with_secret},
            tokens::{TokenDraft, encrypt},
            written_form,
        },
        parse_id, random_uuid,
    },
};
use uuid::Uuid;

use super::{expanded_token::expand, token_secrets};
use crate::http::{
    acl::annotations,
    request::context::{RequestContext, StateView},
    routes::keys::KeyedRequest,
};

/// The error message for an unknown accessor id. It omits the id, because users sometimes paste a secret in its place.
const NOT_FOUND: &str = "no token has this accessor ID";

/// `GET /v1/acl/tokens`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<TokenEntry>> {
    let id = |kind: &str| {
        let id = request.parameters.text(kind);
        id.map(|id| parse_id(kind, id)).transpose()
    };
    let policy = id("policy")?;
    let role = id("role")?;
    let service = request.parameters.text("servicename");
    let method = request.parameters.text("authmethod");
    let matches_query = |token: &Token| {
        policy.is_none_or(|policy| token.policies.iter().any(|id| id.0 == policy))
            && role.is_none_or(|role| token.roles.iter().any(|id| id.0 == role))
            && method.is_none_or(|method| token.auth_method.as_ref().is_some_and(|own| own.as_str() == method))
            && service.is_none_or(|service| token.service_identities.iter().any(|own| own.service.local() == service))
    };

    let (mut view, mut index) = request.watched(WatchKey::Tokens).await?;
    let is_unfiltered = policy.is_none() && role.is_none() && service.is_none() && method.is_none();
    // An unfiltered list can be shared with concurrent requests.
    let is_shared = is_unfiltered && !request.parameters.has_filter();
    if is_unfiltered && request.parameters.index > 0 && request.api_state.token_lists.throttle().await {
        // Read the state again, so that the response includes the changes stored during the wait.
        view = request.view().await?;
        index = view.state().modified(&WatchKey::Tokens).0.max(index);
    }
    let is_shared = is_shared && request.listed_namespace().is_default() && !request.parameters.is_of_every_namespace;

    let state = view.state();
    let namespaces = request.listed_namespaces(&view);
    let has_anonymous = is_unfiltered && namespaces.includes(DEFAULT_NAMESPACE);
    let anonymous = has_anonymous.then(|| anonymous_token_entry(view.state())).into_iter();
    let is_listed = |token: &Token| !(is_unfiltered && token.is_anonymous()) && is_unexpired(token, request.now());
    let is_in_namespace = |token: &Token| namespaces.includes(state.access().namespace_of(token).as_str());

    let namespace_role =
        namespaces.single().map(|name| state.access().namespace(name.as_str()).map(|namespace_role| namespace_role.id));
    // Tokens are indexed by role, and a namespace is stored as a role, so use that index instead of a full scan.
    let tokens: Box<dyn Iterator<Item = &Arc<Token>> + Send> = match role.map(RoleId).map(Some).or(namespace_role) {
        Some(Some(role)) => Box::new(state.access().acl().tokens_with_role(role)),
        Some(None) => Box::new(std::iter::empty()),
        None => Box::new(state.access().acl().tokens()),
    };
    let tokens = tokens.filter(|token| is_listed(token) && matches_query(token) && is_in_namespace(token));

    let entries = || anonymous.chain(tokens.map(|token| token_entry(token, view.state()))).collect();
    let response = if is_shared {
        let list = request.api_state.token_lists.list(view.state(), request.parameters.is_pretty, entries).await?;
        ResponseBuilder::new("application/json", Bytes::from_owner(SharedTokenList(list)))
    } else {
        request.json::<Vec<_>>(&entries())?
    };
    Ok(response.with_index(index).with_freshness(view.freshness).with_omissions(namespaces.omission()))
}

/// A serialized token list that concurrent responses share.
struct SharedTokenList(Arc<Vec<u8>>);

impl AsRef<[u8]> for SharedTokenList {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// `GET /v1/acl/token/<accessor>`
pub(crate) async fn read(request: KeyedRequest<TokenSecretKeys>) -> Reply<TokenDetails> {
    let accessor = accessor(&request)?;
    let is_expanded = request.parameters.flag("expanded")?;
    let keys = [WatchKey::Token(accessor), WatchKey::Policies];
    let (view, index) = request.watched_any(if is_expanded { &keys } else { &keys[..1] }).await?;

    let token = find_token(&view, accessor, request.now(), false)?;
    let secret = token_secrets::disclose(&request, &view, token).await?;
    let entry = match &secret {
        Some(secret) => with_secret(token_entry(token, view.state()), secret),
        None if token.is_anonymous() => anonymous_token_entry(view.state()),
        None => token_entry(token, view.state()),
    };
    let expansion = is_expanded.then(|| expand(token, view.state(), &request.api_state.context.identity.name));

    let response = request.json(&TokenDetails { token: entry, expansion })?;
    let response = if secret.is_some() { response.with_no_store() } else { response };
    Ok(response.with_index(index).with_freshness(view.freshness))
}

/// `GET /v1/acl/token/self`
pub(crate) async fn read_own(request: RequestContext) -> Reply<TokenEntry> {
    let mut view = request.view().await?;
    if request.parameters.index > 0 {
        let own = WatchKey::Token(view.token()?.accessor);
        (view, _) = request.watched(own).await?;
    }

    let token = view.token()?;
    let response = request.json(&token_entry(token, view.state()))?;
    Ok(response.with_index(token.modified.0).with_freshness(view.freshness))
}

/// Names global tokens in the error that a secondary returns for a request to write one.
const GLOBAL_TOKEN: &str = "a global token (one that is not `Local` and is valid in every datacenter)";

/// `PUT /v1/acl/token`
pub(crate) async fn create(request: KeyedRequest<TokenSecretKeys>, body: TokenRequest) -> Reply<TokenEntry> {
    let draft = TokenDraft::new(body)?;
    let view = request.committed_view().await?;
    if draft.is_local != Some(true) {
        // Check this before resolving links, because they may exist in the primary and not be replicated here yet.
        view.state().cluster().require_primary(GLOBAL_TOKEN)?;
    }
    let accessor = draft.accessor.unwrap_or_else(|| random_uuid(&request.api_state.context));
    let secret = draft.secret.unwrap_or_else(|| random_uuid(&request.api_state.context));

    let namespace = draft.namespace.clone().map_or_else(|| request.namespace(), Ok)?;
    view.caller.require(RequiredPermission::AclWrite(&namespace), view.state())?;
    let form = draft.form.clone();
    let token = draft.into_new(view.state(), &namespace, accessor, &secret, request.now())?;
    create_and_respond(&request, &view, token, form, &secret).await
}

/// `PUT /v1/acl/token/<accessor>/clone`
pub(crate) async fn clone(request: KeyedRequest<TokenSecretKeys>, body: CloneTokenRequest) -> Reply<TokenEntry> {
    let view = request.committed_view().await?;
    let former = find_token(&view, accessor(&request)?, request.now(), true)?;
    if former.is_anonymous() {
        return Err(HttpError::BadRequest(
            "the anonymous token cannot be cloned: create a new token with its policies".into(),
        ));
    }
    if former.auth_method.is_some() {
        return Err(HttpError::BadRequest("Cannot clone a token created from an auth method".into()));
    }

    let secret = random_uuid(&request.api_state.context);
    let clone = Token {
        accessor: AccessorId(random_uuid(&request.api_state.context)),
        secret: secret_digest(&secret),
        description: body.description.unwrap_or_else(|| former.description.clone()),
        policies: former.policies.iter().copied().filter(|id| policy_exists(*id, view.state())).collect(),
        roles: former.roles.iter().copied().filter(|id| view.state().access().acl().role(*id).is_some()).collect(),
        created: Revision::default(),
        modified: Revision::default(),
        ..Token::clone(former)
    };

    let form = written_form::stored(view.state(), &AclObjectId::Token(former.accessor));
    create_and_respond(&request, &view, clone, form, &secret).await
}

/// `PUT /v1/acl/token/<accessor>`
pub(crate) async fn update(request: RequestContext, body: TokenRequest) -> Reply<TokenEntry> {
    let draft = TokenDraft::new(body)?;
    let view = request.committed_view().await?;
    let former = find_token(&view, accessor(&request)?, request.now(), true)?;
    if !former.is_local {
        view.state().cluster().require_primary(GLOBAL_TOKEN)?;
    }
    super::expected_hash::check(&request, &token_entry(former, view.state()).hash)?;

    let expected = former.modified;
    let form = draft.form.clone();
    let token = draft.into_updated(view.state(), former)?;
    check_description(former, &token.description)?;
    let proposed = annotations::propose(&request, expected, AclObject::Token(token.clone()).annotated(form)).await?;

    let token = Token { modified: Revision(proposed.index), ..token };
    request.json(&token_entry(&token, &request.api_state.context.replica.state().state))
}

/// `PUT /v1/carrack/acl/token/<accessor>/take-over`
pub(crate) async fn take_over(request: RequestContext, _: EmptyRequest) -> Reply<TokenEntry> {
    let view = request.committed_view().await?;
    let token = find_token(&view, accessor(&request)?, request.now(), true)?;
    if token.is_anonymous() {
        return Err(HttpError::BadRequest("the anonymous token cannot belong to a person".into()));
    }

    let command = PersonCommand::TakeOver { accessor: token.accessor, successor: view.token()?.accessor };
    let proposed = request.propose(command.into()).await?;

    let applied = request.latest_state_after(proposed.index).await;
    let stored = applied.state.access().acl().token(token.accessor, request.now());
    request.json(&token_entry(stored.map_or(token, |stored| stored), &applied.state))
}

/// `DELETE /v1/acl/token/<accessor>`
pub(crate) async fn delete(request: RequestContext) -> Reply<bool> {
    let accessor = accessor(&request)?;
    if accessor == AccessorId::ANONYMOUS {
        return Err(HttpError::BadRequest("Delete operation not permitted on the anonymous token".into()));
    }

    let view = request.committed_view().await?;
    if view.caller.accessor() == Some(accessor) {
        return Err(HttpError::BadRequest("Deletion of the request's authorization token is not permitted".into()));
    }
    if view.state().access().acl().token(accessor, request.now()).is_some() {
        find_token(&view, accessor, request.now(), true)?;
    }

    request.propose(Command::DeleteToken { accessor }).await?;
    request.respond_true()
}

/// Creates the token, and returns it with its secret.
async fn create_and_respond(
    request: &KeyedRequest<TokenSecretKeys>,
    view: &StateView,
    token: Token,
    form: WrittenForm,
    secret: &Uuid,
) -> Reply<TokenEntry> {
    let context = &request.api_state.context;
    let cipher = request.keys.cipher(view.state())?;
    let encrypted = encrypt(context, cipher.as_ref(), token.accessor, secret)?;
    let index = commit_new(request, &token, Annotations { form, secret: encrypted }).await?;
    new_token_response(request, token, secret, index).await
}

/// Creates the token, and returns the index of its log entry.
async fn commit_new(request: &RequestContext, token: &Token, annotations: Annotations) -> Result<u64, HttpError> {
    let object = AnnotatedObject { object: AclObject::Token(token.clone()), annotations };
    let proposed = annotations::propose(request, Revision::default(), object).await.map_err(|error| match error {
        HttpError::Rejected(Rejection::Conflict { .. }) => {
            HttpError::BadRequest("Invalid Token: AccessorID is already in use".into())
        }
        HttpError::Rejected(Rejection::AlreadyExists { .. }) => {
            HttpError::BadRequest("Invalid Token: SecretID is already in use".into())
        }
        error => error,
    })?;
    Ok(proposed.index)
}

/// Returns the response for a token that was created at `index`. Its times come from the state, or from `token` if this
/// server has not applied the entry yet.
pub(crate) async fn new_token_response(
    request: &RequestContext,
    token: Token,
    secret: &Uuid,
    index: u64,
) -> Reply<TokenEntry> {
    Ok(request.json(&new_token_entry(request, token, secret, index).await)?.with_no_store())
}

/// Renders the token that the log entry at `index` created, with its secret.
pub(crate) async fn new_token_entry(request: &RequestContext, token: Token, secret: &Uuid, index: u64) -> TokenEntry {
    let applied = request.state_after(index).await;
    let stored = applied.as_ref().and_then(|applied| applied.state.access().acl().token(token.accessor, request.now()));
    let entry = match (&applied, stored) {
        (Some(applied), Some(stored)) => token_entry(stored, &applied.state),
        _ => {
            let local = request.api_state.context.replica.state();
            token_entry(&Token { created: Revision(index), modified: Revision(index), ..token }, &local.state)
        }
    };
    with_secret(entry, secret)
}

fn accessor(request: &RequestContext) -> Result<AccessorId, HttpError> {
    Ok(AccessorId(parse_id("token's accessor ID", request.text())?))
}

/// Rejects a description that changes the service account noted in it. The leader reads that note to delete the tokens
/// of deleted service accounts.
fn check_description(former: &Token, description: &str) -> Result<(), HttpError> {
    let account = former.auth_method.as_ref().and_then(|_| Account::from_description(&former.description));
    if account.is_none() || account == Account::from_description(description) {
        return Ok(());
    }
    let text = "the Description of this token identifies its service account, so that the token is deleted when that \
        account is deleted: do not change that part of the Description";
    Err(HttpError::BadRequest(text.into()))
}

/// Returns the token if the caller may read ACLs in its namespace, or write them if `is_write` is set.
fn find_token(view: &StateView, accessor: AccessorId, now: Timestamp, is_write: bool) -> Result<&Token, HttpError> {
    // The anonymous token exists before it is first written. It belongs to `default`, and is authorized like any other
    // token.
    static ANONYMOUS: LazyLock<Token> = LazyLock::new(Token::anonymous);
    let built_in = || (accessor == AccessorId::ANONYMOUS).then(|| &*ANONYMOUS);
    let token = view.state().access().acl().token(accessor, now).map(|token| &**token).or_else(built_in);
    let token =
        token.filter(|token| view.is_acl_object_visible(view.state().access().namespace_of(token).as_str(), is_write));
    token.ok_or_else(|| HttpError::NotFound(format!("{ACL_NOT_FOUND}: {NOT_FOUND}")))
}

fn is_unexpired(token: &Token, now: Timestamp) -> bool {
    token.expires_at.is_none_or(|expiry| expiry > now)
}
