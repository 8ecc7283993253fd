//! Finds patterns in selectors and in `?filter=`.

use carrack_authority::text::{
    pattern_hints::{Glob, has_partial_wildcard, looks_like_pattern},
    redacted::Redacted,
};
use carrack_base::expression::{Comparison, Expression};
use carrack_client::warning::Warning;

use super::to_warnings;

/// The filterable fields in which `*` is ordinary text.
const FREE_TEXT_FIELDS: [&str; 3] = ["Description", "Meta", "Permissions"];

/// Returns the warnings about the filter expression of a list request.
pub fn for_filter(filter: &Expression) -> Vec<Warning> {
    let messages = filter.comparisons().into_iter().filter_map(|(path, comparison)| {
        if path.iter().any(|name| FREE_TEXT_FIELDS.contains(&name.as_str())) {
            return None;
        }

        // `SourceName == "*"` correctly selects the intentions with a wildcard source.
        check_string(&path.join("."), comparison, has_partial_wildcard)
    });

    to_warnings(messages.map(|message| format!("the filter {message}")))
}

/// Returns the warnings about the selector of a binding rule or namespace rule.
pub(super) fn for_selector(selector: &str) -> Vec<String> {
    let Ok(expression) = Expression::parse(selector) else { return Vec::new() };

    let messages = expression.comparisons().into_iter().filter_map(|(path, comparison)| {
        let field = path.join(".");
        if field == "value" || field.starts_with("list.") {
            check_collection(&field, comparison)
        } else if field == "unix.path" || field.starts_with("value.") {
            check_string(&field, comparison, looks_like_pattern)
        } else {
            // The other variables are names and IDs, which cannot contain these characters.
            check_string(&field, comparison, |text| text.contains(['*', '^', '?', '[', ',', '|']))
        }
    });

    messages.map(|message| format!("the Selector {message}")).collect()
}

fn check_string(field: &str, comparison: &Comparison, is_pattern: fn(&str) -> bool) -> Option<String> {
    let field = Redacted::new(field);

    match comparison {
        // A search for a single special character is deliberate.
        Comparison::Contains(text) if text.len() == 1 => None,
        Comparison::Equals(text) | Comparison::Contains(text) if is_pattern(text) => {
            let regex = match Glob::parse(text) {
                Some(glob) if matches!(comparison, Comparison::Contains(_)) => glob.to_regex(),
                Some(glob) => format!("^{}$", glob.to_regex()),
                None if text.contains([',', '|']) => "^(FIRST|SECOND)$".into(),
                None => "^REGEX$".into(),
            };

            Some(format!(
                "compares {field} with the literal text \"{}\"; for a pattern, write `{field} matches \"{regex}\"`, \
                 or `not matches` to exclude it",
                Redacted::new(text)
            ))
        }
        Comparison::Matches(regex) => Glob::from_mistaken_regex(regex.as_str()).map(|glob| {
            format!(
                "has the regular expression \"{regex}\", which matches anywhere in {field}, and whose `*` only repeats \
                 the previous character; write \"^{}$\"",
                glob.to_regex()
            )
        }),
        _ => None,
    }
}

fn check_collection(field: &str, comparison: &Comparison) -> Option<String> {
    let field = Redacted::new(field);

    let problem = match comparison {
        Comparison::Equals(_) | Comparison::Matches(_) => {
            format!("compares the list {field} as a string, so its elements never match")
        }
        Comparison::Contains(text) if is_claim_pattern(text) => {
            format!("searches {field} for the literal text \"{}\"", Redacted::new(text))
        }
        Comparison::Contains(_) | Comparison::Empty => return None,
    };

    Some(format!("{problem}; test each complete value with `\"VALUE\" in {field}`"))
}

/// Returns whether a claim that may be a list is compared with a pattern. Scopes such as `*` and `read:*` are real
/// elements of such claims.
pub(super) fn is_claim_pattern(text: &str) -> bool {
    text.split(':').any(|part| part != "*" && looks_like_pattern(part))
}
