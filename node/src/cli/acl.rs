//! `carrack acl`: bootstraps the ACL system and manages tokens and policies. Submodules handle roles, auth methods and
//! binding rules.

pub(crate) mod auth_method;
pub(crate) mod binding_rule;
pub(crate) mod grants;
pub(crate) mod role;
pub(crate) mod token_secrets;

use std::path::{Path, PathBuf};

use carrack_api::http::request::parameters::BOOTSTRAP_SECRET;
use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_client::url::encode_path_segment;
use carrack_client::{acl::expand_templates, error_reason::ErrorReason};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use self::{
    binding_rule::{MethodCommand, RuleCommand},
    grants::{GrantArgs, format_node_identities, format_service_identities, link_names, links_by_name, update_record},
    role::RoleCommand,
    token_secrets::TokenSecretsCommand,
};
use super::{
    api::{AclLink, AclPolicy, AclToken},
    client::Client,
    error::CliError,
    files::{self, STANDARD_INPUT},
    namespace::scope::{ServiceNameFormat, outside_namespace},
    output::{Format, LabeledValue, Output, or_dash, visible},
    token::duration_text,
};

/// The subcommands of `carrack acl`.
#[derive(Clone, Debug, Subcommand)]
pub enum AclCommand {
    /// Create the first management token. Works only once, and must run on a server's host unless --secret is given
    Bootstrap {
        /// Secret for bootstrapping from another host: the contents of `acl-bootstrap-secret` in the data directory of
        /// the datacenter's first server; @FILE reads it from a file
        #[arg(long, value_name = "SECRET", env = "CARRACK_BOOTSTRAP_SECRET", hide_env_values = true)]
        secret: Option<String>,
    },
    /// Manage ACL tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manage ACL policies
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Manage roles, which are sets of policies and identities shared by many tokens
    #[command(subcommand)]
    Role(RoleCommand),
    /// Manage auth methods, which let workloads log in with a token from a platform such as Kubernetes
    #[command(subcommand)]
    AuthMethod(MethodCommand),
    /// Manage and test binding rules, which decide the permissions that a login receives
    #[command(subcommand)]
    BindingRule(RuleCommand),
    /// Choose whether token secrets can be read after creation, as Terraform requires
    #[command(subcommand)]
    TokenSecrets(TokenSecretsCommand),
}

/// The subcommands of `carrack acl token`.
#[derive(Clone, Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token. Its secret is shown only once
    Create(TokenCreateArgs),
    /// Show a token
    Read {
        /// Accessor ID of the token, or `self` for the token in use
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
    },
    /// Update a token. Fields that you do not specify keep their values
    Update {
        /// Accessor ID of the token
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
        /// Human-readable description
        #[arg(long)]
        description: Option<String>,
        /// The policies and identities of the token.
        #[command(flatten)]
        grants: GrantArgs,
        /// Name of a role to attach; can be repeated
        #[arg(long = "role", value_name = "NAME")]
        roles: Vec<String>,
    },
    /// Create a token with the same permissions as an existing token
    Clone {
        /// Accessor ID of the token to clone
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
        /// Human-readable description; default: the description of the original token
        #[arg(long)]
        description: Option<String>,
    },
    /// List tokens
    List {
        /// Read the contacted server's local state, which may be stale, without involving the leader
        #[arg(long)]
        stale: bool,
    },
    /// Delete a token. Certificates issued with it are no longer renewed
    Delete {
        /// Accessor ID of the token, or its secret if you do not know the accessor ID
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
    },
}

/// The arguments of `carrack acl token create`.
#[derive(Clone, Debug, Args)]
pub struct TokenCreateArgs {
    /// Human-readable description
    #[arg(long, default_value = "")]
    pub description: String,
    /// The policies and identities of the token.
    #[command(flatten)]
    pub grants: GrantArgs,
    /// Name of a role to attach; can be repeated
    #[arg(long = "role", value_name = "NAME")]
    pub roles: Vec<String>,
    /// Lifetime of the token; default: the token never expires
    #[arg(long, value_name = "DURATION", value_parser = duration_text)]
    pub ttl: Option<String>,
    /// Create a local token, which is valid only in this datacenter
    #[arg(long)]
    pub local: bool,
}

