//! `carrack acl auth-method`: creates, updates, shows and deletes auth methods.
//!
//! The HTTP API replaces a method as a whole, as Consul's does. To keep settings, these commands read the method first.

use std::path::{Path, PathBuf};

use carrack_authority::access::login::OIDC;
use carrack_base::{json_body, keys::public::blocks};
use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    output::{Format, LabeledValue, Output, or_dash},
};
use carrack_client::{
    Response,
    acl::{AuthMethodRequest, MethodEntry, NamespaceRuleEntry},
    endpoints::{DELETE_AUTH_METHOD, LIST_AUTH_METHODS, READ_AUTH_METHOD, UPDATE_AUTH_METHOD, WRITE_AUTH_METHOD},
};
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use crate::cli::{
    access::acl::{
        grants::{replace_if_set, require_change},
        print_deleted,
    },
    cluster::token::duration_text,
};

const KUBERNETES: &str = "kubernetes";
/// Maximum length of a setting that table output prints in full.
const SETTING_BYTES_SHOWN: usize = 200;
/// The two mutually exclusive settings that supply the token for Kubernetes TokenReview requests.
const REVIEWER_TOKEN_KEYS: [&str; 2] = ["ServiceAccountJWT", "ServiceAccountJWTFile"];
const CLIENT_SECRET_KEY: &str = "OIDCClientSecret";
/// The API's placeholder for a stored secret.
const HIDDEN: &str = "<hidden>";

/// The subcommands of `carrack acl auth-method`.
#[derive(Clone, Debug, Subcommand)]
pub enum MethodCommand {
    /// Create an auth method. An existing method with the same name is replaced, but keeps its namespace rules
    Create {
        /// Name of the auth method, which clients specify when they log in
        #[arg(long)]
        name: String,
        /// Type of the auth method: `kubernetes` verifies service account tokens with the cluster's TokenReview API;
        /// `jwt` verifies signed JWTs from any platform; `oidc` lets people sign in with an identity provider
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
    /// File with the client secret of an `oidc` method, which keeps it out of the --config file
    #[arg(long, value_name = "FILE")]
    oidc_client_secret_file: Option<PathBuf>,
    /// Name to show on the web UI's sign-in page
    #[arg(long, value_name = "TEXT")]
    display_name: Option<String>,
    /// Human-readable description
    #[arg(long)]
    description: Option<String>,
    /// Lifetime of the tokens created by logins; by default, or with 0s, a token stays valid while its workload keeps
    /// renewing its certificate. The default for `oidc` is 8h
    #[arg(long, value_name = "DURATION", value_parser = duration_text)]
    max_token_ttl: Option<String>,
    /// Whether the tokens are valid in this datacenter or in all; cannot be changed later [default: global for `oidc`
    /// in the primary datacenter, otherwise local]
    #[arg(long, value_name = "LOCALITY", value_parser = ["local", "global"])]
    token_locality: Option<String>,
    /// Assign logins that match SELECTOR to NAMESPACE, such as 'billing=serviceaccount.namespace == billing'; can be
    /// repeated, and the first match wins. Replaces all existing namespace rules
    #[arg(long, value_name = "NAMESPACE[=SELECTOR]", value_parser = parse_namespace_rule)]
    namespace_rule: Vec<NamespaceRuleEntry>,
    /// Remove all namespace rules
    #[arg(long, conflicts_with = "namespace_rule")]
    no_namespace_rules: bool,
}

impl MethodArgs {
    /// Returns the settings that the flags put into the method's `Config`.
    fn config(&self) -> Result<Value, CliError> {
        let mut config = self.config.as_deref().map_or_else(|| Ok(json!({})), read_settings)?;
        self.cluster.add_to(&mut config)?;
        if !self.keys.is_empty() {
            config["JWTValidationPubKeys"] = json!(public_keys(&self.keys)?);
        }
        if let Some(file) = &self.oidc_client_secret_file {
            config[CLIENT_SECRET_KEY] = json!(read_client_secret(file)?);
        }
        Ok(config)
    }

    const fn sets_namespace_rules(&self) -> bool {
        self.no_namespace_rules || !self.namespace_rule.is_empty()
    }
}

fn read_client_secret(file: &Path) -> Result<String, CliError> {
    let secret = files::secret_text(file)?;

    // An empty secret would turn the client into a public client.
    if secret.trim().lines().count() != 1 {
        let message = format!("the client secret file {} is empty or has several lines", file.display());
        return Err(CliError::usage(message, "put only the secret in the file"));
    }

    Ok(secret.trim().into())
}

fn parse_namespace_rule(text: &str) -> Result<NamespaceRuleEntry, &'static str> {
    let (namespace, selector) = text.split_once('=').unwrap_or((text, ""));
    // Reject a selector that was passed without a namespace. Its `==` or `!=` also contains `=`.
    if namespace.trim().is_empty() || selector.starts_with('=') || namespace.trim().contains([' ', '!']) {
        return Err(
            "expected NAMESPACE or NAMESPACE=SELECTOR, for example 'billing=serviceaccount.namespace == billing'",
        );
    }
    Ok(NamespaceRuleEntry { selector: selector.into(), bind_namespace: namespace.trim().into() })
}

