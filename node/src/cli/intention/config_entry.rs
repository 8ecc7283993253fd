//! `carrack intention apply`: writes config entries from files in Consul's HCL format or in JSON.

use std::path::{Path, PathBuf};

use carrack_authority::{
    access::acl::hcl::{self, Item, SpannedText},
    text::redacted::Redacted,
};
use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    namespace::ServiceNameFormat,
    output::{Format, Output, visible},
};
use carrack_client::{endpoints::WRITE_CONFIG_ENTRY, intention::SERVICE_INTENTIONS};
use serde_json::{Map, Value, json};

/// The fields that hold lists. A single HCL block with one of these names becomes a one-element list.
const LISTS: [&str; 4] = ["sources", "permissions", "header", "methods"];

/// Writes every config entry in the files. All files are parsed before the first entry is written.
pub(crate) async fn apply(files: &[PathBuf], client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let entries_by_file = files.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
    let entries: Vec<Value> = entries_by_file.into_iter().flatten().collect();

    let mut written = Vec::new();
    for entry in entries {
        let response = client.send(WRITE_CONFIG_ENTRY.with_json(&entry)).await?;
        for warning in response.header_warnings() {
            output.note(&warning.message);
        }

        let name = field(&entry, "name").and_then(Value::as_str).unwrap_or_default().to_owned();
        if output.format() == Format::Table {
            let namespace = field(&entry, "namespace").and_then(Value::as_str).filter(|text| !text.is_empty());
            let display_name = match namespace {
                Some(namespace) if !name.contains('/') => {
                    ServiceNameFormat::for_user(client).await.format_in(namespace, &name)
                }
                Some(_) | None => name.clone(),
            };
            output.line(&format!(
                "Replaced the intentions for the service {} with the intentions from the file.",
                visible(&display_name)
            ))?;
        }
        written.push(name);
    }

    match output.format() {
        Format::Json => output.json(&json!({ "Applied": written })),
        Format::Table => Ok(()),
    }
}

/// Parses the config entries in one file.
fn read(path: &Path) -> Result<Vec<Value>, CliError> {
    let text = files::text(path)?;
    let unreadable = |reason: String| {
        CliError::usage(
            format!("the config entry in {} cannot be read: {reason}", path.display()),
            "use the format of `consul config write`: a Name, and a list of Sources that each have a Name and an \
             Action",
        )
    };

    let entries = match text.trim_start().chars().next() {
        Some('[' | '{') => serde_json::from_str(&text).map_err(|error| unreadable(error.to_string()))?,
        Some(_) => {
            let items = hcl::parse(&text).map_err(|error| unreadable(error.to_string()))?;
            object(items).map_err(|error| unreadable(error.to_string()))?
        }
        None => return Err(unreadable("the file is empty".into())),
    };

    let mut entries = match entries {
        Value::Array(entries) => entries,
        entry => vec![entry],
    };
    for entry in &mut entries {
        if field(entry, "kind").is_none() {
            let entry = entry
                .as_object_mut()
                .ok_or_else(|| unreadable("each config entry in the file must be an object".into()))?;
            entry.insert("Kind".into(), SERVICE_INTENTIONS.into());
        }
    }
    Ok(entries)
}

fn field<'a>(entry: &'a Value, name: &str) -> Option<&'a Value> {
    entry.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

/// The reason why HCL cannot be converted to JSON. Keys and values are already redacted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HclConversionError {
    #[error("line {line}: HCL block labels are not allowed in a config entry")]
    BlockLabel { line: usize },
    #[error("line {line}: duplicate key `{key}`")]
    DuplicateKey { line: usize, key: String },
    #[error("line {line}: the value `{value}` must be quoted")]
    UnquotedValue { line: usize, value: String },
}

/// Converts HCL items to a JSON object. Repeated blocks of a list field are collected into a list; any other duplicate
/// key is an error.
pub(crate) fn object(items: Vec<Item>) -> Result<Value, HclConversionError> {
    let mut fields = Map::new();
    for Item { keys, value } in items {
        let [SpannedText { text: name, line }] = keys.as_slice() else {
            let line = keys.first().map_or(1, |key| key.line);
            return Err(HclConversionError::BlockLabel { line });
        };

        let value = hcl_to_json(value)?;
        let is_list = LISTS.iter().any(|list| name.eq_ignore_ascii_case(list));
        match fields.get_mut(name) {
            None if is_list && !value.is_array() => drop(fields.insert(name.clone(), json!([value]))),
            None => drop(fields.insert(name.clone(), value)),
            Some(Value::Array(values)) if is_list => values.push(value),
            Some(_) => {
                return Err(HclConversionError::DuplicateKey { line: *line, key: Redacted::new(name).to_string() });
            }
        }
    }
    Ok(Value::Object(fields))
}

fn hcl_to_json(value: hcl::Value) -> Result<Value, HclConversionError> {
    match value {
        hcl::Value::Text(SpannedText { text, .. }) => Ok(Value::String(text)),
        hcl::Value::Word(SpannedText { text, line }) => serde_json::from_str(&text)
            .map_err(|_| HclConversionError::UnquotedValue { line, value: Redacted::new(&text).to_string() }),
        hcl::Value::List(values) => values.into_iter().map(hcl_to_json).collect(),
        hcl::Value::Object(items) => object(items),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(text: &str) -> Result<Value, String> {
        object(hcl::parse(text).map_err(|error| error.to_string())?).map_err(|error| error.to_string())
    }

    #[test]
    fn hcl_lists_and_repeated_blocks_yield_the_same_entry() {
        let expected = json!({
            "Kind": "service-intentions",
            "Name": "db",
            "Sources": [
                { "Name": "web", "Action": "allow", "Precedence": 9 },
                { "Name": "api", "Permissions": [{
                    "Action": "deny",
                    "HTTP": { "PathPrefix": "/admin", "Header": [{ "Name": "x-debug", "Present": true }] },
                }] },
            ],
        });
        let listed = r#"
            Kind = "service-intentions"
            Name = "db"   # the database
            Sources = [
              { Name = "web", Action = "allow", Precedence = 9 },
              {
                Name = "api"
                Permissions = [
                  {
                    Action = "deny"
                    HTTP {
                      PathPrefix = "/admin"
                      Header = [{ Name = "x-debug", Present = true }]
                    }
                  }
                ]
              }
            ]
        "#;
        let blocks = r#"
            Kind = "service-intentions"
            Name = "db"
            Sources { Name = "web" Action = "allow" Precedence = 9 }
            Sources {
              Name = "api"
              Permissions { Action = "deny" HTTP { PathPrefix = "/admin" Header { Name = "x-debug" Present = true } } }
            }
        "#;

        for text in [listed, blocks] {
            assert_eq!(entry(text), Ok(expected.clone()));
        }
    }

    #[test]
    fn invalid_hcl_is_reported_with_its_line_number() {
        for (text, expected) in [
            ("Name = db", "line 1: the value `db` must be quoted"),
            ("Name = \"a\"\nName = \"b\"", "line 2: duplicate key `Name`"),
            ("Sources \"web\" { Action = \"allow\" }", "line 1: HCL block labels are not allowed"),
            ("Name =", "line 1: expected"),
        ] {
            let error = entry(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
