//! Rewrites a Consul Enterprise policy without its `partition` blocks, where that widens no access in the `default`
//! partition. consul-k8s wraps most of its policies in such a block.

use std::collections::BTreeSet;

use carrack_authority::{
    access::acl::{
        Rule,
        hcl::{self, Item, Value},
        parse_rules,
        rules::{Access, NamePattern, Resource, Scope},
    },
    spiffe::DEFAULT_NAMESPACE,
};

/// The reason why a policy could grant more without its `partition` blocks.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FlattenError {
    #[error("it has different values for one setting inside and outside of a `partition` block")]
    ConflictingSettings,
    #[error("it has a `partition` block without exactly one name")]
    Unnamed,
    #[error("its `partition_prefix` block does more than read all resources of a kind")]
    WidePrefix,
    #[error("a `partition` block has rules that carrack cannot apply")]
    InvalidRules,
}

/// Returns the rewritten rules, or the reason why they could grant more. Returns `None` if there is no such block.
pub(super) fn flatten(source: &str) -> Option<Result<String, FlattenError>> {
    let items = hcl::parse(source).ok()?;
    let is_partition = |item: &Item| ["partition", "partition_prefix"].iter().any(|name| has_name(item, name));
    let (blocks, others): (Vec<_>, Vec<_>) = items.into_iter().partition(is_partition);
    if blocks.is_empty() {
        return None;
    }
    Some(merge(&blocks, &others))
}

/// Joins the rules in the partition `blocks` with the `others` outside of them.
fn merge(blocks: &[Item], others: &[Item]) -> Result<String, FlattenError> {
    let mut parts = vec![print(others, 0)];
    for block in blocks {
        collect(has_name(block, "partition_prefix"), &block.keys[1..], &block.value, &mut parts)?;
    }

    // A repeated setting such as `acl` keeps only its last value, which could drop a deny.
    let mut separate = BTreeSet::new();
    for part in &parts {
        separate.extend(rules(part)?);
    }

    let flat = parts.concat();
    if separate != BTreeSet::from_iter(rules(&flat)?) {
        return Err(FlattenError::ConflictingSettings);
    }
    Ok(flat)
}

/// Adds the rules of the blocks that apply to the `default` partition. JSON writes the blocks as maps and lists.
fn collect(
    is_prefix: bool,
    labels: &[hcl::SpannedText],
    value: &Value,
    parts: &mut Vec<String>,
) -> Result<(), FlattenError> {
    let (label, items) = match (labels, value) {
        (_, Value::List(values)) => {
            return values.iter().try_for_each(|element| collect(is_prefix, labels, element, parts));
        }
        ([], Value::Object(items)) => {
            return items.iter().try_for_each(|item| collect(is_prefix, &item.keys, &item.value, parts));
        }
        ([label], Value::Object(items)) => (label.text.to_ascii_lowercase(), items),
        _ => return Err(FlattenError::Unnamed),
    };
    if label != DEFAULT_NAMESPACE && !(is_prefix && DEFAULT_NAMESPACE.starts_with(&label)) {
        return Ok(());
    }

    // A partition cannot grant the operator permissions, and its `policy` is about the partition itself.
    let is_kept = |item: &&Item| {
        let denies = matches!(&item.value, Value::Text(access) if access.text.eq_ignore_ascii_case("deny"));
        !has_name(item, "policy") && (denies || !["operator", "keyring"].iter().any(|name| has_name(item, name)))
    };
    let part = print(&Vec::from_iter(items.iter().filter(is_kept).cloned()), 0);

    // In Consul, the rules for an exact partition override these, in any policy of a token. Without the block, only a
    // rule that reads everything is still overridden by every other rule.
    if is_prefix && !rules(&part)?.iter().all(is_weakest) {
        return Err(FlattenError::WidePrefix);
    }
    parts.push(part);
    Ok(())
}

fn is_weakest(rule: &Rule) -> bool {
    let all = NamePattern::Prefix(String::new());
    let is_unnamed = match &rule.scope {
        Scope::All => true,
        Scope::Prefix(prefix) => prefix.is_empty(),
        Scope::In { namespaces, names } => *namespaces == all && *names == all,
        Scope::Exact(_) => false,
    };
    is_unnamed && rule.access == Access::Read && rule.resource != Resource::Audit
}

fn rules(source: &str) -> Result<Vec<Rule>, FlattenError> {
    parse_rules(source).map(|parsed| parsed.rules).map_err(|_| FlattenError::InvalidRules)
}

fn has_name(item: &Item, name: &str) -> bool {
    item.keys.first().is_some_and(|key| key.text.eq_ignore_ascii_case(name))
}

/// Formats items as HCL.
fn print(items: &[Item], depth: usize) -> String {
    let line = |item: &Item| {
        let keys = item.keys.iter().enumerate().map(|(position, key)| {
            let is_word = key.text.starts_with(|first: char| first.is_ascii_alphabetic())
                && key.text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            if position == 0 && is_word { key.text.clone() } else { quote(&key.text) }
        });

        let assign = if matches!(item.value, Value::Object(_)) { "" } else { " =" };
        format!(
            "{}{}{assign} {}\n",
            "  ".repeat(depth),
            Vec::from_iter(keys).join(" "),
            print_value(&item.value, depth)
        )
    };
    items.iter().map(line).collect()
}

fn print_value(value: &Value, depth: usize) -> String {
    match value {
        Value::Text(text) => quote(&text.text),
        Value::Word(word) => word.text.clone(),
        Value::List(values) => {
            format!("[{}]", Vec::from_iter(values.iter().map(|element| print_value(element, depth))).join(", "))
        }
        Value::Object(items) => format!("{{\n{}{}}}", print(items, depth + 1), "  ".repeat(depth)),
    }
}

fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rules_for_the_default_partition_are_kept() {
        let read_all = r#"namespace_prefix "" { service_prefix "" { policy = "read" } }"#;
        for (source, expected) in [
            (r#"partition "default" { policy = "write" operator = "write" mesh = "write" }"#, r#"mesh = "write""#),
            (r#"acl = "read" partition "other" { acl = "write" }"#, r#"acl = "read""#),
            (
                r#"{"partition": [{"default": {"service": {"a\"b": {"policy": "deny"}}}}]}"#,
                r#"service "a\"b" { policy = "deny" }"#,
            ),
            (&format!(r#"partition_prefix "" {{ {read_all} }}"#), read_all),
        ] {
            let flat = flatten(source).unwrap().unwrap();
            let parse = |text: &str| parse_rules(text).map(|parsed| (parsed.rules, parsed.ignored));
            assert_eq!(parse(&flat), parse(expected), "{flat}");
        }
        assert_eq!(flatten(read_all), None);
    }

    #[test]
    fn rules_that_could_grant_more_without_their_block_are_refused() {
        for source in [
            r#"acl = "deny" partition "default" { acl = "write" }"#,
            r#"partition_prefix "" { service "db" { policy = "read" } }"#,
            r#"partition_prefix "def" { acl = "write" }"#,
            r#"partition = "default""#,
        ] {
            assert!(flatten(source).unwrap().is_err(), "{source}");
        }
    }
}
