//! Warns about the replicated tables that are nearly full.

use std::collections::BTreeSet;

use carrack_authority::{
    State,
    capacity::{TABLES, TableLimit, WhenFull},
};
use carrack_base::{
    log,
    telemetry::problems::{Problem, ProblemCode},
};

fn nearly_full_tables(state: &State) -> impl Iterator<Item = (&'static TableLimit, usize)> {
    TABLES.iter().map(|table| (table, (table.count)(state))).filter(|(table, count)| table.is_nearly_full(*count))
}

/// Returns a problem for each nearly full table at whose limit clients or emergency commands fail.
pub fn problems(state: &State) -> impl Iterator<Item = Problem> {
    ProblemCode::TableNearlyFull.each(nearly_full_tables(state).filter_map(|(table, count)| {
        let TableLimit { name, records, limit, when_full: WhenFull::Fails { remedy }, .. } = table else { return None };
        Some(format!("the table `{name}` is nearly full, with {count} of at most {limit} {records}. {remedy}"))
    }))
}

/// Logs a warning when a table becomes nearly full.
#[derive(Default)]
pub(crate) struct CapacityWarnings {
    logged: BTreeSet<&'static str>,
}

impl CapacityWarnings {
    pub(crate) fn observe(&mut self, state: &State) {
        let previous = std::mem::take(&mut self.logged);

        for (table, count) in nearly_full_tables(state) {
            if !previous.contains(table.name) {
                log::warn!(table = table.name, count, limit = table.limit, "a replicated table is nearly full");
            }
            self.logged.insert(table.name);
        }
    }
}
