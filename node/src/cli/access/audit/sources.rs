//! Reads audit log lines in stored order, from a server's API or from files.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt, io,
    path::{Path, PathBuf},
};

use carrack_base::{data_directory::AUDIT, input_file};
use carrack_cli::{
    client::Client,
    error::{CliError, redaction::redact_secrets},
};
use carrack_client::{
    audit::AuditServers,
    endpoints::{LIST_AUDIT_SERVERS, READ_AUDIT_LOG},
};
use carrack_server::audit::{
    query::Filter,
    record::{LogName, RECORD_START},
};

use super::{Selection, file_lines::FileLines};

/// The logs that a command reads.
pub(super) struct Sources<'a> {
    pub(super) logs: Vec<Source<'a>>,
    /// The datacenter and the ID of each of its servers, if a server has reported them.
    pub(super) members: Option<(String, BTreeMap<String, u64>)>,
    /// A message for each file in a directory that belongs to no log.
    pub(super) unread: Vec<String>,
}

pub(super) struct FileWithoutRecords {
    pub(super) message: String,
    pub(super) is_blank: bool,
}

/// One log of one server, or one file. It displays as the location of the line that was read last.
pub(super) enum Source<'a> {
    Remote(RemoteLog<'a>),
    Local(LocalFiles),
}

pub(super) struct RemoteLog<'a> {
    client: &'a Client,
    server: String,
    log: LogName,
    query: Vec<(&'static str, String)>,
    cursor: Option<String>,
    lines: VecDeque<String>,
    has_more: bool,
}

pub(super) struct LocalFiles {
    remaining: VecDeque<PathBuf>,
    current: Option<(PathBuf, FileLines)>,
    /// Whether the current file has had any text, and a record.
    has_text: bool,
    has_record: bool,
    without_records: Vec<FileWithoutRecords>,
    /// Whether the file is a copy from standard output or syslog, which has other lines and prefixes too.
    is_copy: bool,
}

/// Returns the selected logs. Servers apply `filter` to save bandwidth; files are not filtered.
pub(super) async fn open<'a>(
    selection: &Selection,
    filter: &Filter,
    client: Option<&'a Client>,
) -> Result<Sources<'a>, CliError> {
    let is_selected = |log: &LogName| selection.log.is_none_or(|selected| selected.includes(*log));
    let logs = Vec::from_iter(LogName::ALL.into_iter().filter(is_selected));
    let mut unread = Vec::new();

    let Some(client) = client else {
        let files =
            selection.path.iter().map(|path| find_files(path, &logs, &mut unread)).collect::<Result<Vec<_>, _>>()?;
        let logs = files.into_iter().flatten().map(LocalFiles::new).map(Source::Local).collect();
        return Ok(Sources { logs, members: None, unread });
    };

    let AuditServers { datacenter, mut servers, node_ids } = client.send(LIST_AUDIT_SERVERS.request()).await?.value;
    if let Some(selected) = &selection.server {
        if !servers.contains(selected) {
            let advice = format!("name one of {}, or read a former server's files with --path", servers.join(", "));
            return Err(CliError::usage(format!("datacenter {datacenter} has no server `{selected}`"), advice));
        }
        servers.retain(|server| server == selected);
    }

    let Filter { since, until, actor, action, target, request_id } = filter.clone();
    let [since, until] = [since, until].map(|time| time.map(|time| time.to_string()));
    let query = [
        ("since", since),
        ("until", until),
        ("actor", actor),
        ("action", action),
        ("target", target),
        ("request-id", request_id),
    ];
    let query = Vec::from_iter(query.into_iter().filter_map(|(name, value)| Some((name, value?))));

    let source = |server: &String, log| {
        Source::Remote(RemoteLog {
            client,
            server: server.clone(),
            log,
            query: query.clone(),
            cursor: None,
            lines: VecDeque::new(),
            has_more: true,
        })
    };
    let logs = servers.iter().flat_map(|server| logs.iter().map(|log| source(server, *log))).collect();
    Ok(Sources { logs, members: Some((datacenter, node_ids)), unread })
}

/// Returns the files of each log in a directory, oldest first, or the path itself if it is a file.
fn find_files(path: &Path, logs: &[LogName], unread: &mut Vec<String>) -> Result<Vec<VecDeque<PathBuf>>, CliError> {
    if !path.is_dir() {
        return Ok(vec![[path.to_owned()].into()]);
    }

    let directory = Some(path.join(AUDIT)).filter(|inner| inner.is_dir()).unwrap_or_else(|| path.to_owned());
    let names = directory.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
    let mut names: Vec<_> = names.map_err(|source| read_error(&directory, source))?;
    names.sort();

    let unknown_files = names.iter().filter(|name| log_of(name.as_ref()).is_none()).map(|name| directory.join(name));
    unread.extend(
        unknown_files.map(|file| format!("{} was not read; if it has records, pass it with --path", file.display())),
    );

    let files_of = |log: &LogName| {
        let log_files = names.iter().filter(|name| log_of(name.as_ref()) == Some(*log));
        log_files.map(|name| directory.join(name)).collect::<VecDeque<_>>()
    };
    // Every server records at least its own join.
    if logs.contains(&LogName::Changes) && files_of(&LogName::Changes).is_empty() {
        let advice = format!("pass a server's data directory, its `{AUDIT}` subdirectory, or a file of audit records");
        return Err(CliError::usage(format!("{} has no `changes-*.jsonl` file", path.display()), advice));
    }
    Ok(logs.iter().map(files_of).collect())
}

