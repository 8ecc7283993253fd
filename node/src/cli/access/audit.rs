//! `carrack audit`: searches and verifies the audit logs of a datacenter's servers, or audit log files.

mod file_lines;
mod list;
mod sources;

use std::path::PathBuf;

use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    output::{Format, Output},
};
use carrack_server::audit::{
    query::Filter,
    record::{LogName, Record},
    verify::{Report, Verifier},
};
use clap::{Args, Subcommand};

use self::sources::{FileWithoutRecords, Sources};

/// The subcommands of `carrack audit`.
#[derive(Clone, Debug, Subcommand)]
pub enum AuditCommand {
    /// Search the audit logs of all servers, and print the records oldest first
    List(list::ListArgs),
    /// Check the hash chains of the audit logs, and exit with code 3 if a record was changed, removed or reordered
    Verify(VerifyArgs),
}

/// The flags that select the logs to read.
#[derive(Clone, Debug, Args)]
struct Selection {
    /// Read only this server's logs
    #[arg(long, value_name = "NAME")]
    server: Option<String>,
    /// Read only this log: changes (with its archive), logins, denials or archive
    #[arg(long, value_name = "LOG")]
    log: Option<LogName>,
    /// Read a data directory, an audit directory or a file of records instead of contacting a server; may be repeated
    #[arg(long, value_name = "PATH")]
    path: Vec<PathBuf>,
}

impl Selection {
    fn includes(&self, server: &str, log: LogName) -> bool {
        self.server.as_ref().is_none_or(|selected| selected == server)
            && self.log.is_none_or(|selected| selected.includes(log))
    }
}

/// The arguments of `carrack audit verify`.
#[derive(Clone, Debug, Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    selection: Selection,
    /// Also check that the logs still contain the heads in this file, the JSON output of an earlier verification
    #[arg(long, value_name = "FILE")]
    heads: Option<PathBuf>,
}

impl AuditCommand {
    /// Returns whether the command reads files, and needs no server.
    pub fn is_local(&self) -> bool {
        let (Self::List(list::ListArgs { selection, .. }) | Self::Verify(VerifyArgs { selection, .. })) = self;
        !selection.path.is_empty()
    }

    pub async fn run(&self, client: Option<&Client>, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::List(arguments) => arguments.run(client, output).await,
            Self::Verify(arguments) => arguments.run(client, output).await,
        }
    }
}

impl VerifyArgs {
    async fn run(&self, client: Option<&Client>, output: &mut Output<'_>) -> Result<(), CliError> {
        let saved = self.saved_report()?.heads.into_iter();
        let mut verifier = Verifier::new(saved.filter(|head| self.selection.includes(&head.server, head.log)));
        let is_excluded = |line: &str| {
            Record::parse_verified(line).is_some_and(|(record, _)| !self.selection.includes(&record.server, record.log))
        };

        let Sources { logs, members, unread } = sources::open(&self.selection, &Filter::default(), client).await?;
        if let Some((datacenter, node_ids)) = members {
            verifier.set_members(datacenter, node_ids);
        }
        for note in unread {
            verifier.note(note);
        }

        for mut source in logs {
            verifier.start_log();
            loop {
                match source.next_line().await {
                    Ok(Some(line)) if !self.selection.path.is_empty() && is_excluded(&line) => {}
                    Ok(Some(line)) => verifier.check(&line, &source),
                    Ok(None) => break,
                    Err(error) => {
                        break verifier.report(format!("{source} was not verified: {}", sources::reason(error)?));
                    }
                }
            }

            for FileWithoutRecords { message, is_blank } in source.take_files_without_records() {
                if is_blank { verifier.note(message) } else { verifier.report(message) }
            }
        }

        let mut report = verifier.finish();
        if report.heads.is_empty() && report.problems.is_empty() {
            report.problems.push("the selected logs have no records, so nothing was verified".into());
        }

        print(&report, output)?;
        output.flush()?;
        if report.problems.is_empty() { Ok(()) } else { Err(CliError::Problems) }
    }

    fn saved_report(&self) -> Result<Report, CliError> {
        let Some(path) = &self.heads else { return Ok(Report::default()) };
        let reason = match serde_json::from_str::<Report>(&files::text(path)?) {
            Ok(report) if report.heads.is_empty() => "it has no heads".into(),
            Ok(report) => return Ok(report),
            Err(error) if error.is_data() => "it has other JSON".into(),
            Err(error) => error.to_string(),
        };

        let advice = "pass the saved output of `carrack audit verify --format json`";
        Err(CliError::usage(format!("{} is not a file of saved heads: {reason}", path.display()), advice))
    }
}

fn print(report: &Report, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.json(report);
    }

    let rows = report.heads.iter().map(|head| {
        let server = format!("{}/{}", head.datacenter, head.server);
        [server, head.log.to_string(), format!("{}-{}", head.first_sequence, head.sequence), head.hash.clone()]
    });
    output.table(["Server", "Log", "Records", "Head"], rows)?;
    output.line("")?;

    report.notes.iter().try_for_each(|note| output.message(&format!("note: {note}")))?;
    if report.problems.is_empty() {
        return output.line("The hash chains are intact.");
    }
    report.problems.iter().try_for_each(|problem| output.message(&format!("problem: {problem}")))
}
