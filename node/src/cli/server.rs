//! The arguments of `carrack server` and `carrack dev`, and how they determine a server's configuration and start mode.

pub(crate) mod run;

use std::{collections::BTreeMap, path::PathBuf};

use carrack_agent::enroll::token_format::BadToken;
use carrack_base::{
    config::{ConfigError, LoadedConfig, Purpose, local_address_for},
    data_directory::is_initialized,
};
use carrack_cli::{
    error::CliError,
    settings::{ConfigArgs, ServerFlags},
    token_text::token_text,
};
use carrack_ports::error_chain::describe;
use carrack_server::enroll::{federation_token::FederationTokenText, join_token::JoinTokenText};
use carrack_startup::StartMode;
use clap::Args;

use super::dev::{DATACENTERS_MAX, SERVERS_MAX};

/// The arguments of `carrack server`.
#[derive(Clone, Debug, Args)]
pub struct ServerArgs {
    /// Create a new datacenter with this server as its first member. Ignored if the data directory already contains a
    /// server
    #[arg(long, conflicts_with = "join")]
    pub bootstrap: bool,
    /// Join an existing datacenter with a token from `carrack token join --node <name>`; `@FILE` reads the token from a
    /// file
    #[arg(long, value_name = "TOKEN", env = "CARRACK_JOIN_TOKEN", hide_env_values = true)]
    pub join: Option<String>,
    /// With --bootstrap or --bootstrap-expect: create the datacenter as a secondary, with a token from
    /// `carrack federation token --datacenter <name>` in the primary. If the data directory already contains a server,
    /// reattach its datacenter to that primary. `@FILE` reads the token from a file
    #[arg(
        long,
        value_name = "TOKEN",
        conflicts_with_all = ["join", "all_restored"],
        env = "CARRACK_JOIN_PRIMARY_TOKEN",
        hide_env_values = true
    )]
    pub join_primary: Option<String>,
    /// Confirm that every server of the datacenter was restored from a backup of its data directory. Pass this flag to
    /// each server, on its first start only (see docs/operations/data-directories.md)
    #[arg(long, conflicts_with_all = ["bootstrap", "join"])]
    pub all_restored: bool,
    /// Validate this command's configuration and the files that it names, and exit without starting
    #[arg(long)]
    pub validate: bool,
    /// The server's configuration file and settings.
    #[command(flatten)]
    pub config: ConfigArgs<ServerFlags>,
}

/// The arguments of `carrack dev`.
#[derive(Clone, Debug, Args)]
pub struct DevArgs {
    /// Directory for all data; default: a temporary directory that is deleted on exit
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Offset added to every port, so that several instances can run on one host
    #[arg(long, value_name = "NUMBER", default_value_t = 0, value_parser = clap::value_parser!(u16).range(..50_000))]
    pub port_offset: u16,
    /// Number of datacenters; the first is the primary
    #[arg(
        long,
        value_name = "NUMBER",
        default_value_t = 2,
        value_parser = clap::value_parser!(u8).range(1..=i64::from(DATACENTERS_MAX))
    )]
    pub datacenters: u8,
    /// Number of servers per datacenter
    #[arg(
        long,
        value_name = "NUMBER",
        default_value_t = 3,
        value_parser = clap::value_parser!(u8).range(1..=i64::from(SERVERS_MAX))
    )]
    pub servers: u8,
}

