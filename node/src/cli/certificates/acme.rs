//! `carrack acme credential`: manages the credentials with which ACME clients register their accounts.

use carrack_cli::{
    client::Client,
    error::CliError,
    namespace::{ServiceArg, ServiceNameFormat},
    output::{Format, Output, secret_file::SecretFileArgs, visible},
};
use carrack_client::{
    Preserved, Response,
    acme::{AcmeCredentialEntry, AcmeCredentialRequest, NewAcmeCredential},
    endpoints::{CREATE_ACME_CREDENTIAL, DELETE_ACME_CREDENTIAL, LIST_ACME_CREDENTIALS},
};
use clap::Subcommand;
use serde_json::json;

/// The subcommands of `carrack acme`.
#[derive(Clone, Debug, Subcommand)]
pub enum AcmeCommand {
    /// Manage the credentials for external account binding (EAB), each of which stands for one service
    #[command(subcommand)]
    Credential(CredentialCommand),
}

/// The subcommands of `carrack acme credential`.
#[derive(Clone, Debug, Subcommand)]
pub enum CredentialCommand {
    /// Create a credential, and print the directory URL, key ID and MAC key as environment variables
    Create {
        /// Name of the service, whose identity and DNS names the credential grants
        #[arg(value_name = "SERVICE")]
        service: ServiceArg,
        /// Human-readable description
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// Add the service's common name to every certificate. A common name can grant a database login
        #[arg(long)]
        include_common_name: bool,
        #[command(flatten)]
        file: SecretFileArgs,
    },
    /// List the credentials of this datacenter
    List,
    /// Delete a credential and its accounts. Its certificates stay valid
    Delete {
        /// Key ID of the credential
        #[arg(value_name = "KEY_ID")]
        id: String,
    },
}

impl AcmeCommand {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let Self::Credential(command) = self;
        match command {
            CredentialCommand::Create { service, description, include_common_name, .. } => {
                let body = AcmeCredentialRequest {
                    service: Some(service.to_string()),
                    description: description.clone(),
                    include_common_name: *include_common_name,
                    idempotency_key: None,
                };
                create(&body, client, output).await
            }
            CredentialCommand::List => list(client, output).await,
            CredentialCommand::Delete { id } => {
                client.send(DELETE_ACME_CREDENTIAL.request().variable(id)).await?;
                if output.format() == Format::Json {
                    return output.json(&json!({ "Deleted": id }));
                }
                output.line(&format!(
                    "Deleted the credential and its accounts. To revoke its certificates, run `carrack leaf revoke \
                     --accessor {}`.",
                    visible(id)
                ))
            }
        }
    }
}

async fn create(body: &AcmeCredentialRequest, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let created: Preserved<NewAcmeCredential> = client.send_as(CREATE_ACME_CREDENTIAL.with_body(body)).await?.value;

    let variables = format!(
        "ACME_DIRECTORY={}\nACME_KEY_ID={}\nACME_MAC_KEY={}",
        visible(created.directory_url.as_deref().unwrap_or_default()),
        visible(&created.credential.key_id),
        visible(created.mac_key.expose()),
    );
    let file = output.save_secret(&variables)?;

    if output.format() == Format::Json {
        return output.json(&created);
    }
    match file {
        Some(file) => output.line(&format!("Wrote the credential {} to {file}.", created.credential.key_id))?,
        None => output.text(&format!("{variables}\n"))?,
    }
    output.note("The MAC key is shown only once. It grants the service's identity in the mesh, so keep it secret.");
    created.warnings.messages.iter().for_each(|warning| output.note(warning));
    Ok(())
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let response: Response<Vec<Preserved<AcmeCredentialEntry>>> =
        client.send_as(LIST_ACME_CREDENTIALS.request()).await?;
    output.note_omissions(&response);

    let entries = response.value;
    if output.format() == Format::Json {
        return output.json(&entries);
    }

    let name_format = ServiceNameFormat::for_user(client).await;
    let rows = entries.into_iter().map(|Preserved { value: entry, .. }| {
        let [accounts, certificates] = [entry.accounts, entry.certificates_in_use].map(|count| count.to_string());
        [entry.key_id, name_format.format(&entry.service), accounts, certificates, entry.create_time, entry.description]
    });
    output.table(["Key ID", "Service", "Accounts", "Certificates in use", "Created", "Description"], rows)
}
