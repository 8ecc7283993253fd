//! Finds patterns in auth methods and binding rules.

use carrack_authority::{
    access::login::{AuthMethod, BindingRule, KUBERNETES, OIDC, UNIX},
    text::{
        pattern_hints::{limit_warnings, looks_like_pattern},
        redacted::Redacted,
    },
};
use carrack_integrations::auth::{jwt::JwtMethod, kubernetes::settings::Settings, oidc};

use super::expressions::for_selector;
use crate::service::login::auth_methods::read_config;

/// Returns the warnings about a binding rule's selector and bind name.
pub fn for_binding_rule(rule: &BindingRule) -> Vec<String> {
    limit_warnings(for_selector(&rule.selector).into_iter().chain(check_bound_name("BindName", &rule.name)))
}

/// Returns the warnings about a valid auth method's settings and namespace rules.
pub fn for_auth_method(method: &AuthMethod) -> Vec<String> {
    let settings_warnings = match method.kind.as_str() {
        UNIX => None,
        KUBERNETES => Settings::from_stored(&method.config).ok().as_ref().map(check_kubernetes),
        OIDC => oidc::Settings::from_stored(&method.config).ok().as_ref().map(check_oidc),
        _ => read_config(method).ok().and_then(|config| JwtMethod::read(config).ok()).as_ref().map(check_jwt),
    };

    let rule_warnings = method.namespace_rules.iter().enumerate().flat_map(|(index, rule)| {
        let warnings =
            for_selector(&rule.selector).into_iter().chain(check_bound_name("BindNamespace", &rule.namespace));
        warnings.map(move |warning| format!("namespace rule {}: {warning}", index + 1))
    });

    limit_warnings(settings_warnings.into_iter().flatten().chain(rule_warnings))
}

fn check_jwt(settings: &JwtMethod) -> Vec<String> {
    let mut warnings = check_audiences(settings.bound_audiences());

    if let Some(issuer) = settings.bound_issuer().filter(|issuer| is_pattern_or_list(issuer)) {
        warnings.push(describe(
            "BoundIssuer",
            issuer,
            "write the complete issuer, with one auth method for each issuer",
        ));
    }

    for claim in settings.mapped_claims().filter(|claim| looks_like_pattern(claim)) {
        warnings.push(describe(
            "the mapped claim",
            claim,
            "map each claim by its name, and a list with ListClaimMappings",
        ));
    }

    warnings
}

fn check_oidc(settings: &oidc::Settings) -> Vec<String> {
    let advice = "write each complete URI as a separate element of the list";
    // Brackets and question marks are ordinary parts of a URI.
    let patterns = settings.redirect_uris().iter().filter(|uri| uri.contains(['*', ',']));
    patterns.map(|uri| describe("AllowedRedirectURIs", uri, advice)).collect()
}

fn check_kubernetes(settings: &Settings) -> Vec<String> {
    let mut warnings = check_audiences(&settings.audiences);

    for namespace in settings.namespace_overrides.keys().filter(|namespace| is_pattern_or_list(namespace)) {
        let advice = "list each Kubernetes namespace, or add a namespace rule whose Selector uses `matches`";
        warnings.push(describe("the ConsulNamespaceOverrides key", namespace, advice));
    }

    warnings
}

fn check_audiences(audiences: &[String]) -> Vec<String> {
    let advice = "write each complete audience as a separate element of the list";
    let patterns = audiences.iter().filter(|audience| is_pattern_or_list(audience));
    patterns.map(|audience| describe("BoundAudiences", audience, advice)).collect()
}

fn check_bound_name(field: &str, name: &str) -> Option<String> {
    let advice = "write one rule for each name, or insert a value from the login with `${VARIABLE}`";
    is_pattern_or_list(name).then(|| describe(field, name, advice))
}

/// A distinguished name such as `CN=ci,O=Example` is a single value.
fn is_pattern_or_list(text: &str) -> bool {
    looks_like_pattern(text) || (text.contains(',') && !text.contains('='))
}

fn describe(field: &str, text: &str, advice: &str) -> String {
    format!("{field} \"{}\" is one literal value, not a pattern or a list; {advice}", Redacted::new(text))
}
