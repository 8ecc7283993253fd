//! The newest audit records of all servers, merged by time.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use axum::{http::StatusCode, response::Response};
use carrack_base::config::duration;
use carrack_client::{
    audit::{AuditPage, AuditServers},
    endpoints::{LIST_AUDIT_SERVERS, READ_AUDIT_LOG},
};
use carrack_server::{
    audit::record::{ChangeEntry, Record},
    service::pattern_warnings,
};
use futures::future::join_all;
use serde_json::{Value, json};

use super::{PAGE_ROWS, search::term::unquote};
use crate::{
    api::{Failure, Query},
    visit::Visit,
};

/// The number of pages, of 1 MiB each, that one search reads from each server.
const PAGES_MAX: usize = 16;

#[derive(Default)]
pub(super) struct SearchResult {
    pub(super) records: Vec<Record>,
    has_damage: bool,
    /// Whether the search stopped at its page limit.
    is_partial: bool,
}

/// Returns up to `count` of one server's newest matching records, from at most `pages` pages. The log of changes
/// continues in the archive.
pub(super) async fn newest(
    visit: &Visit<'_>,
    server: &str,
    mut log: &str,
    filters: &Query<'_>,
    count: usize,
    pages: usize,
) -> Result<SearchResult, Failure> {
    let mut cursor = String::new();
    let mut found = SearchResult::default();
    let mut has_archive = matches!(log, "" | "changes");

    for _ in 0..pages {
        let remaining = (count - found.records.len()).to_string();
        let query = [filters, &[("log", log), ("newest", &remaining), ("cursor", &cursor)]].concat();
        let page: AuditPage = visit.api.read(READ_AUDIT_LOG.request().variable(server), &query).await?.decode()?.value;
        for line in &page.lines {
            let record = Record::parse_verified(line).map(|(record, _)| record);
            found.has_damage |= record.is_none();
            found.records.extend(record);
        }

        if found.records.len() >= count || !(page.has_more || has_archive) {
            return Ok(found);
        }
        cursor = page.cursor;
        if !page.has_more {
            log = "archive";
            has_archive = false;
            cursor = String::new();
        }
    }

    Ok(SearchResult { is_partial: true, ..found })
}

pub(crate) async fn show(visit: &Visit<'_>) -> Result<Response, Failure> {
    let AuditServers { servers, .. } = visit.api.get(&LIST_AUDIT_SERVERS, &[]).await?;
    let now = visit.ui.context.replica.cluster_time();
    let since = duration::parse(visit.field("period")).map(|period| now.minus(period).to_string()).unwrap_or_default();
    let fields =
        ["actor", "action", "target", "request-id", "until"].map(|name| (name, filter_text(visit.field(name))));
    let filters = [&fields[..], &[("since", &since)]].concat();

    let search = |server| newest(visit, server, visit.field("log"), &filters, PAGE_ROWS + 1, PAGES_MAX);
    let results = join_all(servers.iter().map(String::as_str).map(search)).await;

    let mut records = Vec::new();
    let mut warnings = Vec::new();
    let mut is_partial = false;

    let patterns = fields.iter().filter_map(|(name, value)| pattern_warnings::for_list_parameter(name, value));
    warnings.extend(patterns.map(|warning| warning.message));

    for (server, result) in servers.iter().zip(results) {
        let found = match result {
            Ok(found) => found,
            Err(failure) if failure.status == StatusCode::BAD_REQUEST => return Err(failure),
            Err(failure) => {
                warnings.push(format!("records that only server {server} has are missing: {}", failure.message));
                continue;
            }
        };

        let damage = format!("server {server} has changed or damaged records; run `carrack audit verify`");
        warnings.extend(found.has_damage.then_some(damage));
        is_partial |= found.is_partial;
        records.extend(found.records);
    }

    let mut seen = BTreeSet::new();
    records.retain(|record| record.change_id().is_none_or(|id| seen.insert(id)));
    records.sort_by_key(|record| Reverse((record.time, record.index, record.position)));

    // The next page starts at a time, so a page does not end between two records of the same time unless it must.
    let mut older = records.get(PAGE_ROWS).map(|record| record.time);
    records.truncate(PAGE_ROWS);
    if records.first().map(|record| record.time) == older {
        older = older.map(|time| time.minus(Duration::from_millis(1)));
    }
    records.retain(|record| Some(record.time) != older);

    let rows = Vec::from_iter(records.iter().map(row));
    let older = older.map(|time| time.to_string());
    let searched = is_partial.then_some(PAGES_MAX);
    visit.render("audit.html", json!({ "rows": rows, "older": older, "warnings": warnings, "searched": searched }))
}

/// Removes the quotes around a pasted value. A description that only ends with a quote must still match exactly.
fn filter_text(field: &str) -> &str {
    let unquoted = unquote(field);
    if field.starts_with(unquoted) { field } else { unquoted }
}

pub(super) fn row(record: &Record) -> Value {
    let changes = record.changes.iter().map(|change| json!({ "target": change.target, "fields": fields(change) }));
    json!({ "record": record, "summary": record.summarize_update(), "changes": Vec::from_iter(changes) })
}

/// Returns the name, old value and new value of each field that differs.
fn fields(change: &ChangeEntry) -> Vec<[String; 3]> {
    let sides = [&change.old, &change.new].map(|side| side.as_ref().unwrap_or(&Value::Null));
    let names = BTreeSet::from_iter(sides.iter().filter_map(|side| side.as_object()).flat_map(|side| side.keys()));
    let show = |value: &Value| match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };

    let differing = names.into_iter().filter(|name| sides[0][name] != sides[1][name]);
    differing.map(|name| [name.clone(), show(&sides[0][name]), show(&sides[1][name])]).collect()
}