/// The subcommands of `carrack acl policy`.
#[derive(Clone, Debug, Subcommand)]
pub enum PolicyCommand {
    /// Create a policy
    Create(PolicyCreateArgs),
    /// Show a policy
    Read {
        /// Name or ID of the policy
        #[arg(value_name = "POLICY")]
        policy: String,
    },
    /// Update a policy. Fields that you do not specify keep their values
    Update {
        /// Name or ID of the policy
        #[arg(value_name = "POLICY")]
        policy: String,
        /// New name of the policy
        #[arg(long)]
        name: Option<String>,
        /// Human-readable description
        #[arg(long)]
        description: Option<String>,
        /// Policy rules in HCL; @FILE reads them from a file, and - from standard input
        #[arg(long, value_name = "HCL", conflicts_with = "rules_file")]
        rules: Option<String>,
        /// File that contains the policy rules
        #[arg(long, value_name = "FILE")]
        rules_file: Option<PathBuf>,
        /// Datacenter in which the policy applies; can be repeated, or be a comma-separated list; replaces the current list
        #[arg(long = "datacenter", visible_alias = "valid-datacenter", value_name = "NAME", value_delimiter = ',')]
        datacenters: Vec<String>,
        /// Apply the policy in every datacenter
        #[arg(long, conflicts_with = "datacenters")]
        all_datacenters: bool,
    },
    /// List policies
    List,
    /// Delete a policy
    Delete {
        /// Name or ID of the policy
        #[arg(value_name = "POLICY")]
        policy: String,
    },
}

/// The arguments of `carrack acl policy create`.
#[derive(Clone, Debug, Args)]
pub struct PolicyCreateArgs {
    /// Name of the policy
    #[arg(long)]
    pub name: String,
    /// Human-readable description
    #[arg(long, default_value = "")]
    pub description: String,
    /// Policy rules in HCL, such as 'service "web" { policy = "write" }'; @FILE reads them from a file, and - from
    /// standard input
    #[arg(long, value_name = "HCL", required_unless_present = "rules_file", conflicts_with = "rules_file")]
    pub rules: Option<String>,
    /// File that contains the policy rules
    #[arg(long, value_name = "FILE")]
    pub rules_file: Option<PathBuf>,
    /// Datacenter in which the policy applies; can be repeated, or be a comma-separated list; default: all
    #[arg(long = "datacenter", visible_alias = "valid-datacenter", value_name = "NAME", value_delimiter = ',')]
    pub datacenters: Vec<String>,
}

impl AclCommand {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Bootstrap { secret } => {
                let secret = secret.as_deref().map(files::secret).transpose()?;
                let answer =
                    client.write_with_header("/v1/acl/bootstrap", &json!({}), BOOTSTRAP_SECRET, secret).await?;
                print_new_token(&answer, client, output)
            }
            Self::Token(command) => command.run(client, output).await,
            Self::Policy(command) => command.run(client, output).await,
            Self::TokenSecrets(command) => command.run(client, output).await,
            Self::Role(command) => command.run(client, output).await,
            Self::AuthMethod(command) => command.run(client, output).await,
            Self::BindingRule(command) => command.run(client, output).await,
        }
    }
}

