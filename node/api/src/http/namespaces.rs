//! Handlers that create, read, update and delete namespaces, using the JSON format of Consul Enterprise.

use carrack_authority::{
    Command, Rejection, State, WatchKey,
    access::acl::{
        Role, RoleId,
        annotations::{AclObject, WrittenForm},
        namespace::Deletion,
    },
    spiffe::{DEFAULT_NAMESPACE, Name},
    text::redacted::Redacted,
};
use carrack_base::log;
use carrack_client::{
    acl::{NamespaceContents, NamespaceEntry, NamespaceRequest},
    omission::Omission,
};
use carrack_http::{error::HttpError, request::permission::RequiredPermission, response::Reply};
use carrack_server::service::{
    acl::namespaces::{NamespaceDraft, default_namespace_entry, namespace_entry, new_record},
    login::namespace_references,
    random_uuid,
};

use super::request::context::{RequestContext, StateView};
use crate::http::acl::annotations;

/// `GET /v1/namespaces`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<NamespaceEntry>> {
    let (view, index) = request.watched(WatchKey::Policies).await?;
    let is_readable = |name: &str| {
        let name = Name::parse_namespace(name);
        name.is_ok_and(|name| view.caller.require(RequiredPermission::NamespaceRead(&name), view.state()).is_ok())
    };

    let built_in = is_readable(DEFAULT_NAMESPACE).then(default_namespace_entry);
    let others = view.state().access().namespaces().filter(|role| is_readable(role.namespace()));
    let entries: Vec<_> = built_in.into_iter().chain(others.map(|role| namespace_entry(role, view.state()))).collect();

    let total = 1 + view.state().access().namespaces().count();
    let omission = (entries.len() < total).then_some(Omission::Namespaces);
    Ok(request.json(&entries)?.with_index(index).with_freshness(view.freshness).with_omissions(omission))
}

/// `GET /v1/namespace/<name>`
pub(crate) async fn read(request: RequestContext) -> Reply<NamespaceEntry> {
    let name = request.named_namespace()?;
    let read = |view: &StateView| {
        if name.is_default() {
            return Ok(default_namespace_entry());
        }
        find_namespace(view.state(), name).map(|role| namespace_entry(role, view.state()))
    };
    request.read(WatchKey::Policies, read).await
}

/// `PUT /v1/namespace`
pub(crate) async fn create(request: RequestContext, body: NamespaceRequest) -> Reply<NamespaceEntry> {
    let draft = NamespaceDraft::new(body)?;
    let name =
        draft.name.clone().ok_or_else(|| HttpError::BadRequest("Must specify a Name for the Namespace".into()))?;

    let view = request.committed_view().await?;
    view.caller.require(RequiredPermission::NamespaceWrite(&name), view.state())?;
    view.state().cluster().require_primary("a namespace")?;
    if name.is_default() || view.state().access().namespace(name.as_str()).is_some() {
        return Err(name_unavailable_error(&view, &name));
    }

    let new = new_record(RoleId(random_uuid(&request.api_state.context)), name.as_str());
    let form = draft.form.clone();
    let role = draft.into_role(view.state(), new)?;
    let warning = namespace_references::creation_warning(name.as_str(), view.state())?;

    let entry = put(&request, role, form).await?;
    if let Some(warning) = &warning {
        log::warn!("{warning}");
    }
    request.json(&NamespaceEntry { warning, ..entry })
}

/// `PUT /v1/namespace/<name>`
pub(crate) async fn update(request: RequestContext, body: NamespaceRequest) -> Reply<NamespaceEntry> {
    let name = request.named_namespace()?;
    let draft = NamespaceDraft::new(body)?;
    if draft.name.as_ref().is_some_and(|other| other != name) {
        return Err(HttpError::BadRequest("Namespace name in URL and payload do not match".into()));
    }

    let view = request.committed_view().await?;
    view.state().cluster().require_primary("a namespace")?;
    if name.is_default() {
        let text =
            "Cannot change the `default` namespace: it is built in, and has no editable description or ACL defaults";
        return Err(HttpError::BadRequest(text.into()));
    }

    let former = find_namespace(view.state(), name)?.clone();
    if !former.is_live_namespace() {
        return Err(name_unavailable_error(&view, name));
    }

    let form = draft.form.clone();
    let role = draft.into_role(view.state(), former)?;
    request.json(&put(&request, role, form).await?)
}

