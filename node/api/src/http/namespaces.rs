//! Handlers that create, read, update and delete namespaces, using the JSON format of Consul Enterprise.

use std::collections::BTreeMap;

use axum::response::Response;
use carrack_authority::{
    Command, Rejection, State, WatchKey,
    acl::{
        Namespace, Role, RoleId,
        annotations::{AclObject, AclObjectId, WrittenForm},
        namespace::{Deletion, record_name},
    },
    id::Revision,
    redacted::Redacted,
    spiffe::{DEFAULT_NAMESPACE, Name},
};
use carrack_base::{json_fields::Fields, log};
use serde::Serialize;
use serde_json::Value;

use super::{
    acl::{
        json,
        json::{policy_links, role_links},
        links::{LinkRef, links, policies, roles},
        written_form::{self, TenancyFields},
    },
    error::HttpError,
    login::namespace_references,
    request::{
        authorization::RequiredPermission,
        context::{RequestContext, StateView},
        uuids::random_uuid,
    },
};

/// A namespace in Consul's JSON format.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NamespaceEntry {
    name: String,
    description: String,
    /// Present even if it is empty, because Terraform's provider crashes otherwise.
    #[serde(rename = "ACLs")]
    acls: AclDefaults,
    #[serde(flatten)]
    tenancy: TenancyFields,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    meta: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted_at: Option<String>,
    create_index: u64,
    modify_index: u64,
    /// A warning that existing login settings already refer to this namespace. Present only in the response to a create
    /// request.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// The policies and roles that apply to every token in a namespace.
#[derive(Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct AclDefaults {
    policy_defaults: Vec<json::LinkEntry>,
    role_defaults: Vec<json::LinkEntry>,
}

impl NamespaceEntry {
    /// Returns the built-in `default` namespace.
    fn built_in() -> Self {
        Self {
            name: DEFAULT_NAMESPACE.into(),
            description: "Builtin Default Namespace".into(),
            acls: AclDefaults::default(),
            tenancy: TenancyFields::new(DEFAULT_NAMESPACE, &WrittenForm::default()),
            meta: BTreeMap::new(),
            deleted_at: None,
            create_index: 1,
            modify_index: 1,
            warning: None,
        }
    }

    pub(crate) fn from_role(role: &Role, state: &State) -> Self {
        let of_namespace = role.of_namespace.clone().unwrap_or_default();
        let defaults = AclDefaults {
            policy_defaults: policy_links(&role.policies, state),
            role_defaults: role_links(&of_namespace.roles, state),
        };
        Self {
            name: role.namespace().into(),
            description: role.description.clone(),
            acls: defaults,
            tenancy: TenancyFields::new(
                DEFAULT_NAMESPACE,
                &WrittenForm { names_namespace: false, ..written_form::stored(state, &AclObjectId::Role(role.id)) },
            ),
            meta: of_namespace.meta,
            deleted_at: of_namespace.deletion.map(|deletion| deletion.at.to_string()),
            create_index: role.created.0,
            modify_index: role.modified.0,
            warning: None,
        }
    }
}

/// `GET /v1/namespaces`
pub(crate) async fn list(call: RequestContext) -> Result<Response, HttpError> {
    let (view, index) = call.watched(WatchKey::Policies).await?;
    let is_seen = |name: &str| {
        let name = Name::parse_namespace(name);
        name.is_ok_and(|name| view.caller.require(RequiredPermission::NamespaceRead(&name), view.state()).is_ok())
    };
    let built_in = is_seen(DEFAULT_NAMESPACE).then(NamespaceEntry::built_in);
    let others = view.state().namespaces().filter(|role| is_seen(role.namespace()));
    let entries: Vec<_> =
        built_in.into_iter().chain(others.map(|role| NamespaceEntry::from_role(role, view.state()))).collect();
    Ok(call.json(&entries)?.with_index(index).with_freshness(view.freshness).into_response())
}

/// `GET /v1/namespace/<name>`
pub(crate) async fn read(call: RequestContext) -> Result<Response, HttpError> {
    let name = call.named_namespace()?;
    let read = |view: &StateView| {
        if name.is_default() {
            return Ok(NamespaceEntry::built_in());
        }
        find_namespace(view.state(), name).map(|role| NamespaceEntry::from_role(role, view.state()))
    };
    call.read(WatchKey::Policies, read).await
}

