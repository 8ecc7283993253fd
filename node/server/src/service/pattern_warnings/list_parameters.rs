//! Finds patterns in the query parameters that select certificates, tokens, binding rules and audit records.

use carrack_authority::text::{
    pattern_hints::{has_partial_wildcard, looks_like_pattern},
    redacted::Redacted,
};
use carrack_client::warning::{Warning, WarningCode};

/// Returns a warning if the parameter `name` is compared literally, and its value looks like a pattern or a list.
pub fn for_list_parameter(name: &str, value: &str) -> Option<Warning> {
    let is_pattern_or_list = looks_like_pattern(value) || value.contains([',', '|', '?']);

    let advice = match name {
        "service" | "servicename" | "namespace" | "node" | "authmethod" if is_pattern_or_list => "one complete name",
        "accessor" | "issuer" | "root" | "request-id" if is_pattern_or_list => "one complete ID",
        "action" if is_pattern_or_list => "one action such as `token.create`, or one kind of object such as `token`",
        // An actor can be a token's description, and a target can be an intention or a DNS name with a wildcard.
        "actor" if looks_like_pattern(value) => "one complete name or accessor ID",
        "target" if has_partial_wildcard(value) => "any part of the object's name, without wildcards",
        _ => return None,
    };

    let message = format!("the {name} filter \"{}\" is compared literally; specify {advice}", Redacted::new(value));
    Some(Warning::new(WarningCode::LiteralPattern, message))
}