/// `DELETE /v1/namespace/<name>`
pub(crate) async fn delete(request: RequestContext) -> Reply<bool> {
    let name = request.named_namespace()?;
    let view = request.committed_view().await?;
    view.state().cluster().require_primary("a namespace")?;
    if name.is_default() {
        return Err(HttpError::BadRequest("Cannot delete the `default` namespace: it is built in".into()));
    }

    let mut role = find_namespace(view.state(), name)?.clone();
    if role.is_live_namespace() {
        role.of_namespace.get_or_insert_default().deletion = Some(Deletion::default());
        let expected = role.modified;
        request.propose(Command::PutRole { expected, role: Box::new(role) }).await?;
        log::warn!(namespace = %Redacted::new(name.as_str()), accessor = view.caller.accessor().map(log::display), "deleted a namespace and all its contents");
    }
    request.respond_true()
}

/// `GET /v1/carrack/namespace/<name>`
pub(crate) async fn content(request: RequestContext) -> Reply<NamespaceContents> {
    let name = request.named_namespace()?;
    if name.is_default() {
        let text = "cannot count the contents of the `default` namespace: it is built in and cannot be deleted";
        return Err(HttpError::BadRequest(text.into()));
    }

    let read = |view: &StateView| {
        let role = find_namespace(view.state(), name)?;
        let [tokens, policies, roles, intentions] =
            view.state().access().count_namespace_contents(role).map(|(_, count)| count);

        let deletion = role.of_namespace.as_ref().and_then(|of_namespace| of_namespace.deletion.clone());
        let deletion = deletion.unwrap_or_default();
        let unconfirmed = deletion.unconfirmed.iter().map(Name::to_string).collect();
        let free_at = deletion.free_at.map(|time| time.to_string());

        // Auth methods and binding rules belong to `default`.
        let may_read =
            view.caller.require(RequiredPermission::AclRead(&Name::default_namespace()), view.state()).is_ok();
        let login_references =
            if may_read { namespace_references::find(name.as_str(), view.state())? } else { Vec::new() };

        Ok(NamespaceContents { tokens, policies, roles, intentions, login_references, unconfirmed, free_at })
    };
    request.read(WatchKey::Policies, read).await
}

async fn put(request: &RequestContext, role: Role, form: WrittenForm) -> Result<NamespaceEntry, HttpError> {
    let proposed = annotations::propose(request, role.modified, AclObject::Role(role.clone()).annotated(form)).await?;
    let applied =
        request.state_after(proposed.index).await.unwrap_or_else(|| request.api_state.context.replica.state());
    let written = applied.state.access().namespace(role.namespace()).cloned().unwrap_or_else(|| role.into());
    Ok(namespace_entry(&written, &applied.state))
}

fn find_namespace<'a>(state: &'a State, name: &Name) -> Result<&'a Role, HttpError> {
    let role = state.access().namespace(name.as_str()).map(|role| &**role);
    role.ok_or_else(|| HttpError::NotFound("Namespace not found: no namespace has this name".into()))
}

/// Returns the error for a namespace name that is in use, or still reserved after a deletion.
fn name_unavailable_error(view: &StateView, name: &Name) -> HttpError {
    let deletion = view.state().access().namespace(name.as_str()).and_then(|role| role.of_namespace.clone()?.deletion);
    let reason = match deletion {
        None => "a namespace with this name already exists".into(),
        Some(Deletion { free_at: Some(free_at), .. }) => {
            format!(
                "a namespace with this name was deleted, but its certificates may be in use until {free_at}; the name \
                 can be reused after that"
            )
        }
        Some(Deletion { unconfirmed, .. }) => {
            let waiting: Vec<&str> = unconfirmed.iter().map(Name::as_str).collect();
            let waiting = waiting.join(", ");
            format!(
                "a namespace with this name was deleted, but these datacenters have not confirmed the deletion \
                 yet: {waiting}; the name can be reused one certificate lifetime after they confirm"
            )
        }
    };

    HttpError::Rejected(Rejection::Invalid { what: format!("the namespace `{name}`"), reason })
}
