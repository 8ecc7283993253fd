//! `carrack acl role`: manages roles, which are sets of policies and identities shared by many tokens.

use carrack_client::acl::expand_templates;
use carrack_client::url::encode_path_segment;
use clap::Subcommand;
use serde_json::{Value, json};

use super::{
    grants::{GrantArgs, format_node_identities, format_service_identities, link_names, update_record},
    print_deleted, print_list,
};
use crate::cli::{
    api::AclRole,
    client::Client,
    error::CliError,
    namespace::scope::ServiceNameFormat,
    output::{Format, LabeledValue, Output, or_dash},
};

/// The subcommands of `carrack acl role`.
#[derive(Clone, Debug, Subcommand)]
pub enum RoleCommand {
    /// Create a role
    Create {
        /// Name of the role
        #[arg(long)]
        name: String,
        /// Human-readable description
        #[arg(long, default_value = "")]
        description: String,
        /// The policies and identities of the role.
        #[command(flatten)]
        grants: GrantArgs,
    },
    /// Show a role
    Read {
        /// Name or ID of the role
        #[arg(value_name = "ROLE")]
        role: String,
    },
    /// Update a role, which affects every token that has it. Fields that you do not specify keep their values
    Update {
        /// Name or ID of the role
        #[arg(value_name = "ROLE")]
        role: String,
        /// New name of the role
        #[arg(long)]
        name: Option<String>,
        /// Human-readable description
        #[arg(long)]
        description: Option<String>,
        /// The policies and identities of the role.
        #[command(flatten)]
        grants: GrantArgs,
    },
    /// List roles
    List,
    /// Delete a role. Tokens that have it lose the permissions that it granted
    Delete {
        /// Name or ID of the role
        #[arg(value_name = "ROLE")]
        role: String,
    },
}

impl RoleCommand {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Create { name, description, grants } => {
                let mut body = json!({ "Name": name, "Description": description });
                for (field, value) in grants.changes() {
                    body[field] = value;
                }
                print(&client.write("/v1/acl/role", &body).await?, client, output).await
            }
            Self::Read { role } => print(&client.read(&role_route(role), &[]).await?, client, output).await,
            Self::Update { role, name, description, grants } => {
                let route = resolve_id_route(role, client).await?;
                let texts = [("Name", name), ("Description", description)];
                let texts = texts.into_iter().filter_map(|(field, text)| Some((field, json!(text.as_ref()?))));
                print(
                    &update_record(client, &route, grants.changes().into_iter().chain(texts).collect()).await?,
                    client,
                    output,
                )
                .await
            }
            Self::List => list(client, output).await,
            Self::Delete { role } => {
                client.delete(&resolve_id_route(role, client).await?).await?;
                print_deleted("role", role, output)
            }
        }
    }
}

fn role_route(role: &str) -> String {
    match uuid::Uuid::try_parse(role) {
        Ok(id) => format!("/v1/acl/role/{id}"),
        Err(_) => format!("/v1/acl/role/name/{}", encode_path_segment(role)),
    }
}

/// Looks up a role and returns its route by ID. The API, like Consul's, updates and deletes roles only by ID.
async fn resolve_id_route(role: &str, client: &Client) -> Result<String, CliError> {
    let route = role_route(role);
    let found: AclRole = client.typed(&route, &client.read(&route, &[]).await?)?;
    Ok(format!("/v1/acl/role/{}", encode_path_segment(&found.id)))
}

async fn print(answer: &Value, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(answer);
    }
    let role: AclRole = client.typed("/v1/acl/role", &expand_templates(answer))?;
    let spelling = ServiceNameFormat::for_user(client).await;
    output.labeled_values([
        LabeledValue::new("ID", Some(role.id)),
        LabeledValue::new("Name", Some(role.name)),
        LabeledValue::new("Description", Some(role.description).filter(|text| !text.is_empty())),
        LabeledValue::list("Policies", link_names(role.policies.as_deref())),
        LabeledValue::list(
            "Services",
            format_service_identities(role.service_identities.as_deref(), role.namespace.as_deref(), spelling),
        ),
        LabeledValue::list("Nodes", format_node_identities(role.node_identities.as_deref())),
    ])
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let answer = client.list("/v1/acl/roles").await?;
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    let roles: Vec<AclRole> = client.typed("/v1/acl/roles", &expand_templates(&answer))?;
    let spelling = ServiceNameFormat::for_selection(&client.selection());
    let rows = roles.into_iter().map(|role| {
        let policies = or_dash(Some(link_names(role.policies.as_deref()).join(", ")));
        let services = or_dash(Some(
            format_service_identities(role.service_identities.as_deref(), role.namespace.as_deref(), spelling)
                .join(", "),
        ));
        (role.namespace, [role.id, role.name, policies, services, role.description])
    });
    print_list(["ID", "Name", "Policies", "Services", "Description"], rows, client, output)
}
