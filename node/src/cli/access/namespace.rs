//! `carrack namespace`: manages namespaces, which give each team its own services, tokens, policies and intentions.

pub(crate) mod class;

use carrack_authority::text::error_text::counted;
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, LabeledValue, Output, or_dash},
};
use carrack_client::{
    Response,
    acl::{AclDefaults, NamespaceContents, NamespaceEntry, NamespaceRequest},
    ca::DnsDelegationRequest,
    endpoints::{
        CHANGE_DNS_DELEGATION, CREATE_NAMESPACE, DELETE_NAMESPACE, LIST_NAMESPACES, READ_DNS_DELEGATION,
        READ_NAMESPACE, READ_NAMESPACE_CONTENTS, UPDATE_NAMESPACE,
    },
};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::cli::access::acl::{
    grant_changes::note_removed,
    grants::{link_names, links_by_name, replace_if_set, replace_unless_empty, require_change},
};

/// The subcommands of `carrack namespace`.
#[derive(Clone, Debug, Subcommand)]
pub enum NamespaceCommand {
    /// Create a namespace. It has its own service names, and its administrators cannot grant permissions outside it
    Create {
        /// Name of the namespace: lowercase letters, digits and hyphens
        #[arg(value_name = "NAME")]
        name: String,
        /// Settings of the namespace.
        #[command(flatten)]
        settings: SettingArgs,
    },
    /// Show a namespace, including the progress of a pending deletion
    Read {
        /// Name of the namespace
        #[arg(value_name = "NAME")]
        name: String,
    },
    /// Update a namespace. Fields that you do not specify keep their values
    Update {
        /// Name of the namespace
        #[arg(value_name = "NAME")]
        name: String,
        /// Settings of the namespace.
        #[command(flatten)]
        settings: SettingArgs,
    },
    /// Show or change the DNS suffixes under which a namespace's administrators can name its services
    Delegate {
        /// Name of the namespace
        #[arg(value_name = "NAME")]
        name: String,
        /// DNS suffix to delegate, such as shop.internal; can be repeated
        #[arg(long = "dns-suffix", value_name = "SUFFIX")]
        add: Vec<String>,
        /// DNS suffix to withdraw. The namespace's services lose their names under it; can be repeated
        #[arg(long, value_name = "SUFFIX")]
        remove: Vec<String>,
    },
    /// List namespaces
    List,
    /// Delete a namespace with its tokens, policies, roles and intentions, and revoke its certificates
    Delete {
        /// Name of the namespace
        #[arg(value_name = "NAME")]
        name: String,
        /// Delete the namespace even if it has tokens, policies, roles or intentions. Its unexpired certificates are
        /// revoked with or without this flag
        #[arg(long)]
        force: bool,
    },
}

/// The flags that set the fields of a namespace.
#[derive(Clone, Debug, Args)]
pub struct SettingArgs {
    /// Human-readable description
    #[arg(long)]
    pub description: Option<String>,
    /// Policy from the `default` namespace to apply to all tokens in this namespace; a token's own rules take
    /// precedence; can be repeated; replaces the current list
    #[arg(long = "default-policy", value_name = "NAME")]
    pub policies: Vec<String>,
    /// Role from the `default` namespace to apply to all tokens in this namespace; a token's own rules take precedence;
    /// can be repeated; replaces the current list
    #[arg(long = "default-role", value_name = "NAME")]
    pub roles: Vec<String>,
}

fn describe_contents(NamespaceContents { tokens, policies, roles, intentions, .. }: &NamespaceContents) -> String {
    let counts = [(tokens, "token"), (policies, "policy"), (roles, "role"), (intentions, "intention")];
    let [tokens, policies, roles, intentions] = counts.map(|(count, noun)| counted(*count as u64, noun));
    format!("{tokens}, {policies}, {roles} and {intentions}")
}

impl NamespaceCommand {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Create { name, settings } => {
                let mut body = NamespaceRequest { name: Some(name.clone()), ..NamespaceRequest::default() };
                settings.apply_to(&mut body.description, &mut body.acls);
                print(&client.send(CREATE_NAMESPACE.with_body(&body)).await?, output)
            }
            Self::Read { name } => read(name, client, output).await,
            Self::Update { name, settings } => {
                let current = client.send(READ_NAMESPACE.request().variable(name)).await?;
                require_change(
                    settings.description.is_some() || !settings.policies.is_empty() || !settings.roles.is_empty(),
                )?;

                let body =
                    current.edited(|namespace| settings.apply_to(&mut namespace.description, &mut namespace.acls));
                let updated = client.send(UPDATE_NAMESPACE.with_json(&body).variable(name)).await?;

                note_removed("default policy", &current.acls.policy_defaults, &updated.acls.policy_defaults, output);
                note_removed("default role", &current.acls.role_defaults, &updated.acls.role_defaults, output);
                print(&updated, output)
            }
            Self::Delegate { name, add, remove } => {
                delegate(name, &DnsDelegationRequest { add: add.clone(), remove: remove.clone() }, client, output).await
            }
            Self::List => list(client, output).await,
            Self::Delete { name, force } => delete(name, *force, client, output).await,
        }
    }
}

