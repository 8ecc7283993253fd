//! `carrack acl`: bootstraps the ACL system and manages tokens and policies. Submodules handle roles, auth methods and
//! binding rules.

pub(crate) mod auth_method;
pub(crate) mod binding_rule;
pub(crate) mod grant_changes;
pub(crate) mod grants;
pub(crate) mod offboard;
pub(crate) mod role;
pub(crate) mod token_secrets;

use std::path::{Path, PathBuf};

use carrack_authority::spiffe::DEFAULT_NAMESPACE;
use carrack_cli::{
    client::Client,
    error::CliError,
    files::{self, STANDARD_INPUT},
    namespace::{ServiceNameFormat, outside_namespace},
    output::{Format, LabeledValue, Output, TableWidth, or_dash, secret_file::SecretFileArgs, visible},
};
use carrack_client::{
    Response,
    acl::{BootstrapRequest, CloneTokenRequest, PolicyEntry, PolicyRequest, TokenEntry, TokenRequest},
    cluster::EmptyRequest,
    endpoints::{
        BOOTSTRAP_ACL, CLONE_TOKEN, CREATE_POLICY, CREATE_TOKEN, DELETE_POLICY, DELETE_TOKEN, EXPECTED_HASH,
        LIST_POLICIES, LIST_TOKENS, READ_OWN_TOKEN, READ_POLICY, READ_POLICY_BY_NAME, READ_TOKEN, TAKE_OVER_TOKEN,
        UPDATE_POLICY, UPDATE_TOKEN,
    },
    error_reason::ErrorReason,
    header::BOOTSTRAP_SECRET,
    value::Secret,
};
use clap::{Args, Subcommand};
use serde_json::json;

use self::{
    binding_rule::{MethodCommand, RuleCommand},
    grant_changes::{GrantChanges, RoleChanges, note_removed, note_removed_identities},
    grants::{
        GrantArgs, format_node_identities, format_service_identities, link_names, links_by_name, replace_if_set,
        require_change,
    },
    offboard::OffboardArgs,
    role::RoleCommand,
    token_secrets::TokenSecretsCommand,
};
use crate::cli::cluster::token::duration_text;

/// The subcommands of `carrack acl`.
#[derive(Clone, Debug, Subcommand)]
pub enum AclCommand {
    /// Create the first management token. Works only once, and must run on a server's host unless --secret is given
    Bootstrap {
        /// Secret for bootstrapping from another host: the contents of `acl-bootstrap-secret` in the data directory of
        /// the datacenter's first server; @FILE reads it from a file
        #[arg(long, value_name = "SECRET", env = "CARRACK_BOOTSTRAP_SECRET", hide_env_values = true)]
        secret: Option<String>,
        #[command(flatten)]
        file: SecretFileArgs,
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
    /// Delete a person's tokens and ACME credentials in every namespace and datacenter, and revoke their certificates
    Offboard(OffboardArgs),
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
        #[command(flatten)]
        file: SecretFileArgs,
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
        grants: Box<GrantChanges>,
        #[command(flatten)]
        roles: RoleChanges,
    },
    /// Create a token with the same permissions as an existing token
    Clone {
        /// Accessor ID of the token to clone
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
        /// Human-readable description; default: the description of the original token
        #[arg(long)]
        description: Option<String>,
        #[command(flatten)]
        file: SecretFileArgs,
    },
    /// Become the creator of a token or an ACME credential, so that it survives the offboarding of its creator
    TakeOver {
        /// Accessor ID of the token, or key ID of the ACME credential
        #[arg(value_name = "ACCESSOR")]
        accessor: String,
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
    #[command(flatten)]
    pub file: SecretFileArgs,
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
            Self::Bootstrap { secret, .. } => {
                let secret = secret.as_deref().map(files::secret).transpose()?;
                let request = BOOTSTRAP_ACL.with_body(&BootstrapRequest::default()).header(BOOTSTRAP_SECRET, secret);
                print_new_token(&client.send(request).await?, client, output)
            }
            Self::Token(command) => command.run(client, output).await,
            Self::Policy(command) => command.run(client, output).await,
            Self::TokenSecrets(command) => command.run(client, output).await,
            Self::Offboard(arguments) => arguments.run(client, output).await,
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
                print_new_token(&client.send(CREATE_TOKEN.with_body(&arguments.body())).await?, client, output)
            }
            Self::Read { accessor, .. } => {
                let token = read_token(accessor, client).await?;
                if output.has_secret_file() {
                    return deliver_token(&token, ServiceNameFormat::for_user(client).await, output);
                }
                show_token(&token, client, output).await
            }
            Self::Update { accessor, description, grants, roles } => {
                require_change(description.is_some() || !grants.is_empty() || !roles.is_empty())?;
                let current = read_token(accessor, client).await?;

                let mut changed = current.value.clone();
                replace_if_set(&mut changed.description, description.as_ref());
                grants.apply_to(&mut changed.policies, &mut changed.identities, &current.tenancy)?;
                roles.apply_to(&mut changed.roles, &current.tenancy)?;

                let body = current.edited(|token| *token = changed);
                let expected_hash = (grants.is_incremental() || roles.is_incremental()).then_some(&current.hash);
                let request =
                    UPDATE_TOKEN.with_json(&body).variable(accessor).optional(EXPECTED_HASH.name, expected_hash);
                let updated = client.send(request).await?;

                note_removed("policy", &current.policies, &updated.policies, output);
                note_removed("role", &current.roles, &updated.roles, output);
                note_removed_identities(&current.identities, &updated.identities, output);
                show_token(&updated, client, output).await
            }
            Self::Clone { accessor, description, .. } => {
                let body = CloneTokenRequest { description: description.clone(), ..CloneTokenRequest::default() };
                let token = client.send(CLONE_TOKEN.with_body(&body).variable(accessor)).await?;
                deliver_token(&token, ServiceNameFormat::for_user(client).await, output)
            }
            Self::TakeOver { accessor } => take_over_token(accessor, client, output).await,
            Self::List { stale } => list_tokens(*stale, client, output).await,
            Self::Delete { accessor } => delete_token(accessor, client, output).await,
        }
    }
}

