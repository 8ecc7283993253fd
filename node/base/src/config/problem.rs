//! What is wrong with a configuration, said to a person: which key, which value, why, what to do.

use std::{fmt, io, path::PathBuf};

use carrack_authority::redacted::Given;

use crate::terminal_text::single_line;

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// Nobody set it.
    Default,
    /// The token with which this server joins says it, or the way to the servers that the token names.
    Found,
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
            Self::Found => f.write_str("by the token"),
            Self::File => f.write_str("file"),
            Self::Variable(name) => f.write_str(name),
            Self::Flag(name) => write!(f, "--{name}"),
        }
    }
}

/// One setting that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The key in the file.
    pub key: String,
    /// The value that was given; `None`: none was, or it is not to be repeated.
    pub value: Option<String>,
    /// Where it came from.
    pub source: Source,
    /// Why it cannot be used.
    pub why: String,
    /// What to do about it.
    pub remedy: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = Given::new(&self.key);
        match self.value.as_deref() {
            Some(value) if Given::new(value).secret_kind().is_some() => {
                write!(f, "{key} = {} ({})", Given::new(value), self.source)?;
            }
            Some(value) => write!(f, "{key} = {value:?} ({})", self.source)?,
            None if self.source == Source::Default => write!(f, "{key} is not set")?,
            None => write!(f, "{key} ({})", self.source)?,
        }
        write!(f, ": {}; {}", self.why, self.remedy)
    }
}

/// Why a configuration was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {path}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The system's reason.
        #[source]
        source: io::Error,
    },
    /// The file is not TOML. The parser's own words show the line, which may hold a secret.
    #[error("the configuration file {path} is not TOML: line {line}, column {column}: {}", reason.lines().next().unwrap_or_default())]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The line, from 1 upwards.
        line: usize,
        /// The character in it, from 1 upwards.
        column: usize,
        /// What is wrong there.
        reason: String,
    },
    /// Settings that cannot be used: all of them.
    #[error("the configuration has {}:{}", counted(.0.len()), list(.0))]
    Problems(Vec<Problem>),
}

fn counted(problems: usize) -> String {
    match problems {
        1 => "1 problem".into(),
        more => format!("{more} problems"),
    }
}

fn list(problems: &[Problem]) -> String {
    problems.iter().map(|problem| format!("\n  {}", single_line(&problem.to_string()))).collect()
}
