//! Consul-compatible handlers that create, read, update and delete binding rules.

use carrack_authority::{
    Command, State, WatchKey,
    access::{acl::annotations::AclObject, login::BindingRule},
    id::Revision,
    text::stable_text::ACL_NOT_FOUND,
};
use carrack_client::acl::{BindingRuleRequest, RuleEntry};
use carrack_http::{error::HttpError, response::Reply};
use carrack_server::service::{
    login::{
        binding_rules::{RuleDraft, rule_entry, rule_warning},
        unix,
    },
    parse_id, random_uuid,
};
use uuid::Uuid;

use crate::http::{
    acl::annotations,
    request::context::{RequestContext, StateView},
};

/// `GET /v1/acl/binding-rules`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<RuleEntry>> {
    let method = request.parameters.text("authmethod");
    let list = |view: &StateView| {
        let rules = view.state().access().logins().rules();
        let rules = rules.filter(|rule| method.is_none_or(|method| rule.method.as_str() == method));
        Ok(rules.map(|rule| rule_entry(rule, view.state())).collect::<Vec<_>>())
    };
    request.read(WatchKey::Policies, list).await
}

/// `GET /v1/acl/binding-rule/<id>`
pub(crate) async fn read(request: RequestContext) -> Reply<RuleEntry> {
    let id = id(&request)?;
    request.read(WatchKey::Policies, |view| Ok(rule_entry(find_rule(view.state(), id)?, view.state()))).await
}

/// `PUT /v1/acl/binding-rule`
pub(crate) async fn create(request: RequestContext, body: BindingRuleRequest) -> Reply<RuleEntry> {
    let draft = RuleDraft::new(body)?;
    if draft.id.is_some() {
        return Err(HttpError::BadRequest("Cannot specify the ID when creating a new binding rule".into()));
    }

    let id = random_uuid(&request.api_state.context);
    write(&request, Revision::default(), id, draft).await
}

/// `PUT /v1/acl/binding-rule/<id>`
pub(crate) async fn update(request: RequestContext, body: BindingRuleRequest) -> Reply<RuleEntry> {
    let id = id(&request)?;
    let mut draft = RuleDraft::new(body)?;
    if draft.id.is_some_and(|other| other != id) {
        return Err(HttpError::BadRequest("BindingRule ID in URL and payload do not match".into()));
    }

    let view = request.committed_view().await?;
    let former = find_rule(view.state(), id)?;
    if draft.method.as_ref().is_some_and(|method| *method != former.method) {
        return Err(HttpError::BadRequest(
            "Invalid Binding Rule: the AuthMethod field of an existing rule cannot be changed".into(),
        ));
    }

    draft.method = Some(former.method.clone());
    write(&request, former.modified, id, draft).await
}

/// `DELETE /v1/acl/binding-rule/<id>`
pub(crate) async fn delete(request: RequestContext) -> Reply<bool> {
    let id = id(&request)?;
    // An unknown ID may be a pasted secret, which must not reach the Raft log.
    if request.committed_view().await?.state().access().logins().rule(&id).is_some() {
        request.propose(Command::DeleteBindingRule { id }).await?;
    }
    request.respond_true()
}

async fn write(request: &RequestContext, expected: Revision, id: Uuid, draft: RuleDraft) -> Reply<RuleEntry> {
    let view = request.committed_view().await?;
    if let Some(name) = &draft.method {
        unix::ensure_built_in(request, view.state(), name).await?;
    }

    let view = request.committed_view().await?;
    let form = draft.form.clone();
    let rule = draft.into_rule(view.state(), id)?;
    let warning = rule_warning(&request.api_state.context.login, &rule, view.state()).await;
    let proposed = annotations::propose(request, expected, AclObject::BindingRule(rule).annotated(form)).await?;

    let applied =
        request.state_after(proposed.index).await.unwrap_or_else(|| request.api_state.context.replica.state());
    let written = applied.state.access().logins().rule(&id);
    let written = written.ok_or_else(|| {
        HttpError::OutcomeUnknown(
            "the binding rule was deleted concurrently, or this server has not applied the write yet".into(),
        )
    })?;
    request.json(&RuleEntry { warning, ..rule_entry(written, &applied.state) })
}

fn id(request: &RequestContext) -> Result<Uuid, HttpError> {
    Ok(parse_id("binding rule's ID", request.text())?)
}

fn find_rule(state: &State, id: Uuid) -> Result<&BindingRule, HttpError> {
    let rule = state.access().logins().rule(&id).map(|rule| &**rule);
    rule.ok_or_else(|| HttpError::NotFound(format!("{ACL_NOT_FOUND}: no binding rule has this ID")))
}
