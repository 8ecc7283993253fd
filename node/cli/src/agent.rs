//! `carrack agent`: the flags of an agent, and its start.

mod host;
mod sidecar;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use carrack_agent::{
    data_directory::AGENT_FILE,
    enroll::{agent_token::AgentTokenText, token_format::BadToken},
};
use carrack_agent_api::agent::{Agent, AgentOptions, AgentPorts};
use carrack_base::{
    config::{
        ConfigError, LoadedConfig,
        agent::{AgentConfig, load_sidecar},
        join_addresses,
    },
    telemetry::hardening::harden_process,
};
use carrack_client::{cluster::JoinToken, endpoints::LOG_IN_AGENT};
use clap::Args;

use crate::{
    client::{Client, connection::ConnectionArgs},
    error::CliError,
    login_credential::{LoginCredentialArgs, SERVICE_ACCOUNT_TOKEN},
    output::Output,
    settings::{AgentFlags, ConfigArgs},
    token_text::token_text,
    validation::validate_agent,
};

/// The flags of a running agent.
#[derive(Clone, Debug, Args)]
pub struct RunAgentArgs {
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

/// The result of `carrack agent --login`, which exchanges a platform's bearer token for a join token.
pub struct AgentLogin {
    /// The one-time token with which the agent joins.
    pub token: String,
    /// Warnings to log later, because logging is not initialized during the login.
    pub warnings: Vec<String>,
}

impl RunAgentArgs {
    /// Validates the configuration, or runs the agent until SIGINT or SIGTERM.
    pub fn start(
        &self,
        connection: &ConnectionArgs,
        environment: &BTreeMap<String, String>,
        output: &mut Output<'_>,
    ) -> Result<(), CliError> {
        if self.validate {
            return validate_agent(self.resolve(None)?.0, true, output);
        }
        if self.login.is_some() {
            connection.print_warnings(environment, output);
        }

        let connect = || Ok(Client::new(connection.resolve(environment)?)?.unscoped());
        if self.sidecar {
            return sidecar::sidecar(self, connect()?, &mut output.writer());
        }
        host::agent(self, self.log_in(connect)?.as_ref(), &mut output.writer())
    }

    pub(crate) fn load_config(&self) -> Result<LoadedConfig<AgentConfig>, ConfigError> {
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
    pub fn log_in(&self, client: impl FnOnce() -> Result<Client, CliError>) -> Result<Option<AgentLogin>, CliError> {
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
