//! Handlers that create, read, update and delete ACL policies. Rules are parsed once here, and the log carries the
//! parsed form.

use axum::response::Response;
use carrack_authority::{
    Command, Rejection, WatchKey,
    acl::{
        Policy, PolicyId,
        annotations::{AclObject, WrittenForm},
        built_in::global_management,
        namespace::{join, split},
        parse_namespaced_rules,
        policy::GLOBAL_READ_ONLY,
    },
    id::Revision,
    redacted::Redacted,
    spiffe::Name,
    stable_text::ACL_NOT_FOUND,
};
use carrack_base::json_fields::Fields;
use serde::Serialize;

use super::{
    json::PolicyEntry,
    links,
    links::{check_policy_name, parse_datacenters, policy_named},
    written_form,
};
use crate::http::{
    error::HttpError,
    request::{
        authorization::RequiredPermission,
        context::{RequestContext, StateView},
        parameters::parse_uuid,
        uuids::{not_uuid, random_uuid},
    },
};

/// `GET /v1/acl/policies`
pub(crate) async fn list(call: RequestContext) -> Result<Response, HttpError> {
    let (view, index) = call.watched(WatchKey::Policies).await?;
    let (acl, namespaces) = (view.state().acl(), call.listed_namespaces(&view));
    let entries: Vec<_> = match namespaces.single() {
        Some(namespace) => {
            let (mut ids, _) = acl.namespace_contents(namespace.as_str());
            ids.sort_unstable();
            ids.into_iter()
                .filter_map(|id| acl.policy(id))
                .map(|policy| PolicyEntry::for_list(policy, view.state()))
                .collect()
        }
        None => {
            let all = std::iter::once(global_management()).chain(acl.policies().map(|policy| &**policy));
            all.filter(|policy| namespaces.includes(policy.namespace()))
                .map(|policy| PolicyEntry::for_list(policy, view.state()))
                .collect()
        }
    };
    Ok(call
        .json(&entries)?
        .with_index(index)
        .with_freshness(view.freshness)
        .with_filtered(namespaces.is_filtered())
        .into_response())
}

/// `GET /v1/acl/policy/<id>`
pub(crate) async fn read(call: RequestContext) -> Result<Response, HttpError> {
    let id = id(&call)?;
    call.read(WatchKey::Policies, |view| {
        find_policy(view, id, false).map(|policy| PolicyEntry::new(policy, view.state()))
    })
    .await
}

/// `GET /v1/acl/policy/name/<name>`
pub(crate) async fn read_by_name(call: RequestContext) -> Result<Response, HttpError> {
    read_named(&call, call.text()).await
}

/// `GET /v1/acl/policy/name/builtin/global-read-only`
pub(crate) async fn read_global_read_only(call: RequestContext) -> Result<Response, HttpError> {
    read_named(&call, GLOBAL_READ_ONLY).await
}

async fn read_named(call: &RequestContext, name: &str) -> Result<Response, HttpError> {
    let namespace = call.namespace()?;
    let read = |view: &StateView| {
        let policy = policy_named(name, view.state(), &namespace);
        policy
            .map(|policy| PolicyEntry::new(policy, view.state()))
            .ok_or_else(|| HttpError::NotFound(format!("{ACL_NOT_FOUND}: no policy has this name")))
    };
    call.read(WatchKey::Policies, read).await
}

/// `PUT /v1/acl/policy`
pub(crate) async fn create(call: RequestContext) -> Result<Response, HttpError> {
    let draft = PolicyDraft::read(&call.body, || call.namespace())?;
    if draft.id.is_some() {
        return Err(HttpError::BadRequest("Cannot specify the ID when creating a new policy".into()));
    }
    let view = call.committed_view().await?;
    view.caller.require(RequiredPermission::AclWrite(&draft.namespace), view.state())?;
    view.state().require_primary("a policy")?;
    check_policy_name(&draft.policy.name, None, view.state())?;
    let id = PolicyId(random_uuid(&call));
    put(&call, id, None, draft).await
}

/// `PUT /v1/acl/policy/<id>`
pub(crate) async fn update(call: RequestContext) -> Result<Response, HttpError> {
    let id = id(&call)?;
    let view = call.committed_view().await?;
    let former = find_policy(&view, id, true);
    // Validate the body first, so that its errors do not depend on whether the policy exists.
    let namespace = former.as_ref().ok().and_then(|policy| Name::parse_namespace(policy.namespace()).ok());
    let draft = PolicyDraft::read(&call.body, || namespace.map_or_else(|| call.namespace(), Ok))?;
    let former = former?;
    if draft.id.is_some_and(|other| other != id) {
        return Err(HttpError::BadRequest("Policy ID in URL and payload do not match".into()));
    }
    view.state().require_primary("a policy")?;
    check_policy_name(&draft.policy.name, Some(former), view.state())?;
    put(&call, id, Some(former), draft).await
}

/// `DELETE /v1/acl/policy/<id>`
pub(crate) async fn delete(call: RequestContext) -> Result<Response, HttpError> {
    let policy = id(&call)?;
    if policy == PolicyId::GLOBAL_MANAGEMENT {
        let text = "Delete operation not permitted on the builtin global-management policy";
        return Err(HttpError::BadRequest(text.into()));
    }
    let view = call.committed_view().await?;
    if view.state().acl().policy(policy).is_some() {
        find_policy(&view, policy, true)?;
    }
    call.propose(Command::DeletePolicy { policy }).await?;
    call.respond_true()
}

