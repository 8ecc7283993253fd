//! `GET /v1/agent/metrics`: returns the metrics of `/metrics` in Consul's JSON format. Consul's values cover the last
//! ten seconds, but these are cumulative since the process started. A sample's minimum, maximum and standard deviation
//! are omitted, because histograms do not track them.

use std::collections::BTreeMap;

use carrack_authority::{text::redacted::Redacted, time::Timestamp};
use carrack_base::telemetry::{
    exposition::{self, MetricSample},
    metrics::Metrics,
};
use carrack_client::node::{CounterEntry, GaugeEntry, MetricsSummary, SampleEntry};

use crate::{
    error::HttpError,
    monitoring::{metrics_response, metrics_text},
    request::parameters::Parameters,
    response::{Reply, ResponseBuilder},
};

type Labels = BTreeMap<String, String>;

/// Builds the metrics response in Consul's JSON format, or in the format of `/metrics` if the request has
/// `format=prometheus`.
pub fn respond(metrics: &Metrics, now: Timestamp, parameters: &Parameters) -> Reply<MetricsSummary> {
    match parameters.text("format") {
        None => {}
        Some("prometheus") => return metrics_response(metrics, now, parameters.metrics_form),
        Some(other) => {
            let other = Redacted::new(other);
            return Err(HttpError::BadRequest(format!(
                "Invalid format `{other}`: omit the parameter for JSON, or set it to prometheus"
            )));
        }
    }

    let text = metrics_text(metrics, now)?;
    let lines = exposition::lines(&text);
    let lines = lines
        .map_err(|line| HttpError::Internal(format!("cannot parse this line of the encoded metrics: `{line}`")))?;
    ResponseBuilder::json(&summarize(&lines, now), parameters.is_pretty)
}

fn summarize(lines: &[MetricSample<'_>], now: Timestamp) -> MetricsSummary {
    let mut gauges = Vec::new();
    let mut counters = Vec::new();
    let mut samples = BTreeMap::new();
    for line in lines {
        let labels = line.labels.clone();
        let value = line.value;
        match line.kind {
            "counter" => counters.push(counter(line)),
            "histogram" => add(&mut samples, line),
            _ => gauges.push(GaugeEntry { name: format!("{}{}", line.metric, line.suffix), value, labels }),
        }
    }

    MetricsSummary {
        timestamp: format_go_time(now),
        gauges,
        points: Vec::new(),
        counters,
        samples: samples.into_values().collect(),
    }
}

fn counter(line: &MetricSample<'_>) -> CounterEntry {
    let count = line.value;
    let labels = line.labels.clone();
    let increment = if count > 0.0 { 1.0 } else { 0.0 };
    CounterEntry {
        name: line.metric.into(),
        count: whole_count(count),
        sum: count,
        min: increment,
        max: increment,
        mean: increment,
        stddev: 0.0,
        labels,
    }
}

#[expect(clippy::cast_precision_loss, reason = "the count was parsed as an f64")]
fn add(samples: &mut BTreeMap<(String, Labels), SampleEntry>, line: &MetricSample<'_>) {
    if line.suffix == "_bucket" {
        return;
    }

    let name = line.metric.to_owned();
    let labels = line.labels.clone();
    let entry = samples.entry((name.clone(), labels.clone()));
    let entry = entry.or_insert_with(|| SampleEntry { name, labels, ..SampleEntry::default() });

    match line.suffix {
        "_count" => entry.count = whole_count(line.value),
        _ => entry.sum = line.value,
    }
    entry.mean = if entry.count > 0 { entry.sum / entry.count as f64 } else { 0.0 };
}

/// Go clients decode `Count` into an integer, which fails for `2.0`.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "counts are whole and not negative")]
const fn whole_count(value: f64) -> u64 {
    value as u64
}

/// Formats a time as Go does, for example `2017-08-08 02:55:10 +0000 UTC`.
fn format_go_time(now: Timestamp) -> String {
    let text = Timestamp::from_seconds(now.seconds()).to_string();
    text.replace('T', " ").replace('Z', " +0000 UTC")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use carrack_base::telemetry::labels::IssuanceOutcome;

    use super::*;

    #[test]
    fn gauges_counters_and_histograms_are_converted_to_consuls_format() {
        let metrics = Metrics::new();
        metrics.count_issuance(IssuanceOutcome::Recorded);
        metrics.count_issuance(IssuanceOutcome::Recorded);
        metrics.observe_sign(Duration::from_millis(2));
        metrics.observe_sign(Duration::from_millis(4));
        metrics.set_log_bytes(12);

        let now = Timestamp::from_seconds(1_502_160_910);
        let text = metrics_text(&metrics, now).unwrap();
        let summary = summarize(&exposition::lines(&text).unwrap(), now);

        assert_eq!(summary.timestamp, "2017-08-08 02:55:10 +0000 UTC");
        let bytes = GaugeEntry { name: "carrack_log_bytes".into(), value: 12.0, labels: Labels::new() };
        assert!(summary.gauges.contains(&bytes));

        let recorded = Labels::from([("outcome".to_owned(), "recorded".to_owned())]);
        let found = summary
            .counters
            .iter()
            .find(|counter| counter.labels == recorded && counter.name == "carrack_issuances")
            .unwrap();
        assert_eq!((found.count, found.sum, found.mean), (2, 2.0, 1.0));

        let sign = summary.samples.iter().find(|sample| sample.name == "carrack_sign_seconds").unwrap();
        assert_eq!(sign.count, 2);
        assert!((sign.mean - 0.003).abs() < 1e-9, "{}", sign.mean);
    }
}
