//! File, environment and flags, laid over each other: a flag beats a variable, a variable beats the file, the file beats the default.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use carrack_authority::redacted::Given;

use super::{
    key::{Key, LOG_VARIABLE, SEPARATOR, Schema, VARIABLE_PREFIX, is_known_variable},
    problem::{ConfigError, Problem, Source},
    validate::level,
};
use crate::input_file;

/// The longest configuration file: a complete one with comments has about 4 KiB.
const FILE_BYTES_MAX: usize = 1 << 20;

/// It looks like a space, and is none for TOML.
const NO_BREAK_SPACE: char = '\u{a0}';

/// Where settings come from.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    /// The configuration file, if one is named.
    pub file: Option<PathBuf>,
    /// The environment.
    pub environment: BTreeMap<String, String>,
    /// The flags that were given, by the name of their key.
    pub flags: BTreeMap<&'static str, String>,
    /// What is found by itself where nothing else says it, by the name of its key.
    pub found: BTreeMap<&'static str, String>,
}

impl Layers {
    /// The process's own environment, a file and flags.
    pub fn of_process(file: Option<PathBuf>, flags: BTreeMap<&'static str, String>) -> Self {
        let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
        };
        Self { file, environment: std::env::vars_os().filter_map(text).collect(), flags, found: BTreeMap::new() }
    }
}

/// A value as text, with its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Setting {
    pub(super) value: String,
    pub(super) source: Source,
}

/// Every value that was set, the problems met in reading them, and what looks like a mistake but is none for certain.
#[derive(Debug)]
pub(super) struct Overlay {
    pub(super) schema: &'static Schema,
    pub(super) settings: BTreeMap<&'static str, Setting>,
    /// Those of [`Schema::tables`], in the order of the file.
    pub(super) tables: Vec<toml::Table>,
    pub(super) problems: Vec<Problem>,
    pub(super) warnings: Vec<String>,
}

impl Overlay {
    /// Reads all three layers.
    pub(super) fn read(layers: &Layers, schema: &'static Schema) -> Result<Self, ConfigError> {
        let (settings, problems, warnings) = (BTreeMap::new(), Vec::new(), Vec::new());
        let mut overlay = Self { schema, settings, tables: Vec::new(), problems, warnings };
        for key in schema.keys {
            if let Some(value) = layers.found.get(key.name) {
                overlay.set(key, value.clone(), Source::Found);
            }
        }
        if let Some(path) = &layers.file {
            overlay.add_table("", &read_table(path)?);
        }
        for key in schema.keys {
            let variable = schema.variable(key);
            if let Some(value) = layers.environment.get(&variable) {
                overlay.set(key, value.clone(), Source::Variable(variable));
            }
            if let Some(value) = layers.flags.get(key.name) {
                overlay.set(key, value.clone(), Source::Flag(key.flag));
            }
        }
        overlay.add_log_variable(&layers.environment);
        overlay.warn_of_unknown_variables(&layers.environment);
        Ok(overlay)
    }

    fn set(&mut self, key: &Key, value: String, source: Source) {
        self.settings.insert(key.name, Setting { value, source });
    }

    /// What decides on log lines whatever file and flags say.
    fn add_log_variable(&mut self, environment: &BTreeMap<String, String>) {
        let given = environment.get(LOG_VARIABLE).map(|value| value.trim()).filter(|value| !value.is_empty());
        let (Some(given), Some(key)) = (given, self.schema.find("log.level")) else { return };
        let mut value = given.to_owned();
        if level(given).is_none() {
            // A filter too: a typing error keeps no server from its start.
            value.push_str("=trace");
            let given = Given::new(given);
            self.warnings.push(format!(
                "{LOG_VARIABLE} is no level: only what a part of the program with the name `{given}` says is logged"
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
                    None => self.add_problem(name, value, "a text, a number, true or false is wanted", key),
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
                remedy: format!("begin each of them with [[{name}]]"),
                key: name,
                value: None,
                source: Source::File,
                why: "it is a table of its own for each, and there may be several".into(),
            }),
        }
    }

    fn add_problem(&mut self, key: String, value: &toml::Value, why: &str, wanted: &Key) {
        let remedy = format!("write {} = \"{}\"", wanted.name, wanted.form);
        let value = Some(value.to_string());
        self.problems.push(Problem { key, value, source: Source::File, why: why.into(), remedy });
    }

    fn add_unknown(&mut self, key: String) {
        let remedy = match (self.schema.closest(&key), key.split_once('.')) {
            // In TOML every line after a table's head belongs to that table.
            (_, Some((table, name))) if self.schema.find(name).is_some() => {
                format!("{name} stands below [{table}]: move it to the top of the file")
            }
            (Some(closest), _) => format!("did you mean {}?", closest.name),
            (None, _) => format!("remove it; `{}` prints every setting", self.schema.show),
        };
        // What is no setting of ours may be anything, also a secret of another program.
        self.problems.push(Problem {
            key,
            value: None,
            source: Source::File,
            why: "there is no such setting".into(),
            remedy,
        });
    }

    /// Only a warning: an orchestrator sets variables of this form for a service that is named carrack.
    fn warn_of_unknown_variables(&mut self, environment: &BTreeMap<String, String>) {
        let ours = environment.keys().filter(|name| name.starts_with(VARIABLE_PREFIX));
        let unknown = ours.filter(|name| !is_known_variable(name));
        self.warnings.extend(unknown.map(|name| format!("{name} is set, but there is no such setting: it is ignored")));
    }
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

/// The values of a list, as a variable has them.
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
    crate::toml_nesting::check(&text).map_err(|error| syntax_error(error.offset, error.to_string()))?;
    text.parse().map_err(|error: toml::de::Error| {
        let span = error.span().unwrap_or_default();
        let is_web_space = text.get(span.start..).is_some_and(|rest| rest.starts_with(NO_BREAK_SPACE));
        let reason = match is_web_space {
            true => {
                "a no-break space stands there, as in text that was copied from a web page: write a plain one".into()
            }
            false => error.message().to_owned(),
        };
        syntax_error(span.start, reason)
    })
}
