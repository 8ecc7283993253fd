//! `carrack acl bootstrap|token|policy|role|auth-method|binding-rule`: who may do what.

pub(crate) mod auth_method;
pub(crate) mod binding_rule;
pub(crate) mod grants;
pub(crate) mod role;

use std::path::{Path, PathBuf};

use carrack_api::http::request::parameters::BOOTSTRAP_SECRET;
use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_daemon::server::error_reason::ErrorReason;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use self::{
    binding_rule::{MethodCommand, RuleCommand},
    grants::{GrantArgs, by_name, change, link_names, nodes, services},
    role::RoleCommand,
};
use super::{
    api::{AclLink, AclPolicy, AclToken, segment},
    client::Client,
    error::CliError,
    files,
    files::STANDARD_INPUT,
    namespace::scope::{Spelling, outside_namespace},
    output::{Fact, Format, Output, or_dash, visible},
    token::duration_text,
};

/// Decides who may do what.
#[derive(Clone, Debug, Subcommand)]
pub enum AclCommand {
    /// Create the first management token: possible once, on the machine of a server
    Bootstrap {
        /// From another machine: the content of `acl-bootstrap-secret` in the data directory of the server that began the datacenter,
        /// or @FILE
        #[arg(long, value_name = "SECRET", env = "CARRACK_BOOTSTRAP_SECRET", hide_env_values = true)]
        secret: Option<String>,
    },
    /// Create, show, change, list and delete tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// Create, show, change, list and delete policies
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Create, show, change, list and delete roles: policies and identities that many tokens share
    #[command(subcommand)]
    Role(RoleCommand),
    /// Create, show, list and delete auth methods: which platforms may identify workloads
    #[command(subcommand)]
    AuthMethod(MethodCommand),
    /// Create, test, change, list and delete binding rules: what the token of a login may do
    #[command(subcommand)]
    BindingRule(RuleCommand),
}

/// Tokens.
#[derive(Clone, Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token; its secret is shown only now
    Create(TokenCreateArgs),
    /// Show a token
    Read {
        /// Accessor id, or `self`
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
    },
    /// Change a token: given values replace the present ones, the rest stays
    Update {
        /// Accessor id
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
        /// A note for people
        #[arg(long)]
        description: Option<String>,
        /// What it may do.
        #[command(flatten)]
        grants: GrantArgs,
        /// Name of a role; may be given several times
        #[arg(long = "role", value_name = "NAME")]
        roles: Vec<String>,
    },
    /// Create a token with the rights of another one
    Clone {
        /// Accessor id of the other one
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
        /// A note for people; default: that of the other one
        #[arg(long)]
        description: Option<String>,
    },
    /// List the tokens
    List {
        /// Read from the asked server's own state, without its leader
        #[arg(long)]
        stale: bool,
    },
    /// Delete a token: leaves that it entitled to are not renewed
    Delete {
        /// Accessor id; its secret where nothing else is known of it
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
    },
}

/// What a new token may do.
#[derive(Clone, Debug, Args)]
pub struct TokenCreateArgs {
    /// A note for people
    #[arg(long, default_value = "")]
    pub description: String,
    /// What it may do.
    #[command(flatten)]
    pub grants: GrantArgs,
    /// Name of a role; may be given several times
    #[arg(long = "role", value_name = "NAME")]
    pub roles: Vec<String>,
    /// Life of the token; default: it does not end
    #[arg(long, value_name = "DURATION", value_parser = duration_text)]
    pub ttl: Option<String>,
    /// Keep the token in this datacenter
    #[arg(long)]
    pub local: bool,
}

/// Policies.
#[derive(Clone, Debug, Subcommand)]
pub enum PolicyCommand {
    /// Make a policy
    Create(PolicyCreateArgs),
    /// Show a policy
    Read {
        /// Name or id
        #[arg(value_name = "POLICY")]
        policy: String,
    },
    /// Change a policy: given values replace the present ones, the rest stays
    Update {
        /// Name or id
        #[arg(value_name = "POLICY")]
        policy: String,
        /// Another name
        #[arg(long)]
        name: Option<String>,
        /// A note for people
        #[arg(long)]
        description: Option<String>,
        /// The rules in HCL; @FILE reads them from a file, - from standard input
        #[arg(long, value_name = "HCL", conflicts_with = "rules_file")]
        rules: Option<String>,
        /// File with the rules
        #[arg(long, value_name = "FILE")]
        rules_file: Option<PathBuf>,
    },
    /// List the policies
    List,
    /// Delete a policy
    Delete {
        /// Name or id
        #[arg(value_name = "POLICY")]
        policy: String,
    },
}

