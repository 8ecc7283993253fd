//! `carrack acl role`: manages roles, which are sets of policies and identities shared by many tokens.

use carrack_cli::{
    client::Client,
    error::CliError,
    namespace::ServiceNameFormat,
    output::{Format, LabeledValue, Output, or_dash},
};
use carrack_client::{
    Response,
    acl::{RoleEntry, RoleRequest},
    endpoints::{CREATE_ROLE, DELETE_ROLE, EXPECTED_HASH, LIST_ROLES, READ_ROLE, READ_ROLE_BY_NAME, UPDATE_ROLE},
};
use clap::Subcommand;

use super::{
    grant_changes::{GrantChanges, note_removed, note_removed_identities},
    grants::{
        GrantArgs, format_node_identities, format_service_identities, link_names, links_by_name, replace_if_set,
        require_change,
    },
    print_deleted, print_list,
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
        grants: Box<GrantChanges>,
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
                let body = RoleRequest {
                    name: name.clone(),
                    description: description.clone(),
                    policies: links_by_name(&grants.policies),
                    service_identities: grants.service_identities.clone(),
                    node_identities: grants.node_identities.clone(),
                    ..RoleRequest::default()
                };
                print(&client.send(CREATE_ROLE.with_body(&body)).await?, client, output).await
            }
            Self::Read { role } => print(&read(role, client).await?, client, output).await,
            Self::Update { role, name, description, grants } => {
                let current = read(role, client).await?;
                require_change(name.is_some() || description.is_some() || !grants.is_empty())?;

                let mut changed = current.value.clone();
                replace_if_set(&mut changed.name, name.as_ref());
                replace_if_set(&mut changed.description, description.as_ref());
                grants.apply_to(&mut changed.policies, &mut changed.identities, &current.tenancy)?;

                let body = current.edited(|role| *role = changed);
                let expected_hash = grants.is_incremental().then_some(&current.hash);
                let request =
                    UPDATE_ROLE.with_json(&body).variable(&current.id).optional(EXPECTED_HASH.name, expected_hash);
                let updated = client.send(request).await?;

                note_removed("policy", &current.policies, &updated.policies, output);
                note_removed_identities(&current.identities, &updated.identities, output);
                print(&updated, client, output).await
            }
            Self::List => list(client, output).await,
            Self::Delete { role } => {
                // The API, like Consul's, deletes roles only by ID.
                client.send(DELETE_ROLE.request().variable(&read(role, client).await?.id)).await?;
                print_deleted("role", role, output)
            }
        }
    }
}

async fn read(role: &str, client: &Client) -> Result<Response<RoleEntry>, CliError> {
    let by_id = uuid::Uuid::try_parse(role).map(|id| READ_ROLE.request().variable(id));
    client.send(by_id.unwrap_or_else(|_| READ_ROLE_BY_NAME.request().variable(role))).await
}

async fn print(role: &Response<RoleEntry>, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(role);
    }

    let name_format = ServiceNameFormat::for_user(client).await;
    output.labeled_values([
        LabeledValue::text("ID", &role.id),
        LabeledValue::text("Name", &role.name),
        LabeledValue::text("Description", &role.description),
        LabeledValue::list("Policies", link_names(&role.policies)),
        LabeledValue::list("Services", format_service_identities(&role.identities, &role.tenancy, name_format)),
        LabeledValue::list("Nodes", format_node_identities(&role.identities)),
    ])
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let roles = client.list(LIST_ROLES.request()).await?;
    output.note_omissions(&roles);
    if output.format() == Format::Json {
        return output.json(&roles);
    }

    let name_format = ServiceNameFormat::for_selection(&client.selection());
    let rows = roles.value.into_iter().map(|role| {
        let policies = or_dash(Some(link_names(&role.policies).join(", ")));
        let services =
            or_dash(Some(format_service_identities(&role.identities, &role.tenancy, name_format).join(", ")));
        (role.tenancy.namespace, [role.id, role.name, policies, services, role.description])
    });
    print_list(["ID", "Name", "Policies", "Services", "Description"], rows, client, output)
}
