//! `carrack audit list`: merges the selected logs by time, and prints each committed change once.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{id::RequestId, spiffe::DEFAULT_NAMESPACE, time::Timestamp};
use carrack_base::{config::duration, system::SystemClock};
use carrack_cli::{
    client::Client,
    error::CliError,
    output::{
        Format, Output, TableWidth,
        table::{PREFIX_DIGITS_MIN, WIDTH_MAX},
        visible,
    },
};
use carrack_ports::WallClock;
use carrack_server::{
    audit::{
        query::Filter,
        record::{LogName, Record, parse_time},
    },
    service::pattern_warnings,
};
use clap::Args;

use super::{
    Selection,
    sources::{self, Source, Sources},
};

/// Interval between polls with `--follow`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of recent changes that are remembered, to recognize another server's record of the same change.
const REMEMBERED_MAX: usize = 200_000;

/// The arguments of `carrack audit list`.
#[derive(Clone, Debug, Args)]
pub struct ListArgs {
    /// Print records from this time on: an RFC 3339 time, a date, or a duration before now such as 24h
    #[arg(long, value_name = "TIME", value_parser = time)]
    since: Option<Timestamp>,
    /// Print records up to this time, in the same formats as --since
    #[arg(long, value_name = "TIME", value_parser = time, conflicts_with = "follow")]
    until: Option<Timestamp>,
    /// Print the records of this accessor ID, token description, person, login identity, auth method, name or actor type
    #[arg(long, value_name = "ACTOR")]
    actor: Option<String>,
    /// Print the records of this action, such as token.create, or of all actions on a kind of object, such as token
    #[arg(long, value_name = "ACTION")]
    action: Option<String>,
    /// Print the records of objects whose name contains this text
    #[arg(long, value_name = "TEXT")]
    target: Option<String>,
    /// Print the records of the request with this X-Carrack-Request-Id
    #[arg(long, value_name = "ID")]
    request_id: Option<RequestId>,
    /// Keep running and print new records; without --since, older records are not printed
    #[arg(long, conflicts_with = "path")]
    follow: bool,
    #[command(flatten)]
    pub(super) selection: Selection,
}

fn time(text: &str) -> Result<Timestamp, &'static str> {
    let absolute = parse_time(text).or_else(|| parse_time(&format!("{text}T00:00:00Z")));
    let relative = || duration::parse(text).ok().map(|span| SystemClock.now().minus(span));
    absolute.or_else(relative).ok_or("expected a time such as 2030-01-02T15:04:05Z, a date, or a duration such as 24h")
}

/// A log and its oldest record that has not been printed.
struct Input<'a> {
    source: Source<'a>,
    next: Option<(Record, String)>,
    /// Whether the last read failed.
    is_failing: bool,
    has_damage: bool,
}

