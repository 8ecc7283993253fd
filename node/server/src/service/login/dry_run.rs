//! Evaluates binding rules for a login, and explains why a rule grants nothing.

use std::fmt::Write as _;

use carrack_authority::{
    State,
    access::login::{AuthMethod, BindingRule, OIDC},
    spiffe::Name,
    text::redacted::Redacted,
};
use carrack_base::{
    expression::{Comparison, Selector},
    log,
    terminal_text::shell_quote,
};
use carrack_client::acl::{BindingTest, BindingTestRequest, RuleResultEntry};
use carrack_integrations::auth::{
    binding_rules::{BindingGrant, grant},
    selector_cache::SelectorCache,
};
use serde_json::{Map, Value};
use uuid::Uuid;

use super::{
    bearer_token, find_method,
    oidc::email::{self, UNVERIFIED_EMAIL},
    parse_method_name,
    verifier::{Platform, VerifiedIdentity},
};
use crate::{
    context::ServerContext,
    service::{ServiceError, Session},
};

/// The prefix of attributes that hold a list of values.
const LIST_PREFIX: &str = "list.";
const NO_MATCH: &str = "the rule's selector does not match this login";

/// The result of evaluating one binding rule for a login.
pub struct RuleEvaluation {
    rule: Uuid,
    pub granted: Option<BindingGrant>,
    why_not: Option<String>,
}

impl RuleEvaluation {
    /// Returns the error if the login's namespace could not be determined, in which case no rule was evaluated.
    pub fn namespace_error(&self) -> Option<&str> {
        self.why_not.as_deref().filter(|_| self.rule.is_nil())
    }
}

pub fn evaluate_rules(
    server: &ServerContext,
    state: &State,
    method: &AuthMethod,
    fields: &Value,
) -> Vec<RuleEvaluation> {
    evaluate_rules_in(state, &server.identity.datacenter, &server.login.selectors, method, fields)
}

pub(super) fn evaluate_rules_in(
    state: &State,
    datacenter: &Name,
    selectors: &SelectorCache,
    method: &AuthMethod,
    fields: &Value,
) -> Vec<RuleEvaluation> {
    let platform = Platform::for_method(method);
    let found = platform.and_then(|platform| Ok((platform.namespace(method, fields, state, selectors)?, platform)));
    let (namespace, platform) = match found {
        Ok(found) => found,
        Err(error) => {
            return vec![RuleEvaluation { rule: Uuid::nil(), granted: None, why_not: Some(error.to_string()) }];
        }
    };

    let is_known =
        |names: &Selector, test: &Comparison| platform.provides(names, test) && !email::is_dropped(fields, names, test);

    // A claim mapping may have been removed since the rule was written. `value.team != "x"` would then match everyone.
    let has_lost_variable = |rule: &BindingRule| {
        let selector =
            Some(&rule.selector).filter(|text| !text.is_empty()).and_then(|text| selectors.get(text, state).ok());
        selector.is_some_and(|selector| selector.matches_known(fields, &is_known) != Some(true))
    };

    let rules = state.access().logins().rules_for_method(&method.name);
    let evaluated = rules.map(|rule| match grant(rule, fields, state, selectors, [datacenter, &namespace]) {
        Ok(_) if email::is_undecidable(&rule.selector, fields, state, selectors) => {
            RuleEvaluation { rule: rule.id, granted: None, why_not: Some(UNVERIFIED_EMAIL.into()) }
        }
        Ok(Some(_)) if has_lost_variable(rule) => {
            let reason = "its selector uses a variable that the auth method no longer provides".into();
            RuleEvaluation { rule: rule.id, granted: None, why_not: Some(reason) }
        }
        Ok(Some(granted)) => RuleEvaluation { rule: rule.id, granted: Some(granted), why_not: None },
        Ok(None) => RuleEvaluation { rule: rule.id, granted: None, why_not: Some(NO_MATCH.into()) },
        Err(error) => {
            let reason = error.to_string();
            log::warn!(rule = %rule.id, why = reason, "cannot evaluate a binding rule for a login, so the rule grants \
                    nothing");
            RuleEvaluation { rule: rule.id, granted: None, why_not: Some(reason) }
        }
    });
    evaluated.collect()
}

