//! Warns about ACL rules for names that cannot exist, such as `service "admin-*"`.

use crate::{
    access::acl::hcl::SpannedText,
    spiffe::Name,
    text::{pattern_hints::Glob, redacted::Redacted},
};

/// Returns a warning if no valid name matches a rule. `keyword` is in lowercase, for example `service_prefix`.
pub(super) fn for_rule(keyword: &str, name: &SpannedText) -> Option<String> {
    let resource = keyword.trim_end_matches("_prefix");
    let is_prefix = resource != keyword;
    let text = name.text.as_str();
    if is_valid_name(resource, text) || (is_prefix && is_valid_prefix(resource, text)) {
        return None;
    }

    let advice = advice(keyword, resource, text);
    Some(format!("line {}: `{keyword} \"{}\"` matches no {resource}, because {advice}", name.line, Redacted::new(text)))
}

fn is_valid_name(resource: &str, text: &str) -> bool {
    match resource {
        "service" | "node" | "agent" => Name::parse(resource, text).is_ok(),
        "namespace" => Name::parse_namespace(&text.to_ascii_lowercase()).is_ok(),
        // The other resources exist only in Consul, where a key can contain any character.
        _ => true,
    }
}

fn is_valid_prefix(resource: &str, text: &str) -> bool {
    is_valid_name(resource, &format!("{text}x"))
}

/// Returns the reason why the rule cannot match, followed by the working form.
fn advice(keyword: &str, resource: &str, text: &str) -> String {
    if text.is_empty() {
        return format!("a name cannot be empty; to match every name, write `{resource}_prefix \"\"`");
    }

    if text.contains([',', '|']) {
        return "a rule cannot list several names; write one rule for each name".into();
    }

    if resource == "service" && text.contains('/') {
        return format!(
            "the name must be a plain service name; for another namespace, write \
             `namespace \"NAMESPACE\" {{ {keyword} \"NAME\" {{ ... }} }}` in a policy in `default`"
        );
    }

    let prefix = Glob::parse(text).and_then(|glob| glob.prefix());
    if let Some(prefix) = prefix.filter(|prefix| is_valid_prefix(resource, prefix)) {
        return format!("`*` is not a wildcard; write `{resource}_prefix \"{prefix}\"`");
    }

    format!(
        "the name is invalid, and rules do not support patterns; write one `{resource}` rule for each name, or a \
         `{resource}_prefix` rule for the start of the names"
    )
}

#[cfg(test)]
mod tests {
    use crate::access::acl::parse_rules;

    fn warnings(rule: &str) -> Vec<String> {
        parse_rules(&format!("{rule} {{ policy = \"deny\" }}")).unwrap().unmatchable
    }

    #[test]
    fn a_rule_that_cannot_match_gets_the_working_form() {
        for (rule, advice) in [
            (r#"service "admin-*""#, r#"write `service_prefix "admin-"`"#),
            (r#"Service_Prefix "*""#, r#"write `service_prefix ""`"#),
            (r#"service """#, r#"write `service_prefix ""`"#),
            (r#"node_prefix "db-.*""#, r#"write `node_prefix "db-"`"#),
            (r#"namespace "team-*""#, r#"write `namespace_prefix "team-"`"#),
            (r#"namespace "team_a""#, "the name is invalid"),
            (r#"service "a,b""#, "one rule for each name"),
            (r#"service "team-a/web""#, "for another namespace"),
            (r#"service "*-admin""#, "do not support patterns"),
            (r#"agent "db-[0-9]""#, "do not support patterns"),
            (r#"service "hvs.secret*""#, "not repeated here"),
        ] {
            let warnings = warnings(rule);
            assert!(warnings.len() == 1 && warnings[0].contains(advice), "{rule}: {warnings:?}");
            assert!(!warnings[0].contains("secret"));
        }
    }

    #[test]
    fn a_json_rule_is_reported_on_the_line_of_its_name() {
        let source = r#"{"namespace": [{"team-*": {"service": {
            "web-*": [{"policy": "deny"}]}}}]}"#;

        let warnings = parse_rules(source).unwrap().unmatchable;
        assert_eq!(warnings.len(), 2);
        assert!(warnings[0].starts_with("line 1: `namespace ") && warnings[1].starts_with("line 2: `service "));
    }

    #[test]
    fn a_correct_rule_gets_no_warning() {
        for rule in [
            r#"service "Web_1.a""#,
            r#"service_prefix """#,
            r#"node_prefix ".""#,
            r#"namespace "Team-A""#,
            r#"namespace_prefix "team-""#,
            r#"key "a/*""#,
        ] {
            assert!(warnings(rule).is_empty(), "{rule}");
        }
    }
}
