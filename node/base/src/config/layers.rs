//! Merges the configuration sources. In order of precedence, they are flags, environment variables, the file and
//! defaults.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use carrack_authority::text::redacted::Redacted;

use super::{
    key::{Key, LOG_VARIABLE, SEPARATOR, Schema, VARIABLE_PREFIX, is_known_variable},
    key_encryption::WRAPPING_KEY,
    problem::{ConfigError, Problem, Source},
    validate::level,
};
use crate::input_file;

/// Maximum size of the configuration file. A complete file with comments takes about 4 KiB.
const FILE_BYTES_MAX: usize = 1 << 20;

/// U+00A0 looks like a space, but TOML does not treat it as whitespace.
const NO_BREAK_SPACE: char = '\u{a0}';

/// The sources of a configuration.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    /// Path of the configuration file, if there is one.
    pub file: Option<PathBuf>,
    /// The environment variables.
    pub environment: BTreeMap<String, String>,
    /// The values of the flags that were given, by setting key.
    pub flags: BTreeMap<&'static str, String>,
    /// Values derived from the join token, by setting key. Every other source overrides them.
    pub found: BTreeMap<&'static str, String>,
}

impl Layers {
    /// Combines `file` and `flags` with the environment of the current process.
    pub fn from_environment(file: Option<PathBuf>, flags: BTreeMap<&'static str, String>) -> Self {
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
        };
        Self { file, environment: std::env::vars_os().filter_map(text).collect(), flags, found: BTreeMap::new() }
    }
}

/// A setting's unparsed value and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) value: String,
    pub(super) source: Source,
}

/// The merged settings from all sources, with the problems and warnings found while reading them.
#[derive(Debug)]
pub(super) struct MergedSettings {
    pub(super) schema: &'static Schema,
    pub(super) settings: BTreeMap<&'static str, Setting>,
    /// The entries of the configuration file's array of tables, such as an agent's `[[files]]`, in file order.
    pub(super) tables: Vec<toml::Table>,
    pub(super) problems: Vec<Problem>,
    pub(super) warnings: Vec<String>,
    /// For each setting, the source with the highest precedence whose value is not empty.
    non_empty_sources: BTreeMap<&'static str, Source>,
}

impl MergedSettings {
    /// Reads and merges the file, the environment and the flags.
    pub(super) fn read(layers: &Layers, schema: &'static Schema) -> Result<Self, ConfigError> {
        let mut merged = Self {
            schema,
            settings: BTreeMap::new(),
            tables: Vec::new(),
            problems: Vec::new(),
            warnings: Vec::new(),
            non_empty_sources: BTreeMap::new(),
        };

        // Each source overrides the ones before it.
        for key in schema.keys {
            if let Some(value) = layers.found.get(key.name) {
                merged.set(key, value.clone(), Source::JoinToken);
            }
        }
        if let Some(path) = &layers.file {
            merged.add_table("", &read_table(path)?);
        }
        for key in schema.keys {
            let variable = schema.variable(key);
            if let Some(value) = layers.environment.get(&variable) {
                merged.set(key, value.clone(), Source::Variable(variable));
            }
            if let Some(value) = layers.flags.get(key.name) {
                merged.set(key, value.clone(), Source::Flag(key.flag));
            }
        }
        merged.add_log_variable(&layers.environment);

        merged.warn_of_unknown_variables(&layers.environment);
        merged.warn_of_hidden_values();
        Ok(merged)
    }

    fn set(&mut self, key: &Key, value: String, source: Source) {
        // A list such as "$A,$B" is only a separator if both variables are unset.
        let is_empty = if key.is_list() {
            value.split(SEPARATOR).all(|item| item.trim().is_empty())
        } else {
            value.trim().is_empty()
        };
        if !is_empty {
            self.non_empty_sources.insert(key.name, source.clone());
        }

        self.settings.insert(key.name, Setting { value, source });
    }

    /// Warns about each empty value that overrides a configured one. The hidden value is not printed, because it was
    /// never validated and may be a secret.
    fn warn_of_hidden_values(&mut self) {
        for (name, Setting { source, .. }) in &self.settings {
            let Some(hidden) = self.non_empty_sources.get(name).filter(|hidden| *hidden != source) else { continue };

            let consequence =
                if *name == WRAPPING_KEY { ", so a new server stores its private keys in plaintext" } else { "" };
            self.warnings.push(format!(
                "{name} ({source}) is empty and overrides the configured value ({hidden}){consequence}; remove the \
                 empty value to use the configured one"
            ));
        }
    }

    /// Applies `CARRACK_LOG`, which overrides `log.level` from both the file and the flags.
    fn add_log_variable(&mut self, environment: &BTreeMap<String, String>) {
        let filter = environment.get(LOG_VARIABLE).map(|value| value.trim()).filter(|value| !value.is_empty());
        let (Some(filter), Some(key)) = (filter, self.schema.find("log.level")) else { return };

        let mut value = filter.to_owned();
        if level(filter).is_none() {
            // Treat the value as a target filter, so that a typo does not prevent the server from starting.
            value.push_str("=trace");
            let filter = Redacted::new(filter);
            self.warnings.push(format!(
                "{LOG_VARIABLE} is not a log level, so it is treated as a target filter: only messages from the \
                 module `{filter}` are logged"
            ));
        }

        self.set(key, value, Source::Variable(LOG_VARIABLE.into()));
    }

