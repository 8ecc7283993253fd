//! `carrack ui`: prints a one-time link that signs in to the web UI.

use carrack_ui::LINK_PATH;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    client::Client,
    error::CliError,
    output::{Format, Output},
};

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct SignInLink {
    /// The server sends only the path, because it does not know the address at which the user reaches it.
    #[serde(rename(deserialize = "Path", serialize = "URL"))]
    pub(crate) url: String,
    expires_at: String,
}

impl SignInLink {
    pub(crate) async fn create(client: &Client) -> Result<Self, CliError> {
        let link: Self = client.typed(LINK_PATH, &client.post(LINK_PATH, &json!({})).await?)?;
        let (address, path) = (client.address().trim_end_matches('/'), link.url.trim_start_matches('/'));
        Ok(Self { url: format!("{address}/{path}"), ..link })
    }
}

pub(super) async fn run(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let link = SignInLink::create(client).await?;
    if output.format() == Format::Json {
        return output.json(&link);
    }
    output.note(&format!("this link signs in with your token; it works once, until {}", link.expires_at));
    output.line(&link.url)
}
