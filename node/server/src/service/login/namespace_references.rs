//! Finds the binding rules and auth methods that refer to a namespace. They refer to it by name, so they would also
//! apply to a namespace that is later created with the same name.

use carrack_authority::{
    State,
    access::login::{AuthMethod, KUBERNETES},
    text::redacted::Redacted,
};

use super::kubernetes;
use crate::service::ServiceError;

/// Maximum number of references that one message lists.
const LISTED_MAX: usize = 5;

/// Describes each binding rule and auth method of this datacenter that names `namespace` literally.
pub fn find(namespace: &str, state: &State) -> Result<Vec<String>, ServiceError> {
    let rules = state.access().logins().rules().filter(|rule| rule.namespace() == Some(namespace));
    let mut found: Vec<String> =
        rules.map(|rule| format!("binding rule {} (BindName `{}`)", rule.id, Redacted::new(&rule.name))).collect();
    for method in state.access().logins().methods() {
        if let Some(setting) = setting_that_names(namespace, method)? {
            found.push(format!("auth method `{}` ({setting})", method.name));
        }
    }
    Ok(found)
}

fn setting_that_names(namespace: &str, method: &AuthMethod) -> Result<Option<&'static str>, ServiceError> {
    if method.namespace_rules.iter().any(|rule| rule.namespace == namespace) {
        return Ok(Some("NamespaceRules"));
    }
    if method.kind != KUBERNETES {
        return Ok(None);
    }
    let is_named = kubernetes::stored_settings(method)?.namespace_overrides.values().any(|name| name == namespace);
    Ok(is_named.then_some("ConsulNamespaceOverrides"))
}

/// Returns a warning for a newly created namespace if existing login settings already refer to it.
pub fn creation_warning(namespace: &str, state: &State) -> Result<Option<String>, ServiceError> {
    Ok(summary(&find(namespace, state)?).map(|references| {
        format!(
            "these binding rules or auth methods existed before the namespace `{namespace}` was created, and now \
             grant access to it: {references}; if they were meant for an earlier namespace with the same name, \
             change or delete them"
        )
    }))
}

/// Returns one `status` problem for each deleted namespace that login settings still refer to.
pub fn problems(state: &State) -> Vec<String> {
    let problem = |namespace: &str| match find(namespace, state) {
        Ok(references) => summary(&references).map(|references| {
            format!(
                "the namespace `{namespace}` is deleted, but these binding rules or auth methods still refer to \
                 it and would apply to a new namespace with the same name: {references}; change or delete them"
            )
        }),
        Err(error) => Some(format!(
            "cannot check which binding rules or auth methods refer to the deleted namespace `{namespace}`: \
             {error}"
        )),
    };
    state.access().deleted_namespaces().filter_map(problem).collect()
}

fn summary(references: &[String]) -> Option<String> {
    let (listed, rest) = references.split_at(references.len().min(LISTED_MAX));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    (!listed.is_empty()).then(|| format!("{}{more}", listed.join(", ")))
}
