//! Turns a prober's results into periodic reports: the handshake rate, the totals, and new failures.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use serde_json::{Value, json};
use tokio::time::Instant;

use super::ProbeResults;
use crate::cli::output::visible;

/// Minimum window over which the handshake rate is computed.
const RATE_WINDOW: Duration = Duration::from_secs(1);
/// Maximum number of samples kept for the rate. Sampling more than 32 times per second shortens the window.
const SAMPLES_MAX: usize = 32;

/// Builds successive probe reports, and remembers which failures it has already reported.
#[derive(Debug, Default)]
pub struct ProbeReporter {
    looks: VecDeque<(Instant, u64)>,
    /// The initial counts of successful and failed handshakes, which are subtracted from the totals.
    before: (u64, u64),
    failed_told: u64,
    failure_told: Option<String>,
    troubles_told: Vec<String>,
}

/// One report of the prober's progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeReport {
    /// Successful handshakes per second, or `None` in the first report.
    pub per_second: Option<u64>,
    /// The number of successful handshakes.
    pub shaken: u64,
    /// The number of failed handshakes.
    pub failed: u64,
    /// Failures and errors that have not been reported before, one per line.
    pub news: Vec<String>,
}

impl ProbeReporter {
    /// Creates a reporter that counts only the handshakes after this snapshot.
    pub fn since(seen: &ProbeResults) -> Self {
        let before = (seen.shaken, seen.failed);
        Self { before, failed_told: seen.failed, troubles_told: seen.troubles.clone(), ..Self::default() }
    }

    /// Records a sample of the results and returns the next report.
    pub fn sample(&mut self, seen: &ProbeResults, now: Instant) -> ProbeReport {
        self.looks.push_back((now, seen.shaken));
        let is_old = |looks: &VecDeque<(Instant, u64)>| {
            looks.len() > SAMPLES_MAX || looks.get(1).is_some_and(|(at, _)| now.duration_since(*at) >= RATE_WINDOW)
        };
        while is_old(&self.looks) {
            self.looks.pop_front();
        }
        let rate = |&(at, shaken): &(Instant, u64)| {
            let (millis, more) = (now.duration_since(at).as_millis(), seen.shaken.saturating_sub(shaken));
            (u128::from(more) * 1000).checked_div(millis)
        };
        let per_second = self.looks.front().and_then(rate).map(|rate| u64::try_from(rate).unwrap_or(u64::MAX));
        let (shaken, failed) = (seen.shaken.saturating_sub(self.before.0), seen.failed.saturating_sub(self.before.1));
        ProbeReport { per_second, shaken, failed, news: self.unreported_errors(seen) }
    }

    fn unreported_errors(&mut self, seen: &ProbeResults) -> Vec<String> {
        let mut news = Vec::new();
        if seen.failed > self.failed_told {
            self.failed_told = seen.failed;
            let last = seen.failures.back().cloned();
            if last != self.failure_told {
                news.extend(last.iter().map(|why| format!("a handshake failed: {}", visible(why))));
                self.failure_told = last;
            }
        }
        if seen.troubles != self.troubles_told {
            news.extend(seen.troubles.iter().map(|trouble| format!("cannot probe {}", visible(trouble))));
            self.troubles_told.clone_from(&seen.troubles);
        }
        news
    }

    /// Returns the final summary: the totals, the failure reasons, and the workloads that could not be probed.
    pub fn summary(&self, seen: &ProbeResults) -> Vec<String> {
        let (shaken, failed) = (seen.shaken.saturating_sub(self.before.0), seen.failed.saturating_sub(self.before.1));
        let mut lines = vec![format!(
            "handshakes: {} succeeded, {} failed",
            with_thousands_separators(shaken),
            with_thousands_separators(failed)
        )];
        if failed > 0 {
            let count = usize::try_from(failed).unwrap_or(usize::MAX).min(seen.failures.len());
            let failures: BTreeSet<&String> = seen.failures.iter().rev().take(count).collect();
            lines.extend(failures.into_iter().map(|why| format!("  failed: {}", visible(why))));
        }
        lines.extend(seen.troubles.iter().map(|trouble| format!("  cannot probe {}", visible(trouble))));
        lines
    }
}

