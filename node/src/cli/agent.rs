//! `carrack agent`: runs the agent of this host, shows what it knows, and lists and removes those of a datacenter.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use carrack_authority::time::readable;
use carrack_base::{
    config::{Loaded, agent::AgentConfig, configured_first},
    telemetry::hardening::harden_process,
};
use carrack_daemon::{
    agent::data_directory::AGENT_FILE,
    server::enroll::{agent_token::AgentTokenText, token_format::BadToken},
};
use carrack_startup::{Agent, AgentOptions, AgentPorts};
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    acl::binding_rule::{SERVICE_ACCOUNT_TOKEN, ShownArgs},
    api::segment,
    client::Client,
    error::CliError,
    namespace::scope::{Spelling, is_listed},
    output::{Format, Output, or_dash, visible, yes_or_no},
    server::{
        settings::{AgentFlags, ConfigArgs},
        token_text,
    },
};

const ROUTE: &str = "/v1/carrack/agents";
const LOGIN_ROUTE: &str = "/v1/carrack/agent-login";
const CACHE_ROUTE: &str = "/v1/carrack/agent/cache";

/// Runs the agent of this host, or asks about agents.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct AgentArgs {
    /// Without a command, the agent runs
    #[command(subcommand)]
    pub command: Option<AgentCommand>,
    /// The token that lets this host's agent in the first time (`carrack token agent --node <name>`), or `@FILE` that holds it; an agent that
    /// has joined goes on without it
    #[arg(long, value_name = "TOKEN", env = "CARRACK_AGENT_TOKEN", hide_env_values = true)]
    pub join: Option<String>,
    /// Auth method by which this host's agent joins instead, with what its platform has signed for it: a server is asked, at --http-addr
    #[arg(long, value_name = "METHOD", conflicts_with = "join")]
    pub login: Option<String>,
    /// File with what the platform has signed, for --login
    #[arg(long, value_name = "FILE", default_value = SERVICE_ACCOUNT_TOKEN)]
    pub bearer_token_file: PathBuf,
    /// Leave the datacenter when this agent is stopped, for one that ends with its pod: its servers forget it, and a start after that joins
    /// anew
    #[arg(long)]
    pub leave_on_stop: bool,
    /// The configuration.
    #[command(flatten)]
    pub config: ConfigArgs<AgentFlags>,
}

/// What to ask about agents.
#[derive(Clone, Debug, Subcommand)]
pub enum AgentCommand {
    /// Of the agent at --http-addr: its server, and the tokens and leaves that it keeps
    Cache,
    /// List the agents of the datacenter
    List,
    /// Remove an agent: the servers refuse it from then on
    Remove {
        /// Name of its host
        #[arg(value_name = "NAME")]
        node: String,
    },
}

/// The result of `--login`.
pub(super) struct AgentLogin {
    /// The one-time token with which the agent joins.
    pub(super) token: String,
    /// Messages for the log, which is not set up yet during the login.
    pub(super) warnings: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct LoginResponse {
    token: String,
    node_name: String,
    /// Present if another agent has this name.
    warning: Option<String>,
}

impl AgentArgs {
    /// Performs `--login`, unless the agent has joined and the servers do not reject it.
    ///
    /// This happens only at a start. If running agents logged in again, two with the same name would displace each other forever.
    pub(super) fn log_in(
        &self,
        client: impl FnOnce() -> Result<Client, CliError>,
    ) -> Result<Option<AgentLogin>, CliError> {
        let Some(method) = &self.login else { return Ok(None) };
        let (config, ports) = (self.config.load()?.config, AgentPorts::of_machine());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|source| CliError::Setup { what: "the runtime", source: source.into() })?;
        let has_joined = config.data_dir.join(AGENT_FILE).exists();
        if has_joined {
            // The check loads the agent's private key.
            harden_process();
            let servers = config.server_addresses.iter().map(ToString::to_string).collect();
            if !runtime.block_on(Agent::is_rejected(&config.data_dir, servers, &ports))? {
                return Ok(None);
            }
        }
        let shown = ShownArgs { method: method.clone(), bearer_token_file: self.bearer_token_file.clone() };
        let (client, body) = (client()?, shown.body()?);
        let response = runtime.block_on(client.post(LOGIN_ROUTE, &body))?;
        let LoginResponse { token, node_name, warning } = client.typed(LOGIN_ROUTE, &response)?;
        let mut warnings = Vec::new();
        if has_joined {
            Agent::reset(&config.data_dir, &ports)?;
            warnings.push(
                "this agent was removed or displaced by another agent, so it logged in again with a new key".into(),
            );
        }
        if warning.is_some() {
            warnings.push(format!(
                "this agent displaces the agent that was registered as `{node_name}`. If that one still runs, it stops serving; give each \
                 agent its own name in the node binding rule of the auth method `{method}`, such as `${{pod.uid}}` for sidecars"
            ));
        }
        Ok(Some(AgentLogin { token, warnings }))
    }