/// Returns the log that a file belongs to according to its name, even if the file was compressed.
fn log_of(path: &Path) -> Option<LogName> {
    let name = path.file_name()?.to_str()?;
    LogName::ALL.into_iter().find(|log| log.file_number(name.strip_suffix(".gz").unwrap_or(name)).is_some())
}

fn read_error(path: &Path, source: io::Error) -> CliError {
    CliError::File { action: "read", path: path.into(), source }
}

/// Returns the reason why one server's log is unavailable. Any other error affects every log, and is passed on.
pub(super) fn reason(error: CliError) -> Result<String, CliError> {
    match error {
        CliError::Refused { status: 404 | 503, text, .. } => Ok(text),
        error => Err(error),
    }
}

impl Source<'_> {
    /// Returns the next line, or `None` at the current end of the log. The call after that looks for new lines.
    pub(super) async fn next_line(&mut self) -> Result<Option<String>, CliError> {
        match self {
            Self::Remote(log) => log.next_line().await,
            Self::Local(files) => files.next_line(),
        }
    }

    /// Returns the files without a record that have been read since the last call.
    pub(super) fn take_files_without_records(&mut self) -> Vec<FileWithoutRecords> {
        if let Self::Local(files) = self { std::mem::take(&mut files.without_records) } else { Vec::new() }
    }

    pub(super) const fn is_archive(&self) -> bool {
        matches!(self, Self::Remote(RemoteLog { log: LogName::Archive, .. }))
    }
}

impl fmt::Display for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Remote(RemoteLog { server, log, .. }) => write!(f, "`{AUDIT}/{log}-*` on server {server}"),
            Self::Local(LocalFiles { current: Some((path, lines)), .. }) => {
                write!(f, "{}, line {}", path.display(), lines.line_number)
            }
            Self::Local(_) => f.write_str("the files"),
        }
    }
}

impl RemoteLog<'_> {
    async fn next_line(&mut self) -> Result<Option<String>, CliError> {
        while self.lines.is_empty() {
            if !std::mem::replace(&mut self.has_more, true) {
                return Ok(None);
            }

            let mut request = READ_AUDIT_LOG.request().variable(&self.server);
            request.query.clone_from(&self.query);
            let page =
                self.client.send(request.query("log", self.log).optional("cursor", self.cursor.as_ref())).await?.value;

            // A page without progress ends the log, so that a faulty server cannot cause an infinite loop.
            self.has_more = page.has_more && self.cursor.as_ref() != Some(&page.cursor);
            self.cursor = Some(page.cursor);
            self.lines = page.lines.into();
        }
        Ok(self.lines.pop_front())
    }
}

impl LocalFiles {
    fn new(remaining: VecDeque<PathBuf>) -> Self {
        let is_copy = remaining.front().is_none_or(|path| log_of(path).is_none());
        Self { remaining, current: None, has_text: false, has_record: false, without_records: Vec::new(), is_copy }
    }

    /// Skips blank lines, and the other lines of a copy.
    fn next_line(&mut self) -> Result<Option<String>, CliError> {
        loop {
            let Some((path, lines)) = &mut self.current else {
                let Some(path) = self.remaining.pop_front() else { return Ok(None) };
                let lines = FileLines::open(&path).map_err(|source| read_error(&path, source))?;
                self.current = Some((path, lines));
                self.has_text = false;
                self.has_record = false;
                continue;
            };

            let Some(line) = lines.next_line().map_err(|source| read_error(path, source))? else {
                // A crash or a log rotation can leave NULs between records, and the records must stay readable.
                if self.is_copy && lines.has_nul && !self.has_record {
                    return Err(read_error(path, input_file::nul_error()));
                }

                let advice =
                    if self.has_text { ", or is in an unsupported format; convert it to plain text" } else { "" };
                let name = [path.display().to_string()];
                let message = redact_secrets(
                    &format!("{} has no audit record{advice}", name[0]),
                    &name,
                    &BTreeMap::new(),
                    |_| false,
                );
                if !self.has_record {
                    self.without_records.push(FileWithoutRecords { message, is_blank: !self.has_text });
                }
                self.current = None;
                continue;
            };

            let is_blank = line.trim().is_empty();
            let record_start = line.find(RECORD_START);
            self.has_text |= !is_blank;
            self.has_record |= record_start.is_some();

            let start = if self.is_copy { record_start } else { (!is_blank).then_some(0) };
            if let Some(start) = start {
                return Ok(Some(line[start..].to_owned()));
            }
        }
    }
}
