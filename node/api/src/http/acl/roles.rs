//! Handlers that create, read, update and delete ACL roles.

use axum::response::Response;
use carrack_authority::{
    Command, Rejection, State, WatchKey,
    acl::{
        PolicyId, Role, RoleId,
        annotations::{AclObject, AclObjectId, WrittenForm},
        namespace::{join, split},
    },
    id::Revision,
    levels::ROLES,
    redacted::Redacted,
    spiffe::Name,
    stable_text::ACL_NOT_FOUND,
};
use carrack_base::json_fields::Fields;
use serde::Serialize;

use super::{
    json,
    json::{content_hash, policy_links},
    links,
    links::{Identities, LinkRef, check_role_name, identities, links, policies, role_named},
    policies::check_name,
    written_form::{self, IdentityFields, TenancyFields},
};
use crate::http::{
    error::HttpError,
    request::{
        authorization::RequiredPermission,
        context::{RequestContext, StateView},
        parameters::parse_uuid,
        uuids::{not_uuid, random_uuid},
        write_authorization::parse_namespace,
    },
};

/// A role in Consul's JSON format.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct RoleEntry {
    #[serde(rename = "ID")]
    id: String,
    name: String,
    description: String,
    #[serde(flatten)]
    tenancy: TenancyFields,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    policies: Vec<json::LinkEntry>,
    #[serde(flatten)]
    identities: IdentityFields,
    hash: String,
    create_index: u64,
    modify_index: u64,
}

impl RoleEntry {
    pub(crate) fn new(role: &Role, state: &State) -> Self {
        let form = written_form::stored(state, &AclObjectId::Role(role.id));
        let mut entry = Self {
            id: role.id.to_string(),
            name: split(&role.name).1.into(),
            description: role.description.clone(),
            tenancy: TenancyFields::new(role.namespace(), &form),
            policies: policy_links(&role.policies, state),
            identities: IdentityFields::new(&role.service_identities, &role.node_identities),
            hash: String::new(),
            create_index: role.created.0,
            modify_index: role.modified.0,
        };
        let texts = (&entry.name, &entry.description);
        entry.hash = content_hash(&(
            texts,
            &entry.policies,
            &entry.identities.service_identities,
            &entry.identities.node_identities,
        ));
        entry.identities.restore_templates(&form.templates);
        entry
    }
}

/// `GET /v1/acl/roles`
pub(crate) async fn list(call: RequestContext) -> Result<Response, HttpError> {
    let policy = call.parameters.text("policy");
    let policy = policy.map(|id| parse_uuid(id).map(PolicyId).ok_or_else(|| not_uuid("policy"))).transpose()?;
    let (view, index) = call.watched(WatchKey::Policies).await?;
    let (acl, namespaces) = (view.state().acl(), call.listed_namespaces(&view));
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
    let entries: Vec<_> = roles.map(|role| RoleEntry::new(role, view.state())).collect();
    Ok(call
        .json(&entries)?
        .with_index(index)
        .with_freshness(view.freshness)
        .with_filtered(namespaces.is_filtered())
        .into_response())
}

/// `GET /v1/acl/role/<id>`
pub(crate) async fn read(call: RequestContext) -> Result<Response, HttpError> {
    let id = id(&call)?;
    call.read(WatchKey::Policies, |view| find_role(view, id, false).map(|role| RoleEntry::new(role, view.state())))
        .await
}

/// `GET /v1/acl/role/name/<name>`
pub(crate) async fn read_by_name(call: RequestContext) -> Result<Response, HttpError> {
    let namespace = call.namespace()?;
    let read = |view: &StateView| {
        let role = role_named(call.text(), view.state(), &namespace);
        let role = role.ok_or_else(|| HttpError::NotFound(format!("{ACL_NOT_FOUND}: no role has this name")))?;
        Ok(RoleEntry::new(role, view.state()))
    };
    call.read(WatchKey::Policies, read).await
}

/// `PUT /v1/acl/role`
pub(crate) async fn create(call: RequestContext) -> Result<Response, HttpError> {
    let draft = RoleDraft::read(&call.body)?;
    if draft.id.is_some() {
        return Err(HttpError::BadRequest("Cannot specify the ID when creating a new role".into()));
    }
    let view = call.committed_view().await?;
    view.state().require(ROLES)?;
    let namespace = draft.namespace.clone().map_or_else(|| call.namespace(), Ok)?;
    view.caller.require(RequiredPermission::AclWrite(&namespace), view.state())?;
    view.state().require_primary("a role")?;
    let id = RoleId(random_uuid(&call));
    let (created, modified) = (Revision::default(), Revision::default());
    let form = draft.form.clone();
    let role = draft.into_role(view.state(), &namespace, &[], |draft| Role { id, created, modified, ..draft })?;
    check_role_name(&role.name, None, view.state())?;
    put(&call, Revision::default(), role, form).await
}

