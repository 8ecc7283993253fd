//! The revoked certificates and issuers, with the verifiers that have not loaded the revocations.

pub(super) mod enforcement;

use std::{cmp::Reverse, collections::BTreeMap};

use axum::response::Response;
use carrack_authority::{revocation::REVOCATIONS_MAX, time::Timestamp};
use carrack_client::{
    ca::{ENFORCEMENT_SERIALS_MAX, RevocationEntry, RevocationStatus},
    endpoints::{LIST_LEAVES, LIST_REVOCATIONS, LIST_REVOKED_ISSUERS, READ_REVOCATION},
};
use carrack_server::audit::record::parse_time;
use serde_json::{Value, json};
use tokio::task::yield_now;

use super::{
    PAGE_ROWS, paginate,
    search::term::{SearchTerm, SerialTerm},
};
use crate::{api::Failure, visit::Visit};

/// The API's page size.
const REVOCATIONS_PER_RESPONSE: usize = 1000;
const RESPONSES_MAX: usize = REVOCATIONS_MAX / REVOCATIONS_PER_RESPONSE + 1;

const _: () = assert!(PAGE_ROWS <= ENFORCEMENT_SERIALS_MAX, "one request must cover the revocations of a page");

/// The time and serial number of a revocation. The time is not unique, because a request can revoke many certificates.
type SortKey = (Option<Timestamp>, String);

/// The newest revocations below a cursor.
#[derive(Default)]
struct RevocationPage {
    before: Option<SortKey>,
    entries: BTreeMap<SortKey, RevocationEntry>,
    has_older: bool,
    /// The number of matching revocations on all pages.
    total: usize,
}

impl RevocationPage {
    fn from_cursor(cursor: &str) -> Self {
        let before = cursor.split_once(',').map(|(time, serial)| (parse_time(time), serial.to_owned()));
        Self { before, ..Self::default() }
    }

    fn add(&mut self, entry: RevocationEntry) {
        self.total += 1;

        let key = (parse_time(&entry.revoked_at), entry.serial_number.clone());
        if self.before.as_ref().is_none_or(|before| key < *before) {
            self.entries.insert(key, entry);
        }

        if self.entries.len() > PAGE_ROWS {
            self.entries.pop_first();
            self.has_older = true;
        }
    }

    fn next_cursor(&self) -> Option<String> {
        let oldest = self.entries.values().next().filter(|_| self.has_older)?;
        Some(format!("{},{}", oldest.revoked_at, oldest.serial_number))
    }
}

pub(crate) async fn list(visit: &Visit<'_>) -> Result<Response, Failure> {
    let term = SearchTerm::parse(visit.field("search"));

    let mut values = if !visit.may_inspect {
        json!({})
    } else if visit.field("kind") == "issuers" {
        list_issuers(visit).await?
    } else {
        list_certificates(visit, &term).await?
    };

    values["status"] = json!(read_status(visit, &term).await?);
    visit.render("revocations.html", values)
}

/// Returns `None` unless the term is a complete serial number. Any token may read the status.
pub(super) async fn read_status(visit: &Visit<'_>, term: &SearchTerm) -> Result<Option<RevocationStatus>, Failure> {
    let Some(serial) = term.serial.as_ref().and_then(SerialTerm::complete) else { return Ok(None) };
    visit.api.get(&READ_REVOCATION, &[("serial", &serial.to_string())]).await.map(Some)
}

async fn list_issuers(visit: &Visit<'_>) -> Result<Value, Failure> {
    let mut issuers = visit.api.get(&LIST_REVOKED_ISSUERS, &[]).await?;
    issuers.sort_by_cached_key(|issuer| Reverse(parse_time(&issuer.revoked_at)));

    let (rows, pages) = paginate(visit, &issuers);
    let verifiers = enforcement::by_datacenter(visit, visit.datacenter(), &[]).await;
    Ok(json!({ "rows": rows, "pages": pages, "verifiers": verifiers }))
}

async fn list_certificates(visit: &Visit<'_>, term: &SearchTerm) -> Result<Value, Failure> {
    let page = read_page(visit, term).await?;

    // Each row reads only the local state. Every other datacenter gets one request for the whole page.
    let mut rows = Vec::new();
    let mut serials = Vec::new();
    for revocation in page.entries.values().rev() {
        let serial = revocation.serial_number.as_str();
        let found = visit.api.get(&LIST_LEAVES, &[("serial", serial)]).await?;
        let report = enforcement::read(visit, visit.datacenter(), &[serial]).await?;

        rows.push(json!({ "revocation": revocation, "leaf": found.leaves.first(), "enforcement": report }));
        serials.push(serial);
    }

    let verifiers = enforcement::by_datacenter(visit, visit.datacenter(), &serials).await;
    Ok(json!({ "rows": rows, "total": page.total, "older": page.next_cursor(), "verifiers": verifiers }))
}

/// Scans all revocations, because the API sorts them by serial number.
async fn read_page(visit: &Visit<'_>, term: &SearchTerm) -> Result<RevocationPage, Failure> {
    let serial = SerialTerm::parse(&term.text);
    let is_match = |entry: &RevocationEntry| {
        term.is_part_of(&entry.reason) || serial.as_ref().is_some_and(|serial| serial.matches(&entry.serial_number))
    };

    let mut page = RevocationPage::from_cursor(visit.field("before"));
    let mut after = String::new();
    for _ in 0..RESPONSES_MAX {
        let entries = visit.api.get(&LIST_REVOCATIONS, &[("after", &after)]).await?;
        let Some(last) = entries.last() else { break };

        after.clone_from(&last.serial_number);
        entries.into_iter().filter(is_match).for_each(|entry| page.add(entry));

        // An in-process request does not wait for I/O, so a long scan would occupy the worker thread.
        yield_now().await;
    }

    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_list_each_revocation_once_and_newest_first_even_if_many_share_a_time() {
        let entry = |number: usize| RevocationEntry {
            serial_number: format!("{number:03}"),
            revoked_at: if number < 70 { "2030-01-01T00:00:00.5Z" } else { "2030-01-01T00:00:00Z" }.into(),
            ..RevocationEntry::default()
        };

        let mut listed = Vec::new();
        let mut next = Some(String::new());
        while let Some(cursor) = next {
            let mut page = RevocationPage::from_cursor(&cursor);
            (0..150).for_each(|number| page.add(entry(number)));
            assert_eq!((page.total, page.entries.len()), (150, PAGE_ROWS));

            next = page.next_cursor();
            listed.extend(page.entries.into_values().rev().map(|entry| entry.serial_number.parse::<usize>().unwrap()));
        }

        assert_eq!(listed, Vec::from_iter((70..150).chain(0..70).rev()));
    }
}
