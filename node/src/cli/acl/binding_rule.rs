//! `carrack acl binding-rule`: the rules that decide which identities and permissions a login receives.

use std::path::PathBuf;

use carrack_authority::error_text::counted;
use carrack_client::acl::expand_templates;
use carrack_client::url::encode_path_segment;
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};

pub(crate) use super::auth_method::MethodCommand;
use super::{grants::update_record, print_deleted};
use crate::cli::{
    client::Client,
    error::CliError,
    files,
    namespace::scope::{NamespaceSelection, is_in_selected_namespace, outside_namespace},
    output::{Format, LabeledValue, Output, or_dash},
};

/// The subcommands of `carrack acl binding-rule`.
#[derive(Clone, Debug, Subcommand)]
pub enum RuleCommand {
    /// Create a binding rule
    Create {
        /// Name of the auth method
        #[arg(long, value_name = "NAME")]
        method: String,
        /// Fields of the binding rule
        #[command(flatten)]
        rule: RuleArgs,
    },
    /// Update a binding rule. Fields that you do not specify keep their values
    Update {
        /// ID of the binding rule
        #[arg(value_name = "ID")]
        id: String,
        /// Fields of the binding rule
        #[command(flatten)]
        rule: RuleArgs,
    },
    /// Simulate a login: show what each binding rule would grant, or why it does not apply
    Test(TestArgs),
    /// List binding rules
    List {
        /// Show only the rules of this auth method
        #[arg(long, value_name = "NAME")]
        method: Option<String>,
    },
    /// Delete a binding rule. Tokens from earlier logins stay valid until they expire
    Delete {
        /// ID of the binding rule
        #[arg(value_name = "ID")]
        id: String,
    },
}

/// The flags that set the fields of a binding rule.
#[derive(Clone, Debug, Args)]
pub struct RuleArgs {
    /// Type of binding that a matching login receives: service, node, role or policy
    #[arg(long, value_name = "TYPE")]
    bind_type: Option<String>,
    /// Name of the service, node, role or policy to bind, such as '${value.account}'; with --namespace, an unqualified
    /// name is placed in that namespace
    #[arg(long, value_name = "NAME")]
    bind_name: Option<String>,
    /// Expression that selects the logins to which the rule applies, such as 'value.namespace == shop'; default: all
    /// logins
    #[arg(long, value_name = "EXPRESSION")]
    selector: Option<String>,
    /// Human-readable description
    #[arg(long)]
    description: Option<String>,
}

/// The arguments of `carrack acl binding-rule test`.
#[derive(Clone, Debug, Args)]
pub struct TestArgs {
    /// Auth method and bearer token of the workload
    #[command(flatten)]
    shown: LoginCredentialArgs,
    /// Identity attributes to test instead of a bearer token, such as serviceaccount.namespace=shop
    /// serviceaccount.name=web
    #[arg(long, value_name = "NAME=TEXT", num_args = 1.., value_parser = attribute, conflicts_with = "bearer_token_file")]
    attributes: Vec<(String, String)>,
}

fn attribute(text: &str) -> Result<(String, String), &'static str> {
    let (name, text) = text.split_once('=').ok_or("expected NAME=TEXT, for example serviceaccount.name=web")?;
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
                // A list attribute is repeated once for each element.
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

/// The credentials that a workload presents to log in: an auth method and a bearer token.
#[derive(Clone, Debug, Args)]
pub(crate) struct LoginCredentialArgs {
    /// Name of the auth method
    #[arg(long, value_name = "NAME")]
    pub(crate) method: String,
    /// File with the workload's bearer token, a JWT signed by its platform
    #[arg(long, value_name = "FILE", default_value = SERVICE_ACCOUNT_TOKEN)]
    pub(crate) bearer_token_file: PathBuf,
}

/// The path at which Kubernetes mounts a pod's service account token.
pub(crate) const SERVICE_ACCOUNT_TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

