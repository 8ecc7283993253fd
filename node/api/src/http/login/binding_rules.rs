//! Consul-compatible handlers that create, read, update and delete binding rules.

use axum::response::Response;
use carrack_authority::{
    Command, State, WatchKey,
    acl::{
        annotations::{AclObject, AclObjectId, WrittenForm},
        namespace::split,
    },
    id::Revision,
    levels::LOGINS,
    login::{BindKind, BindingRule},
    spiffe::{DEFAULT_NAMESPACE, Name},
    stable_text::ACL_NOT_FOUND,
};
use carrack_base::json_fields::Fields;
use carrack_client::acl::{NODE_TEMPLATE, SERVICE_TEMPLATE};
use carrack_integrations::auth::kubernetes::KUBERNETES;
use serde::Serialize;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{quoted, unix, unix::UNIX, verifier::Platform};
use crate::http::{
    acl::written_form::{self, TenancyFields},
    error::HttpError,
    request::{
        context::{RequestContext, StateView},
        parameters::parse_uuid,
        uuids::{not_uuid, random_uuid},
    },
};

/// The supported `BindType` values.
const KINDS: [(&str, BindKind); 4] =
    [("service", BindKind::Service), ("node", BindKind::Node), ("role", BindKind::Role), ("policy", BindKind::Policy)];

const NAMESPACE: &str = "serviceaccount.namespace";
/// The warning for a Kubernetes binding rule that ignores the service account's namespace. Anyone who can create a
/// Kubernetes namespace could then log in as any service. Consul does not warn about this.
const ANY_NAMESPACE_WARNING: &str = "the binding rule matches service accounts in every Kubernetes namespace: anyone \
    who can create a service account in any namespace can obtain the rule's permissions, unless the rule's Selector \
    checks serviceaccount.namespace";

/// A binding rule in Consul's JSON format.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct RuleEntry {
    #[serde(rename = "ID")]
    id: String,
    description: String,
    auth_method: String,
    selector: String,
    bind_type: &'static str,
    bind_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    bind_vars: Option<Value>,
    #[serde(flatten)]
    tenancy: TenancyFields,
    create_index: u64,
    modify_index: u64,
    /// A warning about effects of the rule that its author may not intend.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

impl RuleEntry {
    pub(crate) fn from_rule(rule: &BindingRule, state: &State) -> Self {
        let form = written_form::stored(state, &AclObjectId::BindingRule(rule.id));
        let template = match rule.kind {
            BindKind::Service if form.binds_template => Some(SERVICE_TEMPLATE),
            BindKind::Node if form.binds_template => Some(NODE_TEMPLATE),
            _ => None,
        };
        let kind = KINDS.iter().find(|(_, kind)| *kind == rule.kind);
        Self {
            id: rule.id.to_string(),
            description: rule.description.clone(),
            auth_method: rule.method.to_string(),
            selector: rule.selector.clone(),
            bind_type: template.map(|_| "templated-policy").or(kind.map(|(name, _)| *name)).unwrap_or_default(),
            bind_name: template.unwrap_or(&rule.name).into(),
            bind_vars: template.map(|_| json!({ "Name": rule.name })),
            tenancy: TenancyFields::new(DEFAULT_NAMESPACE, &form),
            create_index: rule.created.0,
            modify_index: rule.modified.0,
            warning: None,
        }
    }
}

/// `GET /v1/acl/binding-rules`
pub(crate) async fn list(call: RequestContext) -> Result<Response, HttpError> {
    let method = call.parameters.text("authmethod");
    let list = |view: &StateView| {
        let rules = view.state().logins().rules();
        let rules = rules.filter(|rule| method.is_none_or(|method| rule.method.as_str() == method));
        Ok(rules.map(|rule| RuleEntry::from_rule(rule, view.state())).collect::<Vec<_>>())
    };
    call.read(WatchKey::Policies, list).await
}

/// `GET /v1/acl/binding-rule/<id>`
pub(crate) async fn read(call: RequestContext) -> Result<Response, HttpError> {
    let id = id(&call)?;
    call.read(WatchKey::Policies, |view| Ok(RuleEntry::from_rule(find_rule(view.state(), id)?, view.state()))).await
}