/// `PUT /v1/namespace`
pub(crate) async fn create(call: RequestContext) -> Result<Response, HttpError> {
    let draft = NamespaceDraft::read(&call.body)?;
    let name =
        draft.name.clone().ok_or_else(|| HttpError::BadRequest("Must specify a Name for the Namespace".into()))?;
    let view = call.committed_view().await?;
    view.caller.require(RequiredPermission::NamespaceWrite(&name), view.state())?;
    view.state().require_primary("a namespace")?;
    view.state().require_namespaces()?;
    if name.is_default() || view.state().namespace(name.as_str()).is_some() {
        return Err(name_unavailable_error(&view, &name));
    }
    let new = new_record(RoleId(random_uuid(&call)), name.as_str());
    let form = draft.form.clone();
    let role = draft.into_role(view.state(), new)?;
    let warning = namespace_references::creation_warning(name.as_str(), view.state())?;
    let entry = put(&call, role, form).await?;
    if let Some(warning) = &warning {
        log::warn!("{warning}");
    }
    Ok(call.json(&NamespaceEntry { warning, ..entry })?.into_response())
}

/// Returns the record of an empty namespace.
pub(crate) fn new_record(id: RoleId, name: &str) -> Role {
    Role {
        id,
        name: record_name(name),
        description: String::new(),
        policies: Vec::new(),
        service_identities: Vec::new(),
        node_identities: Vec::new(),
        of_namespace: Some(Namespace::default()),
        created: Revision::default(),
        modified: Revision::default(),
    }
}

/// `PUT /v1/namespace/<name>`
pub(crate) async fn update(call: RequestContext) -> Result<Response, HttpError> {
    let (name, draft) = (call.named_namespace()?, NamespaceDraft::read(&call.body)?);
    if draft.name.as_ref().is_some_and(|other| other != name) {
        return Err(HttpError::BadRequest("Namespace name in URL and payload do not match".into()));
    }
    let view = call.committed_view().await?;
    view.state().require_primary("a namespace")?;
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
    Ok(call.json(&put(&call, role, form).await?)?.into_response())
}

/// `DELETE /v1/namespace/<name>`
pub(crate) async fn delete(call: RequestContext) -> Result<Response, HttpError> {
    let name = call.named_namespace()?;
    let view = call.committed_view().await?;
    view.state().require_primary("a namespace")?;
    if name.is_default() {
        return Err(HttpError::BadRequest("Cannot delete the `default` namespace: it is built in".into()));
    }
    let mut role = find_namespace(view.state(), name)?.clone();
    if role.is_live_namespace() {
        role.of_namespace.get_or_insert_default().deletion = Some(Deletion::default());
        let expected = role.modified;
        call.propose(Command::PutRole { expected, role: Box::new(role) }).await?;
        log::warn!(namespace = %Redacted::new(name.as_str()), accessor = view.caller.accessor().map(log::display), "deleted a namespace and all its contents");
    }
    call.respond_true()
}

/// The number of objects in a namespace, and the progress of its deletion.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NamespaceContents {
    tokens: usize,
    policies: usize,
    roles: usize,
    intentions: usize,
    /// This datacenter's binding rules and auth methods that name the namespace.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    login_references: Vec<String>,
    /// The datacenters that have not confirmed the deletion.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unconfirmed: Vec<String>,
    /// When the name of a deleted namespace can be reused.
    #[serde(skip_serializing_if = "Option::is_none")]
    free_at: Option<String>,
}

/// `GET /v1/carrack/namespace/<name>`
pub(crate) async fn content(call: RequestContext) -> Result<Response, HttpError> {
    let name = call.named_namespace()?;
    if name.is_default() {
        let text = "cannot count the contents of the `default` namespace: it is built in and cannot be deleted";
        return Err(HttpError::BadRequest(text.into()));
    }
    let read = |view: &StateView| {
        let role = find_namespace(view.state(), name)?;
        let [tokens, policies, roles, intentions] = view.state().count_namespace_contents(role).map(|(_, count)| count);
        let deletion = role.of_namespace.as_ref().and_then(|of_namespace| of_namespace.deletion.clone());
        let deletion = deletion.unwrap_or_default();
        let unconfirmed = deletion.unconfirmed.iter().map(Name::to_string).collect();
        let free_at = deletion.free_at.map(|end| end.to_string());
        // Auth methods and binding rules belong to `default`.
        let may_read =
            view.caller.require(RequiredPermission::AclRead(&Name::default_namespace()), view.state()).is_ok();
        let login_references =
            if may_read { namespace_references::find(name.as_str(), view.state())? } else { Vec::new() };
        Ok(NamespaceContents { tokens, policies, roles, intentions, login_references, unconfirmed, free_at })
    };
    call.read(WatchKey::Policies, read).await
}

