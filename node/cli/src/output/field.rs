//! `--field`: selects one value of a command's JSON output.

use std::collections::BTreeSet;

use carrack_base::terminal_text::{escape_json, multi_line, single_line};
use serde_json::Value;

use crate::error::CliError;

/// Maximum number of field names that an error lists.
const LISTED_FIELDS_MAX: usize = 60;

/// Returns the sanitized text of the field at `path`. A list has one item per line.
pub fn render(document: &Value, path: &str) -> Result<String, CliError> {
    Ok(match select(document, path).ok_or_else(|| unknown_field(document, path))? {
        Value::String(text) => format!("{}\n", multi_line(text.strip_suffix('\n').unwrap_or(&text))),
        Value::Array(items) => items.iter().map(line).collect(),
        value => line(&value),
    })
}

/// Formats a value as one sanitized line, so that it cannot pose as further items of a list.
pub fn line(value: &Value) -> String {
    match value {
        Value::Null => "\n".into(),
        Value::String(text) => format!("{}\n", single_line(text)),
        value => format!("{}\n", escape_json(&value.to_string())),
    }
}

/// Follows a dotted path. In a list, a number selects one item, and a name selects that field of every item.
pub fn select(value: &Value, path: &str) -> Option<Value> {
    let (name, rest) = path.split_once('.').map_or((path, None), |(name, rest)| (name, Some(rest)));
    let descend = |child: &Value| rest.map_or_else(|| Some(child.clone()), |rest| select(child, rest));

    match value {
        // A key can itself contain dots, for example in `Meta`.
        Value::Object(fields) => fields.get(path).cloned().or_else(|| descend(fields.get(name)?)),
        Value::Array(items) => match name.parse::<usize>() {
            Ok(index) => descend(items.get(index)?),
            Err(_) => select_in_each(items, path),
        },
        Value::Null => Some(Value::Null),
        _ => None,
    }
}

/// Responses omit empty fields, so a field is unknown only if no item has it.
fn select_in_each(items: &[Value], path: &str) -> Option<Value> {
    let selected: Vec<_> = items.iter().map(|item| select(item, path)).collect();
    let is_known = selected.is_empty() || selected.iter().any(Option::is_some);

    is_known.then(|| selected.into_iter().map(Option::unwrap_or_default).collect())
}

/// Builds an error that lists the fields at the deepest part of `path` that exists.
fn unknown_field(document: &Value, path: &str) -> CliError {
    let mut parents = path.rmatch_indices('.').map(|(position, _)| &path[..position]);
    let parent = parents.find_map(|parent| select(document, parent));
    let parent = parent.as_ref().unwrap_or(document);

    let items = parent.as_array().map_or(std::slice::from_ref(parent), Vec::as_slice);
    let names: BTreeSet<_> = items.iter().filter_map(Value::as_object).flat_map(|fields| fields.keys()).collect();
    let names: Vec<_> = names.into_iter().take(LISTED_FIELDS_MAX).map(String::as_str).collect();

    let advice = if names.is_empty() {
        "--format json shows the complete output".into()
    } else {
        format!("the available fields are {}", names.join(", "))
    };
    CliError::usage(format!("the command has run, but its output has no field `{path}`"), advice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_select_values_list_items_and_columns() {
        let document = json!({
            "Halted": false, "Leader": null, "PEM": "a\nb\u{1b}\n", "Meta": { "a.b": 1 }, "Empty": [],
            "Rows": [{ "Name": "a\nforged" }, {}, { "Name": "c" }],
        });

        for (path, expected) in [
            ("Halted", "false\n"),
            ("Leader.NodeName", "\n"),
            ("PEM", "a\nb?\n"),
            ("Meta", "{\"a.b\":1}\n"),
            ("Meta.a.b", "1\n"),
            ("Empty.Name", ""),
            ("Rows.Name", "a\\nforged\n\nc\n"),
            ("Rows.2.Name", "c\n"),
        ] {
            assert_eq!(render(&document, path).unwrap(), expected, "{path}");
        }

        for (path, advice) in
            [("halted", "Empty, Halted"), ("Rows.ID", "are Name"), ("Rows.3", "are Name"), ("PEM.", "--format json")]
        {
            let report = render(&document, path).unwrap_err().report();
            assert!(report.contains(advice), "{path}: {report}");
        }
    }
}
