//! Finds patterns in the HTTP rules and JWT requirements of intentions. Validation rejects them in service names.

use carrack_authority::{
    access::intention::{
        Intention, Pattern, Permission,
        permission::{HeaderTest, JwtRequirement, PathTest, ValueTest},
    },
    text::{
        pattern_hints::{Glob, looks_like_pattern},
        redacted::Redacted,
    },
};
use carrack_client::{intention::SERVICE_INTENTIONS, warning::Warning};
use serde_json::{Value, json};

use super::{expressions::is_claim_pattern, to_warnings};
use crate::service::intention::parse_entry;

/// The request headers whose standard syntax includes `*`, as in `Accept: */*`.
const HEADERS_WITH_ASTERISKS: [&str; 8] = [
    "accept",
    "accept-charset",
    "accept-encoding",
    "accept-language",
    "content-disposition",
    "content-range",
    "if-match",
    "if-none-match",
];

/// Returns the warnings about the intentions of one write.
pub fn for_intentions<'a>(intentions: impl IntoIterator<Item = &'a Intention>) -> Vec<Warning> {
    to_warnings(intentions.into_iter().flat_map(|intention| {
        let messages = check_permissions(intention.permissions()).chain(intention.jwt.iter().flat_map(check_claims));
        messages.map(move |message| format!("intention {} => {}: {message}", intention.source, intention.destination))
    }))
}

/// Returns the warnings about a JSON list of permissions, for a confirmation page. An invalid list has none, because
/// saving it reports the error.
pub fn for_unsaved_permissions(text: &str) -> Vec<Warning> {
    let Ok(permissions) = serde_json::from_str::<Value>(text) else { return Vec::new() };

    let source = json!({ "Name": "source", "Permissions": permissions });
    let entry = json!({ "Kind": SERVICE_INTENTIONS, "Name": "destination", "Sources": [source] });
    let intentions = parse_entry(entry).ok().and_then(|draft| draft.verify().ok()).unwrap_or_default();

    to_warnings(intentions.iter().flat_map(|intention| check_permissions(intention.permissions())))
}

fn check_permissions(permissions: &[Permission]) -> impl Iterator<Item = String> {
    permissions.iter().enumerate().flat_map(|(index, permission)| {
        let headers = permission.headers.iter().filter_map(check_header);
        let claims = permission.jwt.iter().flat_map(check_claims);

        let messages = check_path(&permission.path).into_iter().chain(headers).chain(claims);
        messages.map(move |message| format!("permission {}: {message}", index + 1))
    })
}

fn check_path(test: &PathTest) -> Option<String> {
    let (field, path, glob_end) = match test {
        PathTest::Any => return None,
        PathTest::Regex(regex) => return check_regex("PathRegex", regex),
        PathTest::Exact(path) => ("PathExact", path, ""),
        PathTest::Prefix(path) => ("PathPrefix", path, "*"),
    };

    // Many web frameworks write a variable segment as `/users/:id`.
    if path.contains("/:") {
        return Some(describe(field, path, "PathRegex, with `[^/]+` for a variable segment"));
    }
    if !looks_like_pattern(path) {
        return None;
    }

    let intended = format!("{path}{glob_end}");
    let working_form = match Glob::parse(&intended) {
        Some(glob) if let Some(prefix) = glob.prefix() => format!("PathPrefix \"{prefix}\""),
        Some(glob) => format!("PathRegex \"{}\"", glob.to_regex()),
        None => "PathRegex".into(),
    };

    Some(describe(field, path, &working_form))
}

fn check_header(header: &HeaderTest) -> Option<String> {
    if looks_like_pattern(&header.name) {
        return Some(describe("the header name", &header.name, "one permission for each complete header name"));
    }
    if HEADERS_WITH_ASTERISKS.iter().any(|name| name.eq_ignore_ascii_case(&header.name)) {
        return None;
    }

    let message = check_header_value(header)?;
    Some(format!("header {}: {message}", Redacted::new(&header.name)))
}

fn check_header_value(header: &HeaderTest) -> Option<String> {
    let (field, text, intended) = match &header.value {
        ValueTest::Present => return None,
        ValueTest::Regex(regex) => return check_regex("Regex", regex),
        // A search for a single special character is deliberate.
        ValueTest::Contains(text) if text.len() == 1 => return None,
        ValueTest::Exact(text) => ("Exact", text, text.clone()),
        ValueTest::Prefix(text) => ("Prefix", text, format!("{text}*")),
        ValueTest::Suffix(text) => ("Suffix", text, format!("*{text}")),
        ValueTest::Contains(text) => ("Contains", text, format!("*{}*", text.trim_matches('*'))),
    };
    if !looks_like_pattern(text) {
        return None;
    }

    let working_form = match Glob::parse(&intended) {
        Some(glob) if glob.prefix() == Some("") => "Present".into(),
        Some(glob) if let Some(prefix) = glob.prefix() => format!("Prefix \"{prefix}\""),
        Some(glob) if let Some(suffix) = glob.suffix() => format!("Suffix \"{suffix}\""),
        Some(glob) if header.ignores_case => format!("Regex \"(?i){}\" without IgnoreCase", glob.to_regex()),
        Some(glob) => format!("Regex \"{}\"", glob.to_regex()),
        None => "Regex".into(),
    };

    Some(describe(field, text, &working_form))
}

fn check_regex(field: &str, regex: &Pattern) -> Option<String> {
    let text = regex.as_str();
    let intended = Glob::from_mistaken_regex(text)?.to_regex();
    Some(format!("the `*` in {field} \"{text}\" only repeats the previous character; use {field} \"{intended}\""))
}

fn check_claims(requirement: &JwtRequirement) -> impl Iterator<Item = String> {
    let claims = requirement.providers.iter().flat_map(|provider| &provider.claims);
    let patterns = claims.filter(|claim| is_claim_pattern(&claim.value));
    patterns.map(|claim| describe("the JWT claim value", &claim.value, "one permission for each complete value"))
}

fn describe(field: &str, text: &str, working_form: &str) -> String {
    format!("{field} \"{}\" is compared literally; use {working_form}", Redacted::new(text))
}