/// `PUT /v1/acl/binding-rule`
pub(crate) async fn create(call: RequestContext) -> Result<Response, HttpError> {
    let draft = RuleDraft::read(&call.body)?;
    if draft.id.is_some() {
        return Err(HttpError::BadRequest("Cannot specify the ID when creating a new binding rule".into()));
    }
    let id = random_uuid(&call);
    write(&call, Revision::default(), id, draft).await
}

/// `PUT /v1/acl/binding-rule/<id>`
pub(crate) async fn update(call: RequestContext) -> Result<Response, HttpError> {
    let (id, draft) = (id(&call)?, RuleDraft::read(&call.body)?);
    if draft.id.is_some_and(|other| other != id) {
        return Err(HttpError::BadRequest("BindingRule ID in URL and payload do not match".into()));
    }
    let view = call.committed_view().await?;
    let former = find_rule(view.state(), id)?;
    if draft.method.as_ref().is_some_and(|method| *method != former.method) {
        return Err(HttpError::BadRequest(
            "Invalid Binding Rule: the AuthMethod field of an existing rule cannot be changed".into(),
        ));
    }
    let draft = RuleDraft { method: Some(former.method.clone()), ..draft };
    write(&call, former.modified, id, draft).await
}

/// `DELETE /v1/acl/binding-rule/<id>`
pub(crate) async fn delete(call: RequestContext) -> Result<Response, HttpError> {
    let id = id(&call)?;
    // An unknown ID may be a pasted secret, which must not reach the Raft log.
    if call.committed_view().await?.state().logins().rule(&id).is_some() {
        call.propose(Command::DeleteBindingRule { id }).await?;
    }
    call.respond_true()
}

async fn write(call: &RequestContext, expected: Revision, id: Uuid, draft: RuleDraft) -> Result<Response, HttpError> {
    let view = call.committed_view().await?;
    view.state().require(LOGINS)?;
    if let Some(name) = &draft.method {
        unix::ensure_built_in(call, view.state(), name).await?;
    }
    let view = call.committed_view().await?;
    let form = draft.form.clone();
    let rule = draft.into_rule(view.state(), id)?;
    let method = view.state().logins().method(&rule.method);
    let asks = [&rule.selector, &rule.name].iter().any(|text| text.contains(NAMESPACE));
    let every = method.filter(|method| method.kind == KUBERNETES && !asks).map(|_| ANY_NAMESPACE_WARNING.to_owned());
    let deleted = rule.namespace().filter(|name| view.state().is_namespace_deleted(name)).map(|name| {
        format!(
            "the namespace `{name}` is deleted: the binding rule currently grants nothing, but will apply to any \
             new namespace with the same name"
        )
    });
    let warnings: Vec<String> =
        every.into_iter().chain(deleted).chain(namespace_conflict_warning(&rule, view.state())).collect();
    let warning = (!warnings.is_empty()).then(|| warnings.join("; and "));
    let proposed = written_form::propose(call, expected, AclObject::BindingRule(rule).annotated(form)).await?;
    let applied = call.state_after(proposed.index).await.unwrap_or_else(|| call.api_state.context.replica.state());
    let written = applied.state.logins().rule(&id);
    let written = written.ok_or_else(|| {
        HttpError::OutcomeUnknown(
            "the binding rule was deleted concurrently, or this server has not applied the write yet".into(),
        )
    })?;
    Ok(call.json(&RuleEntry { warning, ..RuleEntry::from_rule(written, &applied.state) })?.into_response())
}

/// Returns a warning if another rule of the same auth method binds into a different namespace, because a login that
/// matches both rules fails.
fn namespace_conflict_warning(rule: &BindingRule, state: &State) -> Option<String> {
    let own = split(&rule.name).0;
    let mut others = state.logins().rules().filter(|other| other.method == rule.method && other.id != rule.id);
    let other = others.find(|other| split(&other.name).0 != own)?;
    let (theirs, name) = (split(&other.name).0, quoted(&other.name));
    Some(format!(
        "this binding rule grants access in the namespace `{own}`, but rule {} grants {name} in the namespace \
         `{theirs}`. A token belongs to a single namespace, so a login that matches both rules fails. Change the \
         Selectors so that no login matches both{}",
        other.id,
        if rule.method.as_str() == UNIX { ", using unix.user or unix.path" } else { "" }
    ))
}

