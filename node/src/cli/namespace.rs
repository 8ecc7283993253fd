//! `carrack namespace`: manages namespaces, which give each team its own services, tokens, policies and intentions.

pub(crate) mod class;
pub mod scope;

use carrack_authority::error_text::counted;
use carrack_client::url::encode_path_segment;
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    acl::grants::{link_names, links_by_name},
    api::AclLink,
    client::Client,
    error::CliError,
    output::{Format, LabeledValue, Output, or_dash},
};

const NAMESPACES: &str = "/v1/namespaces";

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
    /// List namespaces
    List,
    /// Delete a namespace with its tokens, policies, roles and intentions
    Delete {
        /// Name of the namespace
        #[arg(value_name = "NAME")]
        name: String,
        /// Delete the namespace even if it is not empty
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
    /// precedence; can be repeated
    #[arg(long = "default-policy", value_name = "NAME")]
    pub policies: Vec<String>,
    /// Role from the `default` namespace to apply to all tokens in this namespace; a token's own rules take precedence;
    /// can be repeated
    #[arg(long = "default-role", value_name = "NAME")]
    pub roles: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Namespace {
    name: String,
    #[serde(default)]
    description: String,
    #[serde(rename = "ACLs")]
    acls: Option<NamespaceAclDefaults>,
    deleted_at: Option<String>,
    warning: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NamespaceAclDefaults {
    policy_defaults: Option<Vec<AclLink>>,
    role_defaults: Option<Vec<AclLink>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NamespaceContents {
    tokens: usize,
    policies: usize,
    roles: usize,
    intentions: usize,
    #[serde(default)]
    login_references: Vec<String>,
    #[serde(default)]
    unconfirmed: Vec<String>,
    free_at: Option<String>,
}

impl NamespaceContents {
    const fn is_empty(&self) -> bool {
        self.tokens + self.policies + self.roles + self.intentions == 0
    }

    fn text(&self) -> String {
        let Self { tokens, policies, roles, intentions, .. } = self;
        let counts = [(tokens, "token"), (policies, "policy"), (roles, "role"), (intentions, "intention")];
        let [tokens, policies, roles, intentions] = counts.map(|(count, noun)| counted(*count as u64, noun));
        format!("{tokens}, {policies}, {roles} and {intentions}")
    }
}

impl NamespaceCommand {
    pub(super) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Create { name, settings } => {
                let mut body = json!({ "Name": name });
                settings.apply_to(&mut body);
                print(&client.write("/v1/namespace", &body).await?, client, output)
            }
            Self::Read { name } => read(name, client, output).await,
            Self::Update { name, settings } => {
                let route = route(name);
                let mut body = client.read(&route, &[]).await?;
                if !settings.apply_to(&mut body) {
                    return Err(CliError::usage(
                        "there is nothing to change",
                        "pass at least one flag to update; `--help` lists them",
                    ));
                }
                print(&client.write(&route, &body).await?, client, output)
            }
            Self::List => list(client, output).await,
            Self::Delete { name, force } => delete(name, *force, client, output).await,
        }
    }
}

impl SettingArgs {
    /// Writes the flags that the user passed into a namespace's JSON `body`. Returns whether the user passed any.
    fn apply_to(&self, body: &mut Value) -> bool {
        if let Some(description) = &self.description {
            body["Description"] = json!(description);
        }
        let lists = [("PolicyDefaults", &self.policies), ("RoleDefaults", &self.roles)];
        for (field, names) in lists.into_iter().filter(|(_, names)| !names.is_empty()) {
            body["ACLs"][field] = links_by_name(names);
        }
        self.description.is_some() || !self.policies.is_empty() || !self.roles.is_empty()
    }
}

fn route(name: &str) -> String {
    format!("/v1/namespace/{}", encode_path_segment(name))
}

async fn content(name: &str, client: &Client) -> Result<NamespaceContents, CliError> {
    let route = format!("/v1/carrack/namespace/{}", encode_path_segment(name));
    client.typed(&route, &client.read(&route, &[]).await?)
}

fn print(answer: &Value, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(answer);
    }
    let namespace: Namespace = client.typed("/v1/namespace", answer)?;
    output.labeled_values(facts(namespace))
}

fn facts(namespace: Namespace) -> [LabeledValue; 6] {
    let defaults = namespace.acls.unwrap_or_default();
    [
        LabeledValue::new("Name", Some(namespace.name)),
        LabeledValue::new("Description", Some(namespace.description).filter(|text| !text.is_empty())),
        LabeledValue::list("Default policies", link_names(defaults.policy_defaults.as_deref())),
        LabeledValue::list("Default roles", link_names(defaults.role_defaults.as_deref())),
        LabeledValue::new("Deleted", namespace.deleted_at),
        LabeledValue::new("Warning", namespace.warning),
    ]
}

async fn read(name: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let answer = client.read(&route(name), &[]).await?;
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    let namespace: Namespace = client.typed("/v1/namespace", &answer)?;
    let is_deleted = namespace.deleted_at.is_some();
    output.labeled_values(facts(namespace))?;
    if is_deleted {
        let waits = content(name, client).await?;
        let unconfirmed = Some(waits.unconfirmed.join(", ")).filter(|text| !text.is_empty());
        output.labeled_values([("Deletion not yet confirmed by", unconfirmed), ("Name reusable at", waits.free_at)])?;
    }
    Ok(())
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let answer = client.read(NAMESPACES, &[]).await?;
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    let namespaces: Vec<Namespace> = client.typed(NAMESPACES, &answer)?;
    let rows = namespaces.into_iter().map(|it| [it.name, or_dash(it.deleted_at), it.description]);
    output.table(["Name", "Deleted", "Description"], rows)
}

async fn delete(name: &str, is_forced: bool, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let content = content(name, client).await?;
    if !is_forced && !content.is_empty() {
        for reference in &content.login_references {
            output.note(&format!("{reference} refers to the namespace `{name}`"));
        }
        let what = format!("the namespace `{name}` is not empty: deleting it would also delete {}", content.text());
        return Err(CliError::usage(what, "add --force to delete the namespace and its contents"));
    }
    client.delete(&route(name)).await?;
    if !content.login_references.is_empty() {
        let remaining = self::content(name, client).await?.login_references;
        for reference in &content.login_references {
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
        content.text()
    ))
}
