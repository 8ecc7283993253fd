//! `carrack acl token-secrets`: shows and changes whether a datacenter stores token secrets.

use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output},
};
use carrack_client::{
    acl::TokenSecretsSetting,
    endpoints::{READ_TOKEN_SECRETS, WRITE_TOKEN_SECRETS},
};
use clap::Subcommand;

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
            Self::Status => client.send(READ_TOKEN_SECRETS.request()).await?,
            Self::Enable | Self::Disable => {
                let body = TokenSecretsSetting { readable: Some(matches!(self, Self::Enable)) };
                client.send(WRITE_TOKEN_SECRETS.with_body(&body)).await?
            }
        };

        if output.format() == Format::Json {
            return output.json(&setting);
        }
        output.line(if setting.readable == Some(true) {
            "Enabled: acl:write can read the secret of each token that is created or imported while this is enabled."
        } else {
            "Disabled: this datacenter stores only hashes, so a secret is returned only when its token is created."
        })
    }
}
