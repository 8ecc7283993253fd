//! Parses settings from text into typed values. An invalid setting is recorded as a problem, and parsing continues with
//! the next one.

use std::{collections::BTreeMap, fmt::Display, path::PathBuf, time::Duration};

use super::{
    duration,
    key::{Key, Schema},
    layers::Setting,
    problem::{Problem, Source},
    rate,
};

/// Parses the merged settings and collects the problems.
pub(super) struct Reader {
    schema: &'static Schema,
    settings: BTreeMap<&'static str, Setting>,
    /// The entries of the configuration file's array of tables, such as an agent's `[[files]]`.
    pub(super) tables: Vec<toml::Table>,
    pub(super) problems: Vec<Problem>,
}

impl Reader {
    pub(super) fn new(
        schema: &'static Schema,
        settings: BTreeMap<&'static str, Setting>,
        tables: Vec<toml::Table>,
        problems: Vec<Problem>,
    ) -> Self {
        Self { schema, settings, tables, problems }
    }

    /// Returns a setting's text, or its default if it is unset. Returns `None` if that text is empty.
    pub(super) fn text(&self, name: &'static str) -> Option<&str> {
        let configured = self.settings.get(name).map(|setting| setting.value.as_str());
        Some(configured.unwrap_or(self.definition(name).default)).filter(|text| !text.is_empty())
    }

    /// Returns `true` if the operator explicitly set the setting.
    pub(super) fn is_explicitly_set(&self, name: &'static str) -> bool {
        let setting = self.settings.get(name);
        setting.is_some_and(|setting| !setting.value.is_empty() && setting.source != Source::JoinToken)
    }

    /// Parses a setting with `read`. Returns `None` if it has no value, or if it is invalid, which also records a
    /// problem.
    pub(super) fn read<T, E: Display>(
        &mut self,
        name: &'static str,
        remedy: &str,
        read: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        let text = self.text(name)?;
        // `docker --env-file` and systemd units can pass on quotes that a shell would strip.
        if text.starts_with(['"', '\'']) {
            self.add_problem(name, "the value contains literal quotes", "remove the quotes");
            return None;
        }

        match read(text) {
            Ok(value) => Some(value),
            Err(error) => {
                self.add_problem(name, &error.to_string(), remedy);
                None
            }
        }
    }

    /// Parses a required setting. A missing value is recorded as a problem.
    pub(super) fn require<T, E: Display>(
        &mut self,
        name: &'static str,
        remedy: &str,
        read: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        if self.text(name).is_none() {
            self.add_problem(name, "this setting is required", remedy);
        }
        self.read(name, remedy, read)
    }

    /// Parses the path of a file, which need not exist yet.
    pub(super) fn file(&mut self, name: &'static str) -> Option<PathBuf> {
        self.read(name, "use the absolute path of a file", |text| {
            let path = PathBuf::from(text);
            if path.starts_with("~") { Err("`~` is only expanded by a shell") } else { Ok(path) }
        })
    }

    /// Parses a duration.
    pub(super) fn duration(&mut self, name: &'static str) -> Option<Duration> {
        self.read(name, "use a duration such as 72h, 1h30m or 150ms", duration::parse)
    }

    /// Parses an integer in the inclusive range from `min` to `max`.
    pub(super) fn number(&mut self, name: &'static str, min: u64, max: u64) -> Option<u64> {
        let read = |text: &str| match text.parse::<u64>() {
            Ok(number) if (min..=max).contains(&number) => Ok(number),
            _ => Err(format!("the value is invalid or outside the range {min} to {max}")),
        };
        self.read(name, &format!("use a whole number from {min} to {max}"), read)
    }

    /// Parses a rate of at most `max`. Fractions are rounded up, as in the HTTP API.
    pub(super) fn rate(&mut self, name: &'static str, max: u32) -> Option<u32> {
        let read = |text: &str| {
            let rate = rate::parse(text).filter(|rate| *rate <= max);
            rate.ok_or_else(|| format!("the value is invalid or outside the range 0 to {max}"))
        };
        self.read(name, &format!("use a number from 0 to {max}"), read)
    }

    /// Parses a boolean.
    pub(super) fn switch(&mut self, name: &'static str) -> Option<bool> {
        self.read(name, "use true or false", |text| match text {
            "true" => Ok(true),
            "false" => Ok(false),
            _ => Err("expected a boolean"),
        })
    }

    /// Records a problem for each setting that needs a value but was set to an empty string.
    pub(super) fn report_empty_values(&mut self) {
        let empty = self.settings.iter().filter(|(_, setting)| setting.value.is_empty()).map(|(name, _)| *name);
        let needed: Vec<&'static str> = empty.filter(|name| self.definition(name).needs_value()).collect();
        for name in needed {
            let remedy =
                format!("set a value, or remove the setting to use the default {}", self.definition(name).default);
            self.add_problem(name, "the value is empty", &remedy);
        }
    }

    /// Records a problem with a setting.
    pub(super) fn add_problem(&mut self, name: &'static str, why: &str, remedy: &str) {
        let setting = self.settings.get(name);
        let default = Some(self.definition(name).default).filter(|default| !default.is_empty());
        self.problems.push(Problem {
            key: name.into(),
            value: setting.map(|setting| setting.value.as_str()).or(default).map(str::to_owned),
            source: self.source(name),
            why: why.into(),
            remedy: remedy.into(),
        });
    }

    /// Returns the source of a setting's value.
    pub(super) fn source(&self, name: &str) -> Source {
        self.settings.get(name).map_or(Source::Default, |setting| setting.source.clone())
    }

    /// Returns the definition of the setting `name`.
    ///
    /// # Panics
    ///
    /// Panics if no such setting exists. Setting names are literals in the `config` module, and every test that loads a
    /// configuration reads all of them.
    fn definition(&self, name: &'static str) -> &'static Key {
        self.schema.find(name).expect("every setting name is defined in the schema")
    }
}
