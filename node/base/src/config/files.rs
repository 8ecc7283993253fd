//! `[[files]]` of an agent's configuration: the leaves that it keeps in files, for programs that take their certificate from one.

use std::{collections::BTreeSet, fmt::Display, path::PathBuf, str::FromStr};

use carrack_authority::spiffe::Name;
use toml::Value;

use super::{Problem, Source, read::Reader};
use crate::leaf_files::{Access, FilesSettings, Telling};

/// What they are called in the file.
pub(super) const TABLES: &str = "files";
/// One host has fewer programs than this that take a certificate from a file.
const FILES_MAX: usize = 64;
/// The settings of each.
const KEYS: [&str; 8] =
    ["service", "directory", "token_file", "owner", "mode", "exec", "signal", "pkcs12_password_file"];

/// A leaf that an agent keeps in files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentFiles {
    /// Which, and where.
    pub files: FilesSettings,
    /// The file with the secret of the token by whose right it is issued.
    pub token_file: PathBuf,
}

/// One of the tables while it is read.
struct Entry<'a> {
    number: usize,
    table: &'a toml::Table,
    problems: Vec<Problem>,
}

impl Entry<'_> {
    /// `None`: it is not set, or it is a problem.
    fn read<T: FromStr<Err: Display>>(&mut self, name: &'static str, remedy: &str) -> Option<T> {
        let text = match self.table.get(name)? {
            Value::String(text) => text.clone(),
            // As programmers write a mode: 0o640.
            Value::Integer(mode) if name == "mode" => format!("{mode:o}"),
            _ => return self.refuse(name, "it is no text", remedy),
        };
        match text.parse() {
            Ok(_) if text.is_empty() => self.refuse(name, "it is empty", remedy),
            Ok(value) => Some(value),
            Err(error) => self.refuse(name, &error.to_string(), remedy),
        }
    }

    fn require<T: FromStr<Err: Display>>(&mut self, name: &'static str, remedy: &str) -> Option<T> {
        if self.table.contains_key(name) { self.read(name, remedy) } else { self.refuse(name, "it is missing", remedy) }
    }

    fn refuse<T>(&mut self, name: &str, why: &str, remedy: &str) -> Option<T> {
        let value = self.table.get(name).filter(|_| KEYS.contains(&name)).and_then(Value::as_str).map(str::to_owned);
        let why = format!("in [[{TABLES}]] number {}: {why}", self.number);
        self.problems.push(Problem {
            key: format!("{TABLES}.{name}"),
            value,
            source: Source::File,
            why,
            remedy: remedy.into(),
        });
        None
    }

    fn all(&mut self) -> Option<AgentFiles> {
        for unknown in self.table.keys().filter(|name| !KEYS.contains(&name.as_str())) {
            self.refuse::<()>(unknown, "there is no such setting", &format!("the settings are {}", KEYS.join(", ")));
        }
        let service: Option<ServiceName> = self.require("service", "name the service, such as web");
        let directory = self.require("directory", "name a directory that is for these files alone");
        let token_file = self.require("token_file", "name the file with the secret of a token that may be the service");
        let owner = self.read("owner", "write a user, and a group behind a colon if that differs");
        let mode = self.read("mode", "write \"0600\" or \"0640\"").unwrap_or_default();
        let command = self.read("exec", "write it like \"nginx -s reload\"").map(Telling::Run);
        let signal = self.read("signal", "write it like \"HUP:/run/nginx.pid\"").map(Telling::Signal);
        if command.is_some() && signal.is_some() {
            self.refuse::<()>("signal", "exec is set too", "leave one of them out");
        }
        let pkcs12_password_file = self.read("pkcs12_password_file", "name the file with the password");
        let access = Access { owner, mode };
        let (service, telling) = (service?.0, command.or(signal));
        let files = FilesSettings { service, directory: directory?, access, telling, pkcs12_password_file };
        Some(AgentFiles { files, token_file: token_file? })
    }
}

struct ServiceName(Name);

impl FromStr for ServiceName {
    type Err = carrack_authority::spiffe::SpiffeError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Name::parse_service("service", text).map(Self)
    }
}

/// The tables; what is wrong in them is among the reader's problems.
pub(super) fn read(reader: &mut Reader) -> Vec<AgentFiles> {
    let tables = std::mem::take(&mut reader.tables);
    let mut problem = |why: String, remedy: &str| {
        let (key, remedy) = (TABLES.to_owned(), remedy.to_owned());
        reader.problems.push(Problem { key, value: None, source: Source::File, why, remedy });
    };
    if tables.len() > FILES_MAX {
        problem(
            format!("there are {}, the most is {FILES_MAX}", tables.len()),
            "keep the others with `carrack leaf get --renew`",
        );
        return Vec::new();
    }
    let (mut all, mut directories, mut problems) = (Vec::new(), BTreeSet::new(), Vec::new());
    for (number, table) in (1..).zip(&tables) {
        let mut entry = Entry { number, table, problems: Vec::new() };
        if let Some(files) = entry.all() {
            if !directories.insert(files.files.directory.clone()) {
                entry.refuse::<()>("directory", "another one has it too", "give each a directory of its own");
            }
            all.push(files);
        }
        problems.append(&mut entry.problems);
    }
    reader.problems.append(&mut problems);
    all
}

/// The tables in the form of the file; none is no setting.
pub(super) fn shown(all: &[AgentFiles]) -> Option<Value> {
    let table = |AgentFiles { files, token_file }: &AgentFiles| {
        let path = |path: &PathBuf| path.display().to_string();
        let (command, signal) = match &files.telling {
            Some(telling @ Telling::Run(_)) => (Some(telling.to_string()), None),
            Some(telling @ Telling::Signal(_)) => (None, Some(telling.to_string())),
            None => (None, None),
        };
        let values = [
            Some(files.service.to_string()),
            Some(path(&files.directory)),
            Some(path(token_file)),
            files.access.owner.as_ref().map(ToString::to_string),
            Some(files.access.mode.to_string()),
            command,
            signal,
            files.pkcs12_password_file.as_ref().map(path),
        ];
        let set =
            KEYS.into_iter().zip(values).filter_map(|(name, value)| Some((name.to_owned(), Value::String(value?))));
        Value::Table(set.collect())
    };
    (!all.is_empty()).then(|| Value::Array(all.iter().map(table).collect()))
}
