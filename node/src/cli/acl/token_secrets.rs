//! `carrack acl token-secrets`: shows and changes whether a datacenter stores token secrets.

use clap::Subcommand;
use serde_json::json;

use crate::cli::{
    client::Client,
    error::CliError,
    output::{Format, Output},
};

const ROUTE: &str = "/v1/carrack/acl/token-secrets";

/// The subcommands of `carrack acl token-secrets`.
#[derive(Clone, Debug, Subcommand)]
pub enum TokenSecretsCommand {
    /// Show whether this datacenter stores token secrets
    Status,
    /// Store the secrets of new and imported tokens encrypted, and let acl:write read them. Requires a management token
    Enable,
    /// Delete the stored secrets, and store only hashes again. All tokens stay valid. Requires a management token
    Disable,
}

impl TokenSecretsCommand {
    pub(crate) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let setting = match self {
            Self::Status => client.read(ROUTE, &[]).await?,
            Self::Enable | Self::Disable => {
                client.write(ROUTE, &json!({ "Readable": matches!(self, Self::Enable) })).await?
            }
        };
        if output.format() == Format::Json {
            return output.json(&setting);
        }
        output.line(if client.typed(ROUTE, &setting["Readable"])? {
            "Enabled: acl:write can read the secret of each token that is created or imported while this is enabled."
        } else {
            "Disabled: this datacenter stores only hashes, so a secret is returned only when its token is created."
        })
    }
}