impl ServerArgs {
    /// Returns the validated configuration and the start mode.
    pub fn resolve(&self) -> Result<(LoadedConfig, StartMode), CliError> {
        let purpose = if self.bootstrap { Purpose::Bootstrap } else { Purpose::Start };
        let token = self.token();
        let derived = token.as_ref().ok().and_then(Option::as_ref).map(Token::derived_settings).unwrap_or_default();
        let mut loaded = match self.config.load(purpose, derived) {
            Ok(loaded) => loaded,
            Err(error) => return Err(explain_config_error(error, token.err())),
        };

        let formation = loaded.config.formation.clone();
        let may_create = self.bootstrap || formation.expected_servers.is_some();

        // Ignore token errors on a restart. A supervisor passes the same arguments every time, and the token file may
        // have been deleted.
        if is_initialized(&loaded.config.data_dir) && !self.all_restored {
            match token {
                Ok(Some(Token::Federation(token))) => return Ok((loaded, StartMode::Reattach(token))),
                // The token can only be meant for a reattachment.
                Err(error) if self.join_primary.is_some() && !may_create => return Err(error),
                Err(error) if self.join_primary.is_some() => {
                    loaded.warnings.push(format!(
                        "the federation token (--join-primary) has no effect: {}. A restart needs a token only to \
                         complete an unfinished join, or to reattach",
                        describe(&error)
                    ));
                    return Ok((loaded, StartMode::Restart));
                }
                _ => {}
            }

            loaded.warnings.extend(self.first_start_flag().map(|flag| {
                format!(
                    "{flag} has no effect: the data directory {} already contains server {} of datacenter {}, which \
                     is being restarted. To create or join a datacenter, use an empty data directory",
                    loaded.config.data_dir.display(),
                    loaded.config.node_name,
                    loaded.config.datacenter
                )
            }));
            return Ok((loaded, StartMode::Restart));
        }

        if self.bootstrap && formation.expected_servers.is_some() {
            let message = "--bootstrap would create a datacenter without waiting for the servers in bootstrap_expect";
            return Err(CliError::usage(message, "remove one of the two"));
        }

        let uses_secret = !self.bootstrap && !self.all_restored && self.join.is_none();
        if let Some(secret_file) = formation.join_secret_file.filter(|_| uses_secret) {
            if loaded.config.server_addresses.is_empty() {
                let message = "the data directory is empty, and joining with the join secret needs a server's address";
                return Err(CliError::usage(message, "set --server-address"));
            }
            let primary = match token {
                Ok(Some(Token::Federation(token))) => Some(Ok(token)),
                Ok(_) => None,
                Err(error) => Some(Err(format!("its federation token is unusable: {}", describe(&error)))),
            };
            return Ok((loaded, StartMode::FormOrJoin { secret_file, primary }));
        }

        if self.join_primary.is_some() && !self.bootstrap {
            let message = "--join-primary needs --bootstrap, because the data directory contains no server";
            return Err(CliError::usage(message, "add --bootstrap to create a new secondary datacenter"));
        }

        let start = match token? {
            Some(Token::Join(token)) => StartMode::Join(token),
            Some(Token::Federation(token)) => StartMode::BootstrapSecondary(token),
            None if self.bootstrap => StartMode::Bootstrap,
            None if self.all_restored => StartMode::Restored,
            None => StartMode::Restart,
        };
        Ok((loaded, start))
    }

    /// Loads the configuration again for a running server.
    pub fn reload(&self) -> Result<LoadedConfig, ConfigError> {
        let token = self.token().ok().flatten();
        self.config.load(Purpose::Start, token.as_ref().map(Token::derived_settings).unwrap_or_default())
    }

    /// Returns the name of the flag that the user passed and that applies only to an empty data directory, if any.
    fn first_start_flag(&self) -> Option<&'static str> {
        if self.join.is_some() { Some("the join token (--join)") } else { self.bootstrap.then_some("--bootstrap") }
    }

    fn token(&self) -> Result<Option<Token>, CliError> {
        Ok(match (&self.join, &self.join_primary) {
            (Some(token), _) => Some(Token::Join(parse_join_token(&token_text(token)?)?)),
            (None, Some(token)) => Some(Token::Federation(parse_federation_token(&token_text(token)?)?)),
            (None, None) => None,
        })
    }
}

/// The token with which a new server joins a datacenter or a federation.
enum Token {
    Join(JoinTokenText),
    Federation(FederationTokenText),
}

impl Token {
    /// Returns the server settings that can be derived from a join or federation token: the datacenter, the advertised
    /// address and, for a join token, the node name.
    fn derived_settings(&self) -> BTreeMap<&'static str, String> {
        let (name, datacenter, servers) = match self {
            Self::Join(token) => (Some(&token.node_name), &token.datacenter, &token.addresses),
            Self::Federation(token) => (None, &token.datacenter, &token.addresses),
        };

        let mut settings = BTreeMap::from([("datacenter", datacenter.to_string())]);
        if let Some(name) = name {
            settings.insert("node_name", name.to_string());
        }
        if let Some(address) = local_address_for(servers) {
            settings.insert("advertise.address", address.to_string());
        }
        settings
    }
}

/// Reports an unusable token as the cause of a missing `advertise.address`, because a valid token supplies that.
fn explain_config_error(error: ConfigError, token_error: Option<CliError>) -> CliError {
    let ConfigError::Problems(problems) = &error else { return error.into() };
    let lacks_address = problems.iter().any(|problem| problem.key == "advertise.address" && problem.value.is_none());

    match token_error.filter(|_| lacks_address) {
        Some(token_error) => CliError::ConfigWithoutToken { config: Box::new(error), token: Box::new(token_error) },
        None => error.into(),
    }
}

fn parse_join_token(text: &str) -> Result<JoinTokenText, CliError> {
    let advice = "create a join token with `carrack token join --node <name>` on a server of the datacenter";
    text.parse().map_err(|error: BadToken| CliError::usage(error.to_string(), advice))
}

fn parse_federation_token(text: &str) -> Result<FederationTokenText, CliError> {
    let advice = "create a federation token with `carrack federation token --datacenter <name>` in the primary";
    text.parse().map_err(|error: BadToken| CliError::usage(error.to_string(), advice))
}