    /// The validated configuration, and how the agent runs with it. `token`: what a login gave.
    pub fn resolve(&self, token: Option<&String>) -> Result<(Loaded<AgentConfig>, AgentOptions), CliError> {
        let next = "make one with `carrack token agent --node <name>` on a server of the datacenter";
        let parse = |text: &String| {
            token_text(text)?.parse().map_err(|error: BadToken| CliError::usage(error.to_string(), next))
        };
        let mut loaded = self.config.load()?;
        let config = &loaded.config;
        let has_joined = config.data_dir.join(AGENT_FILE).exists();
        if has_joined && self.join.is_some() {
            loaded.warnings.push(format!(
                "the join token (--join) has no effect: the agent in {} has already joined. To join again, start with an empty data directory",
                config.data_dir.display()
            ));
        }
        if self.login.is_none() && self.bearer_token_file != Path::new(SERVICE_ACCOUNT_TOKEN) {
            loaded.warnings.push("--bearer-token-file has no effect without --login".into());
        }
        let mut join: Option<AgentTokenText> = match has_joined {
            // Its file may be gone after the first time, as it should.
            true => self.join.as_ref().and_then(|text| parse(text).ok()),
            false => self.join.as_ref().or(token).map(parse).transpose()?,
        };
        let servers: Vec<String> = config.server_addresses.iter().map(ToString::to_string).collect();
        if let Some(token) = &mut join {
            token.addresses = configured_first(&config.server_addresses, &token.addresses);
        }
        let AgentConfig { data_dir, http, http_connections, http_names, staleness_max, .. } = config.clone();
        let options = AgentOptions { data_dir, http, http_connections, http_names, staleness_max, servers, join };
        Ok((loaded, options))
    }
}

impl AgentCommand {
    /// Runs the command.
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Cache => cache(client, output).await,
            Self::List => list(client, output).await,
            Self::Remove { node } => remove(node, client, output).await,
        }
    }
}

async fn cache(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let mut answer = client.unscoped().read(CACHE_ROUTE, &[]).await?;
    if let Some(leaves) = answer.get_mut("Leaves").and_then(Value::as_array_mut) {
        leaves.retain(|leaf| is_listed(leaf["Service"].as_str().unwrap_or_default(), client));
    }
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    let cache: AgentCache = client.typed(CACHE_ROUTE, &answer)?;
    // Only a server can look up the token, and this command must not wait for one during an outage.
    let spelling = if cache.server.is_some() {
        Spelling::for_user(client).await
    } else {
        Spelling::for_selection(&client.selection())
    };
    output.facts([
        ("Agent", Some(cache.node_name)),
        ("Datacenter", Some(cache.datacenter)),
        ("Server", cache.server),
        ("Heard", cache.silent_seconds.map(|seconds| format!("{} ago", readable(Duration::from_secs(seconds))))),
        ("Trouble", cache.trouble),
        ("Not serving", cache.not_serving),
        (
            "Answers alone for",
            Some(
                cache
                    .staleness_max_seconds
                    .map_or_else(|| "as long as it must".into(), |most| readable(Duration::from_secs(most))),
            ),
        ),
        ("Bundle", cache.bundle_revision.map(|revision| format!("revision {revision}, roots: {}", cache.roots))),
        ("Tokens", Some(cache.tokens.to_string())),
    ])?;
    output.line("")?;
    let rows = cache.leaves.iter().map(|leaf| {
        [
            spelling.format(&leaf.service),
            leaf.accessor.clone(),
            leaf.valid_before.clone(),
            leaf.renews_at.clone(),
            leaf.failed_renewals.to_string(),
        ]
    });
    output.table(["Service", "Token", "Valid until", "Renews at", "Failed renewals"], rows)
}

async fn list(client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let answer = client.read(ROUTE, &[]).await?;
    if output.format() == Format::Json {
        return output.json(&answer);
    }
    let agents: Vec<AgentEntry> = client.typed(ROUTE, &answer)?;
    let rows = agents.into_iter().map(|agent| {
        [
            agent.node_name,
            agent.joined_at,
            yes_or_no(agent.connected_here),
            or_dash(agent.bundle_revision.map(|revision| revision.to_string())),
            or_dash(agent.feature_level.map(|level| level.to_string())),
        ]
    });
    output.table(["Agent", "Joined", "Connected to this server", "Bundle", "Feature level"], rows)
}

async fn remove(node: &str, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    client.delete(&format!("{ROUTE}/{}", segment(node))).await?;
    if output.format() == Format::Json {
        return output.json(&json!({ "Removed": node }));
    }
    output.line(&format!("The agent of {} is removed: no server knows its key any more.", visible(node)))?;
    output.line("Leaves that it holds stay valid until they end; delete the tokens that were used there to end what they may do.")
}

/// What an agent knows.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AgentCache {
    /// The name of its host.
    node_name: String,
    /// Its datacenter.
    datacenter: String,
    /// The server that it speaks to.
    server: Option<String>,
    /// How long ago a server was heard.
    silent_seconds: Option<u64>,
    /// Why it speaks to none, or did not at the last try; else what is wrong with the files that it keeps.
    trouble: Option<String>,
    /// Why it serves nothing now.
    not_serving: Option<String>,
    /// How long it answers by what it knows while no server is heard; absent: always.
    staleness_max_seconds: Option<u64>,
    /// The revision of its bundle.
    bundle_revision: Option<u64>,
    /// How many roots are in it.
    roots: usize,
    /// How many tokens it follows.
    tokens: usize,
    /// The leaves that it keeps.
    leaves: Vec<CachedLeaf>,
}

/// A leaf that an agent keeps.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CachedLeaf {
    /// Its service.
    service: String,
    /// The public id of its token.
    #[serde(rename = "AccessorID")]
    accessor: String,
    /// Its last second.
    valid_before: String,
    /// When it is renewed.
    renews_at: String,
    /// How often that has failed since.
    failed_renewals: u32,
}

/// An agent of the datacenter.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AgentEntry {
    /// The name of its host.
    node_name: String,
    /// When it joined.
    joined_at: String,
    /// Whether it holds a stream of the server that was asked.
    connected_here: bool,
    /// The revision of the bundle that it has.
    bundle_revision: Option<u64>,
    /// The feature level that it reads.
    feature_level: Option<u32>,
}