/// What a new policy says.
#[derive(Clone, Debug, Args)]
pub struct PolicyCreateArgs {
    /// Name of the policy
    #[arg(long)]
    pub name: String,
    /// A note for people
    #[arg(long, default_value = "")]
    pub description: String,
    /// The rules in HCL, such as 'service "web" { policy = "write" }'; @FILE reads them from a file, - from standard input
    #[arg(long, value_name = "HCL", required_unless_present = "rules_file", conflicts_with = "rules_file")]
    pub rules: Option<String>,
    /// File with the rules
    #[arg(long, value_name = "FILE")]
    pub rules_file: Option<PathBuf>,
}

impl AclCommand {
    /// Runs the command.
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Bootstrap { secret } => {
                let secret = secret.as_deref().map(files::secret).transpose()?;
                let answer = client.write_with("/v1/acl/bootstrap", &json!({}), BOOTSTRAP_SECRET, secret).await?;
                print_new_token(&answer, client, output)
            }
            Self::Token(command) => command.run(client, output).await,
            Self::Policy(command) => command.run(client, output).await,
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
                    Format::Table => {
                        print_token(client.typed(&route, &answer)?, Spelling::for_user(client).await, output)
                    }
                }
            }
            Self::Update { accessor, description, grants, roles } => {
                let route = token_route(accessor);
                let mut changes = grants.changes();
                changes.extend(description.as_ref().map(|text| ("Description", json!(text))));
                changes.extend((!roles.is_empty()).then(|| ("Roles", by_name(roles))));
                let answer = change(client, &route, changes).await?;
                match output.format() {
                    Format::Json => output.json(&answer),
                    Format::Table => {
                        print_token(client.typed(&route, &answer)?, Spelling::for_user(client).await, output)
                    }
                }
            }
            Self::Clone { accessor, description } => {
                let body = description.as_ref().map_or_else(|| json!({}), |text| json!({ "Description": text }));
                let answer = client.write(&format!("{}/clone", token_route(accessor)), &body).await?;
                print_new_token_as(&answer, Spelling::for_user(client).await, client, output)
            }
            Self::List { stale } => list_tokens(*stale, client, output).await,
            Self::Delete { accessor } => delete_token(accessor, client, output).await,
        }
    }
}

fn token_route(accessor: &str) -> String {
    format!("/v1/acl/token/{}", segment(accessor))
}