impl ListArgs {
    pub(super) async fn run(&self, client: Option<&Client>, output: &mut Output<'_>) -> Result<(), CliError> {
        output.stop_on_write_error();

        let filter = Filter {
            since: self.since.or_else(|| self.follow.then(|| SystemClock.now())),
            until: self.until,
            actor: self.actor.clone(),
            action: self.action.clone(),
            target: self.target.clone(),
            request_id: self.request_id.map(|id| id.to_string()),
        };
        if filter.since.zip(filter.until).is_some_and(|(since, until)| since > until) {
            return Err(CliError::usage("--since is later than --until", "swap the two values"));
        }

        // The logs may be local files, in which case no server checks the filters.
        for (name, value) in [("actor", &self.actor), ("action", &self.action), ("target", &self.target)] {
            if let Some(warning) = value.as_deref().and_then(|value| pattern_warnings::for_list_parameter(name, value))
            {
                output.note(&warning.message);
            }
        }

        let Sources { logs, unread, .. } = sources::open(&self.selection, &filter, client).await?;
        unread.iter().for_each(|note| output.note(note));
        let sources = logs.into_iter();
        let mut inputs =
            Vec::from_iter(sources.map(|source| Input { source, next: None, is_failing: false, has_damage: false }));

        let mut printed_changes = BTreeSet::new();
        let mut is_empty = true;
        loop {
            for input in &mut inputs {
                self.advance(input, &filter, output).await?;
            }
            if !self.follow && inputs.iter().all(|input| input.is_failing) {
                return Err(CliError::Pending { text: "none of the selected audit logs can be read".into() });
            }

            let time_of = |input: &&mut Input<'_>| input.next.as_ref().map(|(record, _)| record.time);
            while let Some(input) = inputs.iter_mut().filter(|input| input.next.is_some()).min_by_key(time_of) {
                let is_new = |(record, _): &(Record, String)| {
                    record.change_id().is_none_or(|id| printed_changes.insert((id, record.datacenter.clone())))
                };
                if let Some((record, line)) = input.next.take().filter(is_new) {
                    print(&record, &line, std::mem::take(&mut is_empty), output)?;
                }
                if printed_changes.len() > REMEMBERED_MAX {
                    printed_changes.pop_first();
                }
                self.advance(input, &filter, output).await?;
            }
            output.flush()?;

            if !self.follow {
                break;
            }
            // The archive gains only records that have been printed from `changes`.
            inputs.retain(|input| !input.source.is_archive() || self.selection.log == Some(LogName::Archive));
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        if is_empty {
            let hint = self.action.as_ref().map(|_| "; the manual's audit log page lists the valid actions");
            output.note(&format!("no audit record matches{}", hint.unwrap_or_default()));
        }
        Ok(())
    }

    /// Reads the next matching record of a log. An unavailable server or a damaged line is reported once.
    async fn advance(&self, input: &mut Input<'_>, filter: &Filter, output: &mut Output<'_>) -> Result<(), CliError> {
        while input.next.is_none() {
            let line = input.source.next_line().await;
            input.source.take_files_without_records().iter().for_each(|file| output.note(&file.message));
            let was_failing = std::mem::replace(&mut input.is_failing, line.is_err());

            let line = match line {
                Ok(Some(line)) => line,
                Ok(None) => break,
                Err(error) => {
                    let reason = match error {
                        CliError::Unreachable { .. } if self.follow => error.to_string(),
                        error => sources::reason(error)?,
                    };
                    if !was_failing {
                        output.note(&format!("records from {} are missing: {reason}", input.source));
                    }
                    break;
                }
            };

            match Record::parse_verified(&line) {
                Some((record, _)) if filter.matches(&record) && self.selection.includes(&record.server, record.log) => {
                    input.next = Some((record, line));
                }
                None if !std::mem::replace(&mut input.has_damage, true) => {
                    output.note(&format!(
                        "skipping records that were changed or damaged ({}); run `carrack audit verify`",
                        input.source
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn truncate(text: &str, width: usize) -> String {
    if text.chars().count() <= width { text.into() } else { text.chars().take(width - 1).chain(['…']).collect() }
}

/// Prints JSON exactly as it is stored, so that the output of one complete log can be verified.
fn print(record: &Record, line: &str, is_first: bool, output: &mut Output<'_>) -> Result<(), CliError> {
    if output.format() == Format::Json {
        return output.stored_json_line(line);
    }

    // The columns have fixed widths, because the rows are printed as they arrive.
    let is_wide = output.table_width() == TableWidth::Wide;
    let is_complete = output.table_width() != TableWidth::Shortened;
    let row = |[time, action, outcome, actor, address, target]: [&str; 6]| {
        if is_wide {
            return visible(&format!("{time:20}  {action:23}  {outcome:9}  {actor:44}  {address:15}  {target}"));
        }
        if is_complete {
            return visible(&format!("{time:20}  {action:20}  {outcome:9}  {actor:36}  {target}"));
        }
        let line = format!("{time:20}  {action:23}  {outcome:9}  {:16}  {target}", truncate(actor, 16));
        truncate(&visible(&line), WIDTH_MAX.into())
    };

    if is_first {
        output.line(&row(["Time", "Action", "Outcome", "Actor", "Address", "Target"]))?;
    }
    let name = &format_actor(record, output.table_width());
    let other_changes = record.changes.len().saturating_sub(1) + record.changes_omitted.unwrap_or(0);
    let details = [
        Some(record.target.clone()).filter(|target| !target.is_empty()),
        record.summarize_update().map(|fields| format!("({fields})")),
        (other_changes > 0).then(|| format!("(and {other_changes} more)")),
        record.forced.then(|| "(forced)".into()),
        (!record.cut_off.is_empty()).then(|| format!("(cut off: {})", record.cut_off.join(", "))),
        record.count.filter(|count| *count > 1).map(|count| format!("({count} times)")),
        record.reason.as_ref().map(|reason| format!("- {reason}")),
    ];

    let time = record.time.floor_to_second().to_string();
    let target = Vec::from_iter(details.into_iter().flatten()).join(" ");
    output.line(&row([&time, &record.action, &record.outcome, name, record.address.as_deref().unwrap_or("-"), &target]))
}

/// Formats the actor of a record as `[NAMESPACE/]NAME[@INDEX]`.
fn format_actor(record: &Record, width: TableWidth) -> String {
    let actor = &record.actor;
    let is_complete = width != TableWidth::Shortened;

    let name = actor.name.as_ref().map(|name| format!("{}/{name}", actor.kind));
    let accessor = actor
        .accessor_id
        .as_ref()
        .map(|id| id.chars().take(if is_complete { id.len() } else { PREFIX_DIGITS_MIN }).collect());
    let name = actor.identity.as_ref().or(accessor.as_ref()).or(name.as_ref()).unwrap_or(&actor.kind);

    // A namespace's administrator can choose a token's accessor ID, but not its namespace or creation index.
    let prefix = match actor.namespace.as_deref() {
        None | Some(DEFAULT_NAMESPACE) => String::new(),
        Some(namespace) if is_complete => format!("{namespace}/"),
        Some(namespace) => format!("{}/", truncate(namespace, 7)),
    };
    let index = actor.create_index.filter(|_| width == TableWidth::Wide).map(|index| format!("@{index}"));

    // A sign-in's own token already has the person's name as its identity.
    let creator = actor.person.as_ref().filter(|_| is_complete && actor.identity.is_none());
    let creator = creator.map(|person| format!(" ({})", person.name));

    format!("{prefix}{name}{}{}", index.unwrap_or_default(), creator.unwrap_or_default())
}
