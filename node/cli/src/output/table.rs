//! Lays out a table. One that is too wide gets shorter IDs, then shorter SPIFFE IDs, and finally truncated cells.

use std::{collections::BTreeSet, sync::LazyLock};

use carrack_authority::spiffe::{SpiffeId, SpiffePath};
use comfy_table::{ColumnConstraint, ContentArrangement, Row, Table, presets};
use regex::{Captures, Regex};

pub const WIDTH_MAX: u16 = 120;
/// The number of hexadecimal digits in a shortened ID, unless two IDs in the table need more.
pub const PREFIX_DIGITS_MIN: usize = 8;
/// A column of at most this width, such as a time, is never truncated.
const NARROW_COLUMN: u16 = 24;
/// The columns that contain IDs. Other columns may contain text that only looks like one.
const ID_COLUMNS: [&str; 11] = [
    "AccessorID",
    "Authorized by",
    "Held by",
    "ID",
    "Issuer",
    "Join token",
    "Revoked",
    "Root",
    "Rule",
    "Serial",
    "Token",
];

/// A key ID or serial number, a UUID, or a digest.
static ID: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new("[0-9a-f]{2}(:[0-9a-f]{2}){19}|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{32,}")
        .expect("the pattern is valid")
});

pub(super) fn plain() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_truncation_indicator("…");
    table
}

pub(super) fn align(mut table: Table) -> String {
    table.column_iter_mut().for_each(|column| {
        column.set_padding((0, 2));
    });
    table.trim_fmt()
}

fn build(headings: &[&str], rows: &[Vec<String>]) -> Table {
    let mut table = plain();
    let one_line = |mut row: Row| {
        row.max_height(1);
        row
    };
    table.set_header(one_line(headings.into())).add_rows(rows.iter().map(|row| one_line(row.into())));
    table
}

fn fits(headings: &[&str], rows: &[Vec<String>]) -> bool {
    let widths = build(headings, rows).column_max_content_widths();
    widths.iter().map(|width| usize::from(*width) + 2).sum::<usize>() <= usize::from(WIDTH_MAX) + 2
}

/// Returns the table, and whether a cell was truncated. The cells must be single lines.
pub(super) fn render(headings: &[&str], mut rows: Vec<Vec<String>>, is_wide: bool) -> (String, bool) {
    for shorten in [shorten_ids, shorten_identities] {
        if !is_wide && !fits(headings, &rows) {
            shorten(headings, &mut rows);
        }
    }

    let mut table = build(headings, &rows);
    let is_truncated = !is_wide && !fits(headings, &rows);
    if is_truncated {
        let widths = table.column_max_content_widths();
        // Without a delimiter, a cell is cut at the column's edge instead of at a space.
        table.set_content_arrangement(ContentArrangement::Dynamic).set_width(WIDTH_MAX + 2).set_delimiter('\0');
        for (column, _) in table.column_iter_mut().zip(widths).filter(|(_, width)| *width <= NARROW_COLUMN) {
            column.set_constraint(ColumnConstraint::ContentWidth);
        }
    }
    (align(table), is_truncated)
}

/// Returns the beginning of an ID that has `digits` hexadecimal digits.
fn prefix(id: &str, digits: usize) -> &str {
    let last = id.match_indices(|character: char| character.is_ascii_hexdigit()).nth(digits - 1);
    last.map_or(id, |(position, _)| &id[..=position])
}

fn shorten_ids(headings: &[&str], rows: &mut [Vec<String>]) {
    for column in (0..headings.len()).filter(|column| ID_COLUMNS.contains(&headings[*column])) {
        let ids = BTreeSet::from_iter(rows.iter().flat_map(|row| ID.find_iter(&row[column])).map(|id| id.as_str()));
        let ids = Vec::from_iter(ids.into_iter().map(str::to_owned));

        let shorten = |id: &Captures<'_>| {
            // In sorted order, the most similar IDs are the neighbors.
            let position = ids.partition_point(|other| **other < id[0]);
            let neighbors = [position.checked_sub(1), Some(position + 1)].map(|index| ids.get(index?));
            let prefixes = (PREFIX_DIGITS_MIN..32).step_by(2).map(|digits| prefix(&id[0], digits));
            let mut unique =
                prefixes.filter(|prefix| !neighbors.iter().flatten().any(|neighbor| neighbor.starts_with(prefix)));
            unique.next().unwrap_or(&id[0]).to_owned()
        };

        rows.iter_mut().for_each(|row| row[column] = ID.replace_all(&row[column], shorten).into_owned());
    }
}

/// A datacenter issues only for its own services and agents, so the name identifies such a SPIFFE ID.
fn shorten_identities(headings: &[&str], rows: &mut [Vec<String>]) {
    let Some(column) = headings.iter().position(|heading| *heading == "Identity") else { return };
    for row in rows {
        row[column] = match row[column].parse().map(|id: SpiffeId| id.path) {
            Ok(SpiffePath::Service { service, .. }) => service.to_string(),
            Ok(SpiffePath::Agent { node, .. }) => format!("agent {node}"),
            _ => continue,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_table_that_is_too_wide_is_shortened_and_its_ids_stay_distinct() {
        let id = |start: &str| format!("{start}{}", ":ff".repeat(15));
        let uuid = "3fae8f1c-5c4d-4c39-9ff9-4d4ba1d5d9a6";
        let table = |description: &str, is_wide| {
            let rows = ["00:11:22:33:44", "00:11:22:33:55"].map(|start| vec![id(start), description.to_owned()]);
            render(&["ID", "Description"], rows.into(), is_wide)
        };

        assert!(table(uuid, false).0.contains(&id("00:11:22:33:44")));

        let (text, is_truncated) = table(&[uuid; 2].join(" "), false);
        assert!(text.ends_with(&format!("\n00:11:22:33:55  {uuid} {uuid}")) && !is_truncated, "{text}");

        let long = "a word ".repeat(40);
        let (text, is_truncated) = table(&long, false);
        assert!(is_truncated && text.ends_with('…') && text.lines().count() == 3, "{text}");
        assert_eq!(text.lines().map(|line| line.chars().count()).max(), Some(120));
        assert!(table(&long, true).0.contains(&format!("{}  {}", id("00:11:22:33:55"), long.trim())));
    }
}
