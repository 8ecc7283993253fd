//! Parses Consul's CA configuration files: the input of `consul connect ca set-config`, or an agent configuration with
//! a `connect { ca_config }` block.

use std::path::Path;

use carrack_authority::access::acl::hcl;
use carrack_base::json_body::is_name;
use carrack_cli::{error::CliError, files};
use serde_json::{Map, Value};

use crate::cli::intention::config_entry::object;

/// Reads the CA settings from a file, including `Provider`.
pub(crate) fn read(path: &Path) -> Result<Vec<(String, Value)>, CliError> {
    let unreadable = |reason: String| {
        CliError::usage(
            format!("the CA configuration in {} cannot be read: {reason}", path.display()),
            "use the format of `consul connect ca set-config`, with Provider and Config, or of a Consul agent \
             configuration, with connect { ca_config { ... } }",
        )
    };
    parse(&files::text(path)?).map_err(unreadable)
}

fn parse(text: &str) -> Result<Vec<(String, Value)>, String> {
    let document = match text.trim_start().chars().next() {
        None => return Err("the file is empty".into()),
        Some('{') => serde_json::from_str(text).map_err(|error| error.to_string())?,
        Some(_) => {
            // Ignore the other items of an agent configuration. They are unrelated to the CA, and may be repeated or
            // have block labels.
            let mut items = hcl::parse(text).map_err(|error| error.to_string())?;
            let is_ca_item = |item: &hcl::Item| {
                item.keys.first().is_some_and(|key| TOP_LEVEL_KEYS.iter().any(|name| is_name(&key.text, name)))
            };
            items.retain(is_ca_item);
            object(items).map_err(|error| error.to_string())?
        }
    };

    let connect = field(&document, "connect").unwrap_or(&document);
    let provider = field(connect, "caprovider").or_else(|| field(connect, "provider"));
    let config = field(connect, "caconfig").or_else(|| field(connect, "config"));
    if provider.is_none() && config.is_none() {
        return Err("the file contains neither Config nor ca_config".into());
    }

    let config = match config {
        None | Some(Value::Null) => Map::new(),
        Some(config) => unwrap_block(config).as_object().cloned().ok_or("the Config field is not an object")?,
    };

    let top_level = [("Provider", provider), ("ForceWithoutCrossSigning", field(connect, "forcewithoutcrosssigning"))];
    let top_level = top_level.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?.clone())));

    // Consul's examples contain keys with empty values. Treat them as absent.
    Ok(top_level.chain(config).filter(|(_, value)| !value.is_null() && *value != "").collect())
}

/// The top-level keys of a file that configure the CA.
const TOP_LEVEL_KEYS: [&str; 6] =
    ["connect", "caprovider", "caconfig", "provider", "config", "forcewithoutcrosssigning"];

fn field<'a>(value: &'a Value, name: &str) -> Option<&'a Value> {
    unwrap_block(value).as_object()?.iter().find(|(key, _)| is_name(key, name)).map(|(_, value)| value)
}

/// Unwraps a one-element list, which is one way to write an HCL block in JSON.
fn unwrap_block(value: &Value) -> &Value {
    match value.as_array().map(Vec::as_slice) {
        Some([only]) => only,
        _ => value,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const AGENT: &str = r#"
        datacenter = "dc1"
        service "web" { port = 80 }
        service "db" { port = 90 }
        connect {
          enabled = true
          ca_provider = "vault"
          ca_config {
            address = "https://vault:8200"
            root_pki_path = "connect-root"
            auth_method { type = "kubernetes" params { role = "carrack" } }
            skip_validate = true
          }
        }
    "#;

    #[test]
    fn agent_and_set_config_files_are_parsed_from_hcl_and_json() {
        let config = json!({
            "address": "https://vault:8200", "root_pki_path": "connect-root",
            "auth_method": { "type": "kubernetes", "params": { "role": "carrack" } }, "skip_validate": true,
        });
        let as_list = json!({ "connect": [{ "ca_provider": "vault", "ca_config": [config] }], "server": true });
        let set_config = json!({ "Provider": "vault", "Config": config, "ModifyIndex": 9 });

        for text in [AGENT.to_owned(), as_list.to_string(), set_config.to_string()] {
            let settings: Map<String, Value> = parse(&text).unwrap().into_iter().collect();
            let mut expected = config.as_object().unwrap().clone();
            expected.insert("Provider".into(), "vault".into());
            assert_eq!(settings, expected, "{text}");
        }

        let short = parse("Provider = \"consul\"\nConfig { LeafCertTTL = \"24h\" }\nForceWithoutCrossSigning = true");
        let names: Vec<String> = short.unwrap().into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["Provider", "ForceWithoutCrossSigning", "LeafCertTTL"]);
    }

    #[test]
    fn parse_error_explains_why_the_file_has_no_configuration() {
        for (text, expected) in
            [("", "empty"), ("{", "EOF"), ("connect { enabled = true }", "neither Config"), ("a b", "line 1")]
        {
            let error = parse(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
