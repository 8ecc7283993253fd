//! Validates requests for binding rules, and renders stored rules.

use carrack_authority::{
    State,
    access::{
        acl::{
            annotations::{AclObjectId, WrittenForm},
            namespace::split,
        },
        login::{BindKind, BindingRule, KUBERNETES, OIDC},
    },
    id::Revision,
    spiffe::{DEFAULT_NAMESPACE, Name},
};
use carrack_client::acl::{BindingRuleRequest, NODE_TEMPLATE, RuleEntry, SERVICE_TEMPLATE, TemplateVariables};
use uuid::Uuid;

use super::{LoginContext, oidc::email, quoted, unix::UNIX, verifier::Platform};
use crate::service::{
    ServiceError,
    acl::{
        links::non_empty,
        written_form::{self, tenancy_fields},
    },
    parse_id, pattern_warnings,
};

/// Returns a warning about effects of a rule that its author may not intend.
pub async fn rule_warning(login: &LoginContext, rule: &BindingRule, state: &State) -> Option<String> {
    let is_kubernetes = state.access().logins().method(&rule.method).is_some_and(|method| method.kind == KUBERNETES);
    let uses_namespace = [&rule.selector, &rule.name].iter().any(|text| text.contains(NAMESPACE));
    let any_namespace = (is_kubernetes && !uses_namespace).then(|| ANY_NAMESPACE_WARNING.to_owned());
    let deleted = rule.namespace().filter(|name| state.access().is_namespace_deleted(name)).map(|name| {
        format!(
            "the namespace `{name}` is deleted: the binding rule currently grants nothing, but will apply to any \
             new namespace with the same name"
        )
    });

    let is_unix = state.access().logins().method(&rule.method).is_some_and(|method| method.kind == UNIX);
    let any_program = (is_unix && rule.selector.is_empty()).then(|| ANY_PROGRAM_WARNING.to_owned());

    let is_oidc = state.access().logins().method(&rule.method).is_some_and(|method| method.kind == OIDC);
    let any_account = (is_oidc && rule.selector.is_empty()).then(|| ANY_ACCOUNT_WARNING.to_owned());
    // A person with grants in several namespaces chooses one.
    let conflict = namespace_conflict_warning(rule, state).filter(|_| !is_oidc);

    let mut warnings = pattern_warnings::for_binding_rule(rule);
    warnings.extend([any_namespace, any_program, any_account, deleted, conflict].into_iter().flatten());
    warnings.extend(email::rule_warning(login, state, rule).await);
    (!warnings.is_empty()).then(|| warnings.join("; and "))
}

/// The supported `BindType` values.
const KINDS: [(&str, BindKind); 4] =
    [("service", BindKind::Service), ("node", BindKind::Node), ("role", BindKind::Role), ("policy", BindKind::Policy)];

const NAMESPACE: &str = "serviceaccount.namespace";

/// The warning for a Kubernetes binding rule that ignores the service account's namespace. Anyone who can create a
/// Kubernetes namespace could then log in as any service. Consul does not warn about this.
const ANY_NAMESPACE_WARNING: &str = "the binding rule matches service accounts in every Kubernetes namespace: anyone \
    who can create a service account in any namespace can obtain the rule's permissions, unless the rule's Selector \
    checks serviceaccount.namespace";

const ANY_PROGRAM_WARNING: &str = "the binding rule has no Selector, so it matches every program that can connect to \
    the socket of any agent that uses this auth method; restrict it with a Selector such as \
    `unix.user == www-data and node.name == web-1`";

const ANY_ACCOUNT_WARNING: &str = "the binding rule has no Selector, so it admits every account that can sign in at \
    the provider; restrict it with a Selector such as `operators in list.groups`";

pub fn rule_entry(rule: &BindingRule, state: &State) -> RuleEntry {
    let form = written_form::stored(state, &AclObjectId::BindingRule(rule.id));
    let template = match rule.kind {
        BindKind::Service if form.binds_template => Some(SERVICE_TEMPLATE),
        BindKind::Node if form.binds_template => Some(NODE_TEMPLATE),
        _ => None,
    };
    let kind = KINDS.iter().find(|(_, kind)| *kind == rule.kind);

    RuleEntry {
        id: rule.id.to_string(),
        description: rule.description.clone(),
        auth_method: rule.method.to_string(),
        selector: rule.selector.clone(),
        bind_type: template.map(|_| "templated-policy").or(kind.map(|(name, _)| *name)).unwrap_or_default().into(),
        bind_name: template.unwrap_or(&rule.name).into(),
        bind_vars: template.map(|_| TemplateVariables { name: rule.name.clone() }),
        tenancy: tenancy_fields(DEFAULT_NAMESPACE, &form),
        create_index: rule.created.0,
        modify_index: rule.modified.0,
        warning: None,
    }
}

