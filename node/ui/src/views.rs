//! The pages. Each module reads the API, and prepares the values for its templates.

pub(crate) mod access;
pub(crate) mod agents;
pub(crate) mod audit;
pub(crate) mod certificates;
pub(crate) mod credentials;
pub(crate) mod datacenters;
pub(crate) mod intentions;
pub(crate) mod live_traffic;
pub(crate) mod mtls;
pub(crate) mod overview;
pub(crate) mod revocations;
pub(crate) mod rotation;
pub(crate) mod search;
pub(crate) mod services;
pub(crate) mod trust;

use serde_json::{Value, json};

use crate::visit::Visit;

/// The number of rows in a table.
const PAGE_ROWS: usize = 50;

/// Returns the rows of the page that the `page` field selects, and the values for the page links.
fn paginate<'a, T>(visit: &Visit<'_>, rows: &'a [T]) -> (&'a [T], Value) {
    paginate_by(visit.field("page"), PAGE_ROWS, rows)
}

/// Like [`paginate`], for any page size. An invalid page number selects the nearest page, or else the first.
fn paginate_by<'a, T>(requested: &str, page_size: usize, rows: &'a [T]) -> (&'a [T], Value) {
    let last = rows.len().div_ceil(page_size).max(1);
    let number = requested.parse().unwrap_or(1).clamp(1, last);
    let page_rows = rows.chunks(page_size).nth(number - 1).unwrap_or_default();
    (page_rows, json!({ "number": number, "last": last, "total": rows.len() }))
}
