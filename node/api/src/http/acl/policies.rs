//! Handlers that create, read, update and delete ACL policies.

use carrack_authority::{
    Command, Rejection, WatchKey,
    access::acl::{
        Policy, PolicyId, annotations::AclObject, built_in::global_management, namespace::split,
        policy::GLOBAL_READ_ONLY,
    },
    id::Revision,
    spiffe::Name,
    text::{redacted::Redacted, stable_text::ACL_NOT_FOUND},
};
use carrack_client::acl::{PolicyEntry, PolicyRequest};
use carrack_http::{error::HttpError, request::permission::RequiredPermission, response::Reply};
use carrack_server::service::{
    acl::{
        entries::{policy_entry, policy_list_entry},
        links::{check_policy_name, policy_named},
        policies::PolicyDraft,
    },
    parse_id, random_uuid,
};

use crate::http::{
    acl::annotations,
    request::context::{RequestContext, StateView},
};

/// `GET /v1/acl/policies`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<PolicyEntry>> {
    let (view, index) = request.watched(WatchKey::Policies).await?;
    let acl = view.state().access().acl();
    let namespaces = request.listed_namespaces(&view);

    let entries: Vec<_> = match namespaces.single() {
        Some(namespace) => {
            let (mut ids, _) = acl.namespace_contents(namespace.as_str());
            ids.sort_unstable();
            ids.into_iter()
                .filter_map(|id| acl.policy(id))
                .map(|policy| policy_list_entry(policy, view.state()))
                .collect()
        }
        None => {
            let all = std::iter::once(global_management()).chain(acl.policies().map(|policy| &**policy));
            all.filter(|policy| namespaces.includes(policy.namespace()))
                .map(|policy| policy_list_entry(policy, view.state()))
                .collect()
        }
    };

    Ok(request.json(&entries)?.with_index(index).with_freshness(view.freshness).with_omissions(namespaces.omission()))
}

/// `GET /v1/acl/policy/<id>`
pub(crate) async fn read(request: RequestContext) -> Reply<PolicyEntry> {
    let id = id(&request)?;
    request
        .read(WatchKey::Policies, |view| find_policy(view, id, false).map(|policy| policy_entry(policy, view.state())))
        .await
}

/// `GET /v1/acl/policy/name/<name>`
pub(crate) async fn read_by_name(request: RequestContext) -> Reply<PolicyEntry> {
    read_named(&request, request.text()).await
}

/// `GET /v1/acl/policy/name/builtin/global-read-only`
pub(crate) async fn read_global_read_only(request: RequestContext) -> Reply<PolicyEntry> {
    read_named(&request, GLOBAL_READ_ONLY).await
}

async fn read_named(request: &RequestContext, name: &str) -> Reply<PolicyEntry> {
    let namespace = request.namespace()?;
    let read = |view: &StateView| {
        let policy = policy_named(name, view.state(), &namespace);
        policy
            .map(|policy| policy_entry(policy, view.state()))
            .ok_or_else(|| HttpError::NotFound(format!("{ACL_NOT_FOUND}: no policy has this name")))
    };
    request.read(WatchKey::Policies, read).await
}

/// `PUT /v1/acl/policy`
pub(crate) async fn create(request: RequestContext, body: PolicyRequest) -> Reply<PolicyEntry> {
    let draft = PolicyDraft::new(body, || Ok(request.namespace()?))?;
    if draft.id.is_some() {
        return Err(HttpError::BadRequest("Cannot specify the ID when creating a new policy".into()));
    }

    let view = request.committed_view().await?;
    view.caller.require(RequiredPermission::AclWrite(&draft.namespace), view.state())?;
    view.state().cluster().require_primary("a policy")?;
    check_policy_name(&draft.policy.name, None, view.state())?;

    let id = PolicyId(random_uuid(&request.api_state.context));
    put(&request, id, None, draft).await
}

/// `PUT /v1/acl/policy/<id>`
pub(crate) async fn update(request: RequestContext, body: PolicyRequest) -> Reply<PolicyEntry> {
    let id = id(&request)?;
    let view = request.committed_view().await?;
    let former = find_policy(&view, id, true);

    // Validate the body first, so that its errors do not depend on whether the policy exists.
    let namespace = former.as_ref().ok().and_then(|policy| Name::parse_namespace(policy.namespace()).ok());
    let draft = PolicyDraft::new(body, || Ok(namespace.map_or_else(|| request.namespace(), Ok)?))?;
    let former = former?;
    if draft.id.is_some_and(|other| other != id) {
        return Err(HttpError::BadRequest("Policy ID in URL and payload do not match".into()));
    }

    view.state().cluster().require_primary("a policy")?;
    check_policy_name(&draft.policy.name, Some(former), view.state())?;
    put(&request, id, Some(former), draft).await
}

/// `DELETE /v1/acl/policy/<id>`
pub(crate) async fn delete(request: RequestContext) -> Reply<bool> {
    let policy = id(&request)?;
    if policy == PolicyId::GLOBAL_MANAGEMENT {
        let text = "Delete operation not permitted on the builtin global-management policy";
        return Err(HttpError::BadRequest(text.into()));
    }

    let view = request.committed_view().await?;
    if view.state().access().acl().policy(policy).is_some() {
        find_policy(&view, policy, true)?;
    }

    request.propose(Command::DeletePolicy { policy }).await?;
    request.respond_true()
}

async fn put(
    request: &RequestContext,
    id: PolicyId,
    former: Option<&Policy>,
    draft: PolicyDraft,
) -> Reply<PolicyEntry> {
    let (created, expected) = former.map(|former| (former.created, former.modified)).unwrap_or_default();
    let policy = Policy { id, created, ..draft.policy };
    let warnings = draft.warnings;
    let object = AclObject::Policy(policy.clone()).annotated(draft.form);

    let is_name_taken = |rejection: &Rejection| match rejection {
        Rejection::AlreadyExists { .. } => true,
        // A new policy has a random id, so only its name can conflict with the built-in policy.
        Rejection::BuiltIn { .. } => expected == Revision::default(),
        _ => false,
    };
    let proposed = annotations::propose(request, expected, object).await.map_err(|error| match error {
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
        policy_entry(&Policy { created, modified, ..policy }, &request.api_state.context.replica.state().state);
    request.json(&PolicyEntry { warnings, ..policy })
}

fn id(request: &RequestContext) -> Result<PolicyId, HttpError> {
    Ok(PolicyId(parse_id("policy's ID", request.text())?))
}

/// Returns the policy if the caller may read ACLs in its namespace, or write them if `is_write` is set.
fn find_policy(view: &StateView, id: PolicyId, is_write: bool) -> Result<&Policy, HttpError> {
    let policy = view
        .state()
        .access()
        .policy(view.state().cluster(), id)
        .filter(|policy| view.is_acl_object_visible(policy.namespace(), is_write));
    policy.ok_or_else(|| HttpError::NotFound(format!("{ACL_NOT_FOUND}: no policy has this ID")))
}