/// `PUT /v1/acl/role/<id>`
pub(crate) async fn update(call: RequestContext) -> Result<Response, HttpError> {
    let (id, draft) = (id(&call)?, RoleDraft::read(&call.body)?);
    if draft.id.is_some_and(|other| other != id) {
        return Err(HttpError::BadRequest("Role ID in URL and payload do not match".into()));
    }
    let view = call.committed_view().await?;
    let former = find_role(&view, id, true)?;
    view.state().require_primary("a role")?;
    let namespace = parse_namespace(former.namespace())?;
    if draft.namespace.as_ref().is_some_and(|named| *named != namespace) {
        return Err(HttpError::BadRequest(format!("Cannot change the Namespace of a role, which is `{namespace}`")));
    }
    let (created, modified) = (former.created, former.modified);
    let form = draft.form.clone();
    let role =
        draft.into_role(view.state(), &namespace, &former.policies, |draft| Role { id, created, modified, ..draft })?;
    check_role_name(&role.name, Some(former), view.state())?;
    put(&call, modified, role, form).await
}

/// `DELETE /v1/acl/role/<id>`
pub(crate) async fn delete(call: RequestContext) -> Result<Response, HttpError> {
    let role = id(&call)?;
    let view = call.committed_view().await?;
    view.state().require_primary("a role")?;
    if view.state().acl().role(role).is_some() {
        find_role(&view, role, true)?;
    }
    // Roles cannot exist below this feature level, so there is nothing to delete.
    if view.state().supports(ROLES) {
        call.propose(Command::DeleteRole { role }).await?;
    }
    call.respond_true()
}

async fn put(call: &RequestContext, expected: Revision, role: Role, form: WrittenForm) -> Result<Response, HttpError> {
    let object = AclObject::Role(role.clone()).annotated(form);
    let proposed = written_form::propose(call, expected, object).await.map_err(|error| match error {
        HttpError::Rejected(Rejection::AlreadyExists { .. }) => {
            let name = Redacted::new(split(&role.name).1);
            HttpError::BadRequest(format!("Invalid Role: A Role with Name \"{name}\" already exists"))
        }
        error => error,
    })?;
    let modified = Revision(proposed.index);
    let created = if expected == Revision::default() { modified } else { role.created };
    let applied = call.state_after(proposed.index).await.unwrap_or_else(|| call.api_state.context.replica.state());
    Ok(call.json(&RoleEntry::new(&Role { created, modified, ..role }, &applied.state))?.into_response())
}

fn id(call: &RequestContext) -> Result<RoleId, HttpError> {
    parse_uuid(call.text()).map(RoleId).ok_or_else(|| not_uuid("role's ID"))
}

/// Returns the role if the caller may read ACLs in its namespace, or write them if `is_written` is set.
fn find_role(view: &StateView, id: RoleId, is_written: bool) -> Result<&Role, HttpError> {
    let role = view.state().acl().role(id).filter(|role| role.of_namespace.is_none()).map(|role| &**role);
    let role = role.filter(|role| view.is_acl_object_visible(role.namespace(), is_written));
    role.ok_or_else(|| HttpError::NotFound(format!("{ACL_NOT_FOUND}: no role has this ID")))
}

/// A role as parsed from a request body.
pub(crate) struct RoleDraft {
    id: Option<RoleId>,
    pub(crate) namespace: Option<Name>,
    name: String,
    description: String,
    policies: Vec<LinkRef>,
    identities: Identities,
    pub(crate) form: WrittenForm,
}

impl RoleDraft {
    pub(crate) fn read(body: &[u8]) -> Result<Self, HttpError> {
        let mut fields = Fields::from_body("the role", body)?;
        let id = fields.non_empty_text("ID")?;
        let mut draft = Self {
            form: written_form::read(&fields),
            id: id.map(|id| parse_uuid(&id).map(RoleId).ok_or_else(|| not_uuid("role's ID"))).transpose()?,
            namespace: links::namespace(&mut fields)?,
            name: fields.text("Name")?.unwrap_or_default(),
            description: fields.text("Description")?.unwrap_or_default(),
            policies: links(&mut fields, "Policies", "policy")?,
            identities: identities(&mut fields, "role")?,
        };
        draft.form.templates.clone_from(&draft.identities.templates);
        fields.refuse_unless_empty("Partition")?;
        fields.ignore(&["Hash", "CreateIndex", "ModifyIndex"]);
        fields.finish()?;
        check_name("Role", &draft.name)?;
        Ok(draft)
    }

    pub(crate) fn into_role(
        self,
        state: &State,
        namespace: &Name,
        former: &[PolicyId],
        complete: impl FnOnce(Role) -> Role,
    ) -> Result<Role, HttpError> {
        let (service_identities, node_identities) = self.identities.in_namespace(namespace)?;
        Ok(complete(Role {
            id: RoleId(uuid::Uuid::nil()),
            policies: policies(&self.policies, state, namespace, former)?,
            name: join(namespace, &self.name),
            description: self.description,
            service_identities,
            node_identities,
            of_namespace: None,
            created: Revision::default(),
            modified: Revision::default(),
        }))
    }
}