fn id(call: &RequestContext) -> Result<Uuid, HttpError> {
    parse_uuid(call.text()).ok_or_else(|| not_uuid("binding rule's ID"))
}

fn find_rule(state: &State, id: Uuid) -> Result<&BindingRule, HttpError> {
    let rule = state.logins().rule(&id).map(|rule| &**rule);
    rule.ok_or_else(|| HttpError::NotFound(format!("{ACL_NOT_FOUND}: no binding rule has this ID")))
}

fn bad(text: impl std::fmt::Display) -> HttpError {
    HttpError::BadRequest(format!("Invalid Binding Rule: {text}"))
}

/// A binding rule as submitted by a client.
pub(crate) struct RuleDraft {
    id: Option<Uuid>,
    description: String,
    method: Option<Name>,
    selector: String,
    kind: BindKind,
    name: String,
    pub(crate) form: WrittenForm,
}

impl RuleDraft {
    pub(crate) fn read(body: &[u8]) -> Result<Self, HttpError> {
        let mut fields = Fields::from_body("the binding rule", body)?;
        let form = written_form::read(&fields);
        let id = fields.non_empty_text("ID")?;
        let method = fields.non_empty_text("AuthMethod")?;
        let (kind, name) = (fields.non_empty_text("BindType")?, fields.non_empty_text("BindName")?);
        let mut variables = Fields::from_value("BindVars", fields.value("BindVars"))?;
        let variable = variables.non_empty_text("Name")?;
        variables.finish()?;
        let (description, selector) = (fields.text("Description")?, fields.text("Selector")?);
        for name in ["Namespace", "Partition"] {
            fields.refuse_unless_empty(name)?;
        }
        fields.ignore(&["CreateIndex", "ModifyIndex", "Warning"]);
        fields.finish()?;
        let name = name.ok_or_else(|| bad("no BindName is set"))?;
        // The built-in policy templates are equivalent to the bind types `service` and `node`.
        let (kind, name) = match (kind.as_deref(), name.as_str(), variable) {
            (Some("templated-policy"), SERVICE_TEMPLATE, Some(name)) => (BindKind::Service, name),
            (Some("templated-policy"), NODE_TEMPLATE, Some(name)) => (BindKind::Node, name),
            (Some("templated-policy"), ..) => {
                let text = "the BindType `templated-policy` supports only the BindNames `builtin/service` and \
                     `builtin/node`, with Name set in BindVars";
                return Err(HttpError::NotImplemented(text.into()));
            }
            (kind, _, None) => {
                let kind = kind.unwrap_or_default();
                let known = KINDS.iter().find(|(name, _)| *name == kind);
                let text = || format!("unknown BindType {}; expected service, node, role or policy", quoted(kind));
                (known.ok_or_else(|| bad(text()))?.1, name)
            }
            (_, _, Some(_)) => return Err(bad("BindVars can be set only with the BindType `templated-policy`")),
        };
        Ok(Self {
            id: id.map(|id| parse_uuid(&id).ok_or_else(|| not_uuid("binding rule's ID"))).transpose()?,
            description: description.unwrap_or_default(),
            method: method.map(|name| Name::parse("auth method", &name).map_err(bad)).transpose()?,
            selector: selector.unwrap_or_default(),
            kind,
            name,
            form,
        })
    }

    /// Builds the rule, after checking that its auth method provides every variable that the rule uses.
    pub(crate) fn into_rule(self, state: &State, id: Uuid) -> Result<BindingRule, HttpError> {
        let name = self.method.ok_or_else(|| bad("no AuthMethod is set"))?;
        let method = state.logins().method(&name);
        let method =
            method.ok_or_else(|| bad(format!("cannot find auth method with name {}", quoted(name.as_str()))))?;
        let platform = Platform::for_method(method)?;
        platform.check_selector(&self.selector).map_err(bad)?;
        platform.check_name("BindName", &self.name).map_err(bad)?;
        Ok(BindingRule {
            id,
            description: self.description,
            method: name,
            selector: self.selector.trim().into(),
            kind: self.kind,
            name: self.name,
            created: Revision::default(),
            modified: Revision::default(),
        })
    }
}
