//! Turns a prober's results into periodic reports: the handshake rate, the totals, and new failures.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use carrack_cli::output::visible;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::ProbeResults;

/// Minimum window over which the handshake rate is computed.
const RATE_WINDOW: Duration = Duration::from_secs(1);
/// Maximum number of samples kept for the rate. Sampling more than 32 times per second shortens the window.
const SAMPLES_MAX: usize = 32;

/// Builds successive probe reports, and remembers which failures it has already reported.
#[derive(Debug, Default)]
pub struct ProbeReporter {
    samples: VecDeque<(Instant, u64)>,
    /// The initial counts of successful and failed handshakes, which are subtracted from the totals.
    baseline: (u64, u64),
    reported_failure_count: u64,
    reported_failure: Option<String>,
    reported_errors: Vec<String>,
}

/// One report of the prober's progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeReport {
    /// Successful handshakes per second, or `None` in the first report.
    pub per_second: Option<u64>,
    /// The number of successful handshakes.
    pub succeeded: u64,
    /// The number of failed handshakes.
    pub failed: u64,
    /// Failures and errors that have not been reported before, one per line.
    pub new_errors: Vec<String>,
}

impl ProbeReporter {
    /// Creates a reporter that counts only the handshakes after this snapshot.
    pub fn since(results: &ProbeResults) -> Self {
        let baseline = (results.succeeded, results.failed);
        Self {
            baseline,
            reported_failure_count: results.failed,
            reported_errors: results.errors.clone(),
            ..Self::default()
        }
    }

    /// Records a sample of the results and returns the next report.
    pub fn sample(&mut self, results: &ProbeResults, now: Instant) -> ProbeReport {
        self.samples.push_back((now, results.succeeded));
        let is_old = |samples: &VecDeque<(Instant, u64)>| {
            samples.len() > SAMPLES_MAX
                || samples.get(1).is_some_and(|(sampled_at, _)| now.duration_since(*sampled_at) >= RATE_WINDOW)
        };
        while is_old(&self.samples) {
            self.samples.pop_front();
        }

        let rate = |&(sampled_at, succeeded): &(Instant, u64)| {
            let millis = now.duration_since(sampled_at).as_millis();
            let increase = results.succeeded.saturating_sub(succeeded);
            (u128::from(increase) * 1000).checked_div(millis)
        };
        let per_second = self.samples.front().and_then(rate).map(|rate| u64::try_from(rate).unwrap_or(u64::MAX));

        let succeeded = results.succeeded.saturating_sub(self.baseline.0);
        let failed = results.failed.saturating_sub(self.baseline.1);
        ProbeReport { per_second, succeeded, failed, new_errors: self.unreported_errors(results) }
    }

    fn unreported_errors(&mut self, results: &ProbeResults) -> Vec<String> {
        let mut new_errors = Vec::new();
        if results.failed > self.reported_failure_count {
            self.reported_failure_count = results.failed;
            let last = results.failures.back().cloned();
            if last != self.reported_failure {
                new_errors.extend(last.iter().map(|reason| format!("a handshake failed: {}", visible(reason))));
                self.reported_failure = last;
            }
        }

        if results.errors != self.reported_errors {
            new_errors.extend(results.errors.iter().map(|error| format!("cannot probe {}", visible(error))));
            self.reported_errors.clone_from(&results.errors);
        }
        new_errors
    }

    /// Returns the final summary: the totals, the failure reasons, and the workloads that could not be probed.
    pub fn summary(&self, results: &ProbeResults) -> Vec<String> {
        let succeeded = results.succeeded.saturating_sub(self.baseline.0);
        let failed = results.failed.saturating_sub(self.baseline.1);
        let mut lines = vec![format!(
            "handshakes: {} succeeded, {} failed",
            with_thousands_separators(succeeded),
            with_thousands_separators(failed)
        )];

        if failed > 0 {
            let count = usize::try_from(failed).unwrap_or(usize::MAX).min(results.failures.len());
            let failures: BTreeSet<&String> = results.failures.iter().rev().take(count).collect();
            lines.extend(failures.into_iter().map(|reason| format!("  failed: {}", visible(reason))));
        }
        lines.extend(results.errors.iter().map(|error| format!("  cannot probe {}", visible(error))));
        lines
    }
}

