//! `carrack config`: generates, checks or prints the configuration of a server or agent without starting it.

mod init;
mod kubernetes_secret;

use carrack_base::config::{
    LoadedConfig, Purpose,
    agent::{AgentConfig, load_agent},
    key::{AGENT, SERVER},
    load,
};
use carrack_cli::{
    error::CliError,
    output::{Format, Output},
    process::block_on,
    settings::{AnyFlags, ConfigArgs},
    validation::{report_validation, validate_agent},
};
use carrack_startup::unusable_server_files;
use clap::{Args, Subcommand};

/// The subcommands of `carrack config`.
#[derive(Clone, Debug, Subcommand)]
pub enum ConfigCommand {
    /// Write the configuration file and the secrets that all servers of a new datacenter share. Existing files are
    /// never replaced
    Init(init::InitArgs),
    /// In a Kubernetes pod: create a Secret with a new join secret and management token, unless it exists
    CreateSecret(kubernetes_secret::CreateSecretArgs),
    /// Validate the configuration file, environment variables and flags, and report every problem
    Validate {
        /// Fail instead of warning if a file that a setting names is missing or invalid
        #[arg(long)]
        strict: bool,
        #[command(flatten)]
        arguments: ConfigPurposeArgs,
    },
    /// Print the effective configuration, with the source of each value
    Show(ConfigPurposeArgs),
}

/// The configuration to inspect, and the kind of process that it is for.
#[derive(Clone, Debug, Args)]
pub struct ConfigPurposeArgs {
    /// Also check the settings that are required to bootstrap a datacenter
    #[arg(long, conflicts_with = "agent")]
    pub bootstrap: bool,
    /// Treat the configuration as an agent's instead of a server's
    #[arg(long)]
    pub agent: bool,
    /// The configuration file and settings.
    #[command(flatten)]
    pub config: ConfigArgs<AnyFlags>,
}

impl ConfigCommand {
    pub fn run(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Init(arguments) => arguments.run(output),
            Self::CreateSecret(arguments) => block_on(arguments.run(output)),
            Self::Validate { strict, arguments } if arguments.agent => {
                validate_agent(arguments.load_agent()?, *strict, output)
            }
            Self::Validate { strict, arguments } => validate_server(arguments.load_server()?, *strict, output),
            Self::Show(arguments) if arguments.agent => show(&arguments.load_agent()?, output),
            Self::Show(arguments) => show(&arguments.load_server()?, output),
        }
    }
}

impl ConfigPurposeArgs {
    fn load_agent(&self) -> Result<LoadedConfig<AgentConfig>, CliError> {
        self.reject_inapplicable_flags()?;
        Ok(load_agent(&self.config.layers())?)
    }

    fn load_server(&self) -> Result<LoadedConfig, CliError> {
        self.reject_inapplicable_flags()?;
        Ok(load(&self.config.layers(), if self.bootstrap { Purpose::Bootstrap } else { Purpose::Start })?)
    }

    fn reject_inapplicable_flags(&self) -> Result<(), CliError> {
        let (schema, other_role, advice) = if self.agent {
            (&AGENT, "servers", "remove the setting, or remove --agent")
        } else {
            (&SERVER, "agents", "add --agent, or remove the setting")
        };

        match self.config.settings.0.keys().find(|name| schema.find(name).is_none()) {
            None => Ok(()),
            Some(name) => Err(CliError::usage(
                format!("the setting {name} applies only to {other_role}"),
                format!("{advice}; `{}` lists the valid settings", schema.show),
            )),
        }
    }
}

fn show<C>(loaded: &LoadedConfig<C>, output: &mut Output<'_>) -> Result<(), CliError> {
    loaded.warnings.iter().for_each(|warning| output.warning(warning));

    match output.format() {
        Format::Json => output.json(&loaded.to_table()),
        Format::Table => output.text(&loaded.to_toml()),
    }
}

pub(super) fn validate_server(loaded: LoadedConfig, is_strict: bool, output: &mut Output<'_>) -> Result<(), CliError> {
    block_on(async {
        report_validation(loaded.warnings, unusable_server_files(&loaded.config).await, is_strict, output)
    })
}