fn describe_namespace_rule(rule: &NamespaceRuleEntry) -> String {
    let logins = if rule.selector.is_empty() { "all logins" } else { &rule.selector };
    format!("{} for {logins}", rule.bind_namespace)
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

async fn read(name: &str, client: &Client) -> Result<Response<MethodEntry>, CliError> {
    client.send(READ_AUTH_METHOD.request().variable(name)).await
}

fn read_settings(path: &Path) -> Result<Value, CliError> {
    let text = files::text(path)?;
    let settings = serde_json::from_str::<serde_json::Map<_, _>>(&text).map_err(|error| {
        let message = format!("the settings in {} are not a JSON object: {error}", path.display());
        CliError::usage(message, "use Consul's format for auth method settings, such as {\"JWKSURL\": \"https://...\"}")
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
        let count_before = keys.len();
        keys.extend(blocks(&text).map(|block| format!("{block}\n")));
        if keys.len() == count_before {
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
            Self::Read { name } => print_method(&read(name, client).await?, output),
            Self::List => {
                let response = client.send(LIST_AUTH_METHODS.request()).await?;
                if output.format() == Format::Json {
                    return output.json(&response);
                }

                let rows = response
                    .value
                    .into_iter()
                    .map(|method| [method.name, method.kind, or_dash(method.max_token_ttl), method.description]);
                output.table(["Name", "Type", "MaxTokenTTL", "Description"], rows)
            }
            Self::Delete { name } => {
                // Read first to report a missing method, because the delete route succeeds even if it does not exist.
                read(name, client).await?;
                client.send(DELETE_AUTH_METHOD.request().variable(name)).await?;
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
    let mut body = AuthMethodRequest {
        name: Some(name.into()),
        kind: Some(kind.into()),
        description: settings.description.clone().unwrap_or_default(),
        max_token_ttl: settings.max_token_ttl.as_ref().into(),
        display_name: settings.display_name.clone().unwrap_or_default(),
        token_locality: settings.token_locality.clone(),
        config: settings.config()?,
        namespace_rules: settings.namespace_rule.clone(),
        ..AuthMethodRequest::default()
    };

    let existing = match read(name, client).await {
        Ok(existing) => Some(existing.value),
        // If the name or the token is invalid, the write below also fails and reports the more relevant error.
        Err(CliError::Refused { status: 400 | 403 | 404, .. }) => None,
        Err(error) => return Err(error),
    };
    if let Some(existing) =
        existing.as_ref().filter(|existing| !existing.namespace_rules.is_empty() && !settings.sets_namespace_rules())
    {
        body.namespace_rules.clone_from(&existing.namespace_rules);
        output.note("keeping the namespace rules of the existing auth method; --no-namespace-rules removes them");
    }

    let written = client.send(WRITE_AUTH_METHOD.with_body(&body)).await?;
    let dropped = existing
        .as_ref()
        .map(|existing| dropped_settings(existing, &written, settings, &body.config))
        .unwrap_or_default();
    if !dropped.is_empty() {
        output.note(&format!(
            "replacing the auth method dropped these settings: {}; use `carrack acl auth-method update` to keep the \
             settings that you do not specify",
            dropped.join(", ")
        ));
    }

    print_method(&written, output)?;
    match kind {
        _ if existing.is_some() || output.format() == Format::Json => Ok(()),
        KUBERNETES => suggest_binding_rule(name, output),
        OIDC => suggest_group_rule(name, output),
        _ => Ok(()),
    }
}

async fn update(name: &str, settings: &MethodArgs, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let config = settings.config()?;
    let MethodArgs { description, display_name, max_token_ttl, token_locality, .. } = settings;
    let sets_field = [description, display_name, max_token_ttl, token_locality].into_iter().any(Option::is_some);
    require_change(config != json!({}) || sets_field || settings.sets_namespace_rules())?;

    let body = read(name, client).await?.edited(|method| {
        let existing = hide_client_secret(method.config.take().unwrap_or_default());
        method.config = Some(merge_config(&existing, &config));
        replace_if_set(&mut method.description, description.as_ref());
        replace_if_set(&mut method.display_name, display_name.as_ref());
        method.token_locality = token_locality.clone().or(method.token_locality.take());
        method.max_token_ttl = max_token_ttl.clone().or(method.max_token_ttl.take());
        if settings.sets_namespace_rules() {
            method.namespace_rules.clone_from(&settings.namespace_rule);
        }
    });

    print_method(&client.send(UPDATE_AUTH_METHOD.with_json(&body).variable(name)).await?, output)
}

/// Replaces the client secret with its placeholder. The server then keeps the secret only for the same provider and
/// client, so an update of the URL cannot send it to another provider.
fn hide_client_secret(mut config: Value) -> Value {
    if let Some(secret) = config.get_mut(CLIENT_SECRET_KEY).filter(|secret| is_set(secret)) {
        *secret = json!(HIDDEN);
    }
    config
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn has_key(object: &Value, key: &str) -> bool {
    entries(object).any(|(other, _)| json_body::is_name(key, other))
}

/// Returns whether a value differs from the zero values that Go clients send for absent settings.
fn is_set(value: &Value) -> bool {
    ![Value::Null, json!(""), json!(false), json!(0), json!([]), json!({})].contains(value)
}

/// Merges `changes` into an auth method's `existing` settings by key. A null removes its key. Setting one of
/// the two mutually exclusive keys for the Kubernetes TokenReview token ([`REVIEWER_TOKEN_KEYS`]) removes the other.
fn merge_config(existing: &Value, changes: &Value) -> Value {
    let is_token_key = |key: &str| REVIEWER_TOKEN_KEYS.iter().any(|name| json_body::is_name(key, name));
    let sets_token = entries(changes).any(|(key, value)| is_token_key(key) && is_set(value));
    let is_replaced = |key: &str| has_key(changes, key) || (sets_token && is_token_key(key));

    let retained = entries(existing).filter(|(key, _)| !is_replaced(key));
    let merged = retained.chain(entries(changes).filter(|(_, value)| !value.is_null()));
    Value::Object(merged.map(|(key, value)| (key.clone(), value.clone())).collect::<Map<_, _>>())
}

/// Returns the names of the settings that are lost when the auth method `existing` is replaced.
fn dropped_settings<'a>(
    existing: &'a MethodEntry,
    written: &MethodEntry,
    flags: &MethodArgs,
    config: &Value,
) -> Vec<&'a str> {
    let fields = [
        (!existing.display_name.is_empty() && flags.display_name.is_none()).then_some("DisplayName"),
        (!existing.description.is_empty() && flags.description.is_none()).then_some("Description"),
        (existing.max_token_ttl != written.max_token_ttl && flags.max_token_ttl.is_none()).then_some("MaxTokenTTL"),
    ];
    let dropped =
        existing.config.iter().flat_map(entries).filter(|(key, value)| is_set(value) && !has_key(config, key));
    fields.into_iter().flatten().chain(dropped.map(|(key, _)| key.as_str())).collect()
}

fn print_method(method: &Response<MethodEntry>, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        method.warning.iter().flat_map(|text| text.lines()).for_each(|warning| output.note(warning));
        return output.json(method);
    }

    let config = method.config.clone().map(hide_client_secret);
    let settings = config.iter().flat_map(entries);
    // The reviewer token is hidden because it is a secret. Certificates and keys are hidden because they are long.
    let format_setting = |name: &str, value: &Value| match value.to_string() {
        text if text.len() > SETTING_BYTES_SHOWN || name == "ServiceAccountJWT" => {
            format!("{} characters hidden (use `--format json` to show the value)", text.len())
        }
        text => text,
    };
    let settings: Vec<String> =
        settings.map(|(name, value)| format!("{name}: {}", format_setting(name, value))).collect();
    let rules: Vec<String> = method.namespace_rules.iter().map(describe_namespace_rule).collect();

    output.labeled_values([
        LabeledValue::text("Name", &method.name),
        LabeledValue::text("Type", &method.kind),
        LabeledValue::text("DisplayName", &method.display_name),
        LabeledValue::text("Description", &method.description),
        LabeledValue::new("MaxTokenTTL", method.max_token_ttl.clone()),
        LabeledValue::new("TokenLocality", method.token_locality.clone()),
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

fn suggest_group_rule(method: &str, output: &mut Output<'_>) -> Result<(), CliError> {
    output.line(
        "\nSign-ins need a binding rule. If ListClaimMappings maps `groups`, this one gives a role to a group:",
    )?;
    output.line(&format!(
        "  carrack acl binding-rule create --method {method} --selector '\"GROUP\" in list.groups' --bind-type role \
         --bind-name ROLE"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_merges_the_config_by_key() {
        let existing =
            json!({ "Host": "a", "bound_audiences": ["x"], "Timeout": "2s", "ServiceAccountJWT": "<hidden>" });

        let merged = merge_config(&existing, &json!({ "BoundAudiences": ["y"], "timeout": null }));
        assert_eq!(merged, json!({ "Host": "a", "BoundAudiences": ["y"], "ServiceAccountJWT": "<hidden>" }));

        let merged = merge_config(&merged, &json!({ "ServiceAccountJWTFile": "/token" }));
        assert_eq!(merged, json!({ "Host": "a", "BoundAudiences": ["y"], "ServiceAccountJWTFile": "/token" }));
    }

    #[test]
    fn namespace_rule_requires_a_namespace() {
        let parse = |text| parse_namespace_rule(text).map(|rule| describe_namespace_rule(&rule));

        assert_eq!(parse("a=value.x == b").unwrap(), "a for value.x == b");
        assert_eq!(parse("${value.team}").unwrap(), "${value.team} for all logins");

        for text in ["", "=value.x == b", "value.x == b", "value.x != b", "b in list.x"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
