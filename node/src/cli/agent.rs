//! `carrack agent`: runs an agent on this host, shows an agent's cache, and manages a datacenter's agents.

pub mod settings;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use carrack_agent::{
    data_directory::AGENT_FILE,
    enroll::{agent_token::AgentTokenText, token_format::BadToken},
};
use carrack_authority::time::format_short_duration;
use carrack_base::{
    config::{
        ConfigError, LoadedConfig,
        agent::{AgentConfig, load_sidecar},
        join_addresses,
    },
    telemetry::hardening::harden_process,
};
use carrack_client::{
    Preserved,
    cluster::{AgentEntry, JoinToken},
    endpoints::{LIST_AGENTS, LOG_IN_AGENT, READ_AGENT_CACHE, REMOVE_AGENT},
    node::AgentCacheStatus,
};
use carrack_startup::{Agent, AgentOptions, AgentPorts};
use clap::{Args, Subcommand};
use serde_json::json;

use self::settings::SettingsCommand;
use super::{
    client::{Client, split_page},
    error::CliError,
    output::{Format, Output, or_dash, visible, yes_or_no},
    server::{
        settings::{AgentFlags, ConfigArgs},
        token_text,
    },
};
use crate::cli::access::{
    acl::binding_rule::{LoginCredentialArgs, SERVICE_ACCOUNT_TOKEN},
    namespace::scope::{ServiceNameFormat, is_in_selected_namespace},
};

const AGENTS_PER_PAGE: usize = 10_000;

/// The arguments of `carrack agent`.
#[derive(Clone, Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct AgentArgs {
    /// Without a subcommand, runs the agent
    #[command(subcommand)]
    pub command: Option<AgentCommand>,
    /// One-time join token from `carrack token agent --node <name>`; `@FILE` reads it from a file. Not needed once the
    /// agent has joined
    #[arg(long, value_name = "TOKEN", env = "CARRACK_AGENT_TOKEN", hide_env_values = true)]
    pub join: Option<String>,
    /// Join by logging in with this auth method and the platform's bearer token, instead of a join token. The login
    /// request goes to the server at --http-addr
    #[arg(long, value_name = "METHOD", conflicts_with = "join")]
    pub login: Option<String>,
    /// File with the bearer token for --login, a JWT signed by the platform
    #[arg(long, value_name = "FILE", default_value = SERVICE_ACCOUNT_TOKEN)]
    pub bearer_token_file: PathBuf,
    /// Join as the restricted agent of one Kubernetes pod, and serve the pod's identity at /run/carrack/agent.sock.
    /// Implies --leave-on-stop, and disables listen.http by default
    #[arg(long, requires = "login", conflicts_with = "join")]
    pub sidecar: bool,
    /// Log out and deregister on shutdown, for an agent that lives only as long as its pod. The next start
    /// joins as a new agent
    #[arg(long)]
    pub leave_on_stop: bool,
    /// Validate this command's configuration and the files that it names, and exit without starting
    #[arg(long)]
    pub validate: bool,
    /// The agent's configuration file and settings.
    #[command(flatten)]
    pub config: ConfigArgs<AgentFlags>,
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

/// The result of `carrack agent --login`, which exchanges a platform's bearer token for a join token.
pub(super) struct AgentLogin {
    /// The one-time token with which the agent joins.
    pub(super) token: String,
    /// Warnings to log later, because logging is not initialized during the login.
    pub(super) warnings: Vec<String>,
}

impl AgentArgs {
    pub(super) fn load_config(&self) -> Result<LoadedConfig<AgentConfig>, ConfigError> {
        match &self.login {
            Some(method) if self.sidecar => load_sidecar(self.config.layers(), method, &self.bearer_token_file),
            _ => self.config.load(),
        }
    }