impl SettingArgs {
    /// Replaces the fields for which the user has passed flags.
    fn apply_to(&self, description: &mut String, defaults: &mut AclDefaults) {
        replace_if_set(description, self.description.as_ref());
        replace_unless_empty(&mut defaults.policy_defaults, links_by_name(&self.policies));
        replace_unless_empty(&mut defaults.role_defaults, links_by_name(&self.roles));
    }
}

async fn read_contents(name: &str, client: &Client) -> Result<NamespaceContents, CliError> {
    Ok(client.send(READ_NAMESPACE_CONTENTS.request().variable(name)).await?.value)
}

fn print(namespace: &Response<NamespaceEntry>, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(namespace);
    }

    output.labeled_values([
        LabeledValue::text("Name", &namespace.name),
        LabeledValue::text("Description", &namespace.description),
        LabeledValue::list("Default policies", link_names(&namespace.acls.policy_defaults)),
        LabeledValue::list("Default roles", link_names(&namespace.acls.role_defaults)),
        LabeledValue::new("Deleted", namespace.deleted_at.clone()),
        LabeledValue::new("Warning", namespace.warning.clone()),
    ])
}

async fn read(name: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let namespace = client.send(READ_NAMESPACE.request().variable(name)).await?;
    print(&namespace, output)?;

    if namespace.deleted_at.is_some() && output.format() == Format::Table {
        let contents = read_contents(name, client).await?;
        let unconfirmed = Some(contents.unconfirmed.join(", ")).filter(|text| !text.is_empty());
        output
            .labeled_values([("Deletion not yet confirmed by", unconfirmed), ("Name reusable at", contents.free_at)])?;
    }
    Ok(())
}

async fn delegate(
    name: &str,
    change: &DnsDelegationRequest,
    client: &Client,
    output: &mut Output<'_>,
) -> Result<(), CliError> {
    let delegation = if change.add.is_empty() && change.remove.is_empty() {
        client.send(READ_DNS_DELEGATION.request().variable(name)).await?
    } else {
        client.send(CHANGE_DNS_DELEGATION.with_body(change).variable(name)).await?
    };
    if !change.remove.is_empty() {
        output.note("services lose their DNS names under a withdrawn suffix, but their certificates stay valid");
    }

    if output.format() == Format::Json {
        return output.json(&delegation);
    }
    let suffixes = if delegation.dns_suffixes.is_empty() { "none".into() } else { delegation.dns_suffixes.join(", ") };
    output.labeled_values([
        LabeledValue::text("Name", &delegation.namespace),
        LabeledValue::text("DNS suffixes", &suffixes),
    ])
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let response = client.send(LIST_NAMESPACES.request()).await?;
    output.note_omissions(&response);
    if output.format() == Format::Json {
        return output.json(&response);
    }

    let rows = response
        .value
        .into_iter()
        .map(|namespace| [namespace.name, or_dash(namespace.deleted_at), namespace.description]);
    output.table(["Name", "Deleted", "Description"], rows)
}

async fn delete(name: &str, is_forced: bool, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let contents = read_contents(name, client).await?;
    if !is_forced && contents.tokens + contents.policies + contents.roles + contents.intentions > 0 {
        for reference in &contents.login_references {
            output.note(&format!("{reference} refers to the namespace `{name}`"));
        }
        let message = format!(
            "the namespace `{name}` is not empty: deleting it would also delete {}",
            describe_contents(&contents)
        );
        return Err(CliError::usage(
            message,
            "add --force to delete the namespace and its contents, and revoke its certificates; this also deregisters \
             its service instances",
        ));
    }

    client.send(DELETE_NAMESPACE.request().variable(name)).await?;

    if !contents.login_references.is_empty() {
        let remaining = read_contents(name, client).await?.login_references;
        for reference in &contents.login_references {
            output.note(&if remaining.contains(reference) {
                format!(
                    "{reference} still refers to the deleted namespace `{name}`, and would apply to a new \
                     namespace with that name: update or delete this reference"
                )
            } else {
                format!("{reference} was deleted with the namespace")
            });
        }
    }

    if output.format() == Format::Json {
        return output.json(&json!({ "Deleted": name }));
    }
    output.line(&format!(
        "The namespace `{name}` is deleted, along with {}. Authorization now denies service identities in that \
         namespace. `carrack namespace read {name}` shows when the name can be reused.",
        describe_contents(&contents)
    ))
}
