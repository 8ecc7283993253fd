//! `carrack upgrade status|finish`: the feature level that the servers of a datacenter share.

use carrack_api::http::bodies::status::UpgradeStatus;
use clap::Subcommand;

use super::{
    client::Client,
    error::CliError,
    output::{Format, Output},
};

const ROUTE: &str = "/v1/carrack/upgrade";

/// Shows and ends an upgrade of the datacenter's servers.
#[derive(Clone, Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the feature level, and which servers run an older carrack
    Status,
    /// Raise the feature level: new features become available, and no server can return to the previous release
    Finish,
}

impl UpgradeCommand {
    /// Runs the command.
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let (route, answer) = match self {
            Self::Status => (ROUTE.to_owned(), client.read(ROUTE, &[]).await?),
            Self::Finish => {
                let route = format!("{ROUTE}/finish");
                let answer = client.write(&route, &serde_json::json!({})).await?;
                (route, answer)
            }
        };
        if output.format() == Format::Json {
            return output.json(&answer);
        }
        let upgrade: UpgradeStatus = client.typed(&route, &answer)?;
        output.line(&describe(&upgrade))
    }
}

/// The upgrade in a sentence, with what to do next.
pub fn describe(upgrade: &UpgradeStatus) -> String {
    let UpgradeStatus { feature_level: level, newest_feature_level: newest, .. } = upgrade;
    if !upgrade.older_servers.is_empty() {
        let older = upgrade.older_servers.iter();
        let older: Vec<String> =
            older.map(|server| format!("{} supports {}", server.node_name, server.feature_level)).collect();
        return format!(
            "{level}; an upgrade to {newest} is under way: {}; install a newer carrack there, then run `carrack upgrade finish`",
            older.join(", ")
        );
    }
    match upgrade.can_finish {
        true => format!(
            "{level}; every server supports {newest}: `carrack upgrade finish` raises it, and ends the way back"
        ),
        false => format!("{level}; no upgrade is under way"),
    }
}