/// Builds the error for a login that no binding rule grants anything to. The error names the verified identity and a
/// command that explains the result.
pub(super) fn no_grant_error(
    method: &AuthMethod,
    proof: &VerifiedIdentity,
    evaluated: &[RuleEvaluation],
) -> ServiceError {
    let attributes: Vec<String> = attributes(&proof.fields).iter().map(|attribute| shell_quote(attribute)).collect();
    let subject = match &proof.account {
        Some(account) => format!("{account}, which authenticated successfully"),
        None if method.kind == OIDC => format!("the account {}", proof.subject),
        None if attributes.is_empty() => "this login, which has no attributes that a rule could match".into(),
        None => format!("this login with the attributes {}", attributes.join(" ")),
    };

    let mut command = format!("carrack acl binding-rule test --method {}", method.name);
    if !attributes.is_empty() {
        command.push_str(" --attributes");
    }
    for attribute in &attributes {
        // Writing to a string cannot fail.
        let _ = write!(command, " {attribute}");
    }

    let note = proof.note.as_ref().map(|note| format!("; {note}")).unwrap_or_default();
    let failure =
        evaluated.iter().find_map(|evaluated| evaluated.why_not.as_deref().filter(|reason| *reason != NO_MATCH));
    let failure =
        failure.map(|reason| format!("; one binding rule could not be applied because {reason}")).unwrap_or_default();

    // A person who is refused has no token with which to run the command.
    let advice = if method.kind == OIDC { "ask an administrator for access; they can run" } else { "run" };
    let text = format!(
        "no binding rule of the auth method `{}` grants anything to {subject}: {advice} `{command}` to see \
         why{failure}{note}",
        method.name
    );
    ServiceError::NoBindingRule(text)
}

/// Formats the verified attributes as arguments for `--attributes`.
fn attributes(fields: &Value) -> Vec<String> {
    let mut arguments = Vec::new();
    for (group, values) in fields.as_object().into_iter().flatten() {
        for (name, value) in values.as_object().into_iter().flatten() {
            let texts = value.as_array().map_or_else(|| vec![value], |list| list.iter().collect());
            let texts = texts.into_iter().filter_map(Value::as_str).filter(|text| !text.is_empty());
            arguments.extend(texts.map(|text| format!("{group}.{name}={text}")));
        }
    }
    arguments
}

/// Reports what each binding rule would grant a login, or why it would grant nothing. No token is created. The request
/// can supply attributes directly instead of a bearer token.
pub async fn test(session: &dyn Session, request: BindingTestRequest) -> Result<BindingTest, ServiceError> {
    let name = parse_method_name(request.auth_method.as_deref())?;
    let view = session.committed_view().await?;
    let method = find_method(view.state(), &name)?;
    let platform = Platform::for_method(method)?;

    let proof = match request.attributes {
        None => platform.verify(session.server(), method, bearer_token(request.bearer_token.as_ref())?).await?,
        Some(_) if request.bearer_token.is_some() => {
            return Err(ServiceError::Invalid(
                "the binding rule test request has both BearerToken and Attributes; supply only one of them".into(),
            ));
        }
        Some(attributes) => {
            let fields = fields_from_attributes(&platform, attributes)?;
            VerifiedIdentity { fields, subject: String::new(), account: None, note: None, person: None }
        }
    };

    let rules = evaluate_rules(session.server(), view.state(), method, &proof.fields).into_iter().map(|evaluated| {
        RuleResultEntry {
            id: evaluated.rule.to_string(),
            grant: evaluated.granted.as_ref().map(|granted| granted.describe(view.state())),
            why_not: evaluated.why_not,
        }
    });
    let rules = rules.collect();
    Ok(BindingTest { attributes: proof.fields, rules, note: proof.note })
}

/// Converts client-supplied attributes to the fields that a verified login would have.
fn fields_from_attributes(platform: &Platform, attributes: Map<String, Value>) -> Result<Value, ServiceError> {
    let known = platform.variables();
    let mut fields = Map::new();
    for (attribute, value) in attributes {
        let parts = attribute.split_once('.').filter(|_| known.contains(&attribute));
        let (group, name) = parts.ok_or_else(|| {
            let known = if known.is_empty() { "nothing".into() } else { known.join(", ") };
            let text =
                format!("unknown attribute {}; {}: {known}", Redacted::new(&attribute), platform.variables_intro());
            ServiceError::Invalid(text)
        })?;

        let is_list = attribute.starts_with(LIST_PREFIX);
        let has_valid_type = match &value {
            Value::String(_) => !is_list,
            Value::Array(texts) => is_list && texts.iter().all(Value::is_string),
            _ => false,
        };
        if !has_valid_type {
            let form = if is_list { "a list of strings" } else { "a string" };
            return Err(ServiceError::Invalid(format!("the attribute {attribute} must be {form}")));
        }

        let group = fields.entry(group).or_insert_with(|| Value::Object(Map::new()));
        group[name] = value;
    }
    Ok(Value::Object(fields))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn verified_attributes_are_formatted_as_shell_arguments() {
        let fields =
            json!({ "value": { "account": "web", "team": "a b'c", "none": "" }, "list": { "groups": ["x", "y"] } });
        let words: Vec<String> = attributes(&fields).iter().map(|attribute| shell_quote(attribute)).collect();
        assert_eq!(words, ["list.groups=x", "list.groups=y", "value.account=web", r"'value.team=a b'\''c'"]);
    }
}