    /// Obtains a join token by logging in with the auth method from `--login`. Skips the login if the agent has already
    /// joined and the servers do not reject it.
    ///
    /// This runs only at startup. If running agents logged in again, two with the same name would displace each other
    /// forever.
    pub(super) fn log_in(
        &self,
        client: impl FnOnce() -> Result<Client, CliError>,
    ) -> Result<Option<AgentLogin>, CliError> {
        let Some(method) = &self.login else { return Ok(None) };
        let config = self.config.load()?.config;
        let ports = AgentPorts::for_host();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|source| CliError::Setup { what: "the async runtime", source: source.into() })?;

        let has_joined = config.data_dir.join(AGENT_FILE).exists();
        if has_joined {
            // Harden the process first, because `Agent::is_rejected` loads the agent's private key.
            harden_process();
            let servers = config.server_addresses.iter().map(ToString::to_string).collect();
            if !runtime.block_on(Agent::is_rejected(&config.data_dir, servers, &ports))? {
                return Ok(None);
            }
        }

        let credential =
            LoginCredentialArgs { method: method.clone(), bearer_token_file: self.bearer_token_file.clone() };
        let client = client()?;
        let body = credential.body()?;
        let JoinToken { token, node_name, warning, .. } =
            runtime.block_on(client.send(LOG_IN_AGENT.with_body(&body)))?.value;

        let mut warnings = Vec::new();
        if has_joined {
            Agent::reset(&config.data_dir, &ports)?;
            warnings.push(
                "this agent was removed or displaced by another agent, so it logged in again with a new key".into(),
            );
        }
        if warning.is_some() {
            warnings.push(format!(
                "this agent displaces the agent previously registered as `{node_name}`; if that agent is still \
                 running, it stops serving. Give each agent a unique name in the node binding rule of the auth \
                 method `{method}`, or start a sidecar with --sidecar"
            ));
        }

        Ok(Some(AgentLogin { token: token.expose().to_owned(), warnings }))
    }

    /// Returns the validated configuration and the agent's options. `token` is the join token obtained by `--login`, if
    /// any.
    pub fn resolve(&self, token: Option<&String>) -> Result<(LoadedConfig<AgentConfig>, AgentOptions), CliError> {
        let advice = "create a join token with `carrack token agent --node <name>` on a server of the datacenter";
        let parse = |text: &String| {
            token_text(text)?.parse().map_err(|error: BadToken| CliError::usage(error.to_string(), advice))
        };

        let mut loaded = self.load_config()?;
        let config = &loaded.config;
        let has_joined = config.data_dir.join(AGENT_FILE).exists();
        if has_joined && self.join.is_some() {
            loaded.warnings.push(format!(
                "the join token (--join) normally has no effect: the agent in {} has already joined. The token is used \
                 only if it comes from a rebuilt or recovered datacenter",
                config.data_dir.display()
            ));
        }
        if self.login.is_none() && self.bearer_token_file != Path::new(SERVICE_ACCOUNT_TOKEN) {
            loaded.warnings.push("--bearer-token-file has no effect without --login".into());
        }

        let mut join: Option<AgentTokenText> = if has_joined {
            // Ignore errors, because the token file is normally deleted after the agent has joined.
            self.join.as_ref().and_then(|text| parse(text).ok())
        } else {
            self.join.as_ref().or(token).map(parse).transpose()?
        };
        let servers: Vec<String> = config.server_addresses.iter().map(ToString::to_string).collect();
        if let Some(token) = &mut join {
            token.addresses = join_addresses(&config.server_addresses, &token.addresses);
        }

        let AgentConfig { data_dir, http, https, http_connections, http_names, .. } = config.clone();
        let options = AgentOptions {
            data_dir,
            http,
            https,
            http_connections,
            http_names,
            blocking_queries_max: config.blocking_queries_max,
            settings: loaded.local_settings(),
            servers,
            advertise_address: config.advertise_address,
            check_networks: config.check_networks.clone(),
            join,
        };
        Ok((loaded, options))
    }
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