async fn read_token(accessor: &str, client: &Client) -> Result<Response<TokenEntry>, CliError> {
    client.send_as(READ_TOKEN.request().variable(accessor)).await
}

async fn show_token(token: &Response<TokenEntry>, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    match output.format() {
        Format::Json => output.json(token),
        Format::Table => print_token(token, ServiceNameFormat::for_user(client).await, output),
    }
}

async fn take_over_token(accessor: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let before = read_token(accessor, client).await?;
    let token = client.send(TAKE_OVER_TOKEN.with_body(&EmptyRequest {}).variable(accessor)).await?;

    output.note(match (&before.creator, &token.creator) {
        (previous, current) if previous == current => "nothing was changed: your own token has the same creator",
        (None, _) => "your offboarding now deletes this token, and every token that it creates from now on",
        (Some(_), None) => "the token now has no creator, so no offboarding deletes it. Its secret is unchanged",
        (Some(_), Some(_)) => "the secret is unchanged; replace the credential if its previous creator may have a copy",
    });
    show_token(&token, client, output).await
}

/// Deletes a token by accessor ID or secret. The token is looked up first because the delete route, like Consul's, also
/// succeeds for an unknown ID. Otherwise a typo would look like a successful revocation.
async fn delete_token(accessor_or_secret: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if accessor_or_secret.trim().is_empty() {
        return Err(CliError::usage(
            "the token argument is empty",
            "pass the accessor ID of the token to delete; if you used a shell variable, check that it is set",
        ));
    }

    let scope = client.listed_namespace().map(|name| format!(" in the namespace `{name}`")).unwrap_or_default();
    let token = match read_token(accessor_or_secret, client).await {
        // Try the argument as a secret, which is often all that is known about a leaked token.
        Err(CliError::Refused { status: 404, .. }) => {
            client.with_token(accessor_or_secret.to_owned()).unscoped().send(READ_OWN_TOKEN.request()).await.map_err(
                |error| match error {
                    CliError::Refused { reason: Some(ErrorReason::TokenNotFound), .. } => CliError::NothingToDelete {
                        what: format!(
                            "nothing was deleted: the argument is not the accessor ID or the secret of any token{scope}"
                        ),
                        next: "`carrack acl token list` shows the accessor IDs".into(),
                    },
                    error => error,
                },
            )?
        }
        token => token?,
    };

    let TokenEntry { accessor_id: accessor, tenancy, .. } = token.value;
    let namespace = tenancy.namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE);
    if client.listed_namespace().is_some_and(|selected| selected.as_str() != namespace) {
        return Err(outside_namespace("the token", client));
    }

    client.send(DELETE_TOKEN.request().variable(&accessor)).await?;
    print_deleted("token", &accessor, output)
}

