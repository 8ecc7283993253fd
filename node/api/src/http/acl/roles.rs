//! Handlers that create, read, update and delete ACL roles.

use carrack_authority::{
    Command, Rejection, WatchKey,
    access::acl::{
        PolicyId, Role, RoleId,
        annotations::{AclObject, WrittenForm},
        namespace::split,
    },
    id::Revision,
    text::{redacted::Redacted, stable_text::ACL_NOT_FOUND},
};
use carrack_client::acl::{RoleEntry, RoleRequest};
use carrack_http::{error::HttpError, request::permission::RequiredPermission, response::Reply};
use carrack_server::service::{
    acl::{
        links::{check_role_name, role_named},
        roles::{RoleDraft, role_entry},
    },
    parse_id, parse_namespace, random_uuid,
};

use crate::http::{
    acl::annotations,
    request::context::{RequestContext, StateView},
};

/// `GET /v1/acl/roles`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<RoleEntry>> {
    let policy = request.parameters.text("policy");
    let policy = policy.map(|id| parse_id("policy", id).map(PolicyId)).transpose()?;

    let (view, index) = request.watched(WatchKey::Policies).await?;
    let acl = view.state().access().acl();
    let namespaces = request.listed_namespaces(&view);
    let roles: Vec<_> = match namespaces.single() {
        Some(namespace) => {
            let (_, mut ids) = acl.namespace_contents(namespace.as_str());
            ids.sort_unstable();
            ids.into_iter().filter_map(|id| acl.role(id)).collect()
        }
        None => acl.roles().filter(|role| namespaces.includes(role.namespace())).collect(),
    };

    let roles = roles.into_iter().filter(|role| role.of_namespace.is_none());
    let roles = roles.filter(|role| policy.is_none_or(|policy| role.policies.contains(&policy)));
    let entries: Vec<_> = roles.map(|role| role_entry(role, view.state())).collect();
    Ok(request.json(&entries)?.with_index(index).with_freshness(view.freshness).with_omissions(namespaces.omission()))
}

/// `GET /v1/acl/role/<id>`
pub(crate) async fn read(request: RequestContext) -> Reply<RoleEntry> {
    let id = id(&request)?;
    request.read(WatchKey::Policies, |view| find_role(view, id, false).map(|role| role_entry(role, view.state()))).await
}

/// `GET /v1/acl/role/name/<name>`
pub(crate) async fn read_by_name(request: RequestContext) -> Reply<RoleEntry> {
    let namespace = request.namespace()?;
    let read = |view: &StateView| {
        let role = role_named(request.text(), view.state(), &namespace);
        let role = role.ok_or_else(|| HttpError::NotFound(format!("{ACL_NOT_FOUND}: no role has this name")))?;
        Ok(role_entry(role, view.state()))
    };
    request.read(WatchKey::Policies, read).await
}

/// `PUT /v1/acl/role`
pub(crate) async fn create(request: RequestContext, body: RoleRequest) -> Reply<RoleEntry> {
    let draft = RoleDraft::new(body)?;
    if draft.id.is_some() {
        return Err(HttpError::BadRequest("Cannot specify the ID when creating a new role".into()));
    }

    let view = request.committed_view().await?;
    let namespace = draft.namespace.clone().map_or_else(|| request.namespace(), Ok)?;
    view.caller.require(RequiredPermission::AclWrite(&namespace), view.state())?;
    view.state().cluster().require_primary("a role")?;

    let id = RoleId(random_uuid(&request.api_state.context));
    let created = Revision::default();
    let modified = Revision::default();
    let form = draft.form.clone();
    let role = draft.into_role(view.state(), &namespace, &[], |draft| Role { id, created, modified, ..draft })?;
    check_role_name(&role.name, None, view.state())?;
    put(&request, Revision::default(), role, form).await
}

/// `PUT /v1/acl/role/<id>`
pub(crate) async fn update(request: RequestContext, body: RoleRequest) -> Reply<RoleEntry> {
    let id = id(&request)?;
    let draft = RoleDraft::new(body)?;
    if draft.id.is_some_and(|other| other != id) {
        return Err(HttpError::BadRequest("Role ID in URL and payload do not match".into()));
    }

    let view = request.committed_view().await?;
    let former = find_role(&view, id, true)?;
    view.state().cluster().require_primary("a role")?;
    super::expected_hash::check(&request, &role_entry(former, view.state()).hash)?;

    let namespace = parse_namespace(former.namespace())?;
    if draft.namespace.as_ref().is_some_and(|named| *named != namespace) {
        return Err(HttpError::BadRequest(format!("Cannot change the Namespace of a role, which is `{namespace}`")));
    }

    let created = former.created;
    let modified = former.modified;
    let form = draft.form.clone();
    let role =
        draft.into_role(view.state(), &namespace, &former.policies, |draft| Role { id, created, modified, ..draft })?;
    check_role_name(&role.name, Some(former), view.state())?;
    put(&request, modified, role, form).await
}

/// `DELETE /v1/acl/role/<id>`
pub(crate) async fn delete(request: RequestContext) -> Reply<bool> {
    let role = id(&request)?;
    let view = request.committed_view().await?;
    view.state().cluster().require_primary("a role")?;
    if view.state().access().acl().role(role).is_some() {
        find_role(&view, role, true)?;
    }

    request.propose(Command::DeleteRole { role }).await?;
    request.respond_true()
}

async fn put(request: &RequestContext, expected: Revision, role: Role, form: WrittenForm) -> Reply<RoleEntry> {
    let object = AclObject::Role(role.clone()).annotated(form);
    let proposed = annotations::propose(request, expected, object).await.map_err(|error| match error {
        HttpError::Rejected(Rejection::AlreadyExists { .. }) => {
            let name = Redacted::new(split(&role.name).1);
            HttpError::BadRequest(format!("Invalid Role: A Role with Name \"{name}\" already exists"))
        }
        error => error,
    })?;

    let modified = Revision(proposed.index);
    let created = if expected == Revision::default() { modified } else { role.created };
    let applied =
        request.state_after(proposed.index).await.unwrap_or_else(|| request.api_state.context.replica.state());
    request.json(&role_entry(&Role { created, modified, ..role }, &applied.state))
}

fn id(request: &RequestContext) -> Result<RoleId, HttpError> {
    Ok(RoleId(parse_id("role's ID", request.text())?))
}

/// Returns the role if the caller may read ACLs in its namespace, or write them if `is_write` is set.
fn find_role(view: &StateView, id: RoleId, is_write: bool) -> Result<&Role, HttpError> {
    let role = view.state().access().acl().role(id).filter(|role| role.of_namespace.is_none()).map(|role| &**role);
    let role = role.filter(|role| view.is_acl_object_visible(role.namespace(), is_write));
    role.ok_or_else(|| HttpError::NotFound(format!("{ACL_NOT_FOUND}: no role has this ID")))
}
