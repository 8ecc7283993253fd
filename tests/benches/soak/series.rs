//! Records the soak test's time series, and decides whether each has levelled off.

/// The share by which a series' mean may rise from the second third of the run to the last. A series that grows
/// linearly from zero rises by two thirds.
const GROWTH_MAX: f64 = 0.1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    MemoryMib,
    DiskMib,
    OpenFiles,
    Records,
    TableBytes,
}

impl Unit {
    fn label(self) -> &'static str {
        match self {
            Self::MemoryMib => "memory in MiB",
            Self::DiskMib => "disk in MiB",
            Self::OpenFiles => "open files",
            Self::Records => "records",
            Self::TableBytes => "bytes",
        }
    }

    /// The rise that is always allowed, because the mean of a small value depends on when the samples are taken.
    fn noise(self) -> f64 {
        match self {
            Self::MemoryMib | Self::DiskMib | Self::Records => 2.0,
            Self::OpenFiles => 4.0,
            Self::TableBytes => 4096.0,
        }
    }
}

/// The samples of one table, or of one resource of a process, in chronological order.
pub(super) struct Series {
    name: String,
    unit: Unit,
    is_exempt: bool,
    pub(super) values: Vec<f64>,
}

impl Series {
    pub(super) fn title(&self) -> String {
        let note = if self.is_exempt { " (not checked)" } else { "" };
        format!("{}, {}{note}", self.name, self.unit.label())
    }

    pub(super) fn peak(&self) -> f64 {
        self.values.iter().copied().fold(0.0, f64::max)
    }

    pub(super) fn thirds(&self) -> [&[f64]; 3] {
        let count = self.values.len();
        [0, 1, 2].map(|third| &self.values[count * third / 3..count * (third + 1) / 3])
    }

    /// Describes the growth of a series that has not levelled off.
    pub(super) fn growth(&self) -> Option<String> {
        let [_, before, after] = self.thirds().map(|values| values.iter().sum::<f64>() / values.len() as f64);
        let limit = before + (before * GROWTH_MAX).max(self.unit.noise());

        // The mean of an empty third is NaN, which fails this comparison.
        if after <= limit || self.is_exempt {
            return None;
        }
        Some(format!("{}: the mean rose from {before:.1} to {after:.1}, above {limit:.1}", self.title()))
    }

    /// Returns whether the series both rose and fell in the last third of the run.
    fn has_churn(&self) -> bool {
        let [_, _, last] = self.thirds();
        !last.is_sorted() && !last.iter().rev().is_sorted()
    }
}

/// All series of a run, in the order of their first samples.
#[derive(Default)]
pub(super) struct Recording(Vec<Series>);

impl Recording {
    pub(super) fn add(&mut self, name: &str, unit: Unit, value: f64) {
        match self.0.iter_mut().find(|series| series.name == name && series.unit == unit) {
            Some(series) => series.values.push(value),
            None => self.0.push(Series { name: name.into(), unit, is_exempt: false, values: vec![value] }),
        }
    }

    /// Allows a recorded table to keep growing.
    pub(super) fn exempt(&mut self, table: &str) {
        self.0.iter_mut().filter(|series| series.name == table).for_each(|series| series.is_exempt = true);
    }

    pub(super) fn nonzero_series(&self) -> impl Iterator<Item = &Series> {
        self.0.iter().filter(|series| series.peak() > 0.0)
    }

    /// Reports each series that still grows. Also reports each of `churned_tables` that shows no churn, because an
    /// unused table is level too.
    pub(super) fn violations(&self, churned_tables: &[&str]) -> Vec<String> {
        let mut violations = Vec::from_iter(self.0.iter().filter_map(Series::growth));

        for table in churned_tables {
            if !self.0.iter().any(|series| series.name == *table && series.has_churn()) {
                violations.push(format!("{table}: the table did not both grow and shrink in the last third"));
            }
        }
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(unit: Unit, value_at: fn(f64) -> f64) -> Recording {
        let mut recording = Recording::default();
        (0..300).for_each(|time| recording.add("a", unit, value_at(time.into())));
        recording
    }

    #[test]
    fn a_series_that_levels_off_passes() {
        for (shape, recording) in [
            ("warm-up", record(Unit::Records, |time| time.min(100.0))),
            ("sawtooth", record(Unit::DiskMib, |time| 50.0 + time % 30.0)),
            ("spike", record(Unit::MemoryMib, |time| if time == 250.0 { 230.0 } else { 130.0 })),
            ("noise", record(Unit::OpenFiles, |time| if time < 200.0 { 10.0 } else { 13.0 })),
        ] {
            assert!(recording.violations(&[]).is_empty(), "{shape}");
        }
    }

    #[test]
    fn a_series_that_keeps_growing_fails() {
        for (shape, recording) in [
            ("slow leak", record(Unit::Records, |time| time / 30.0)),
            ("leak above a base", record(Unit::MemoryMib, |time| 100.0 + time / 6.0)),
            ("rising sawtooth", record(Unit::DiskMib, |time| time / 10.0 + time % 30.0)),
            ("late leak", record(Unit::OpenFiles, |time| (time - 220.0).max(40.0))),
        ] {
            assert_eq!(recording.violations(&[]).len(), 1, "{shape}");
        }
    }

    #[test]
    fn only_an_exempt_table_may_grow() {
        let mut recording = record(Unit::Records, |time| time);
        recording.exempt("other");
        assert_eq!(recording.violations(&[]).len(), 1);

        recording.exempt("a");
        assert_eq!(recording.violations(&[]).len(), 0);
    }

    #[test]
    fn a_table_without_churn_fails() {
        assert_eq!(record(Unit::Records, |time| time % 2.0).violations(&["a"]).len(), 0);
        assert_eq!(record(Unit::Records, |time| time % 2.0).violations(&["missing"]).len(), 1);
        assert_eq!(record(Unit::Records, |time| time.min(150.0) % 2.0).violations(&["a"]).len(), 1);
    }
}