impl TokenCreateArgs {
    fn body(&self) -> TokenRequest {
        TokenRequest {
            description: self.description.clone(),
            local: Some(self.local),
            policies: links_by_name(&self.grants.policies),
            roles: links_by_name(&self.roles),
            service_identities: self.grants.service_identities.clone(),
            node_identities: self.grants.node_identities.clone(),
            expiration_ttl: self.ttl.as_ref().into(),
            ..TokenRequest::default()
        }
    }
}

/// Prints a token that was created in the user's own namespace.
pub(crate) fn print_new_token(
    token: &Response<TokenEntry>,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    deliver_token(token, ServiceNameFormat::for_selection(&client.selection()), output)
}

/// Prints a token with its secret, or writes the secret to the file that `--out` names.
fn deliver_token(
    token: &Response<TokenEntry>,
    name_format: ServiceNameFormat,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let file = match &token.secret_id {
        Some(secret) => output.save_secret(secret.expose())?,
        None if output.has_secret_file() => {
            return Err(CliError::usage(
                "nothing was written, because the server did not return the token's secret",
                "reading a secret requires acl:write, the token's accessor ID, and a token that was created after \
                 `carrack acl token-secrets enable`",
            ));
        }
        None => None,
    };

    if output.format() == Format::Json {
        return output.json(token);
    }
    if let Some(file) = file {
        print_token(&TokenEntry { secret_id: None, ..token.value.clone() }, name_format, output)?;
        return output.line(&format!("\nWrote the secret to {file}. Pass it as `--token @FILE`."));
    }

    print_token(token, name_format, output)?;
    output.line("\nThe secret is shown only once. To use the token: export CARRACK_TOKEN=<SecretID>")
}

fn print_token(token: &TokenEntry, name_format: ServiceNameFormat, output: &mut Output<'_>) -> Result<(), CliError> {
    let creator = token.creator.as_ref().filter(|_| token.person.is_none());

    output.labeled_values([
        LabeledValue::text("AccessorID", &token.accessor_id),
        LabeledValue::text("SecretID", token.secret_id.as_ref().map_or("", Secret::expose)),
        LabeledValue::new("Namespace", token.tenancy.namespace.clone()),
        LabeledValue::new("Person", token.person.as_ref().map(|person| person.name.clone())),
        LabeledValue::new("Creator", creator.map(|creator| creator.name.clone())),
        LabeledValue::text("Description", &token.description),
        LabeledValue::list("Policies", link_names(&token.policies)),
        LabeledValue::list("Roles", link_names(&token.roles)),
        LabeledValue::list("Services", format_service_identities(&token.identities, &token.tenancy, name_format)),
        LabeledValue::list("Nodes", format_node_identities(&token.identities)),
        LabeledValue::text("Created", &token.create_time),
        LabeledValue::new("Valid until", token.expiration_time.clone()),
    ])
}

async fn list_tokens(stale: bool, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let tokens = client.list(LIST_TOKENS.request().flag("stale", stale)).await?;
    output.note_omissions(&tokens);
    if output.format() == Format::Json {
        return output.json(&tokens);
    }

    let name_format = ServiceNameFormat::for_selection(&client.selection());
    let is_shortened = output.table_width() == TableWidth::Shortened;
    let rows = tokens.value.into_iter().map(|token| {
        let services = format_service_identities(&token.identities, &token.tenancy, name_format);
        let [policies, roles, services] = [link_names(&token.policies), link_names(&token.roles), services]
            .map(|names| or_dash(Some(names.join(", "))));

        // A terminal would truncate a sign-in's description before the person's name.
        let description = token.person.filter(|_| is_shortened).map_or(token.description, |person| person.name);
        let row = [token.accessor_id, description, policies, roles, services, or_dash(token.expiration_time)];
        (token.tenancy.namespace, row)
    });
    print_list(["AccessorID", "Description", "Policies", "Roles", "Services", "Valid until"], rows, client, output)
}

/// Prints a table, with an extra namespace column if the user selected all namespaces.
pub(crate) fn print_list<const COLUMNS: usize>(
    headings: [&str; COLUMNS],
    rows: impl Iterator<Item = (Option<String>, [String; COLUMNS])>,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    if client.lists_every_namespace() {
        output.table_of_namespaces(headings, rows)
    } else {
        output.table(headings, rows.map(|(_, row)| row))
    }
}