    fn add_table(&mut self, prefix: &str, table: &toml::Table) {
        for (name, value) in table {
            let name = format!("{prefix}{name}");
            match (self.schema.find(&name), value) {
                (None, value) if self.schema.tables == Some(&name) => self.add_tables(name, value),
                (None, toml::Value::Table(inner)) if prefix.is_empty() && self.schema.is_table(&name) => {
                    self.add_table(&format!("{name}."), inner);
                }
                (None, _) => self.add_unknown(name),
                (Some(key), value) => match scalar(value).or_else(|| list(key, value)) {
                    Some(text) => self.set(key, text, Source::File),
                    None => self.add_problem(name, value, "expected a string, a number, true or false", key),
                },
            }
        }
    }

    fn add_tables(&mut self, name: String, value: &toml::Value) {
        let tables = value.as_array().map(Vec::as_slice).unwrap_or_default().iter();
        let tables: Option<Vec<toml::Table>> = tables.map(|table| table.as_table().cloned()).collect();
        match tables.filter(|_| value.is_array()) {
            Some(tables) => self.tables = tables,
            None => self.problems.push(Problem {
                remedy: format!("start each table with [[{name}]]"),
                key: name,
                value: None,
                source: Source::File,
                why: "expected an array of tables".into(),
            }),
        }
    }

    fn add_problem(&mut self, key: String, value: &toml::Value, why: &str, definition: &Key) {
        let remedy = format!("use {} = \"{}\"", definition.name, definition.form);
        let value = Some(value.to_string());
        self.problems.push(Problem { key, value, source: Source::File, why: why.into(), remedy });
    }

    fn add_unknown(&mut self, key: String) {
        let remedy = match (self.schema.closest(&key), key.split_once('.')) {
            // In TOML, every key after a table header belongs to that table.
            (_, Some((table, name))) if self.schema.find(name).is_some() => {
                format!("{name} is a top-level setting but appears under [{table}]: move it to the top of the file")
            }
            (Some(closest), _) => format!("did you mean {}?", closest.name),
            (None, _) => format!("remove the unknown setting; `{}` lists all valid settings", self.schema.show),
        };

        // Do not print the value of an unknown key, because it could be another program's secret.
        self.problems.push(Problem {
            key,
            value: None,
            source: Source::File,
            why: "there is no such setting".into(),
            remedy,
        });
    }

    /// Warns about unknown `CARRACK_*` variables. They are not an error, because other software may set them.
    fn warn_of_unknown_variables(&mut self, environment: &BTreeMap<String, String>) {
        let ours = environment.keys().filter(|name| name.starts_with(VARIABLE_PREFIX));
        let unknown = ours.filter(|name| !is_known_variable(name) && !is_service_link(name));
        self.warnings
            .extend(unknown.map(|name| format!("ignoring the environment variable {name}: there is no such setting")));
    }
}

/// Returns whether Kubernetes sets this variable for a Service, such as `CARRACK_PORT_8501_TCP` or
/// `CARRACK_SERVER_SERVICE_HOST`. The name of no setting contains these words.
fn is_service_link(name: &str) -> bool {
    name.ends_with("_SERVICE_HOST") || name.split('_').any(|word| word == "PORT")
}

fn scalar(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Float(number) => Some(number.to_string()),
        toml::Value::Boolean(flag) => Some(flag.to_string()),
        _ => None,
    }
}

/// Joins a TOML array of strings into the delimited form that an environment variable uses.
fn list(key: &Key, value: &toml::Value) -> Option<String> {
    let values = value.as_array().filter(|_| key.is_list())?;
    let texts: Option<Vec<&str>> = values.iter().map(toml::Value::as_str).collect();
    Some(texts?.join(SEPARATOR))
}

fn read_table(path: &Path) -> Result<toml::Table, ConfigError> {
    let unreadable = |source| ConfigError::Unreadable { path: path.into(), source };
    let text = input_file::read_text_blocking(path, FILE_BYTES_MAX).map_err(unreadable)?;

    let syntax_error = |offset: usize, reason: String| {
        let before = text.get(..offset).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        let column = before.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
        ConfigError::Syntax { path: path.into(), line, column, reason }
    };

    crate::toml_limits::check(&text).map_err(|error| syntax_error(error.offset(), error.to_string()))?;
    text.parse().map_err(|error: toml::de::Error| {
        let span = error.span().unwrap_or_default();
        let is_no_break_space = text.get(span.start..).is_some_and(|rest| rest.starts_with(NO_BREAK_SPACE));
        let reason = if is_no_break_space {
            "found a no-break space (U+00A0), which often comes from text copied from a web page: replace it with a \
             regular space"
                .into()
        } else {
            error.message().to_owned()
        };
        syntax_error(span.start, reason)
    })
}
