//! `carrack agent settings`: changes and shows the settings that the servers distribute to agents.

use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
    settings::parse_assignment,
};
use carrack_client::{
    agent_settings::{AgentSettingsEntry, AgentSettingsRequest},
    endpoints::{CHANGE_AGENT_SETTINGS, LIST_AGENT_SETTINGS, READ_AGENT_SETTINGS},
};
use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use serde_json::json;

/// The subcommands of `carrack agent settings`.
#[derive(Clone, Debug, Subcommand)]
pub enum SettingsCommand {
    /// Distribute staleness_max, leaf_key_type, short_chains or log.level. An agent's own value takes precedence
    Set {
        #[command(flatten)]
        scope: ScopeArgs,
        /// Confirm a change of leaf_key_type or short_chains for all agents, although some peers may reject it
        #[arg(long)]
        yes: bool,
        /// Setting and its value, such as staleness_max=4h
        #[arg(value_name = "NAME=VALUE", required = true, value_parser = parse_assignment)]
        assignments: Vec<(String, String)>,
    },
    /// Stop distributing settings to a scope
    Unset {
        #[command(flatten)]
        scope: ScopeArgs,
        /// Name of the setting
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
    /// Show the values that an agent uses, each with its source
    Show {
        /// Node name of the agent; default: list the settings of every scope
        #[arg(value_name = "NAME")]
        node: Option<String>,
    },
}

/// The agents that a change applies to. An empty value is refused, because an unset shell variable must not select all.
#[derive(Clone, Debug, Args)]
pub struct ScopeArgs {
    /// Apply only to the agents of hosts whose node names have this prefix; default: all agents
    #[arg(long, value_name = "PREFIX", value_parser = NonEmptyStringValueParser::new())]
    node_prefix: Option<String>,
    /// Apply only to the agents of the pods in this Kubernetes namespace
    #[arg(long, value_name = "NAMESPACE", conflicts_with = "node_prefix", value_parser = NonEmptyStringValueParser::new())]
    pods_in: Option<String>,
}

impl ScopeArgs {
    fn to_request(&self) -> AgentSettingsRequest {
        let Self { node_prefix, pods_in } = self.clone();
        AgentSettingsRequest { node_prefix, pods_in, ..AgentSettingsRequest::default() }
    }
}

impl SettingsCommand {
    pub(super) async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Set { scope, yes, assignments } => {
                let set = assignments.iter().cloned().collect();
                change(&AgentSettingsRequest { set, confirm: *yes, ..scope.to_request() }, client, output).await
            }
            Self::Unset { scope, names } => {
                change(&AgentSettingsRequest { unset: names.clone(), ..scope.to_request() }, client, output).await
            }
            Self::Show { node: Some(node) } => show(node, client, output).await,
            Self::Show { node: None } => list(client, output).await,
        }
    }
}

async fn change(request: &AgentSettingsRequest, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.send(CHANGE_AGENT_SETTINGS.with_body(request)).await?;
    if output.format() == Format::Json {
        return output.json(&json!({ "Set": request.set, "Unset": request.unset }));
    }

    let scope = describe_scope(request.node_prefix.as_deref(), request.pods_in.as_deref());
    output.line(&format!(
        "Changed the settings for {}. An agent's own value, or a more specific scope, takes precedence.",
        visible(&scope)
    ))?;

    let mut names = request.set.keys().chain(&request.unset);
    if names.any(|name| name == "leaf_key_type" || name == "short_chains") {
        output.line("Each certificate changes at its next renewal.")?;
    }
    Ok(())
}

async fn show(node: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let settings = client.send(READ_AGENT_SETTINGS.request().variable(node)).await?;
    if output.format() == Format::Json {
        return output.json(&settings);
    }

    let rows = settings.iter().map(|setting| [&setting.name, &setting.value, &setting.source].map(String::clone));
    output.table(["Setting", "Value", "Source"], rows)?;

    for error in settings.iter().filter_map(|setting| setting.error.as_ref()) {
        output.warning(&format!("the agent does not use a distributed value: {}", visible(error)));
    }
    Ok(())
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let records = client.send(LIST_AGENT_SETTINGS.request()).await?;
    if output.format() == Format::Json {
        return output.json(&records);
    }

    let rows = records.iter().flat_map(|AgentSettingsEntry { node_prefix, pods_in, settings, .. }| {
        let scope = describe_scope(node_prefix.as_deref(), pods_in.as_deref());
        settings.iter().map(move |(name, value)| [scope.clone(), name.clone(), value.clone()])
    });
    output.table(["Scope", "Setting", "Value"], rows)
}

fn describe_scope(node_prefix: Option<&str>, pods_in: Option<&str>) -> String {
    match (node_prefix, pods_in) {
        (Some(prefix), _) => format!("node prefix {prefix}"),
        (_, Some(namespace)) => format!("pods in {namespace}"),
        (None, None) => "all agents".into(),
    }
}
