//! `carrack agent`: runs an agent on this host, shows an agent's cache, and manages a datacenter's agents.

pub mod settings;

use std::time::Duration;

use carrack_authority::time::format_short_duration;
use carrack_cli::{
    agent::RunAgentArgs,
    client::{Client, split_page},
    error::CliError,
    namespace::{ServiceNameFormat, is_in_selected_namespace},
    output::{Format, Output, or_dash, visible, yes_or_no},
};
use carrack_client::{
    Preserved,
    cluster::AgentEntry,
    endpoints::{LIST_AGENTS, READ_AGENT_CACHE, REMOVE_AGENT},
    node::AgentCacheStatus,
};
use clap::{Args, Subcommand};
use serde_json::json;

use self::settings::SettingsCommand;

const AGENTS_PER_PAGE: usize = 10_000;

/// The arguments of `carrack agent`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct AgentArgs {
    /// Without a subcommand, runs the agent
    #[command(subcommand)]
    pub command: Option<AgentCommand>,
    #[command(flatten)]
    pub run: RunAgentArgs,
}

/// The subcommands of `carrack agent`.
#[derive(Clone, Debug, Subcommand)]
pub enum AgentCommand {
    /// Show the server connection and the cached tokens and certificates of the agent at --http-addr
    Cache,
    /// List the datacenter's agents
    List,
    /// Remove an agent. The servers reject its connections afterwards
    Remove {
        /// Node name of the agent
        #[arg(value_name = "NAME")]
        node: String,
    },
    /// Manage the settings that the servers distribute to the datacenter's agents
    #[command(subcommand)]
    Settings(SettingsCommand),
}

impl AgentCommand {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Cache => cache(client, output).await,
            Self::List => list(client, output).await,
            Self::Settings(command) => command.run(client, output).await,
            Self::Remove { node } => remove(node, client, output).await,
        }
    }
}

async fn cache(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let response = client.unscoped().send(READ_AGENT_CACHE.request()).await?;
    let retain_selected =
        |cache: &mut AgentCacheStatus| cache.leaves.retain(|leaf| is_in_selected_namespace(&leaf.service, client));
    if output.format() == Format::Json {
        return output.json(&response.edited(retain_selected));
    }

    let mut cache = response.value;
    retain_selected(&mut cache);

    // Only a server can look up the token's namespace, and this command must not wait for a server during an outage.
    let name_format = if cache.server.is_some() {
        ServiceNameFormat::for_user(client).await
    } else {
        ServiceNameFormat::for_selection(&client.selection())
    };

    let format_seconds = |seconds| format_short_duration(Duration::from_secs(seconds));
    let last_contact = cache.last_contact_seconds_ago.map(|seconds| format!("{} ago", format_seconds(seconds)));
    let staleness_max = cache.staleness_max_seconds.map_or_else(|| "unlimited".into(), format_seconds);
    output.labeled_values([
        ("Agent", Some(cache.node_name)),
        ("Datacenter", Some(cache.datacenter)),
        ("Server", cache.server),
        ("Last contact", last_contact),
        ("Error", cache.error),
        ("Not serving", cache.not_serving),
        ("Max cache staleness", Some(staleness_max)),
        ("Bundle", cache.bundle_revision.map(|revision| format!("revision {revision}, roots: {}", cache.roots))),
        ("Tokens", Some(cache.tokens.to_string())),
    ])?;
    for error in &cache.definition_errors {
        output.warning(&visible(error));
    }

    output.line("")?;
    let rows = cache.leaves.iter().map(|leaf| {
        [
            name_format.format(&leaf.service),
            leaf.accessor.clone(),
            leaf.valid_before.clone(),
            leaf.renews_at.clone(),
            leaf.failed_renewals.to_string(),
        ]
    });
    output.table(["Service", "Token", "Valid until", "Renews at", "Failed renewals"], rows)
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let split = split_page(AGENTS_PER_PAGE, |agent: &Preserved<AgentEntry>| agent.node_name.clone());
    let agents = client.read_pages(|after| LIST_AGENTS.request().optional("after", after), split, output).await?;
    if output.format() == Format::Json {
        return output.json(&agents);
    }

    if agents.iter().all(|agent| agent.pod.is_none()) {
        let rows = agents.iter().map(|agent| agent_row(agent));
        return output.table(["Agent", "Joined", "Connected to this server", "Bundle", "Feature level"], rows);
    }

    let rows = agents.iter().map(|agent| {
        let [name, joined, connected, bundle, level] = agent_row(agent);
        [name, joined, connected, bundle, level, or_dash(agent.pod.clone())]
    });
    output.table(["Agent", "Joined", "Connected to this server", "Bundle", "Feature level", "Pod"], rows)
}

fn agent_row(agent: &AgentEntry) -> [String; 5] {
    [
        agent.node_name.clone(),
        agent.joined_at.clone(),
        yes_or_no(agent.connected_here),
        or_dash(agent.bundle_revision.map(|revision| revision.to_string())),
        agent.feature_level.to_string(),
    ]
}

async fn remove(node: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.send(REMOVE_AGENT.request().variable(node)).await?;

    if output.format() == Format::Json {
        return output.json(&json!({ "Removed": node }));
    }
    output.line(&format!("Agent {} is removed. The servers no longer accept its key.", visible(node)))?;
    output.line(
        "Certificates that the agent holds stay valid until they expire. To revoke access, also delete the ACL \
         tokens that were used on its host. For a sidecar, delete its pod or its binding rule, or it logs in again.",
    )
}