/// The route deletes what is not there too, as Consul's does: who revokes a token must not believe that it is done.
async fn delete_token(given: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if given.trim().is_empty() {
        return Err(CliError::usage("no token was given", "name the accessor id of one: a variable may be empty"));
    }
    let within = client.listed_namespace().map(|name| format!(" in the namespace `{name}`")).unwrap_or_default();
    let found = match client.read(&token_route(given), &[]).await {
        // Of a token that leaked people know the secret.
        Err(CliError::Refused { status: 404, .. }) => client
            .with_token(given.to_owned())
            .unscoped()
            .read(&token_route("self"), &[])
            .await
            .map_err(|error| match error {
                CliError::Refused { reason: Some(ErrorReason::TokenNotFound), .. } => CliError::Absent {
                    what: format!(
                        "nothing is deleted: the argument is neither the accessor id of a token{within} nor its secret"
                    ),
                    next: "`carrack acl token list` shows the accessor ids".into(),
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
    deleted("token", &accessor, output)
}

impl TokenCreateArgs {
    fn body(&self) -> Value {
        let mut body = json!({ "Description": self.description, "Local": self.local });
        let roles = (!self.roles.is_empty()).then(|| ("Roles", by_name(&self.roles)));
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
    print_new_token_as(answer, Spelling::for_selection(&client.selection()), client, output)
}

fn print_new_token_as(
    answer: &Value,
    spelling: Spelling,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(answer);
    }
    print_token(client.typed("PUT /v1/acl", answer)?, spelling, output)?;
    output.line("\nThe secret is shown only now. To act with it: export CARRACK_TOKEN=<SecretID>")
}

fn print_token(token: AclToken, spelling: Spelling, output: &mut Output<'_>) -> Result<(), CliError> {
    output.facts([
        Fact::new("AccessorID", Some(token.accessor_id.clone())),
        Fact::new("SecretID", Some(token.secret_id.clone()).filter(|secret| !secret.is_empty())),
        Fact::new("Namespace", token.namespace.clone()),
        Fact::new("Description", Some(token.description.clone()).filter(|text| !text.is_empty())),
        Fact::list("Policies", link_names(token.policies.as_deref())),
        Fact::list("Roles", link_names(token.roles.as_deref())),
        Fact::list("Services", services(token.service_identities.as_deref(), token.namespace.as_deref(), spelling)),
        Fact::list("Nodes", nodes(token.node_identities.as_deref())),
        Fact::new("Made", Some(token.create_time).filter(|time| !time.is_empty())),
        Fact::new("Valid until", token.expiration_time),
    ])
}

async fn list_tokens(stale: bool, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let answer = client.list(if stale { "/v1/acl/tokens?stale" } else { "/v1/acl/tokens" }).await?;
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    let tokens: Vec<AclToken> = client.typed("/v1/acl/tokens", &answer)?;
    let spelling = Spelling::for_selection(&client.selection());
    let rows = tokens.into_iter().map(|token| {
        let links = |links: &Option<Vec<AclLink>>| or_dash(Some(link_names(links.as_deref()).join(", ")));
        let (policies, roles) = (links(&token.policies), links(&token.roles));
        let services = or_dash(Some(
            services(token.service_identities.as_deref(), token.namespace.as_deref(), spelling).join(", "),
        ));
        let row = [token.accessor_id, token.description, policies, roles, services, or_dash(token.expiration_time)];
        (token.namespace, row)
    });
    print_list(["AccessorID", "Description", "Policies", "Roles", "Services", "Valid until"], rows, client, output)
}

/// Prints a list, with the namespace of each row if it is that of all.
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
            Self::Update { policy, name, description, rules, rules_file } => {
                let route = policy_route(policy);
                let found: AclPolicy = client.typed(&route, &client.read(&route, &[]).await?)?;
                let rules = rules_text(rules.as_deref(), rules_file.as_deref())?;
                let changes = [("Name", name.clone()), ("Description", description.clone()), ("Rules", rules)];
                let changes = changes.into_iter().filter_map(|(field, text)| Some((field, json!(text?)))).collect();
                let answer = change(client, &format!("/v1/acl/policy/{}", segment(&found.id)), changes).await?;
                print_policy(&answer, client, output)
            }
            Self::List => list_policies(client, output).await,
            Self::Delete { policy } => {
                let route = policy_route(policy);
                // Consul deletes by id only.
                let found: AclPolicy = client.typed(&route, &client.read(&route, &[]).await?)?;
                client.delete(&format!("/v1/acl/policy/{}", segment(&found.id))).await?;
                deleted("policy", policy, output)
            }
        }
    }
}

/// The rules that were given; `@FILE` is how `consul` takes a file, and `-` standard input.
fn rules_text(rules: Option<&str>, file: Option<&Path>) -> Result<Option<String>, CliError> {
    let named = rules.and_then(|rules| rules.strip_prefix('@').or_else(|| (rules == STANDARD_INPUT).then_some(rules)));
    if let Some(path) = file.or(named.map(Path::new)) {
        return files::text(path).map(Some);
    }
    // Rules have one of these signs, and few files have.
    match rules.filter(|text| !text.contains(['=', '{']) && Path::new(text).is_file()) {
        Some(file) => Err(CliError::usage(
            format!("--rules takes the rules themselves, and `{file}` is a file"),
            format!("write --rules @{file}"),
        )),
        None => Ok(rules.map(str::to_owned)),
    }
}

fn policy_route(policy: &str) -> String {
    match uuid::Uuid::try_parse(policy) {
        Ok(id) => format!("/v1/acl/policy/{id}"),
        Err(_) => format!("/v1/acl/policy/name/{}", segment(policy)),
    }
}

impl PolicyCreateArgs {
    fn body(&self) -> Result<Value, CliError> {
        let rules = rules_text(self.rules.as_deref(), self.rules_file.as_deref())?;
        let rules = rules.ok_or_else(|| CliError::usage("the policy has no rules", "give --rules or --rules-file"))?;
        Ok(json!({ "Name": self.name, "Description": self.description, "Rules": rules }))
    }
}

fn print_policy(answer: &Value, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(answer);
    }
    let policy: AclPolicy = client.typed("/v1/acl/policy", answer)?;
    output.facts([
        Fact::new("ID", Some(policy.id)),
        Fact::new("Name", Some(policy.name)),
        Fact::new("Description", Some(policy.description).filter(|text| !text.is_empty())),
        Fact::list("Datacenters", policy.datacenters.unwrap_or_default()),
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

pub(super) fn deleted(what: &str, name: &str, output: &mut Output<'_>) -> Result<(), CliError> {
    match output.format() {
        Format::Json => output.json(&json!({ "Deleted": name })),
        Format::Table => output.line(&format!("The {what} {} is deleted.", visible(name))),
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