async fn put(
    call: &RequestContext,
    id: PolicyId,
    former: Option<&Policy>,
    draft: PolicyDraft,
) -> Result<Response, HttpError> {
    let (created, expected) = former.map(|former| (former.created, former.modified)).unwrap_or_default();
    let (policy, warnings) = (Policy { id, created, ..draft.policy }, draft.warnings);
    let object = AclObject::Policy(policy.clone()).annotated(draft.form);
    let is_name_taken = |rejection: &Rejection| match rejection {
        Rejection::AlreadyExists { .. } => true,
        // A new policy has a random id, so only its name can conflict with the built-in policy.
        Rejection::BuiltIn { .. } => expected == Revision::default(),
        _ => false,
    };
    let proposed = written_form::propose(call, expected, object).await.map_err(|error| match error {
        HttpError::Rejected(rejection) if is_name_taken(&rejection) => {
            let name = Redacted::new(split(&policy.name).1);
            let text = format!("Invalid Policy: A Policy with Name \"{name}\" already exists");
            HttpError::BadRequest(text)
        }
        error => error,
    })?;
    let modified = Revision(proposed.index);
    let created = if expected == Revision::default() { modified } else { policy.created };
    let policy =
        PolicyEntry::new(&Policy { created, modified, ..policy }, &call.api_state.context.replica.state().state);
    Ok(call.json(&PolicyWriteResponse { policy, warnings })?.into_response())
}

/// The response to a policy write.
#[derive(Serialize)]
struct PolicyWriteResponse {
    #[serde(flatten)]
    policy: PolicyEntry,
    #[serde(rename = "Warnings", skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

fn id(call: &RequestContext) -> Result<PolicyId, HttpError> {
    parse_uuid(call.text()).map(PolicyId).ok_or_else(|| not_uuid("policy's ID"))
}

/// Returns the policy if the caller may read ACLs in its namespace, or write them if `is_written` is set.
fn find_policy(view: &StateView, id: PolicyId, is_written: bool) -> Result<&Policy, HttpError> {
    let policy = view.state().policy(id).filter(|policy| view.is_acl_object_visible(policy.namespace(), is_written));
    policy.ok_or_else(|| HttpError::NotFound(format!("{ACL_NOT_FOUND}: no policy has this ID")))
}

/// A policy as parsed from a request body.
#[derive(Debug)]
pub(crate) struct PolicyDraft {
    id: Option<PolicyId>,
    namespace: Name,
    pub(crate) policy: Policy,
    pub(crate) form: WrittenForm,
    /// Warnings about rules that have no effect.
    pub(crate) warnings: Vec<String>,
}

impl PolicyDraft {
    /// Parses a request body. The policy belongs to `namespace` unless the body names a namespace.
    pub(crate) fn read(body: &[u8], namespace: impl FnOnce() -> Result<Name, HttpError>) -> Result<Self, HttpError> {
        let mut fields = Fields::from_body("the policy", body)?;
        let form = written_form::read(&fields);
        let namespace = links::namespace(&mut fields)?.map_or_else(namespace, Ok)?;
        let id = fields.non_empty_text("ID")?;
        let id = id.map(|id| parse_uuid(&id).map(PolicyId).ok_or_else(|| not_uuid("policy's ID"))).transpose()?;
        let name = fields.text("Name")?.unwrap_or_default();
        let description = fields.text("Description")?.unwrap_or_default();
        let source = fields.text("Rules")?.unwrap_or_default();
        let datacenters = parse_datacenters(&fields.texts("Datacenters")?)?;
        fields.refuse_unless_empty("Partition")?;
        fields.ignore(&["Hash", "CreateIndex", "ModifyIndex"]);
        fields.finish()?;
        check_name("Policy", &name)?;
        let read = parse_namespaced_rules(&namespace, &source);
        let read = read.map_err(|error| HttpError::BadRequest(format!("Invalid Policy: {error}")))?;
        let (rules, warnings) = (read.rules, read.ignored);
        let (created, modified) = (Revision::default(), Revision::default());
        let (new, name) = (PolicyId(uuid::Uuid::nil()), join(&namespace, &name));
        let policy = Policy { id: new, name, description, source, rules: rules.into(), datacenters, created, modified };
        Ok(Self { id, namespace, policy, form, warnings })
    }
}

/// Checks a policy or role name against Consul's naming rules.
pub(crate) fn check_name(kind: &str, name: &str) -> Result<(), HttpError> {
    if name.is_empty() {
        return Err(HttpError::BadRequest(format!("Invalid {kind}: no Name is set")));
    }
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || matches!(character, '-' | '_');
    if name.len() <= 128 && name.chars().all(is_allowed) {
        return Ok(());
    }
    let text = format!(
        "Invalid {kind}: invalid {kind} name. Only alphanumeric characters, '-' and '_' are allowed, at most 128 \
         characters"
    );
    Err(HttpError::BadRequest(text))
}
