//! The `[[files]]` tables of an agent's configuration. Each describes a certificate that the agent writes to files and
//! renews, for programs that load their certificate from disk.

use std::{collections::BTreeSet, fmt::Display, path::PathBuf, str::FromStr};

use carrack_authority::spiffe::Name;
use toml::Value;

use super::{Problem, Source, read::Reader};
use crate::leaf_files::{FileAccess, LeafFileSettings, ReloadHook};

/// The TOML key of the `[[files]]` tables in an agent's configuration file.
pub(super) const TABLES: &str = "files";
/// Maximum number of `[[files]]` tables. It is more than one host realistically needs.
const FILES_MAX: usize = 64;
/// The settings that a `[[files]]` table accepts.
const KEYS: [&str; 9] =
    ["service", "directory", "token_file", "owner", "mode", "exec", "signal", "pkcs12_password_file", "crl"];

/// The settings for one certificate that an agent writes to files and renews.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentFiles {
    /// The service that the certificate is for, the directory that it is written to, and related settings.
    pub files: LeafFileSettings,
    /// File that holds the secret of the ACL token with which the certificate is requested.
    pub token_file: PathBuf,
}

/// The parser state for one `[[files]]` table.
struct FilesTableReader<'a> {
    number: usize,
    table: &'a toml::Table,
    problems: Vec<Problem>,
}

impl FilesTableReader<'_> {
    /// Reads an optional setting. Returns `None` if it is unset, or if it is invalid, which also records a problem.
    fn read<T: FromStr<Err: Display>>(&mut self, name: &'static str, remedy: &str) -> Option<T> {
        let text = match self.table.get(name)? {
            Value::String(text) => text.clone(),
            // Accept a mode written as a TOML octal integer, such as 0o640.
            Value::Integer(mode) if name == "mode" => format!("{mode:o}"),
            value if name == "crl" => value.to_string(),
            _ => return self.add_problem(name, "expected a string", remedy),
        };

        match text.parse() {
            Ok(_) if text.is_empty() => self.add_problem(name, "the value is empty", remedy),
            Ok(value) => Some(value),
            Err(error) => self.add_problem(name, &error.to_string(), remedy),
        }
    }

    fn require<T: FromStr<Err: Display>>(&mut self, name: &'static str, remedy: &str) -> Option<T> {
        if self.table.contains_key(name) {
            self.read(name, remedy)
        } else {
            self.add_problem(name, "this setting is required", remedy)
        }
    }

    fn add_problem<T>(&mut self, name: &str, why: &str, remedy: &str) -> Option<T> {
        let value = self.table.get(name).filter(|_| KEYS.contains(&name)).and_then(Value::as_str).map(str::to_owned);
        let why = format!("in [[{TABLES}]] table number {}: {why}", self.number);
        self.problems.push(Problem {
            key: format!("{TABLES}.{name}"),
            value,
            source: Source::File,
            why,
            remedy: remedy.into(),
        });
        None
    }

    fn read_all(&mut self) -> Option<AgentFiles> {
        for unknown in self.table.keys().filter(|name| !KEYS.contains(&name.as_str())) {
            self.add_problem::<()>(
                unknown,
                "there is no such setting",
                &format!("valid settings are {}", KEYS.join(", ")),
            );
        }

        let service: Option<ServiceName> = self.require("service", "specify the service name, such as web");
        let directory = self
            .require("directory", "specify a directory that is used only for this service's certificate and key files");
        let token_file = self.require(
            "token_file",
            "specify a file that contains the secret of an ACL token with permission to get certificates for the \
             service",
        );

        let owner = self.read("owner", "use USER or USER:GROUP");
        let mode = self.read("mode", "use \"0600\" or \"0640\"").unwrap_or_default();

        let command = self.read("exec", "use a command such as \"nginx -s reload\"").map(ReloadHook::Run);
        let signal = self.read("signal", "use SIGNAL:PIDFILE, such as \"HUP:/run/nginx.pid\"").map(ReloadHook::Signal);
        if command.is_some() && signal.is_some() {
            self.add_problem::<()>("signal", "signal and exec cannot both be set", "remove either signal or exec");
        }

        let pkcs12_password_file =
            self.read("pkcs12_password_file", "specify the file that contains the PKCS#12 password");
        let writes_crls = self.read("crl", "use true or false").unwrap_or_default();

        let access = FileAccess { owner, mode };
        let service = service?.0;
        let files = LeafFileSettings {
            service,
            directory: directory?,
            access,
            reload_hook: command.or(signal),
            pkcs12_password_file,
            writes_crls,
        };

        if let Err(error) = files.check_file_names() {
            self.add_problem::<()>("crl", &error.to_string(), "remove crl, or rename the service");
        }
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

/// Reads all `[[files]]` tables. Errors are added to the reader's problems.
pub(super) fn read(reader: &mut Reader) -> Vec<AgentFiles> {
    let tables = std::mem::take(&mut reader.tables);
    let mut problem = |why: String, remedy: &str| {
        let key = TABLES.to_owned();
        let remedy = remedy.to_owned();
        reader.problems.push(Problem { key, value: None, source: Source::File, why, remedy });
    };
    if tables.len() > FILES_MAX {
        problem(
            format!("the configuration has {} [[files]] tables, but the limit is {FILES_MAX}", tables.len()),
            "use `carrack leaf get --renew` for the remaining certificates",
        );
        return Vec::new();
    }

    let mut all = Vec::new();
    let mut directories = BTreeSet::new();
    let mut problems = Vec::new();
    for (number, table) in (1..).zip(&tables) {
        let mut entry = FilesTableReader { number, table, problems: Vec::new() };
        if let Some(files) = entry.read_all() {
            if !directories.insert(files.files.directory.clone()) {
                entry.add_problem::<()>(
                    "directory",
                    "another table uses the same directory",
                    "give each [[files]] table its own directory",
                );
            }
            all.push(files);
        }
        problems.append(&mut entry.problems);
    }

    reader.problems.append(&mut problems);
    all
}

/// Converts the parsed `[[files]]` settings back to TOML. Returns `None` if there are none.
pub(super) fn to_toml_value(all: &[AgentFiles]) -> Option<Value> {
    let table = |AgentFiles { files, token_file }: &AgentFiles| {
        let path = |path: &PathBuf| path.display().to_string();
        let (command, signal) = match &files.reload_hook {
            Some(hook @ ReloadHook::Run(_)) => (Some(hook.to_string()), None),
            Some(hook @ ReloadHook::Signal(_)) => (None, Some(hook.to_string())),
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
        Value::Table(set.chain(files.writes_crls.then(|| ("crl".to_owned(), Value::Boolean(true)))).collect())
    };

    (!all.is_empty()).then(|| Value::Array(all.iter().map(table).collect()))
}