impl ProbeReport {
    /// Formats the report as one line, such as `handshakes: 187/s, 12,345 succeeded, 0 failed`.
    pub fn line(&self) -> String {
        let rate = self.per_second.map_or_else(String::new, |rate| format!("{}/s, ", with_thousands_separators(rate)));
        format!(
            "handshakes: {rate}{} succeeded, {} failed",
            with_thousands_separators(self.shaken),
            with_thousands_separators(self.failed)
        )
    }

    /// Returns the report as JSON, including the most recent failure messages.
    pub fn json(&self, seen: &ProbeResults) -> Value {
        json!({
            "PerSecond": self.per_second, "Succeeded": self.shaken, "Failed": self.failed, "Failures": seen.failures,
            "Troubles": seen.troubles,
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

    fn seen(shaken: u64, failures: &[&str], troubles: &[&str]) -> ProbeResults {
        ProbeResults {
            shaken,
            failed: failures.len() as u64,
            failures: failures.iter().map(|&text| text.into()).collect(),
            troubles: troubles.iter().map(|&text| text.into()).collect(),
        }
    }

    #[test]
    fn digits_are_grouped_by_three() {
        for (number, text) in [(0, "0"), (999, "999"), (1000, "1,000"), (12_345, "12,345"), (1_234_567, "1,234,567")] {
            assert_eq!(with_thousands_separators(number), text);
        }
    }

    #[test]
    fn the_rate_is_that_of_the_last_second() {
        let (mut view, start) = (ProbeReporter::default(), Instant::now());
        let mut at = |millis: u64, shaken: u64| {
            view.sample(&seen(shaken, &[], &[]), start + Duration::from_millis(millis)).line()
        };
        assert_eq!(at(0, 12_000), "handshakes: 12,000 succeeded, 0 failed");
        assert_eq!(at(500, 12_100), "handshakes: 200/s, 12,100 succeeded, 0 failed");
        assert_eq!(at(1000, 12_150), "handshakes: 150/s, 12,150 succeeded, 0 failed");
        assert_eq!(at(2000, 12_160), "handshakes: 10/s, 12,160 succeeded, 0 failed");
        assert_eq!(at(3000, 12_160), "handshakes: 0/s, 12,160 succeeded, 0 failed");
    }

    #[test]
    fn each_reason_is_told_once_and_all_are_in_the_summary() {
        let (mut view, now) = (ProbeReporter::default(), Instant::now());
        let mut news = |seen: &ProbeResults| view.sample(seen, now).news;
        assert_eq!(news(&seen(1, &[], &[])), Vec::<String>::new());
        assert_eq!(news(&seen(1, &["a calls b: \u{1b}[31mred"], &[])), ["a handshake failed: a calls b: ?[31mred"]);
        let twice = ["a calls b: \u{1b}[31mred"; 2];
        assert_eq!(news(&seen(1, &twice, &[])), Vec::<String>::new());
        assert_eq!(news(&seen(1, &twice, &["b: refused"])), ["cannot probe b: refused"]);
        assert_eq!(news(&seen(1, &twice, &["b: refused"])), Vec::<String>::new());
        assert_eq!(
            view.summary(&seen(1, &twice, &["b: refused"])),
            ["handshakes: 1 succeeded, 2 failed", "  failed: a calls b: ?[31mred", "  cannot probe b: refused"]
        );
    }

    #[test]
    fn what_was_there_before_is_not_counted() {
        let before = seen(1000, &["x"], &[]);
        let mut view = ProbeReporter::since(&before);
        let look = view.sample(&seen(1500, &["x"], &[]), Instant::now());
        assert_eq!((look.shaken, look.failed, look.news), (500, 0, Vec::new()));
        assert_eq!(view.summary(&seen(1500, &["x"], &[])), ["handshakes: 500 succeeded, 0 failed"]);
    }
}
