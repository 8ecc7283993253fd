//! Builds the CLI commands that pages offer for copying. A value can only become one quoted argument.

use std::fmt;

use carrack_base::terminal_text::shell_quote;

pub(crate) struct Command {
    subcommand: &'static str,
    arguments: Vec<String>,
    /// The flags, already quoted.
    flags: String,
}

impl Command {
    pub(crate) const fn new(subcommand: &'static str) -> Self {
        Self { subcommand, arguments: Vec::new(), flags: String::new() }
    }

    pub(crate) fn argument(mut self, value: &str) -> Self {
        self.arguments.push(value.into());
        self
    }

    pub(crate) fn flag(mut self, name: &'static str, is_set: bool) -> Self {
        self.flags.extend(is_set.then(|| format!(" --{name}")));
        self
    }

    /// Adds a flag with a value, unless the value is empty.
    pub(crate) fn option(mut self, name: &'static str, value: &str) -> Self {
        self.flags.extend((!value.is_empty()).then(|| format!(" --{name}={}", shell_quote(value))));
        self
    }

    /// Adds a flag once for each value.
    pub(crate) fn repeated<'a>(self, name: &'static str, values: impl Iterator<Item = &'a str>) -> Self {
        values.fold(self, |command, value| command.option(name, value))
    }

    /// Adds a flag that names a file, and supplies the file's content by process substitution.
    pub(crate) fn file(mut self, name: &'static str, content: &str) -> Self {
        self.flags += &format!(" --{name} <(printf %s {})", shell_quote(content));
        self
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { subcommand, flags, .. } = self;
        let arguments: String = self.arguments.iter().flat_map(|value| [" ".into(), shell_quote(value)]).collect();
        if self.arguments.iter().any(|value| value.starts_with('-')) {
            write!(f, "carrack {subcommand}{flags} --{arguments}")
        } else {
            write!(f, "carrack {subcommand}{arguments}{flags}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_become_a_flag_or_a_second_command() {
        let command = Command::new("leaf revoke").argument("--http-addr=x").option("reason", "a\u{15}b; c");
        assert_eq!(command.to_string(), r"carrack leaf revoke --reason=$'a\025b; c' -- --http-addr=x");
    }
}
