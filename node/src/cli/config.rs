//! `carrack config`: generates, checks or prints the configuration of a server or agent without starting it.

mod init;

use carrack_base::config::{
    LoadedConfig, Purpose,
    agent::load_agent,
    key::{AGENT, SERVER},
    load,
};
use clap::{Args, Subcommand};

use super::{
    error::CliError,
    output::{Format, Output},
    server::settings::{AnyFlags, ConfigArgs},
};

/// The subcommands of `carrack config`.
#[derive(Clone, Debug, Subcommand)]
pub enum ConfigCommand {
    /// Write the configuration file and the secrets that all servers of a new datacenter share. Existing files are
    /// never replaced
    Init(init::InitArgs),
    /// Validate the configuration file, environment variables and flags, and report every problem
    Validate(ConfigPurposeArgs),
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

/// The action to perform on a configuration.
#[derive(Clone, Copy)]
enum ConfigAction {
    Validate,
    Show,
}

impl ConfigCommand {
    pub fn run(&self, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Init(arguments) => arguments.run(output),
            Self::Validate(arguments) => arguments.load_and_perform(ConfigAction::Validate, output),
            Self::Show(arguments) => arguments.load_and_perform(ConfigAction::Show, output),
        }
    }
}

impl ConfigPurposeArgs {
    fn load_and_perform(&self, look: ConfigAction, output: &mut Output<'_>) -> Result<(), CliError> {
        self.reject_inapplicable_flags()?;
        if self.agent {
            return look.perform(&load_agent(&self.config.layers())?, output);
        }
        let purpose = if self.bootstrap { Purpose::Bootstrap } else { Purpose::Start };
        look.perform(&load(&self.config.layers(), purpose)?, output)
    }

    fn reject_inapplicable_flags(&self) -> Result<(), CliError> {
        let (schema, others, next) = match self.agent {
            true => (&AGENT, "servers", "remove the setting, or remove --agent"),
            false => (&SERVER, "agents", "add --agent, or remove the setting"),
        };
        match self.config.settings.0.keys().find(|name| schema.find(name).is_none()) {
            None => Ok(()),
            Some(name) => Err(CliError::usage(
                format!("the setting {name} applies only to {others}"),
                format!("{next}; `{}` lists the valid settings", schema.show),
            )),
        }
    }
}

impl ConfigAction {
    fn perform<C>(self, loaded: &LoadedConfig<C>, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Validate => validate(loaded, output),
            Self::Show => match output.format() {
                Format::Json => output.json(&loaded.to_table()),
                Format::Table => output.text(&loaded.to_toml()),
            },
        }
    }
}

fn validate<C>(loaded: &LoadedConfig<C>, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(&serde_json::json!({ "Valid": true, "Warnings": loaded.warnings }));
    }
    for warning in &loaded.warnings {
        output.line(&format!("warning: {warning}"))?;
    }
    output.line("the configuration is valid")
}
