//! Collects repeated measurements in a table, and prints the median and the range of each cell.

use std::collections::BTreeMap;

use comfy_table::{Table, presets::ASCII_MARKDOWN};
use serde::Serialize;

/// The samples of one measurement, in ascending order. There is at least one.
#[derive(Serialize)]
pub(crate) struct Samples(Vec<f64>);

impl Samples {
    pub(crate) fn median(&self) -> f64 {
        f64::midpoint(self.0[(self.0.len() - 1) / 2], self.0[self.0.len() / 2])
    }

    pub(crate) fn range(&self) -> (f64, f64) {
        (self.0[0], self.0[self.0.len() - 1])
    }

    fn summary(&self) -> String {
        let median = self.median();
        let (min, max) = self.range();
        let digits = usize::from(median < 100.0) + usize::from(median < 10.0);
        match self.0.len() {
            1 => format!("{median:.digits$}"),
            _ => format!("{median:.digits$} ({min:.digits$} to {max:.digits$})"),
        }
    }
}

/// A table of samples. Rows and columns appear in the order in which they were first used.
#[derive(Default)]
pub(crate) struct Figures {
    rows: Vec<String>,
    columns: Vec<String>,
    cells: BTreeMap<String, BTreeMap<String, Samples>>,
}

impl Figures {
    pub(crate) fn add(&mut self, column: &str, row: &str, value: f64) {
        for (names, name) in [(&mut self.rows, row), (&mut self.columns, column)] {
            if !names.iter().any(|known| known == name) {
                names.push(name.into());
            }
        }

        let samples = self.cells.entry(column.into()).or_default().entry(row.into()).or_insert(Samples(Vec::new()));
        samples.0.push(value);
        samples.0.sort_by(f64::total_cmp);
    }

    /// Returns the name of each column, with the samples of its cell in `row` unless that cell is empty.
    pub(crate) fn row(&self, row: &str) -> impl Iterator<Item = (&str, Option<&Samples>)> {
        self.columns.iter().map(move |column| (column.as_str(), self.cells[column].get(row)))
    }

    /// Prints a Markdown table, or every sample as JSON.
    #[expect(clippy::print_stdout, reason = "the result of a command")]
    pub(crate) fn print(&self, as_json: bool) -> anyhow::Result<()> {
        if as_json {
            println!("{}", serde_json::to_string_pretty(&self.cells)?);
            return Ok(());
        }

        let mut table = Table::new();
        table.load_style(ASCII_MARKDOWN);
        table.set_header(std::iter::once("median (range)").chain(self.columns.iter().map(String::as_str)));
        for row in &self.rows {
            let cells = self.row(row).map(|(_, samples)| samples.map(Samples::summary).unwrap_or_default());
            table.add_row(std::iter::once(row.clone()).chain(cells));
        }
        println!("{table}");
        Ok(())
    }
}

/// Reports the current step on standard error.
#[expect(clippy::print_stderr, reason = "a benchmark takes minutes")]
pub(crate) fn progress(step: &str) {
    eprintln!("{step}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_shows_the_median_and_the_range() {
        let mut figures = Figures::default();
        [900.0, 100.0, 300.0, 200.0].into_iter().for_each(|value| figures.add("b", "rate", value));
        figures.add("a", "rate", 1.234);
        figures.add("c", "other", 1.0);

        let row = Vec::from_iter(figures.row("rate").map(|(column, samples)| (column, samples.map(Samples::summary))));
        assert_eq!(row, [("b", Some("250 (100 to 900)".into())), ("a", Some("1.23".into())), ("c", None)]);
    }
}
