//! `carrack acl auth-method`: creates, updates, shows and deletes auth methods.
//!
//! The HTTP API replaces a method as a whole, as Consul's does. To keep settings, these commands read the method first.

use std::path::{Path, PathBuf};

use carrack_base::keys::public::blocks;
use carrack_client::url::encode_path_segment;
use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::cli::{
    acl::print_deleted,
    client::Client,
    error::CliError,
    files,
    output::{Format, LabeledValue, Output, or_dash},
    token::duration_text,
};

const KUBERNETES: &str = "kubernetes";
/// Maximum length of a setting that table output prints in full.
const SETTING_BYTES_SHOWN: usize = 200;
const METHODS: &str = "/v1/acl/auth-methods";
/// The two mutually exclusive settings that supply the token for Kubernetes TokenReview requests.
const REVIEWER_TOKEN_KEYS: [&str; 2] = ["ServiceAccountJWT", "ServiceAccountJWTFile"];

/// The subcommands of `carrack acl auth-method`.
#[derive(Clone, Debug, Subcommand)]
pub enum MethodCommand {
    /// Create an auth method. An existing method with the same name is replaced, but keeps its namespace rules
    Create {
        /// Name of the auth method, which workloads specify when they log in
        #[arg(long)]
        name: String,
        /// Type of the auth method: `kubernetes` verifies service account tokens with the cluster's TokenReview API;
        /// `jwt` verifies signed JWTs from any platform
        #[arg(long = "type", default_value = "jwt")]
        kind: String,
        /// Settings of the auth method
        #[command(flatten)]
        settings: MethodArgs,
    },
    /// Update an auth method. Settings that you do not specify keep their values
    Update {
        /// Name of the auth method
        #[arg(value_name = "NAME", required_unless_present = "name_flag")]
        name: Option<String>,
        /// Name of the auth method, as a flag instead of the positional argument
        #[arg(long = "name", value_name = "NAME", conflicts_with = "name")]
        name_flag: Option<String>,
        /// The settings to change
        #[command(flatten)]
        settings: MethodArgs,
    },
    /// Show an auth method
    Read {
        /// Name of the auth method
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// List auth methods
    List,
    /// Delete an auth method and all tokens created by logging in with it
    Delete {
        /// Name of the auth method
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// The settings of an auth method.
#[derive(Clone, Debug, Args)]
pub struct MethodArgs {
    /// JSON file with the method's settings, such as JWKSURL and ClaimMappings; `update` merges them by key, and null
    /// removes a key
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Address and credentials of a Kubernetes API server
    #[command(flatten)]
    cluster: ClusterArgs,
    /// File with the public keys that verify the platform's JWTs, as PEM or JWKS; can be repeated
    #[arg(long, value_name = "FILE")]
    keys: Vec<PathBuf>,
    /// Human-readable description
    #[arg(long)]
    description: Option<String>,
    /// Lifetime of the tokens created by logins; by default, or with 0s, a token stays valid while its workload keeps
    /// renewing its certificate
    #[arg(long, value_name = "DURATION", value_parser = duration_text)]
    max_token_ttl: Option<String>,
    /// Assign logins that match SELECTOR to NAMESPACE, such as 'billing=serviceaccount.namespace == billing'; can be
    /// repeated, and the first match wins. Replaces all existing namespace rules
    #[arg(long, value_name = "NAMESPACE[=SELECTOR]", value_parser = NamespaceRule::from_flag)]
    namespace_rule: Vec<NamespaceRule>,
    /// Remove all namespace rules
    #[arg(long, conflicts_with = "namespace_rule")]
    no_namespace_rules: bool,
}

impl MethodArgs {
    /// Converts the flags to the JSON fields of an auth method in the HTTP API. The `Config` field is always present.
    fn to_fields(&self) -> Result<Value, CliError> {
        let mut config = self.config.as_deref().map_or_else(|| Ok(json!({})), read_settings)?;
        self.cluster.add_to(&mut config)?;
        if !self.keys.is_empty() {
            config["JWTValidationPubKeys"] = json!(public_keys(&self.keys)?);
        }
        let mut fields = json!({ "Config": config });
        for (name, text) in [("Description", &self.description), ("MaxTokenTTL", &self.max_token_ttl)] {
            if let Some(text) = text {
                fields[name] = json!(text);
            }
        }
        if self.no_namespace_rules || !self.namespace_rule.is_empty() {
            fields["NamespaceRules"] = json!(self.namespace_rule);
        }
        Ok(fields)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NamespaceRule {
    selector: String,
    bind_namespace: String,
}

impl NamespaceRule {
    fn from_flag(text: &str) -> Result<Self, &'static str> {
        let (namespace, selector) = text.split_once('=').unwrap_or((text, ""));
        // Reject a selector that was passed without a namespace. Its `==` or `!=` also contains `=`.
        if namespace.trim().is_empty() || selector.starts_with('=') || namespace.trim().contains([' ', '!']) {
            return Err(
                "expected NAMESPACE or NAMESPACE=SELECTOR, for example 'billing=serviceaccount.namespace == billing'",
            );
        }
        Ok(Self { selector: selector.into(), bind_namespace: namespace.trim().into() })
    }

    fn describe(&self) -> String {
        let logins = if self.selector.is_empty() { "all logins" } else { &self.selector };
        format!("{} for {logins}", self.bind_namespace)
    }
}

/// Connection settings for the Kubernetes API server. None are needed if the carrack server runs in a pod of that
/// cluster.
#[derive(Clone, Debug, Args)]
struct ClusterArgs {
    /// Address of the Kubernetes API server: a host, host:port or URL
    #[arg(long, value_name = "ADDRESS")]
    kubernetes_host: Option<String>,
    /// File with the CA certificate of the Kubernetes API server
    #[arg(long, value_name = "FILE")]
    kubernetes_ca_cert: Option<PathBuf>,
    /// File with the token of a service account that is allowed to create tokenreviews and get serviceaccounts
    #[arg(long, value_name = "FILE")]
    kubernetes_service_account_jwt: Option<PathBuf>,
}

impl ClusterArgs {
    fn add_to(&self, config: &mut Value) -> Result<(), CliError> {
        if let Some(host) = &self.kubernetes_host {
            config["Host"] = json!(host);
        }
        if let Some(file) = &self.kubernetes_ca_cert {
            config["CACert"] = json!(files::public_text(file)?.trim());
        }
        if let Some(file) = &self.kubernetes_service_account_jwt {
            config["ServiceAccountJWT"] = json!(files::text(file)?.trim());
        }
        Ok(())
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AuthMethodResponse {
    name: String,
    #[serde(rename = "Type")]
    kind: String,
    #[serde(default)]
    description: String,
    #[serde(rename = "MaxTokenTTL")]
    max_token_ttl: Option<String>,
    #[serde(default)]
    namespace_rules: Vec<NamespaceRule>,
    #[serde(default)]
    config: Value,
    warning: Option<String>,
}

fn method_route(name: &str) -> String {
    format!("/v1/acl/auth-method/{}", encode_path_segment(name))
}

fn read_settings(path: &Path) -> Result<Value, CliError> {
    let text = files::text(path)?;
    let settings = serde_json::from_str::<serde_json::Map<_, _>>(&text).map_err(|error| {
        let what = format!("the settings in {} are not a JSON object: {error}", path.display());
        CliError::usage(what, "use Consul's format for auth method settings, such as {\"JWKSURL\": \"https://...\"}")
    })?;
    // No setting may contain a private key. Check lists (public keys) as well as strings (CA certificates).
    let texts = settings.values().flat_map(|value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
    texts.filter_map(Value::as_str).try_for_each(|text| files::check_public(path, text))?;
    Ok(Value::Object(settings))
}

/// Reads public keys from files, one entry per PEM block. Text between blocks is dropped, because tools can print
/// private key material there.
fn public_keys(files: &[PathBuf]) -> Result<Vec<String>, CliError> {
    let mut keys = Vec::new();
    for file in files {
        let text = files::public_text(file)?;
        let former = keys.len();
        keys.extend(blocks(&text).map(|block| format!("{block}\n")));
        if keys.len() == former {
            keys.push(text);
        }
    }
    Ok(keys)
}

impl MethodCommand {
    pub(in crate::cli) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Create { name, kind, settings } => create(name, kind, settings, client, output).await,
            Self::Update { name, name_flag, settings } => {
                // clap requires exactly one of the positional name and `--name`.
                let name = name.as_deref().or(name_flag.as_deref()).unwrap_or_default();
                update(name, settings, client, output).await
            }
            Self::Read { name } => print_method(&client.read(&method_route(name), &[]).await?, client, output),
            Self::List => {
                let answer = client.read(METHODS, &[]).await?;
                if output.format() == Format::Json {
                    return output.json(&answer);
                }
                let methods: Vec<AuthMethodResponse> = client.typed(METHODS, &answer)?;
                let rows = methods.into_iter().map(|it| [it.name, it.kind, or_dash(it.max_token_ttl), it.description]);
                output.table(["Name", "Type", "MaxTokenTTL", "Description"], rows)
            }
            Self::Delete { name } => {
                let route = method_route(name);
                // Read first to report a missing method, because the delete route succeeds even if it does not exist.
                client.read(&route, &[]).await?;
                client.delete(&route).await?;
                print_deleted("auth method", name, output)
            }
        }
    }
}

async fn create(
    name: &str,
    kind: &str,
    settings: &MethodArgs,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let mut body = settings.to_fields()?;
    (body["Name"], body["Type"]) = (json!(name), json!(kind));
    let former = match client.read(&method_route(name), &[]).await {
        Ok(former) => former,
        // If the name or the token is invalid, the write below also fails and reports the more relevant error.
        Err(CliError::Refused { status: 400 | 403 | 404, .. }) => Value::Null,
        Err(error) => return Err(error),
    };
    let kept_rules = former.get("NamespaceRules").filter(|_| body.get("NamespaceRules").is_none());
    if let Some(rules) = kept_rules {
        body["NamespaceRules"] = rules.clone();
        output.note("keeping the namespace rules of the existing auth method; --no-namespace-rules removes them");
    }
    let written = client.write("/v1/acl/auth-method", &body).await?;
    let dropped = dropped_settings(&former, &body);
    if !dropped.is_empty() {
        output.note(&format!(
            "replacing the auth method dropped these settings: {}; use `carrack acl auth-method update` to keep the \
             settings that you do not specify",
            dropped.join(", ")
        ));
    }
    print_method(&written, client, output)?;
    if kind == KUBERNETES && former.is_null() && output.format() == Format::Table {
        suggest_binding_rule(name, output)
    } else {
        Ok(())
    }
}

async fn update(name: &str, settings: &MethodArgs, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let mut changes = settings.to_fields()?;
    if changes == json!({ "Config": {} }) {
        return Err(CliError::usage(
            "no settings to update were specified",
            "pass at least one setting; `--help` lists them",
        ));
    }
    let route = method_route(name);
    let mut method = client.read(&route, &[]).await?;
    changes["Config"] = merge_config(&method["Config"], &changes["Config"]);
    for (field, value) in entries(&changes) {
        method[field] = value.clone();
    }
    print_method(&client.write(&route, &method).await?, client, output)
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Returns whether two keys name the same auth method setting. Like the server, this ignores case and underscores.
fn is_same_key(one: &str, other: &str) -> bool {
    one.replace('_', "").eq_ignore_ascii_case(&other.replace('_', ""))
}

fn has_key(object: &Value, key: &str) -> bool {
    entries(object).any(|(other, _)| is_same_key(key, other))
}

/// Returns whether a value differs from the zero values that Go clients send for absent settings.
fn is_set(value: &Value) -> bool {
    ![Value::Null, json!(""), json!(false), json!(0), json!([]), json!({})].contains(value)
}

/// Merges `changes` into an auth method's existing settings, `former`, by key. A null removes its key. Setting one of
/// the two mutually exclusive keys for the Kubernetes TokenReview token ([`REVIEWER_TOKEN_KEYS`]) removes the other.
fn merge_config(former: &Value, changes: &Value) -> Value {
    let is_token_key = |key: &str| REVIEWER_TOKEN_KEYS.iter().any(|name| is_same_key(key, name));
    let sets_token = entries(changes).any(|(key, value)| is_token_key(key) && is_set(value));
    let is_replaced = |key: &str| has_key(changes, key) || (sets_token && is_token_key(key));
    let kept = entries(former).filter(|(key, _)| !is_replaced(key));
    let merged = kept.chain(entries(changes).filter(|(_, value)| !value.is_null()));
    Value::Object(merged.map(|(key, value)| (key.clone(), value.clone())).collect::<Map<_, _>>())
}

/// Returns the names of the settings that would be lost if the auth method `former` were overwritten with
/// `replacement`.
fn dropped_settings<'a>(former: &'a Value, replacement: &Value) -> Vec<&'a str> {
    let fields = ["DisplayName", "Description", "MaxTokenTTL"].into_iter();
    let fields = fields.filter(|field| is_set(&former[*field]) && !has_key(replacement, field));
    let config =
        entries(&former["Config"]).filter(|(key, value)| is_set(value) && !has_key(&replacement["Config"], key));
    fields.chain(config.map(|(key, _)| key.as_str())).collect()
}

fn print_method(answer: &Value, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(answer);
    }
    let method: AuthMethodResponse = client.typed("/v1/acl/auth-method", answer)?;
    let settings = method.config.as_object().into_iter().flatten();
    // The reviewer token is hidden because it is a secret. Certificates and keys are hidden because they are long.
    let shown = |name: &str, value: &Value| match value.to_string() {
        text if text.len() > SETTING_BYTES_SHOWN || name == "ServiceAccountJWT" => {
            format!("{} characters hidden (use `--format json` to show the value)", text.len())
        }
        text => text,
    };
    let settings: Vec<String> = settings.map(|(name, value)| format!("{name}: {}", shown(name, value))).collect();
    let rules: Vec<String> = method.namespace_rules.iter().map(NamespaceRule::describe).collect();
    output.labeled_values([
        LabeledValue::new("Name", Some(method.name)),
        LabeledValue::new("Type", Some(method.kind)),
        LabeledValue::new("Description", Some(method.description).filter(|text| !text.is_empty())),
        LabeledValue::new("MaxTokenTTL", method.max_token_ttl),
        LabeledValue::list("NamespaceRules", rules),
        LabeledValue::list("Config", settings),
        LabeledValue::list(
            "Warning",
            method.warning.iter().flat_map(|text| text.lines()).map(str::to_owned).collect::<Vec<_>>(),
        ),
    ])
}

/// Suggests a binding rule, because every login fails until the method has one.
fn suggest_binding_rule(method: &str, output: &mut Output<'_>) -> Result<(), CliError> {
    output.line("")?;
    output.line(
        "Logins need a binding rule. This one maps each service account in the namespace `default` to the service \
         with the same name:",
    )?;
    output.line(&format!(
        "  carrack acl binding-rule create --method {method} --selector 'serviceaccount.namespace == default' \
         --bind-type service --bind-name '${{serviceaccount.name}}'"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_merges_the_config_by_key() {
        let former = json!({ "Host": "a", "bound_audiences": ["x"], "Timeout": "2s", "ServiceAccountJWT": "<hidden>" });
        let merged = merge_config(&former, &json!({ "BoundAudiences": ["y"], "timeout": null }));
        assert_eq!(merged, json!({ "Host": "a", "BoundAudiences": ["y"], "ServiceAccountJWT": "<hidden>" }));
        let merged = merge_config(&merged, &json!({ "ServiceAccountJWTFile": "/token" }));
        assert_eq!(merged, json!({ "Host": "a", "BoundAudiences": ["y"], "ServiceAccountJWTFile": "/token" }));
    }

    #[test]
    fn a_namespace_rule_needs_a_namespace() {
        let parse = |text| NamespaceRule::from_flag(text).map(|rule| rule.describe());
        assert_eq!(parse("a=value.x == b").unwrap(), "a for value.x == b");
        assert_eq!(parse("${value.team}").unwrap(), "${value.team} for all logins");
        for text in ["", "=value.x == b", "value.x == b", "value.x != b", "b in list.x"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