/// Returns a warning if another rule of the same auth method binds into a different namespace, because a login that
/// matches both rules fails.
fn namespace_conflict_warning(rule: &BindingRule, state: &State) -> Option<String> {
    let own = split(&rule.name).0;
    let mut others = state.access().logins().rules().filter(|other| other.method == rule.method && other.id != rule.id);
    let other = others.find(|other| split(&other.name).0 != own)?;

    let theirs = split(&other.name).0;
    let name = quoted(&other.name);
    Some(format!(
        "this binding rule grants access in the namespace `{own}`, but rule {} grants {name} in the namespace \
         `{theirs}`. A token belongs to a single namespace, so a login that matches both rules fails. Change the \
         Selectors so that no login matches both{}",
        other.id,
        if rule.method.as_str() == UNIX { ", using unix.user or unix.path" } else { "" }
    ))
}

fn invalid_rule(text: impl std::fmt::Display) -> ServiceError {
    ServiceError::Invalid(format!("Invalid Binding Rule: {text}"))
}

/// A binding rule as submitted by a client.
pub struct RuleDraft {
    pub id: Option<Uuid>,
    description: String,
    pub method: Option<Name>,
    selector: String,
    kind: BindKind,
    name: String,
    pub form: WrittenForm,
}

impl RuleDraft {
    pub fn new(request: BindingRuleRequest) -> Result<Self, ServiceError> {
        let BindingRuleRequest {
            id, auth_method: method, bind_type: kind, bind_name: name, description, selector, ..
        } = request;
        let form = written_form::new(written_form::names_default("Namespace", request.namespace)?, request.partition)?;
        let form = WrittenForm { binds_template: kind == "templated-policy", ..form };
        let name = name.ok_or_else(|| invalid_rule("no BindName is set"))?;

        // The built-in policy templates are equivalent to the bind types `service` and `node`.
        let (kind, name) = match (kind.as_str(), name.as_str(), non_empty(request.bind_vars.name)) {
            ("templated-policy", SERVICE_TEMPLATE, Some(name)) => (BindKind::Service, name),
            ("templated-policy", NODE_TEMPLATE, Some(name)) => (BindKind::Node, name),
            ("templated-policy", ..) => {
                let text = "the BindType `templated-policy` supports only the BindNames `builtin/service` and \
                     `builtin/node`, with Name set in BindVars";
                return Err(ServiceError::Unsupported(text.into()));
            }
            (kind, _, None) => {
                let known = KINDS.iter().find(|(name, _)| *name == kind);
                let text = || format!("unknown BindType {}; expected service, node, role or policy", quoted(kind));
                (known.ok_or_else(|| invalid_rule(text()))?.1, name)
            }
            (_, _, Some(_)) => {
                return Err(invalid_rule("BindVars can be set only with the BindType `templated-policy`"));
            }
        };

        Ok(Self {
            id: id.map(|id| parse_id("binding rule's ID", &id)).transpose()?,
            description,
            method: method.map(|name| Name::parse("auth method", &name).map_err(invalid_rule)).transpose()?,
            selector,
            kind,
            name,
            form,
        })
    }

    /// Builds the rule, after checking that its auth method provides every variable that the rule uses.
    pub fn into_rule(self, state: &State, id: Uuid) -> Result<BindingRule, ServiceError> {
        let name = self.method.ok_or_else(|| invalid_rule("no AuthMethod is set"))?;
        let method = state.access().logins().method(&name);
        let method = method
            .ok_or_else(|| invalid_rule(format!("cannot find auth method with name {}", quoted(name.as_str()))))?;

        let platform = Platform::for_method(method)?;
        platform.check_selector(&self.selector)?;
        platform.check_name("BindName", &self.name)?;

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