impl TokenCommand {
    async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Create(arguments) => {
                let answer = client.write("/v1/acl/token", &arguments.body()).await?;
                print_new_token(&answer, client, output)
            }
            Self::Read { accessor } => {
                let route = token_route(accessor);
                let answer = client.read(&route, &[]).await?;
                match output.format() {
                    Format::Json => output.json(&answer),
                    Format::Table => print_token(
                        client.typed(&route, &expand_templates(&answer))?,
                        ServiceNameFormat::for_user(client).await,
                        output,
                    ),
                }
            }
            Self::Update { accessor, description, grants, roles } => {
                let route = token_route(accessor);
                let mut changes = grants.changes();
                changes.extend(description.as_ref().map(|text| ("Description", json!(text))));
                changes.extend((!roles.is_empty()).then(|| ("Roles", links_by_name(roles))));
                let answer = update_record(client, &route, changes).await?;
                match output.format() {
                    Format::Json => output.json(&answer),
                    Format::Table => print_token(
                        client.typed(&route, &expand_templates(&answer))?,
                        ServiceNameFormat::for_user(client).await,
                        output,
                    ),
                }
            }
            Self::Clone { accessor, description } => {
                let body = description.as_ref().map_or_else(|| json!({}), |text| json!({ "Description": text }));
                let answer = client.write(&format!("{}/clone", token_route(accessor)), &body).await?;
                print_new_token_as(&answer, ServiceNameFormat::for_user(client).await, client, output)
            }
            Self::List { stale } => list_tokens(*stale, client, output).await,
            Self::Delete { accessor } => delete_token(accessor, client, output).await,
        }
    }
}

fn token_route(accessor: &str) -> String {
    format!("/v1/acl/token/{}", encode_path_segment(accessor))
}

/// Deletes a token by accessor ID or secret. The token is looked up first because the delete route, like Consul's, also
/// succeeds for an unknown ID. Otherwise a typo would look like a successful revocation.
async fn delete_token(given: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if given.trim().is_empty() {
        return Err(CliError::usage(
            "the token argument is empty",
            "pass the accessor ID of the token to delete; if you used a shell variable, check that it is set",
        ));
    }
    let within = client.listed_namespace().map(|name| format!(" in the namespace `{name}`")).unwrap_or_default();
    let found = match client.read(&token_route(given), &[]).await {
        // Try the argument as a secret, which is often all that is known about a leaked token.
        Err(CliError::Refused { status: 404, .. }) => client
            .with_token(given.to_owned())
            .unscoped()
            .read(&token_route("self"), &[])
            .await
            .map_err(|error| match error {
                CliError::Refused { reason: Some(ErrorReason::TokenNotFound), .. } => CliError::NothingToDelete {
                    what: format!(
                        "nothing was deleted: the argument is not the accessor ID or the secret of any token{within}"
                    ),
                    next: "`carrack acl token list` shows the accessor IDs".into(),
                },
                error => error,
            })?,
        found => found?,
    };
    let AclToken { accessor_id: accessor, namespace, .. } = client.typed("GET /v1/acl/token", &found)?;
    let namespace = namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    if client.listed_namespace().is_some_and(|named| named.as_str() != namespace) {
        return Err(outside_namespace("the token", client));
    }
    client.delete(&token_route(&accessor)).await?;
    print_deleted("token", &accessor, output)
}

impl TokenCreateArgs {
    fn body(&self) -> Value {
        let mut body = json!({ "Description": self.description, "Local": self.local });
        let roles = (!self.roles.is_empty()).then(|| ("Roles", links_by_name(&self.roles)));
        for (field, value) in self.grants.changes().into_iter().chain(roles) {
            body[field] = value;
        }
        if let Some(ttl) = &self.ttl {
            body["ExpirationTTL"] = json!(ttl);
        }
        body
    }
}

/// Prints a token that was created in the user's own namespace.
pub(super) fn print_new_token(answer: &Value, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    print_new_token_as(answer, ServiceNameFormat::for_selection(&client.selection()), client, output)
}

fn print_new_token_as(
    answer: &Value,
    spelling: ServiceNameFormat,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(answer);
    }
    print_token(client.typed("PUT /v1/acl", &expand_templates(answer))?, spelling, output)?;
    output.line("\nThe secret is shown only once. To use the token: export CARRACK_TOKEN=<SecretID>")
}

