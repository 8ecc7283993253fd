//! Chooses the namespace of a sign-in's token. Unlike a workload, a person may have grants in several namespaces.

use std::collections::BTreeSet;

use carrack_authority::spiffe::{DEFAULT_NAMESPACE, Name};
use carrack_client::oidc::NAMESPACE_CHOICES_MAX;

use crate::service::{ServiceError, login::dry_run::RuleEvaluation};

/// Removes the grants outside of the chosen namespace. Returns the namespaces that the person could choose.
pub(super) fn keep_one_namespace(
    evaluated: &mut Vec<RuleEvaluation>,
    requested: Option<&Name>,
) -> Result<Vec<String>, ServiceError> {
    let grants = evaluated.iter().filter_map(|rule| rule.granted.as_ref());
    let granted: BTreeSet<_> = grants.map(|grant| grant.namespace().to_owned()).collect();
    if granted.is_empty() {
        // Creating the token fails, and explains why no rule grants anything.
        return Ok(Vec::new());
    }

    let chosen = choose(&granted, requested.map(Name::as_str))?;
    evaluated.retain(|rule| rule.granted.as_ref().is_some_and(|grant| grant.namespace() == chosen));

    let others = granted.iter().filter(|namespace| *namespace != chosen).take(NAMESPACE_CHOICES_MAX - 1);
    let mut choices: Vec<_> = others.cloned().chain([chosen.to_owned()]).collect();
    choices.sort();
    Ok(choices)
}

fn choose<'a>(granted: &'a BTreeSet<String>, requested: Option<&str>) -> Result<&'a str, ServiceError> {
    let chosen = match requested {
        Some(requested) => granted.get(requested),
        None if granted.len() == 1 => granted.first(),
        None => granted.get(DEFAULT_NAMESPACE),
    };
    if let Some(chosen) = chosen {
        return Ok(chosen);
    }

    let cause = match requested {
        Some(requested) => format!("the binding rules grant you nothing in the namespace `{requested}`"),
        None => {
            format!("the binding rules grant you access to {} namespaces, but a token belongs to one", granted.len())
        }
    };
    let choices: Vec<_> = granted.iter().take(NAMESPACE_CHOICES_MAX).cloned().collect();
    let message = format!("{cause}; sign in again with one of these namespaces: {}", choices.join(", "));
    Err(ServiceError::NamespaceChoice { message, choices })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_decides_then_the_only_namespace_then_default() {
        for (granted, requested, expected) in [
            ("default shop", Some("shop"), Some("shop")),
            ("shop", None, Some("shop")),
            ("bank default", None, Some("default")),
            ("bank shop", None, None),
            ("shop", Some("default"), None),
        ] {
            let granted = granted.split(' ').map(String::from).collect();
            assert_eq!(choose(&granted, requested).ok(), expected, "{granted:?}, {requested:?}");
        }
    }
}