impl ProbeReport {
    /// Formats the report as one line, such as `handshakes: 187/s, 12,345 succeeded, 0 failed`.
    pub fn line(&self) -> String {
        let rate = self.per_second.map_or_else(String::new, |rate| format!("{}/s, ", with_thousands_separators(rate)));
        format!(
            "handshakes: {rate}{} succeeded, {} failed",
            with_thousands_separators(self.succeeded),
            with_thousands_separators(self.failed)
        )
    }

    /// Returns the report as JSON, including the most recent failure messages.
    pub fn json(&self, results: &ProbeResults) -> Value {
        json!({
            "PerSecond": self.per_second, "Succeeded": self.succeeded, "Failed": self.failed,
            "Failures": results.failures, "Troubles": results.errors,
        })
    }
}

/// Formats a number with commas as thousands separators.
fn with_thousands_separators(number: u64) -> String {
    let digits = number.to_string();
    let first = digits.len() % 3;
    let mut text = digits[..first].to_owned();
    for (position, digit) in digits[first..].chars().enumerate() {
        if position % 3 == 0 && !text.is_empty() {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results(succeeded: u64, failures: &[&str], errors: &[&str]) -> ProbeResults {
        ProbeResults {
            succeeded,
            failed: failures.len() as u64,
            failures: failures.iter().map(|&text| text.into()).collect(),
            errors: errors.iter().map(|&text| text.into()).collect(),
        }
    }

    #[test]
    fn digits_are_grouped_by_three() {
        for (number, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (12_345, "12,345"), (1_234_567, "1,234,567")] {
            assert_eq!(with_thousands_separators(number), text);
        }
    }

    #[test]
    fn rate_is_computed_over_the_last_second() {
        let mut reporter = ProbeReporter::default();
        let start = Instant::now();
        let mut at = |millis: u64, succeeded: u64| {
            reporter.sample(&results(succeeded, &[], &[]), start + Duration::from_millis(millis)).line()
        };

        assert_eq!(at(0, 12_000), "handshakes: 12,000 succeeded, 0 failed");
        assert_eq!(at(500, 12_100), "handshakes: 200/s, 12,100 succeeded, 0 failed");
        assert_eq!(at(1000, 12_150), "handshakes: 150/s, 12,150 succeeded, 0 failed");
        assert_eq!(at(2000, 12_160), "handshakes: 10/s, 12,160 succeeded, 0 failed");
        assert_eq!(at(3000, 12_160), "handshakes: 0/s, 12,160 succeeded, 0 failed");
    }

    #[test]
    fn each_error_is_reported_once_and_included_in_the_summary() {
        let mut reporter = ProbeReporter::default();
        let now = Instant::now();
        let mut new_errors = |results: &ProbeResults| reporter.sample(results, now).new_errors;

        assert_eq!(new_errors(&results(1, &[], &[])), Vec::<String>::new());
        assert_eq!(
            new_errors(&results(1, &["a calls b: \u{1b}[31mred"], &[])),
            ["a handshake failed: a calls b: ?[31mred"]
        );

        let twice = ["a calls b: \u{1b}[31mred"; 2];
        assert_eq!(new_errors(&results(1, &twice, &[])), Vec::<String>::new());
        assert_eq!(new_errors(&results(1, &twice, &["b: refused"])), ["cannot probe b: refused"]);
        assert_eq!(new_errors(&results(1, &twice, &["b: refused"])), Vec::<String>::new());

        assert_eq!(
            reporter.summary(&results(1, &twice, &["b: refused"])),
            ["handshakes: 1 succeeded, 2 failed", "  failed: a calls b: ?[31mred", "  cannot probe b: refused"]
        );
    }

    #[test]
    fn handshakes_before_the_baseline_are_not_counted() {
        let baseline = results(1000, &["x"], &[]);
        let mut reporter = ProbeReporter::since(&baseline);

        let report = reporter.sample(&results(1500, &["x"], &[]), Instant::now());

        assert_eq!((report.succeeded, report.failed, report.new_errors), (500, 0, Vec::new()));
        assert_eq!(reporter.summary(&results(1500, &["x"], &[])), ["handshakes: 500 succeeded, 0 failed"]);
    }
}