fn print_token(token: AclToken, spelling: ServiceNameFormat, output: &mut Output<'_>) -> Result<(), CliError> {
    output.labeled_values([
        LabeledValue::new("AccessorID", Some(token.accessor_id.clone())),
        LabeledValue::new("SecretID", Some(token.secret_id.clone()).filter(|secret| !secret.is_empty())),
        LabeledValue::new("Namespace", token.namespace.clone()),
        LabeledValue::new("Description", Some(token.description.clone()).filter(|text| !text.is_empty())),
        LabeledValue::list("Policies", link_names(token.policies.as_deref())),
        LabeledValue::list("Roles", link_names(token.roles.as_deref())),
        LabeledValue::list(
            "Services",
            format_service_identities(token.service_identities.as_deref(), token.namespace.as_deref(), spelling),
        ),
        LabeledValue::list("Nodes", format_node_identities(token.node_identities.as_deref())),
        LabeledValue::new("Created", Some(token.create_time).filter(|time| !time.is_empty())),
        LabeledValue::new("Valid until", token.expiration_time),
    ])
}

async fn list_tokens(stale: bool, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let answer = client.list(if stale { "/v1/acl/tokens?stale" } else { "/v1/acl/tokens" }).await?;
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    let tokens: Vec<AclToken> = client.typed("/v1/acl/tokens", &expand_templates(&answer))?;
    let spelling = ServiceNameFormat::for_selection(&client.selection());
    let rows = tokens.into_iter().map(|token| {
        let links = |links: &Option<Vec<AclLink>>| or_dash(Some(link_names(links.as_deref()).join(", ")));
        let (policies, roles) = (links(&token.policies), links(&token.roles));
        let services = or_dash(Some(
            format_service_identities(token.service_identities.as_deref(), token.namespace.as_deref(), spelling)
                .join(", "),
        ));
        let row = [token.accessor_id, token.description, policies, roles, services, or_dash(token.expiration_time)];
        (token.namespace, row)
    });
    print_list(["AccessorID", "Description", "Policies", "Roles", "Services", "Valid until"], rows, client, output)
}

/// Prints a table, with an extra namespace column if the user asked for all namespaces.
pub(super) fn print_list<const COLUMNS: usize>(
    headings: [&str; COLUMNS],
    rows: impl Iterator<Item = (Option<String>, [String; COLUMNS])>,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    match client.lists_every_namespace() {
        true => output.table_of_namespaces(headings, rows),
        false => output.table(headings, rows.map(|(_, row)| row)),
    }
}

impl PolicyCommand {
    async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Create(arguments) => {
                let answer = client.write("/v1/acl/policy", &arguments.body()?).await?;
                print_policy(&answer, client, output)
            }
            Self::Read { policy } => {
                let answer = client.read(&policy_route(policy), &[]).await?;
                print_policy(&answer, client, output)
            }
            Self::Update { policy, name, description, rules, rules_file, datacenters, all_datacenters } => {
                let route = policy_route(policy);
                let found: AclPolicy = client.typed(&route, &client.read(&route, &[]).await?)?;
                let rules = rules_text(rules.as_deref(), rules_file.as_deref())?;
                let changes = [("Name", name.clone()), ("Description", description.clone()), ("Rules", rules)];
                let changes = changes.into_iter().filter_map(|(field, text)| Some((field, json!(text?))));
                let scope = (*all_datacenters || !datacenters.is_empty()).then(|| ("Datacenters", json!(datacenters)));
                let changes = changes.chain(scope).collect();
                let answer =
                    update_record(client, &format!("/v1/acl/policy/{}", encode_path_segment(&found.id)), changes)
                        .await?;
                print_policy(&answer, client, output)
            }
            Self::List => list_policies(client, output).await,
            Self::Delete { policy } => {
                let route = policy_route(policy);
                // The API, like Consul's, deletes policies only by ID.
                let found: AclPolicy = client.typed(&route, &client.read(&route, &[]).await?)?;
                client.delete(&format!("/v1/acl/policy/{}", encode_path_segment(&found.id))).await?;
                print_deleted("policy", policy, output)
            }
        }
    }
}

