//! Evaluates binding rules. A rule's selector determines which logins it applies to, and its bind name determines the
//! identity, role or policy that they receive.

use carrack_authority::{
    State,
    access::{
        acl::{
            NodeIdentity, PolicyId, RoleId, ServiceIdentity,
            namespace::{join, split},
            policy::{GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY},
        },
        login::{BindKind, BindingRule},
    },
    spiffe::{DEFAULT_NAMESPACE, Name, SpiffeError},
    text::redacted::Redacted,
};
use carrack_base::expression::ParseExpressionError;
use serde_json::Value;

use super::selector_cache::SelectorCache;

/// The reason why a binding rule cannot grant anything. Role and policy names are already redacted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    #[error("Selector is invalid: {error}")]
    Selector { error: ParseExpressionError },
    #[error("the binding rule's BindName cannot be expanded: {reason}")]
    BindName { reason: BindNameError },
    #[error(transparent)]
    InvalidName(#[from] SpiffeError),
    #[error("there is no namespace `{namespace}`; create it with `carrack namespace create {namespace}`")]
    UnknownNamespace { namespace: String },
    #[error("there is no role named `{name}`")]
    UnknownRole { name: String },
    #[error("there is no policy named `{name}`")]
    UnknownPolicy { name: String },
}

/// The reason why a bind name cannot be expanded. The fields are already redacted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum BindNameError {
    #[error("a variable starts with ${{ but has no closing brace")]
    UnclosedVariable,
    #[error("the login attribute `{variable}` is missing or empty")]
    MissingAttribute { variable: String },
    #[error(
        "the value `{value}` of the login attribute `{variable}` cannot be used, because a name must not contain `/`"
    )]
    SlashInValue { value: String, variable: String },
}

/// The identity, role or policy that one binding rule grants to a login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BindingGrant {
    Service(ServiceIdentity),
    Node(NodeIdentity),
    Role(RoleId, String),
    Policy(PolicyId, String),
}

impl BindingGrant {
    /// Returns the namespace that the login's ACL token must belong to.
    pub fn namespace(&self) -> &str {
        match self {
            Self::Service(identity) => identity.service.namespace(),
            Self::Node(_) => DEFAULT_NAMESPACE,
            Self::Role(_, name) | Self::Policy(_, name) => split(name).0,
        }
    }

    /// Returns whether the grant's name equals `role`, with or without its namespace. Vault-compatible logins select
    /// grants by role name.
    pub fn matches_role_name(&self, role: &str) -> bool {
        let name = match self {
            Self::Service(identity) => identity.service.as_str(),
            Self::Node(identity) => identity.node.as_str(),
            Self::Role(_, name) | Self::Policy(_, name) => name,
        };
        name == role || split(name).1 == role
    }

    /// Describes the grant for messages.
    pub fn describe(&self, state: &State) -> String {
        match self {
            // A bare name is ambiguous once there are other namespaces.
            Self::Service(ServiceIdentity { service, .. }) if state.access().namespaces().next().is_some() => {
                format!("the service {}/{}", service.namespace(), service.local())
            }
            Self::Service(identity) => format!("the service {}", identity.service),
            Self::Node(identity) => format!("the node {}", identity.node),
            Self::Role(_, name) => format!("the role {name}"),
            Self::Policy(_, name) => format!("the policy {name}"),
        }
    }
}