impl LoginCredentialArgs {
    pub(crate) fn body(&self) -> Result<Value, CliError> {
        let token = files::text(&self.bearer_token_file)?;
        Ok(json!({ "AuthMethod": self.method, "BearerToken": token.trim() }))
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BindingRuleResponse {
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
struct BindingTestResponse {
    proven: Value,
    rules: Vec<BindingRuleTestResult>,
    note: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BindingRuleTestResult {
    #[serde(rename = "ID")]
    id: String,
    gives: Option<String>,
    why_not: Option<String>,
}

const RULES: &str = "/v1/acl/binding-rules";

fn rule_route(id: &str) -> String {
    format!("/v1/acl/binding-rule/{}", encode_path_segment(id))
}

impl RuleArgs {
    /// Returns the JSON fields to write. Binding rules are not namespaced, so the selected namespace becomes part of
    /// the bind name.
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
                // In the `default` namespace the name stays unqualified, because the auth method may map each login to
                // its own namespace.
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

/// Returns whether a rule binds a name in the selected namespace. A rule that takes its namespace from a variable
/// matches every namespace.
fn is_rule_listed(rule: &Value, client: &Client) -> bool {
    let rule = expand_templates(rule);
    let name = rule["BindName"].as_str().unwrap_or_default();
    name.split_once('/').is_some_and(|(namespace, _)| namespace.contains("${"))
        || is_in_selected_namespace(name, client)
}

/// Fails if the rule does not exist or binds a name outside the selected namespace.
async fn check_rule(route: &str, client: &Client) -> Result<Value, CliError> {
    let rule = client.read(route, &[]).await?;
    if is_rule_listed(&rule, client) {
        Ok(rule)
    } else {
        Err(outside_namespace("the name that this rule binds", client))
    }
}

/// Names the tokens that keep what a changed rule granted them. The change has succeeded, so a failure is only noted.
async fn note_unchecked_logins(rule: &Value, client: &Client, output: &mut Output<'_>) {
    let method = encode_path_segment(rule["AuthMethod"].as_str().unwrap_or_default());
    let found = match client.read(&format!("/v1/carrack/acl/unchecked-logins/{method}"), &[]).await {
        Ok(found) => found,
        Err(error) => return output.note(&format!("cannot list the tokens that keep this rule's grants: {error}")),
    };
    let Some(count) = found["Count"].as_u64().filter(|count| *count > 0) else { return };
    output.note(&format!(
        "the binding rules are not evaluated again for {} of this auth method, because the logins' attributes are not \
         recorded. Each renewal extends them. Delete those that must lose access with `carrack acl token delete`:",
        counted(count, "token")
    ));
    for token in found["Tokens"].as_array().into_iter().flatten() {
        let field = |name: &str| token[name].as_str().unwrap_or_default();
        output.note(&format!("{} {}", field("AccessorID"), field("Description")));
    }
}

impl RuleCommand {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        // The binding-rule routes reject requests that specify a namespace.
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
                let rule = update_record(client, &route, changes).await?;
                note_unchecked_logins(&rule, client, output).await;
                print_rule(&rule, client, output)
            }
            Self::Test(asked) => test(asked, client, output).await,
            Self::List { method } => {
                let query = Vec::from_iter(method.clone().map(|method| ("authmethod", method)));
                let mut answer = client.read(RULES, &query).await?;
                if let Some(rules) = answer.as_array_mut() {
                    rules.retain(|rule| is_rule_listed(rule, client));
                }
                if output.format() == Format::Json {
                    return output.json(&answer);
                }
                let rules: Vec<BindingRuleResponse> = client.typed(RULES, &expand_templates(&answer))?;
                let rows = rules.into_iter().map(|rule| {
                    let gives = format!("{} {}", rule.bind_type, rule.bind_name);
                    [rule.id, rule.auth_method, or_dash(Some(rule.selector)), gives, rule.description]
                });
                output.table(["ID", "Auth method", "Selector", "Binds", "Description"], rows)
            }
            Self::Delete { id } => {
                let route = rule_route(id);
                // Check that the rule exists, because the delete route succeeds even if it does not.
                let rule = check_rule(&route, client).await?;
                client.delete(&route).await?;
                note_unchecked_logins(&rule, client, output).await;
                print_deleted("binding rule", id, output)
            }
        }
    }
}

fn print_rule(answer: &Value, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(answer);
    }
    let rule: BindingRuleResponse = client.typed("/v1/acl/binding-rule", &expand_templates(answer))?;
    output.labeled_values([
        ("ID", Some(rule.id)),
        ("Auth method", Some(rule.auth_method)),
        ("Selector", Some(rule.selector).filter(|text| !text.is_empty())),
        ("Binds", Some(format!("{} {}", rule.bind_type, rule.bind_name))),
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
    let tested: BindingTestResponse = client.typed(route, &answer)?;
    let mut lines = Vec::new();
    for (kind, fields) in tested.proven.as_object().into_iter().flatten() {
        let fields = fields.as_object().into_iter().flatten();
        lines.extend(fields.map(|(name, value)| format!("{kind}.{name} = {value}")));
    }
    output.labeled_values([LabeledValue::list("Attributes", lines), LabeledValue::new("Note", tested.note)])?;
    output.line("")?;
    let rows = tested.rules.into_iter().map(|rule| [rule.id, or_dash(rule.gives), or_dash(rule.why_not)]);
    output.table(["Rule", "Binds", "Reason not applied"], rows)
}
