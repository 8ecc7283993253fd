//! `carrack ui`: prints a one-time link that signs in to the web UI.

use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output},
};
use carrack_client::{cluster::UiLink, endpoints::CREATE_UI_LINK};
use serde::Serialize;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct SignInLink {
    #[serde(rename = "URL")]
    pub(crate) url: String,
    expires_at: String,
}

impl SignInLink {
    pub(crate) async fn create(client: &Client) -> Result<Self, CliError> {
        let UiLink { path, expires_at } = client.send(CREATE_UI_LINK.request()).await?.value;
        Ok(Self {
            url: format!("{}/{}", client.address().trim_end_matches('/'), path.trim_start_matches('/')),
            expires_at,
        })
    }
}

pub(crate) async fn run(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let link = SignInLink::create(client).await?;
    let file = output.save_secret(&link.url)?;

    if output.format() == Format::Json {
        return output.json(&link);
    }
    output.note(&format!("this link signs in with your token; it works once, until {}", link.expires_at));
    match file {
        Some(file) => output.line(&format!("Wrote the link to {file}.")),
        None => output.line(&link.url),
    }
}
