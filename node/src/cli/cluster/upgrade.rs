//! `carrack upgrade status|finish`: shows and raises the datacenter's feature level after a rolling upgrade.

use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};
use carrack_client::{
    endpoints::{FINISH_UPGRADE, READ_UPGRADE},
    status::UpgradeStatus,
};
use clap::Subcommand;

/// The subcommands of `carrack upgrade`.
#[derive(Clone, Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Show the datacenter's feature level, and which servers, agents and datacenters must be upgraded
    Status,
    /// Raise the feature level to enable new features. Afterwards, servers cannot be downgraded to the previous release
    Finish,
}

impl UpgradeCommand {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let request = match self {
            Self::Status => READ_UPGRADE.request(),
            Self::Finish => FINISH_UPGRADE.request(),
        };
        let upgrade = client.send(request).await?;

        if output.format() == Format::Json {
            return output.json(&upgrade);
        }

        output.line(&describe(&upgrade))?;
        upgrade.old_peers.iter().try_for_each(|peer| output.line(&format!("- {}", visible(peer))))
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

    if !upgrade.old_peers.is_empty() {
        let next_step = if newest > level { ", then run `carrack upgrade finish`" } else { "" };
        return format!("{level}; some agents or datacenters are too old, and are refused: upgrade them{next_step}");
    }

    if upgrade.can_finish {
        format!(
            "{level}; every server supports feature level {newest}: `carrack upgrade finish` raises the \
             datacenter to that level, after which servers cannot be downgraded"
        )
    } else {
        format!("{level}; no upgrade is in progress")
    }
}