/// Applies a binding rule to the verified fields of a login. Returns `None` if the selector does not match. Fails with
/// a reason if the rule is invalid, or if it matches but cannot grant anything.
pub fn grant(
    rule: &BindingRule,
    fields: &Value,
    state: &State,
    selectors: &SelectorCache,
    [datacenter, namespace]: [&Name; 2],
) -> Result<Option<BindingGrant>, GrantError> {
    let is_match = selectors.matches(&rule.selector, fields, state);
    if !is_match.map_err(|error| GrantError::Selector { error })? {
        return Ok(None);
    }

    let name = expand_bind_name(&rule.name, fields).map_err(|reason| GrantError::BindName { reason })?;
    let identity = |what| Name::parse(what, &name);
    let qualified_name = match name.split_once('/') {
        Some((DEFAULT_NAMESPACE, local)) if !local.contains('/') => local.to_owned(),
        Some(_) => name.clone(),
        None => join(namespace, &name),
    };

    Ok(Some(match rule.kind {
        // The identity needs no datacenter list, because a token that is valid only in this datacenter can act as the
        // service only here.
        BindKind::Service => {
            let service = Name::parse_service("service", &qualified_name)?;
            let namespace = service.namespace();
            if !state.access().has_namespace(namespace) {
                return Err(GrantError::UnknownNamespace { namespace: namespace.to_owned() });
            }
            BindingGrant::Service(ServiceIdentity { service, datacenters: Vec::new() })
        }
        BindKind::Node => BindingGrant::Node(NodeIdentity { node: identity("node")?, datacenter: datacenter.clone() }),
        BindKind::Role => {
            let role = state.access().acl().role_by_name(&qualified_name).filter(|role| role.of_namespace.is_none());
            let role = role.ok_or_else(|| GrantError::UnknownRole { name: Redacted::new(&name).to_string() })?;
            BindingGrant::Role(role.id, qualified_name)
        }
        BindKind::Policy if qualified_name == GLOBAL_MANAGEMENT => {
            BindingGrant::Policy(PolicyId::GLOBAL_MANAGEMENT, qualified_name)
        }
        BindKind::Policy => {
            let built_in = || {
                state
                    .access()
                    .policy(state.cluster(), PolicyId::GLOBAL_READ_ONLY)
                    .filter(|_| rule.name == GLOBAL_READ_ONLY)
            };
            let policy = state.access().acl().policy_by_name(&qualified_name).map(|policy| &**policy).or_else(built_in);
            let policy = policy.ok_or_else(|| GrantError::UnknownPolicy { name: Redacted::new(&name).to_string() })?;
            BindingGrant::Policy(policy.id, policy.name.clone())
        }
    }))
}

/// Returns the names of the variables in a bind name, such as `value.service` for `${value.service}`.
pub fn variables(name: &str) -> Result<Vec<&str>, BindNameError> {
    let mut variables = Vec::new();
    let mut rest = name;

    while let Some((_, after)) = rest.split_once("${") {
        let (variable, after) = after.split_once('}').ok_or(BindNameError::UnclosedVariable)?;
        variables.push(variable.trim());
        rest = after;
    }

    Ok(variables)
}

/// Expands the variables in a bind name with the login's fields.
pub fn expand_bind_name(name: &str, fields: &Value) -> Result<String, BindNameError> {
    let mut expanded = String::new();
    let mut rest = name;

    while let Some((before, after)) = rest.split_once("${") {
        let (variable, after) = after.split_once('}').ok_or(BindNameError::UnclosedVariable)?;
        let value = variable.trim().split('.').try_fold(fields, |value, name| value.get(name));
        let value = value.and_then(Value::as_str).filter(|value| !value.is_empty());
        let value =
            value.ok_or_else(|| BindNameError::MissingAttribute { variable: Redacted::new(variable).to_string() })?;

        // Reject `/`, because otherwise a caller's name could select the namespace when the rule specifies none.
        if value.contains('/') {
            return Err(BindNameError::SlashInValue {
                value: Redacted::new(value).to_string(),
                variable: Redacted::new(variable).to_string(),
            });
        }

        expanded.push_str(before);
        expanded.push_str(value);
        rest = after;
    }

    expanded.push_str(rest);
    Ok(expanded)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bind_name_variables_expand_to_login_fields() {
        let fields = json!({ "value": { "ns": "shop", "sa": "web", "none": "" } });

        assert_eq!(expand_bind_name("${value.ns}-${ value.sa }", &fields), Ok("shop-web".into()));
        assert_eq!(expand_bind_name("web", &fields), Ok("web".into()));

        let slash = json!({ "value": { "sa": "team-b/web" } });
        assert!(expand_bind_name("${value.sa}", &slash).unwrap_err().to_string().contains("must not contain `/`"));
        assert_eq!(expand_bind_name("${value.ns}/${value.sa}", &fields), Ok("shop/web".into()));

        for bad in ["${value.none}", "${value.absent}", "${value", "x${}"] {
            assert!(expand_bind_name(bad, &fields).is_err(), "{bad}");
        }

        assert_eq!(variables("${value.ns}-${value.sa}"), Ok(vec!["value.ns", "value.sa"]));
    }
}