async fn put(call: &RequestContext, role: Role, form: WrittenForm) -> Result<NamespaceEntry, HttpError> {
    let proposed = written_form::propose(call, role.modified, AclObject::Role(role.clone()).annotated(form)).await?;
    let applied = call.state_after(proposed.index).await.unwrap_or_else(|| call.api_state.context.replica.state());
    let written = applied.state.namespace(role.namespace()).cloned().unwrap_or_else(|| role.into());
    Ok(NamespaceEntry::from_role(&written, &applied.state))
}

fn name(text: &str) -> Result<Name, HttpError> {
    Name::parse_namespace(&text.to_ascii_lowercase()).map_err(|error| HttpError::BadRequest(error.to_string()))
}

fn find_namespace<'a>(state: &'a State, name: &Name) -> Result<&'a Role, HttpError> {
    let role = state.namespace(name.as_str()).map(|role| &**role);
    role.ok_or_else(|| HttpError::NotFound("Namespace not found: no namespace has this name".into()))
}

/// Returns the error for a namespace name that is in use, or still reserved after a deletion.
fn name_unavailable_error(view: &StateView, name: &Name) -> HttpError {
    let deletion = view.state().namespace(name.as_str()).and_then(|role| role.of_namespace.clone()?.deletion);
    let reason = match deletion {
        None => "a namespace with this name already exists".into(),
        Some(Deletion { free_at: Some(end), .. }) => {
            format!(
                "a namespace with this name was deleted, but its certificates may be in use until {end}; the name \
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

/// A namespace as submitted by a client.
pub(crate) struct NamespaceDraft {
    name: Option<Name>,
    description: Option<String>,
    defaults: Option<(Vec<LinkRef>, Vec<LinkRef>)>,
    meta: Option<BTreeMap<String, String>>,
    pub(crate) form: WrittenForm,
}

impl NamespaceDraft {
    pub(crate) fn read(body: &[u8]) -> Result<Self, HttpError> {
        let mut fields = Fields::from_body("the namespace", body)?;
        let form = written_form::read(&fields);
        let named = fields.non_empty_text("Name")?.map(|text| name(&text)).transpose()?;
        let description = fields.text("Description")?;
        let defaults = fields.take("ACLs").map(|value| {
            let mut fields = Fields::from_value("ACLs", value)?;
            let defaults =
                (links(&mut fields, "PolicyDefaults", "policy")?, links(&mut fields, "RoleDefaults", "role")?);
            fields.finish()?;
            Ok::<_, HttpError>(defaults)
        });
        let meta = fields.take("Meta").map(meta).transpose()?;
        fields.refuse_unless_empty("Partition")?;
        fields.ignore(&["DeletedAt", "CreateIndex", "ModifyIndex", "Warning"]);
        fields.finish()?;
        Ok(Self { name: named, description, defaults: defaults.transpose()?, meta, form })
    }

    /// Applies the client's changes to the namespace's stored record.
    pub(crate) fn into_role(self, state: &State, former: Role) -> Result<Role, HttpError> {
        let mut role = former;
        let of_namespace = role.of_namespace.get_or_insert_default();
        role.description = self.description.unwrap_or_default();
        of_namespace.meta = self.meta.unwrap_or_default();
        let (policy_links, role_links) = self.defaults.unwrap_or_default();
        let here = Name::default_namespace();
        let wanted = policies(&policy_links, state, &here, &role.policies)?;
        let wanted_roles = roles(&role_links, state, &here, &of_namespace.roles)?;
        (role.policies, of_namespace.roles) = (wanted, wanted_roles);
        Ok(role)
    }
}

fn meta(value: Value) -> Result<BTreeMap<String, String>, HttpError> {
    let pairs = value.as_object().and_then(|pairs| {
        let pair = |(key, value): (&String, &Value)| Some((key.clone(), value.as_str()?.to_owned()));
        pairs.iter().map(pair).collect::<Option<_>>()
    });
    pairs.ok_or_else(|| HttpError::BadBody("the field `Meta` of the namespace must be an object of strings".into()))
}
