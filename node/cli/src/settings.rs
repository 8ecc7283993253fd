//! Generates one command-line flag for each configuration key of a server or agent, in addition to `--config`.

use std::{collections::BTreeMap, path::PathBuf};

use carrack_base::config::{
    ConfigError, Layers, LoadedConfig, Purpose,
    agent::{AgentConfig, load_agent},
    key::{AGENT, Key, SEPARATOR, SERVER, Schema},
    load,
};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};

/// A configuration file and the flags `F` that override it.
#[derive(Clone, Debug, Args)]
pub struct ConfigArgs<F: Args> {
    /// Configuration file in TOML; environment variables and flags override its values
    #[arg(long, value_name = "FILE", env = "CARRACK_CONFIG", hide_env_values = true)]
    pub config: Option<PathBuf>,
    /// The settings that were given as flags.
    #[command(flatten)]
    pub settings: F,
}

impl ConfigArgs<ServerFlags> {
    /// Loads the configuration from the file, environment and flags. `found` holds derived values, which have lower
    /// precedence than all three.
    pub fn load(&self, purpose: Purpose, found: BTreeMap<&'static str, String>) -> Result<LoadedConfig, ConfigError> {
        load(&Layers { found, ..self.layers() }, purpose)
    }

    /// Returns the configuration layers: file, environment and flags.
    pub fn layers(&self) -> Layers {
        Layers::from_environment(self.config.clone(), self.settings.0.clone())
    }
}

impl ConfigArgs<AnyFlags> {
    /// Returns the configuration layers: file, environment and flags.
    pub fn layers(&self) -> Layers {
        Layers::from_environment(self.config.clone(), self.settings.0.clone())
    }
}

impl ConfigArgs<AgentFlags> {
    /// Loads the configuration from the file, environment and flags.
    pub fn load(&self) -> Result<LoadedConfig<AgentConfig>, ConfigError> {
        load_agent(&self.layers())
    }

    /// Returns the configuration layers: file, environment and flags.
    pub fn layers(&self) -> Layers {
        Layers::from_environment(self.config.clone(), self.settings.0.clone())
    }
}

/// The server settings that were passed as flags, as unparsed values by key.
#[derive(Clone, Debug, Default)]
pub struct ServerFlags(pub BTreeMap<&'static str, String>);

/// The agent settings that were passed as flags, as unparsed values by key.
#[derive(Clone, Debug, Default)]
pub struct AgentFlags(pub BTreeMap<&'static str, String>);

/// The settings that were passed as flags to a command that accepts both server and agent settings.
#[derive(Clone, Debug, Default)]
pub struct AnyFlags(pub BTreeMap<&'static str, String>);

macro_rules! flags_of {
    ($flags:ident, $keys:expr) => {
        impl Args for $flags {
            fn augment_args(command: Command) -> Command {
                augment(command, $keys)
            }

            fn augment_args_for_update(command: Command) -> Command {
                augment(command, $keys)
            }
        }

        impl FromArgMatches for $flags {
            fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
                Ok(Self(values_from_matches(matches, $keys)))
            }

            fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
                self.0.extend(values_from_matches(matches, $keys));
                Ok(())
            }
        }
    };
}

flags_of!(ServerFlags, schema_keys(&SERVER));
flags_of!(AgentFlags, schema_keys(&AGENT));
// A setting that servers and agents share has the same name and flag in both, so it is added only once.
flags_of!(AnyFlags, schema_keys(&SERVER).chain(schema_keys(&AGENT).filter(|(_, key)| SERVER.find(key.name).is_none())));

/// Returns every key of a configuration schema as a `(schema, key)` pair.
fn schema_keys(schema: &'static Schema) -> impl Iterator<Item = (&'static Schema, &'static Key)> {
    schema.keys.iter().map(move |key| (schema, key))
}

fn augment(command: Command, keys: impl Iterator<Item = (&'static Schema, &'static Key)>) -> Command {
    keys.fold(command, |command, (schema, key)| {
        let default = match key.default {
            "" => String::new(),
            default => format!("; default: {default}"),
        };
        let argument = Arg::new(key.name)
            .long(key.flag)
            .help(format!("{} [env: {}{default}]", key.help, schema.variable(key)))
            .help_heading("Settings");

        let action = if key.is_list() { ArgAction::Append } else { ArgAction::Set };
        command.arg(if key.is_switch() {
            argument.action(ArgAction::SetTrue)
        } else {
            argument.value_name(key.form).action(action)
        })
    })
}

fn values_from_matches(
    matches: &ArgMatches,
    keys: impl Iterator<Item = (&'static Schema, &'static Key)>,
) -> BTreeMap<&'static str, String> {
    let value = |key: &'static Key| {
        if key.is_switch() {
            return matches.get_flag(key.name).then(|| "true".to_owned());
        }
        let values: Vec<String> = matches.get_many(key.name)?.cloned().collect();
        Some(values.join(SEPARATOR))
    };
    keys.filter_map(|(_, key)| Some((key.name, value(key)?))).collect()
}

/// Parses the value of a flag such as `NAME=VALUE`.
pub fn parse_assignment(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=VALUE")?;
    Ok((name.into(), value.into()))
}
