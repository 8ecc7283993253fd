//! `carrack acl binding-rule`: the rules that decide which identities and permissions a login receives.

use carrack_authority::text::error_text::counted;
use carrack_cli::{
    client::Client,
    error::CliError,
    login_credential::LoginCredentialArgs,
    namespace::{NamespaceSelection, is_in_selected_namespace, outside_namespace},
    output::{Format, LabeledValue, Output, or_dash},
};
use carrack_client::{
    Preserved, Response,
    acl::{BindingRuleRequest, BindingTestRequest, RuleEntry},
    endpoints::{
        CREATE_BINDING_RULE, DELETE_BINDING_RULE, LIST_BINDING_RULES, LIST_UNCHECKED_LOGINS, READ_BINDING_RULE,
        TEST_BINDING_RULES, UPDATE_BINDING_RULE,
    },
};
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

pub(crate) use super::auth_method::MethodCommand;
use super::{
    grants::{replace_if_set, require_change},
    print_deleted,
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
    credential: LoginCredentialArgs,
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
    fn body(&self) -> Result<BindingTestRequest, CliError> {
        let request =
            BindingTestRequest { auth_method: Some(self.credential.method.clone()), ..BindingTestRequest::default() };
        if self.attributes.is_empty() {
            return Ok(BindingTestRequest { bearer_token: self.credential.body()?.bearer_token, ..request });
        }

        let mut attributes = Map::new();
        for (name, text) in &self.attributes {
            let initial_value = if name.starts_with("list.") { json!([]) } else { Value::Null };
            match attributes.entry(name).or_insert(initial_value) {
                // A list attribute is repeated once for each element.
                Value::Array(texts) => texts.push(json!(text)),
                value => *value = json!(text),
            }
        }
        Ok(BindingTestRequest { attributes: Some(attributes), ..request })
    }
}

impl RuleArgs {
    /// Returns the name to bind. Binding rules are not namespaced, so the selected namespace becomes part of it.
    fn qualified_name(&self, selection: &NamespaceSelection) -> Result<Option<String>, CliError> {
        let is_node = self.bind_type.as_deref() == Some("node");
        if let Some(namespace) = selection.non_default().filter(|_| is_node) {
            return Err(CliError::usage(
                format!("cannot bind a node in the namespace `{namespace}`: nodes belong to the whole datacenter"),
                "pass --namespace default",
            ));
        }

        Ok(match &self.bind_name {
            Some(name) if !is_node && !name.is_empty() && !name.contains('/') => {
                // In the `default` namespace the name stays unqualified, because the auth method may map each login to
                // its own namespace.
                let namespace = selection.single()?.filter(|namespace| !namespace.is_default());
                Some(namespace.map_or_else(|| name.clone(), |namespace| format!("{namespace}/{name}")))
            }
            name => name.clone(),
        })
    }
}

/// Returns whether a rule binds a name in the selected namespace. A rule that takes its namespace from a variable
/// matches every namespace.
fn is_rule_listed(rule: &RuleEntry, client: &Client) -> bool {
    let (_, name) = rule.binding();
    name.split_once('/').is_some_and(|(namespace, _)| namespace.contains("${"))
        || is_in_selected_namespace(name, client)
}

/// Fails if the rule does not exist or binds a name outside the selected namespace.
async fn check_rule(id: &str, client: &Client) -> Result<Response<RuleEntry>, CliError> {
    let rule = client.send(READ_BINDING_RULE.request().variable(id)).await?;
    if is_rule_listed(&rule, client) {
        Ok(rule)
    } else {
        Err(outside_namespace("the name that this rule binds", client))
    }
}

/// Names the tokens that keep what a changed rule granted them. The change has succeeded, so a failure is only noted.
async fn note_unchecked_logins(rule: &RuleEntry, client: &Client, output: &mut Output<'_>) {
    let logins = match client.send(LIST_UNCHECKED_LOGINS.request().variable(&rule.auth_method)).await {
        Ok(logins) if logins.count == 0 => return,
        Ok(logins) => logins,
        Err(error) => return output.note(&format!("cannot list the tokens that keep this rule's grants: {error}")),
    };

    output.note(&format!(
        "the binding rules are not evaluated again for {} of this auth method, because the logins' attributes are not \
         recorded. Each renewal extends them. Delete those that must lose access with `carrack acl token delete`:",
        counted(logins.count as u64, "token")
    ));
    for token in &logins.tokens {
        output.note(&format!("{} {}", token.accessor_id, token.description));
    }
}