/// Returns the policy rules from `--rules` or `--rules-file`. As in the `consul` CLI, `@FILE` reads a file and `-`
/// reads standard input.
fn rules_text(rules: Option<&str>, file: Option<&Path>) -> Result<Option<String>, CliError> {
    let named = rules.and_then(|rules| rules.strip_prefix('@').or_else(|| (rules == STANDARD_INPUT).then_some(rules)));
    if let Some(path) = file.or(named.map(Path::new)) {
        return files::text(path).map(Some);
    }
    // Detect a file name passed without `@`. Rules always contain `=` or `{`, and file names rarely do.
    match rules.filter(|text| !text.contains(['=', '{']) && Path::new(text).is_file()) {
        Some(file) => Err(CliError::usage(
            format!("--rules expects policy rules in HCL, but `{file}` is a file name"),
            format!("to read the rules from the file, write --rules @{file}"),
        )),
        None => Ok(rules.map(str::to_owned)),
    }
}

fn policy_route(policy: &str) -> String {
    match uuid::Uuid::try_parse(policy) {
        Ok(id) => format!("/v1/acl/policy/{id}"),
        Err(_) => format!("/v1/acl/policy/name/{}", encode_path_segment(policy)),
    }
}

impl PolicyCreateArgs {
    fn body(&self) -> Result<Value, CliError> {
        let rules = rules_text(self.rules.as_deref(), self.rules_file.as_deref())?;
        let rules = rules.ok_or_else(|| CliError::usage("the policy has no rules", "pass --rules or --rules-file"))?;
        let mut body = json!({ "Name": self.name, "Description": self.description, "Rules": rules });
        if !self.datacenters.is_empty() {
            body["Datacenters"] = json!(self.datacenters);
        }
        Ok(body)
    }
}

fn print_policy(answer: &Value, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(answer);
    }
    let policy: AclPolicy = client.typed("/v1/acl/policy", answer)?;
    output.labeled_values([
        LabeledValue::new("ID", Some(policy.id)),
        LabeledValue::new("Name", Some(policy.name)),
        LabeledValue::new("Description", Some(policy.description).filter(|text| !text.is_empty())),
        LabeledValue::list("Datacenters", policy.datacenters.unwrap_or_default()),
    ])?;
    output.line("")?;
    output.indented(policy.rules.trim_end())?;
    policy.warnings.iter().try_for_each(|warning| output.line(&format!("\nwarning: {}", visible(warning))))
}

async fn list_policies(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let answer = client.list("/v1/acl/policies").await?;
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    let policies: Vec<AclPolicy> = client.typed("/v1/acl/policies", &answer)?;
    let rows = policies.into_iter().map(|policy| (policy.namespace, [policy.id, policy.name, policy.description]));
    print_list(["ID", "Name", "Description"], rows, client, output)
}

pub(super) fn print_deleted(what: &str, name: &str, output: &mut Output<'_>) -> Result<(), CliError> {
    match output.format() {
        Format::Json => output.json(&json!({ "Deleted": name })),
        Format::Table => output.line(&format!("The {what} {} was deleted.", visible(name))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_text_or_that_of_the_file_behind_an_at() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("web.hcl").display().to_string();
        let rules = "service \"web\" { policy = \"read\" }\n";
        std::fs::write(&file, rules).expect("it is written");
        for given in [rules, &format!("@{file}")] {
            assert_eq!(rules_text(Some(given), None).expect("they are rules").as_deref(), Some(rules), "{given}");
        }
        let error = rules_text(Some(&file), None).expect_err("it is a file").report();
        assert!(error.contains(&format!("write --rules @{file}")), "{error}");
        assert_eq!(rules_text(Some("web.hcl"), None).expect("there is no such file").as_deref(), Some("web.hcl"));
    }
}
