//! Consul-compatible handlers that create, read, update and delete auth methods.

use carrack_authority::{
    Command, State, WatchKey,
    access::{acl::annotations::AclObject, login::AuthMethod},
    spiffe::DEFAULT_NAMESPACE,
    text::stable_text::ACL_NOT_FOUND,
};
use carrack_client::acl::{AuthMethodRequest, MethodEntry};
use carrack_http::{error::HttpError, response::Reply};
use carrack_integrations::auth::kubernetes::KUBERNETES;
use carrack_keys::server_keys::MethodSecrets;
use carrack_server::{
    http_error::map_propose_error,
    service::login::{
        auth_methods::{MethodDraft, display_config, method_list_entry},
        kubernetes,
        method_secret::MethodSecret,
    },
};

use crate::http::{
    acl::annotations,
    request::context::{RequestContext, StateView},
    routes::keys::KeyedRequest,
};

/// `GET /v1/acl/auth-methods`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<MethodEntry>> {
    let list = |view: &StateView| {
        Ok(view
            .state()
            .access()
            .logins()
            .methods()
            .map(|method| method_list_entry(method, view.state()))
            .collect::<Vec<_>>())
    };
    request.read(WatchKey::Policies, list).await
}

/// `GET /v1/acl/auth-method/<name>`
pub(crate) async fn read(request: KeyedRequest<MethodSecrets>) -> Reply<MethodEntry> {
    let name = request.name("auth method")?;
    let (view, index) = request.watched(WatchKey::Policies).await?;
    let method = view.state().access().logins().method(&name);
    let method = method.ok_or_else(|| {
        HttpError::NotFound(format!("{ACL_NOT_FOUND}: no auth method has this name")).with_index_if_missing(index)
    })?;

    let entry = entry_for_caller(&request, &view, method, view.state()).await?;
    Ok(request.json(&entry)?.with_index(index).with_freshness(view.freshness).with_no_store())
}

/// `PUT /v1/acl/auth-method`: creates the auth method, or updates the existing one with the same name.
pub(crate) async fn put(request: KeyedRequest<MethodSecrets>, body: AuthMethodRequest) -> Reply<MethodEntry> {
    let draft = MethodDraft::new(body, None)?;
    write(&request, draft).await
}

/// `PUT /v1/acl/auth-method/<name>`
pub(crate) async fn update(request: KeyedRequest<MethodSecrets>, body: AuthMethodRequest) -> Reply<MethodEntry> {
    let name = request.name("auth method")?;
    let draft = MethodDraft::new(body, Some(&name))?;

    let view = request.committed_view().await?;
    if view.state().access().logins().method(&name).is_none() {
        return Err(HttpError::NotFound(format!("{ACL_NOT_FOUND}: no auth method has this name")));
    }
    write(&request, draft).await
}

/// `DELETE /v1/acl/auth-method/<name>`
pub(crate) async fn delete(request: RequestContext) -> Reply<bool> {
    let name = request.name("auth method")?;
    // An unknown name may be a pasted secret, which must not reach the Raft log.
    if request.committed_view().await?.state().access().logins().method(&name).is_some() {
        request.propose(Command::DeleteAuthMethod { name }).await?;
    }
    request.respond_true()
}

async fn write(request: &KeyedRequest<MethodSecrets>, draft: MethodDraft) -> Reply<MethodEntry> {
    let view = request.committed_view().await?;
    let form = draft.form.clone();
    let (method, warning) = draft.into_method(&request.api_state.context.login, view.state()).await?;

    let expected =
        view.state().access().logins().method(&method.name).map(|former| former.modified).unwrap_or_default();
    let name = method.name.clone();
    let proposed = annotations::propose(request, expected, AclObject::AuthMethod(method).annotated(form)).await?;

    let applied =
        request.state_after(proposed.index).await.unwrap_or_else(|| request.api_state.context.replica.state());
    let written = applied.state.access().logins().method(&name);
    let written = written.ok_or_else(|| {
        HttpError::OutcomeUnknown(
            "the auth method was deleted concurrently, or this server has not applied the write yet".into(),
        )
    })?;

    let mut warnings = if written.kind == KUBERNETES {
        kubernetes::warnings(&**request, &applied.state, written)?
    } else {
        Vec::new()
    };
    warnings.extend(carrack_server::service::address_warnings::for_auth_method(written).map(|warning| warning.message));
    // This warning goes last, because it may end with a Kubernetes manifest to apply.
    warnings.extend(warning);
    let warning = (!warnings.is_empty()).then(|| warnings.join("\n"));

    let entry = MethodEntry { warning, ..entry_for_caller(request, &view, written, &applied.state).await? };
    Ok(request.json(&entry)?.with_no_store())
}

/// Returns an auth method with its settings. Their secret is included only if the caller may write the auth method,
/// and the audit log then records the disclosure.
async fn entry_for_caller(
    request: &KeyedRequest<MethodSecrets>,
    view: &StateView,
    method: &AuthMethod,
    state: &State,
) -> Result<MethodEntry, HttpError> {
    let may_read = view.has_acl_access(DEFAULT_NAMESPACE, true);
    let secret = MethodSecret::from_method(method).filter(|_| may_read);
    let plaintext = secret.and_then(|secret| secret.unseal(&request.keys));

    if plaintext.is_some() {
        let target = ("auth-method/{name}", method.name.to_string());
        let recorded = request.trail.record_disclosure(&request.api_state.context, "auth-method.read-secret", target);
        recorded.await.map_err(map_propose_error)?;
    }

    let config = display_config(method, plaintext.as_ref().map(|text| text.as_str()))?;
    Ok(MethodEntry { config: Some(config), ..method_list_entry(method, state) })
}