impl RuleCommand {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        // The binding-rule routes reject requests that specify a namespace.
        let selection = client.selection();
        let client = &client.unscoped();

        match self {
            Self::Create { method, rule } => {
                let body = BindingRuleRequest {
                    auth_method: Some(method.clone()),
                    bind_type: rule.bind_type.clone().unwrap_or_default(),
                    bind_name: rule.qualified_name(&selection)?,
                    selector: rule.selector.clone().unwrap_or_default(),
                    description: rule.description.clone().unwrap_or_default(),
                    ..BindingRuleRequest::default()
                };
                print_rule(&client.send(CREATE_BINDING_RULE.with_body(&body)).await?, output)
            }
            Self::Update { id, rule: flags } => {
                let name = flags.qualified_name(&selection)?;
                let changes_binding = flags.bind_type.is_some() || name.is_some();
                require_change(changes_binding || flags.selector.is_some() || flags.description.is_some())?;

                let current = check_rule(id, client).await?;
                let body = current.edited(|rule| {
                    if changes_binding {
                        let (current_type, current_name) = current.binding();
                        rule.bind_type = flags.bind_type.clone().unwrap_or_else(|| current_type.into());
                        rule.bind_name = name.unwrap_or_else(|| current_name.into());
                        rule.bind_vars = None;
                    }
                    replace_if_set(&mut rule.selector, flags.selector.as_ref());
                    replace_if_set(&mut rule.description, flags.description.as_ref());
                });

                let rule = client.send(UPDATE_BINDING_RULE.with_json(&body).variable(id)).await?;
                note_unchecked_logins(&rule, client, output).await;
                print_rule(&rule, output)
            }
            Self::Test(arguments) => test(arguments, client, output).await,
            Self::List { method } => {
                let request = LIST_BINDING_RULES.request().optional("authmethod", method.as_ref());
                let response: Response<Vec<Preserved<RuleEntry>>> = client.send_as(request).await?;
                for warning in response.header_warnings() {
                    output.note(&warning.message);
                }

                let mut rules = response.value;
                rules.retain(|rule| is_rule_listed(rule, client));
                if output.format() == Format::Json {
                    return output.json(&rules);
                }

                let rows = rules.into_iter().map(|Preserved { value: rule, .. }| {
                    let binding = describe_binding(&rule);
                    [rule.id, rule.auth_method, or_dash(Some(rule.selector)), binding, rule.description]
                });
                output.table(["ID", "Auth method", "Selector", "Binds", "Description"], rows)
            }
            Self::Delete { id } => {
                // Check that the rule exists, because the delete route succeeds even if it does not.
                let rule = check_rule(id, client).await?;
                client.send(DELETE_BINDING_RULE.request().variable(id)).await?;
                note_unchecked_logins(&rule, client, output).await;
                print_deleted("binding rule", id, output)
            }
        }
    }
}

fn describe_binding(rule: &RuleEntry) -> String {
    <[&str; 2]>::from(rule.binding()).join(" ")
}

fn print_rule(rule: &Response<RuleEntry>, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        rule.warning.iter().for_each(|warning| output.note(warning));
        return output.json(rule);
    }
    output.labeled_values([
        LabeledValue::text("ID", &rule.id),
        LabeledValue::text("Auth method", &rule.auth_method),
        LabeledValue::text("Selector", &rule.selector),
        LabeledValue::text("Binds", &describe_binding(rule)),
        LabeledValue::text("Description", &rule.description),
        LabeledValue::new("Warning", rule.warning.clone()),
    ])
}

async fn test(arguments: &TestArgs, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let response = client.send(TEST_BINDING_RULES.with_body(&arguments.body()?)).await?;
    if output.format() == Format::Json {
        return output.json(&response);
    }

    let result = response.value;
    let mut lines = Vec::new();
    for (kind, fields) in result.attributes.as_object().into_iter().flatten() {
        let fields = fields.as_object().into_iter().flatten();
        lines.extend(fields.map(|(name, value)| format!("{kind}.{name} = {value}")));
    }
    output.labeled_values([LabeledValue::list("Attributes", lines), LabeledValue::new("Note", result.note)])?;

    output.line("")?;
    let rows = result.rules.into_iter().map(|rule| [rule.id, or_dash(rule.grant), or_dash(rule.why_not)]);
    output.table(["Rule", "Binds", "Reason not applied"], rows)
}
