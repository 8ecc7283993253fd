//! Configuration errors for operators. Each names the setting, its value, the cause and the fix.

use std::{fmt, io, path::PathBuf};

use carrack_authority::text::redacted::Redacted;

use crate::terminal_text::single_line;

/// The source of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// The built-in default.
    Default,
    /// Derived from the join token, or from the network route to the servers that the token lists.
    JoinToken,
    /// The configuration file.
    File,
    /// An environment variable.
    Variable(String),
    /// A flag on the command line.
    Flag(&'static str),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::JoinToken => f.write_str("from the join token"),
            Self::File => f.write_str("file"),
            Self::Variable(name) => f.write_str(name),
            Self::Flag(name) => write!(f, "--{name}"),
        }
    }
}

/// An invalid or missing setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The setting's key in the configuration file.
    pub key: String,
    /// The value that was given. `None` if there was none, or if it must not be printed.
    pub value: Option<String>,
    pub source: Source,
    /// The reason why the setting is invalid.
    pub why: String,
    /// Advice on how to fix the setting.
    pub remedy: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = Redacted::new(&self.key);
        match self.value.as_deref() {
            Some(value) if Redacted::new(value).secret_kind().is_some() => {
                write!(f, "{key} = {} ({})", Redacted::new(value), self.source)?;
            }
            Some(value) => write!(f, "{key} = {value:?} ({})", self.source)?,
            None if self.source == Source::Default => write!(f, "{key} is not set")?,
            None => write!(f, "{key} ({})", self.source)?,
        }
        write!(f, ": {}; {}", self.why, self.remedy)
    }
}

/// An error from loading a configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {path}")]
    Unreadable {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The file is not valid TOML. The parser's full error is not kept, because it quotes the line, which may contain a
    /// secret.
    #[error("the configuration file {path} is not valid TOML: line {line}, column {column}: {}", reason.lines().next().unwrap_or_default())]
    Syntax {
        path: PathBuf,
        /// Line number, starting at 1.
        line: usize,
        /// Column in characters, starting at 1.
        column: usize,
        reason: String,
    },
    /// All invalid or missing settings.
    #[error("the configuration has {}:{}", format_problem_count(.0.len()), list(.0))]
    Problems(Vec<Problem>),
}

fn format_problem_count(problems: usize) -> String {
    match problems {
        1 => "1 problem".into(),
        more => format!("{more} problems"),
    }
}

fn list(problems: &[Problem]) -> String {
    problems.iter().map(|problem| format!("\n  {}", single_line(&problem.to_string()))).collect()
}
