//! `carrack upgrade status|finish`: shows and raises the datacenter's feature level after a rolling upgrade.

use carrack_client::status::UpgradeStatus;
use clap::Subcommand;

use super::{
    client::Client,
    error::CliError,
    output::{Format, Output},
};

const ROUTE: &str = "/v1/carrack/upgrade";

/// The subcommands of `carrack upgrade`.
#[derive(Clone, Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the datacenter's feature level, and which servers still run an older release
    Status,
    /// Raise the feature level to enable new features. Afterwards, servers cannot be downgraded to the previous release
    Finish,
}

impl UpgradeCommand {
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

/// Describes the feature level and the upgrade's status in one line, including the next step.
pub fn describe(upgrade: &UpgradeStatus) -> String {
    let UpgradeStatus { feature_level: level, newest_feature_level: newest, .. } = upgrade;
    if !upgrade.older_servers.is_empty() {
        let older = upgrade.older_servers.iter();
        let older: Vec<String> = older
            .map(|server| format!("server {} supports only feature level {}", server.node_name, server.feature_level))
            .collect();
        return format!(
            "{level}; an upgrade to feature level {newest} is in progress: {}; install the new release on those \
             servers, then run `carrack upgrade finish`",
            older.join(", ")
        );
    }
    match upgrade.can_finish {
        true => format!(
            "{level}; every server supports feature level {newest}: `carrack upgrade finish` raises the \
             datacenter to that level, after which servers cannot be downgraded"
        ),
        false => format!("{level}; no upgrade is in progress"),
    }
}