impl PolicyCommand {
    async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Create(arguments) => {
                print_policy(&client.send(CREATE_POLICY.with_body(&arguments.body()?)).await?, output)
            }
            Self::Read { policy } => print_policy(&read_policy(policy, client).await?, output),
            Self::Update { policy, name, description, rules, rules_file, datacenters, all_datacenters } => {
                let current = read_policy(policy, client).await?;
                let rules = rules_text(rules.as_deref(), rules_file.as_deref())?;
                let scope = (*all_datacenters || !datacenters.is_empty()).then(|| Some(datacenters.clone()));
                require_change(name.is_some() || description.is_some() || rules.is_some() || scope.is_some())?;

                let body = current.edited(|policy| {
                    replace_if_set(&mut policy.name, name.as_ref());
                    replace_if_set(&mut policy.description, description.as_ref());
                    policy.rules = rules.or(policy.rules.take());
                    policy.datacenters = scope.or(policy.datacenters.take());
                });
                print_policy(&client.send(UPDATE_POLICY.with_json(&body).variable(&current.id)).await?, output)
            }
            Self::List => list_policies(client, output).await,
            Self::Delete { policy } => {
                // The API, like Consul's, deletes policies only by ID.
                client.send(DELETE_POLICY.request().variable(&read_policy(policy, client).await?.id)).await?;
                print_deleted("policy", policy, output)
            }
        }
    }
}

/// Returns the policy rules from `--rules` or `--rules-file`. As in the `consul` CLI, `@FILE` reads a file and `-`
/// reads standard input.
fn rules_text(rules: Option<&str>, file: Option<&Path>) -> Result<Option<String>, CliError> {
    let file_in_rules =
        rules.and_then(|rules| rules.strip_prefix('@').or_else(|| (rules == STANDARD_INPUT).then_some(rules)));
    if let Some(path) = file.or(file_in_rules.map(Path::new)) {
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

async fn read_policy(policy: &str, client: &Client) -> Result<Response<PolicyEntry>, CliError> {
    let by_id = uuid::Uuid::try_parse(policy).map(|id| READ_POLICY.request().variable(id));
    client.send(by_id.unwrap_or_else(|_| READ_POLICY_BY_NAME.request().variable(policy))).await
}

impl PolicyCreateArgs {
    fn body(&self) -> Result<PolicyRequest, CliError> {
        let rules = rules_text(self.rules.as_deref(), self.rules_file.as_deref())?;
        let rules = rules.ok_or_else(|| CliError::usage("the policy has no rules", "pass --rules or --rules-file"))?;

        let Self { name, description, datacenters, .. } = self.clone();
        Ok(PolicyRequest { name, description, rules, datacenters, ..PolicyRequest::default() })
    }
}

fn print_policy(policy: &Response<PolicyEntry>, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        policy.warnings.iter().for_each(|warning| output.note(warning));
        return output.json(policy);
    }

    output.labeled_values([
        LabeledValue::text("ID", &policy.id),
        LabeledValue::text("Name", &policy.name),
        LabeledValue::text("Description", &policy.description),
        LabeledValue::list("Datacenters", policy.datacenters.clone().flatten().unwrap_or_default()),
    ])?;

    output.line("")?;
    output.indented(policy.rules.as_deref().unwrap_or_default().trim_end())?;
    policy.warnings.iter().try_for_each(|warning| output.line(&format!("\nwarning: {}", visible(warning))))
}

async fn list_policies(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let response = client.list(LIST_POLICIES.request()).await?;
    output.note_omissions(&response);
    if output.format() == Format::Json {
        return output.json(&response);
    }

    let rows = response
        .value
        .into_iter()
        .map(|policy| (policy.tenancy.namespace, [policy.id, policy.name, policy.description]));
    print_list(["ID", "Name", "Description"], rows, client, output)
}

pub(crate) fn print_deleted(kind: &str, name: &str, output: &mut Output<'_>) -> Result<(), CliError> {
    match output.format() {
        Format::Json => output.json(&json!({ "Deleted": name })),
        Format::Table => output.line(&format!("The {kind} {} was deleted.", visible(name))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_flag_accepts_inline_hcl_or_an_at_file() {
        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let file = directory.path().join("web.hcl").display().to_string();
        let rules = "service \"web\" { policy = \"read\" }\n";
        std::fs::write(&file, rules).expect("failed to write the rules file");

        for argument in [rules, &format!("@{file}")] {
            assert_eq!(
                rules_text(Some(argument), None).expect("the rules should be accepted").as_deref(),
                Some(rules),
                "{argument}"
            );
        }

        let error = rules_text(Some(&file), None).expect_err("a file name without `@` should be rejected").report();
        assert!(error.contains(&format!("write --rules @{file}")), "{error}");
        assert_eq!(
            rules_text(Some("web.hcl"), None).expect("text that names no file is inline HCL").as_deref(),
            Some("web.hcl")
        );
    }
}
