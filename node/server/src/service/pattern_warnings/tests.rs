//! Tests of the warnings about patterns that are compared literally.

use carrack_authority::{access::login::AuthMethod, id::Revision, spiffe::Name};
use serde_json::json;

use super::{expressions::for_selector, *};

/// Asserts that there is one warning, which contains `advice`. An empty `advice` expects no warning.
#[track_caller]
fn assert_advice(warnings: impl IntoIterator<Item = String>, advice: &str) {
    let warnings = Vec::from_iter(warnings);
    assert_eq!(warnings.len(), usize::from(!advice.is_empty()), "expected `{advice}`: {warnings:?}");
    assert!(warnings.concat().contains(advice), "expected `{advice}`: {warnings:?}");
}

#[test]
fn only_mistaken_selectors_get_a_warning() {
    for (selector, advice) in [
        (r#"unix.user == "web-*""#, r#"`unix.user matches "^web-.*$"`"#),
        (r#"unix.uid == 1 and not (node.name != "*.org")"#, r#""^.*[.]org$""#),
        (r#"serviceaccount.name == "a,b""#, "FIRST|SECOND"),
        (r#"value.sub contains "repo:org/*""#, r#"matches "repo:org/.*""#),
        (r#"pod.name matches "web-*""#, r#"write "^web-.*$""#),
        (r#""team-*" in list.groups"#, "each complete value"),
        (r#"list.groups not matches "^guest""#, "never match"),
        ("", ""),
        (r#"unix.user matches "^web-.*$" or unix.user matches "[a-z-]*""#, ""),
        (r#"value.sub == "auth0|a,b" and value.sub not contains "*""#, ""),
        (r#""read:*" in list.scopes and list.groups is not empty and "sub" in value"#, ""),
        (r#"systemd.unit == "web@1.service" and unix.path == "/usr/bin/[""#, ""),
    ] {
        assert_advice(for_selector(selector), advice);
    }
}

#[test]
fn only_mistaken_http_rules_get_a_warning() {
    let header = |name: &str, field: &str, value: &str| json!({ "Header": [{ "Name": name, field: value }] });

    for (http, advice) in [
        (json!({ "PathExact": "/admin/*" }), r#"use PathPrefix "/admin/""#),
        (json!({ "PathPrefix": "/admin/*" }), r#"use PathPrefix "/admin/""#),
        (json!({ "PathPrefix": "/*/admin" }), r#"use PathRegex "/.*/admin.*""#),
        (json!({ "PathExact": "/users/:id" }), "variable segment"),
        (json!({ "PathRegex": "/admin/*" }), r#"use PathRegex "/admin/.*""#),
        (header("Host", "Suffix", "*.org"), r#"use Suffix ".org""#),
        (header("Authorization", "Exact", "Basic *"), r#"use Prefix "Basic ""#),
        (header("User-Agent", "Contains", "*bot*"), r#"use Regex ".*bot.*""#),
        (header("X-Debug", "Exact", "*"), "use Present"),
        (header("X-Debug-*", "Exact", "1"), "complete header name"),
        (json!({ "PathExact": "/v1/jobs:cancel" }), ""),
        (json!({ "PathRegex": "/admin/.*" }), ""),
        (json!({ "PathRegex": "/[*]/[^/]*" }), ""),
        (header("Accept", "Exact", "*/*"), ""),
        (header("X-Index", "Contains", "*"), ""),
    ] {
        let warnings = for_unsaved_permissions(&json!([{ "Action": "deny", "HTTP": http }]).to_string());
        assert_advice(warnings.into_iter().map(|warning| warning.message), advice);
    }
}

#[test]
fn only_mistaken_auth_method_settings_get_a_warning() {
    for (kind, field, value, advice) in [
        ("jwt", "BoundAudiences", json!("a,b"), "separate element"),
        ("jwt", "BoundIssuer", json!("https://*.example.org"), "complete issuer"),
        ("jwt", "ListClaimMappings", json!({ "/groups/*": "groups" }), "each claim"),
        ("kubernetes", "BoundAudiences", json!(["*"]), "separate element"),
        ("kubernetes", "ConsulNamespaceOverrides", json!({ "team-*": "teams" }), "namespace rule"),
        ("jwt", "BoundIssuer", json!("CN=ci,O=Example"), ""),
        ("jwt", "BoundAudiences", json!(["a", "https://example.org/?b"]), ""),
    ] {
        let method = AuthMethod {
            name: Name::parse("auth method", "ci").unwrap(),
            kind: kind.into(),
            display_name: String::new(),
            description: String::new(),
            max_token_ttl: None,
            is_global: false,
            namespace_rules: Vec::new(),
            config: json!({ "JWTValidationPubKeys": "unused", field: value }).to_string(),
            created: Revision::default(),
            modified: Revision::default(),
        };

        assert_advice(for_auth_method(&method), advice);
    }
}

#[test]
fn only_mistaken_list_parameters_get_a_warning() {
    for (name, value, advice) in [
        ("service", "web,db", "complete name"),
        ("action", "token.*", "kind of object"),
        ("target", "web-*", "without wildcards"),
        ("service", "team-a/web", ""),
        ("actor", "deploys, nightly", ""),
        ("target", "team-a/* => db", ""),
        ("target", "*.example.org", ""),
        ("source", "*", ""),
    ] {
        assert_advice(for_list_parameter(name, value).map(|warning| warning.message), advice);
    }
}
