//! Reads audit log lines in stored order, from a server's API or from files.

use std::{
    collections::VecDeque,
    fmt,
    fs::File,
    io::{self, BufRead, BufReader, Read},
    path::{Path, PathBuf},
};

use carrack_api::http::bodies::audit::{AuditPage, AuditServers};
use carrack_base::data_directory::AUDIT;
use carrack_daemon::audit::{
    query::Filter,
    record::{LogName, RECORD_START},
};

use super::Selection;
use crate::cli::{client::Client, error::CliError};

const ROUTE: &str = "/v1/carrack/audit";
/// A longer line is not a record, and is read in pieces.
const LINE_BYTES_MAX: u64 = 1 << 20;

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
    current: Option<(PathBuf, BufReader<File>)>,
    line_number: u64,
    /// Whether the file is a copy from standard output or syslog, which has other lines and prefixes too.
    is_copy: bool,
}

/// Returns the selected logs. Servers apply `filter` to save bandwidth; files are not filtered.
pub(super) async fn open<'a>(
    selection: &Selection,
    filter: &Filter,
    client: Option<&'a Client>,
) -> Result<Vec<Source<'a>>, CliError> {
    let logs = Vec::from_iter(LogName::ALL.into_iter().filter(|log| selection.log.is_none_or(|only| only == *log)));
    let Some(client) = client else {
        let files = selection.path.iter().map(|path| find_files(path, &logs)).collect::<Result<Vec<_>, _>>()?;
        return Ok(files.into_iter().flatten().map(LocalFiles::new).map(Source::Local).collect());
    };
    let AuditServers { datacenter, mut servers } = client.typed(ROUTE, &client.read(ROUTE, &[]).await?)?;
    if let Some(only) = &selection.server {
        if !servers.contains(only) {
            let next = format!("name one of {}, or read a former server's files with --path", servers.join(", "));
            return Err(CliError::usage(format!("datacenter {datacenter} has no server `{only}`"), next));
        }
        servers.retain(|server| server == only);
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
        let (server, query, lines) = (server.clone(), query.clone(), VecDeque::new());
        Source::Remote(RemoteLog { client, server, log, query, cursor: None, lines, has_more: true })
    };
    Ok(servers.iter().flat_map(|server| logs.iter().map(|log| source(server, *log))).collect())
}

/// Returns the files of each log in a directory, oldest first, or the path itself if it is a file.
fn find_files(path: &Path, logs: &[LogName]) -> Result<Vec<VecDeque<PathBuf>>, CliError> {
    if !path.is_dir() {
        return Ok(vec![[path.to_owned()].into()]);
    }
    let directory = Some(path.join(AUDIT)).filter(|inner| inner.is_dir()).unwrap_or_else(|| path.to_owned());
    let names = directory.read_dir().and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect());
    let mut names: Vec<_> = names.map_err(|source| read_error(&directory, source))?;
    names.sort();
    let files_of = |log: &LogName| {
        let own = names.iter().filter(|name| log.file_number(&name.to_string_lossy()).is_some());
        own.map(|name| directory.join(name)).collect::<VecDeque<_>>()
    };
    // Every server records at least its own join.
    if logs.contains(&LogName::Changes) && files_of(&LogName::Changes).is_empty() {
        let next = format!("pass a server's data directory, its `{AUDIT}` subdirectory, or a file of audit records");
        return Err(CliError::usage(format!("{} has no `changes-*.jsonl` file", path.display()), next));
    }
    Ok(logs.iter().map(files_of).collect())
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
}

impl fmt::Display for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Remote(RemoteLog { server, log, .. }) => write!(f, "`{AUDIT}/{log}-*` on server {server}"),
            Self::Local(LocalFiles { current: Some((path, _)), line_number, .. }) => {
                write!(f, "{}, line {line_number}", path.display())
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
            let mut query = self.query.clone();
            query.push(("log", self.log.to_string()));
            query.extend(self.cursor.clone().map(|cursor| ("cursor", cursor)));
            let route = format!("{ROUTE}/{}", self.server);
            let page: AuditPage = self.client.typed(&route, &self.client.read(&route, &query).await?)?;
            // A page without progress ends the log, so that a faulty server cannot cause an infinite loop.
            self.has_more = page.has_more && self.cursor.as_ref() != Some(&page.cursor);
            (self.cursor, self.lines) = (Some(page.cursor), page.lines.into());
        }
        Ok(self.lines.pop_front())
    }
}

impl LocalFiles {
    fn new(remaining: VecDeque<PathBuf>) -> Self {
        let name = remaining.front().and_then(|path| path.file_name()).unwrap_or_default().to_string_lossy();
        let is_copy = LogName::ALL.iter().all(|log| log.file_number(&name).is_none());
        Self { remaining, current: None, line_number: 0, is_copy }
    }

    /// Skips what an editor may have added: a byte order mark, carriage returns and blank lines.
    fn next_line(&mut self) -> Result<Option<String>, CliError> {
        loop {
            let mut bytes = Vec::new();
            if let Some((path, reader)) = &mut self.current {
                reader.take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes).map_err(|source| read_error(path, source))?;
            }
            if bytes.is_empty() {
                let Some(path) = self.remaining.pop_front() else { return Ok(None) };
                let file = File::open(&path).map_err(|source| read_error(&path, source))?;
                (self.current, self.line_number) = (Some((path, BufReader::new(file))), 0);
                continue;
            }
            self.line_number += 1;
            let line = String::from_utf8_lossy(&bytes);
            let line = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
            let start = if self.is_copy { line.find(RECORD_START) } else { (!line.trim().is_empty()).then_some(0) };
            if let Some(start) = start {
                return Ok(Some(line[start..].to_owned()));
            }
        }
    }
}
