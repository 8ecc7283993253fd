//! `carrack acl auth-method` and `carrack acl binding-rule`: whose word is taken for who a workload is, and what it gets for that.

use std::path::{Path, PathBuf};

use carrack_host::keys::public::blocks;
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    acl::deleted,
    acl_grants::change,
    api::segment,
    client::Client,
    error::CliError,
    files,
    output::{Format, Output, or_dash},
    scope::{NamespaceSelection, is_listed, outside_namespace},
    token::duration_text,
};

/// Auth methods.
#[derive(Clone, Debug, Subcommand)]
pub enum MethodCommand {
    /// Create an auth method, or replace the one of this name
    Create {
        /// Its name: workloads log in with it
        #[arg(long)]
        name: String,
        /// `kubernetes` has a cluster review service account tokens; `jwt` verifies tokens that any platform has signed
        #[arg(long = "type", default_value = "jwt")]
        kind: String,
        /// File with its settings in JSON, such as JWKSURL and ClaimMappings
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// Address and credentials of a Kubernetes API server
        #[command(flatten)]
        cluster: ClusterArgs,
        /// File with public keys of the platform: PEM, or a key set (JWKS); may be given several times
        #[arg(long, value_name = "FILE")]
        keys: Vec<PathBuf>,
        /// A note for people
        #[arg(long, default_value = "")]
        description: String,
        /// How long a login lasts; default: as long as its workload renews its leaf
        #[arg(long, value_name = "DURATION", value_parser = duration_text)]
        max_token_ttl: Option<String>,
    },
    /// Show an auth method
    Read {
        /// Its name
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// List the auth methods
    List,
    /// Delete an auth method and the tokens of its logins
    Delete {
        /// Its name
        #[arg(value_name = "NAME")]
        name: String,
    },
}

/// How a cluster of Kubernetes is asked. Servers that run in its pods know all of it by themselves.
#[derive(Clone, Debug, Args)]
pub struct ClusterArgs {
    /// The API server: a host, host:port or URL
    #[arg(long, value_name = "ADDRESS")]
    kubernetes_host: Option<String>,
    /// File with the CA of the API server
    #[arg(long, value_name = "FILE")]
    kubernetes_ca_cert: Option<PathBuf>,
    /// File with the token of a service account that may create tokenreviews and get serviceaccounts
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

/// Binding rules.
#[derive(Clone, Debug, Subcommand)]
pub enum RuleCommand {
    /// Make a binding rule
    Create {
        /// Name of the auth method
        #[arg(long, value_name = "NAME")]
        method: String,
        /// What it says
        #[command(flatten)]
        rule: RuleArgs,
    },
    /// Change a binding rule: given values replace the present ones, the rest stays
    Update {
        /// Its id
        #[arg(value_name = "ID")]
        id: String,
        /// What it says
        #[command(flatten)]
        rule: RuleArgs,
    },
    /// Show what the token of a login could do, and why a rule does not apply
    Test(TestArgs),
    /// List the binding rules
    List,
    /// Delete a binding rule: tokens of earlier logins stay until they expire
    Delete {
        /// Its id
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// What a binding rule says.
#[derive(Clone, Debug, Args)]
pub struct RuleArgs {
    /// What a login gets: service, node, role or policy
    #[arg(long, value_name = "TYPE")]
    bind_type: Option<String>,
    /// Name to bind, such as '${value.account}'; with --namespace, a name without a namespace belongs to that one
    #[arg(long, value_name = "NAME")]
    bind_name: Option<String>,
    /// Which logins, such as 'value.namespace == shop'; default: all
    #[arg(long, value_name = "EXPRESSION")]
    selector: Option<String>,
    /// A note for people
    #[arg(long)]
    description: Option<String>,
}

/// Whose login is looked at.
#[derive(Clone, Debug, Args)]
pub struct TestArgs {
    /// What a workload shows
    #[command(flatten)]
    shown: ShownArgs,
    /// What a token would prove, in its place: such as serviceaccount.namespace=shop serviceaccount.name=web
    #[arg(long, value_name = "NAME=TEXT", num_args = 1.., value_parser = attribute, conflicts_with = "bearer_token_file")]
    attributes: Vec<(String, String)>,
}

fn attribute(text: &str) -> Result<(String, String), &'static str> {
    let (name, text) = text.split_once('=').ok_or("write NAME=TEXT, such as serviceaccount.name=web")?;
    Ok((name.into(), text.into()))
}

impl TestArgs {
    fn body(&self) -> Result<Value, CliError> {
        if self.attributes.is_empty() {
            return self.shown.body();
        }
        let mut attributes = json!({});
        for (name, text) in &self.attributes {
            match name.starts_with("list.") {
                // Given once for each of its elements.
                true => match attributes[name].as_array_mut() {
                    Some(texts) => texts.push(json!(text)),
                    None => attributes[name] = json!([text]),
                },
                false => attributes[name] = json!(text),
            }
        }
        Ok(json!({ "AuthMethod": self.shown.method, "Attributes": attributes }))
    }
}

/// What a workload shows.
#[derive(Clone, Debug, Args)]
pub(super) struct ShownArgs {
    /// Name of the auth method
    #[arg(long, value_name = "NAME")]
    pub(super) method: String,
    /// File with what the platform has signed for the workload
    #[arg(long, value_name = "FILE", default_value = SERVICE_ACCOUNT_TOKEN)]
    pub(super) bearer_token_file: PathBuf,
}

/// Where Kubernetes puts the token of a pod's service account.
pub(super) const SERVICE_ACCOUNT_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

impl ShownArgs {
    pub(super) fn body(&self) -> Result<Value, CliError> {
        let token = files::text(&self.bearer_token_file)?;
        Ok(json!({ "AuthMethod": self.method, "BearerToken": token.trim() }))
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Method {
    name: String,
    #[serde(rename = "Type")]
    kind: String,
    #[serde(default)]
    description: String,
    #[serde(rename = "MaxTokenTTL")]
    max_token_ttl: Option<String>,
    #[serde(default)]
    config: Value,
    warning: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Rule {
    #[serde(rename = "ID")]
    id: String,
    auth_method: String,
    selector: String,
    bind_type: String,
    bind_name: String,
    description: String,
    warning: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Tested {
    proven: Value,
    rules: Vec<TestedRule>,
    note: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TestedRule {
    #[serde(rename = "ID")]
    id: String,
    gives: Option<String>,
    why_not: Option<String>,
}

const KUBERNETES: &str = "kubernetes";
/// The longest setting in a table.
const SETTING_BYTES_SHOWN: usize = 200;
const METHODS: &str = "/v1/acl/auth-methods";
const RULES: &str = "/v1/acl/binding-rules";

fn method_route(name: &str) -> String {
    format!("/v1/acl/auth-method/{}", segment(name))
}

fn rule_route(id: &str) -> String {
    format!("/v1/acl/binding-rule/{}", segment(id))
}

fn settings(path: &Path) -> Result<Value, CliError> {
    let text = files::text(path)?;
    let settings = serde_json::from_str::<serde_json::Map<_, _>>(&text).map_err(|error| {
        let what = format!("the settings in {} are no JSON object: {error}", path.display());
        CliError::usage(what, "write them as Consul has them, such as {\"JWKSURL\": \"https://...\"}")
    })?;
    // Public keys are in a list, the certificates of CAs are texts. No setting is a private key.
    let texts = settings.values().flat_map(|value| value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice));
    texts.filter_map(Value::as_str).try_for_each(|text| files::check_public(path, text))?;
    Ok(Value::Object(settings))
}

/// The public keys in files: each block in PEM by itself, and nothing of what stands between them, where tools write a private key in numbers.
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
    pub(super) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Create { name, kind, config, cluster, keys, description, max_token_ttl } => {
                let mut config = config.as_deref().map_or_else(|| Ok(json!({})), settings)?;
                cluster.add_to(&mut config)?;
                if !keys.is_empty() {
                    config["JWTValidationPubKeys"] = json!(public_keys(keys)?);
                }
                let mut body = json!({ "Name": name, "Type": kind, "Description": description, "Config": config });
                if let Some(ttl) = max_token_ttl {
                    body["MaxTokenTTL"] = json!(ttl);
                }
                print_method(&client.write("/v1/acl/auth-method", &body).await?, client, output)?;
                if kind == KUBERNETES && output.format() == Format::Table { offer_rule(name, output) } else { Ok(()) }
            }
            Self::Read { name } => print_method(&client.read(&method_route(name), &[]).await?, client, output),
            Self::List => {
                let answer = client.read(METHODS, &[]).await?;
                if output.format() == Format::Json {
                    return output.json(&answer);
                }
                let methods: Vec<Method> = client.typed(METHODS, &answer)?;
                let rows = methods.into_iter().map(|it| [it.name, it.kind, or_dash(it.max_token_ttl), it.description]);
                output.table(["Name", "Type", "MaxTokenTTL", "Description"], rows)
            }
            Self::Delete { name } => {
                let route = method_route(name);
                // The route deletes what is not there too.
                client.read(&route, &[]).await?;
                client.delete(&route).await?;
                deleted("auth method", name, output)
            }
        }
    }
}

fn print_method(answer: &Value, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(answer);
    }
    let method: Method = client.typed("/v1/acl/auth-method", answer)?;
    let settings = method.config.as_object().into_iter().flatten();
    // Tokens, since people share their screens; certificates and keys, since nobody reads them.
    let shown = |name: &str, value: &Value| match value.to_string() {
        text if text.len() > SETTING_BYTES_SHOWN || name == "ServiceAccountJWT" => {
            format!("{} characters, which `--format json` prints", text.len())
        }
        text => text,
    };
    let settings: Vec<String> = settings.map(|(name, value)| format!("{name}: {}", shown(name, value))).collect();
    output.facts([
        ("Name", Some(method.name)),
        ("Type", Some(method.kind)),
        ("Description", Some(method.description).filter(|text| !text.is_empty())),
        ("MaxTokenTTL", method.max_token_ttl),
        ("Config", Some(settings.join("\n"))),
        ("Warning", method.warning),
    ])
}

/// Until there is a rule, nobody gets anything.
fn offer_rule(method: &str, output: &mut Output<'_>) -> Result<(), CliError> {
    output.line("")?;
    output.line("Nobody gets anything by it before there is a rule. This one lets each service account of the namespace `default` be the service of its name:")?;
    output.line(&format!(
        "  carrack acl binding-rule create --method {method} --selector 'serviceaccount.namespace == default' --bind-type service --bind-name '${{serviceaccount.name}}'"
    ))
}

impl RuleArgs {
    /// The fields to write. A rule belongs to no namespace, so the selected namespace becomes part of its bind name.
    fn changes(&self, selection: &NamespaceSelection) -> Result<Vec<(&'static str, Value)>, CliError> {
        let is_node = self.bind_type.as_deref() == Some("node");
        if let Some(namespace) = selection.non_default().filter(|_| is_node) {
            return Err(CliError::usage(
                format!("cannot bind a node in the namespace `{namespace}`: nodes belong to the whole datacenter"),
                "pass --namespace default",
            ));
        }
        let bind_name = match &self.bind_name {
            Some(name) if !is_node && !name.is_empty() && !name.contains('/') => {
                // In `default` the name stays bare, because the auth method may map each login to its own namespace.
                let namespace = selection.single()?.filter(|namespace| !namespace.is_default());
                Some(namespace.map_or_else(|| name.clone(), |namespace| format!("{namespace}/{name}")))
            }
            name => name.clone(),
        };
        let fields = [
            ("BindType", &self.bind_type),
            ("BindName", &bind_name),
            ("Selector", &self.selector),
            ("Description", &self.description),
        ];
        Ok(fields.into_iter().filter_map(|(field, text)| Some((field, json!(text.as_ref()?)))).collect())
    }
}

/// Whether a rule binds a name in the selected namespace. A rule that takes its namespace from a variable can bind in any.
fn is_rule_listed(rule: &Value, client: &Client) -> bool {
    let name = rule["BindName"].as_str().unwrap_or_default();
    name.split_once('/').is_some_and(|(namespace, _)| namespace.contains("${")) || is_listed(name, client)
}

/// Fails if the rule does not exist or binds a name outside the selected namespace.
async fn check_rule(route: &str, client: &Client) -> Result<(), CliError> {
    if is_rule_listed(&client.read(route, &[]).await?, client) {
        Ok(())
    } else {
        Err(outside_namespace("the name that this rule binds", client))
    }
}

impl RuleCommand {
    pub(super) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        // The binding-rule routes refuse a namespace.
        let (selection, client) = (client.selection(), &client.unscoped());
        match self {
            Self::Create { method, rule } => {
                let mut body = json!({ "AuthMethod": method });
                for (field, value) in rule.changes(&selection)? {
                    body[field] = value;
                }
                print_rule(&client.write("/v1/acl/binding-rule", &body).await?, client, output)
            }
            Self::Update { id, rule } => {
                let (route, changes) = (rule_route(id), rule.changes(&selection)?);
                if client.listed_namespace().is_some() {
                    check_rule(&route, client).await?;
                }
                print_rule(&change(client, &route, changes).await?, client, output)
            }
            Self::Test(asked) => test(asked, client, output).await,
            Self::List => {
                let mut answer = client.read(RULES, &[]).await?;
                if let Some(rules) = answer.as_array_mut() {
                    rules.retain(|rule| is_rule_listed(rule, client));
                }
                if output.format() == Format::Json {
                    return output.json(&answer);
                }
                let rules: Vec<Rule> = client.typed(RULES, &answer)?;
                let rows = rules.into_iter().map(|rule| {
                    let gives = format!("{} {}", rule.bind_type, rule.bind_name);
                    [rule.id, rule.auth_method, or_dash(Some(rule.selector)), gives, rule.description]
                });
                output.table(["ID", "Auth method", "Selector", "Gives", "Description"], rows)
            }
            Self::Delete { id } => {
                let route = rule_route(id);
                // The route deletes what is not there too.
                check_rule(&route, client).await?;
                client.delete(&route).await?;
                deleted("binding rule", id, output)
            }
        }
    }
}

fn print_rule(answer: &Value, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(answer);
    }
    let rule: Rule = client.typed("/v1/acl/binding-rule", answer)?;
    output.facts([
        ("ID", Some(rule.id)),
        ("Auth method", Some(rule.auth_method)),
        ("Selector", Some(rule.selector).filter(|text| !text.is_empty())),
        ("Gives", Some(format!("{} {}", rule.bind_type, rule.bind_name))),
        ("Description", Some(rule.description).filter(|text| !text.is_empty())),
        ("Warning", rule.warning),
    ])
}

async fn test(asked: &TestArgs, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let route = "/v1/carrack/acl/binding-test";
    let answer = client.post(route, &asked.body()?).await?;
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    let tested: Tested = client.typed(route, &answer)?;
    let mut lines = Vec::new();
    for (kind, fields) in tested.proven.as_object().into_iter().flatten() {
        let fields = fields.as_object().into_iter().flatten();
        lines.extend(fields.map(|(name, value)| format!("{kind}.{name} = {value}")));
    }
    output.facts([("Proven", Some(lines.join("\n"))), ("Note", tested.note)])?;
    output.line("")?;
    let rows = tested.rules.into_iter().map(|rule| [rule.id, or_dash(rule.gives), or_dash(rule.why_not)]);
    output.table(["Rule", "Gives", "Why not"], rows)
}
