//! Converts the registries' OpenMetrics output to the older Prometheus text format 0.0.4, for clients that request it.

use std::fmt::Write as _;

use axum::http::{HeaderMap, header};

/// The content type of OpenMetrics, the format that `prometheus-client` writes.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// The content type of the Prometheus text format 0.0.4.
const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A metrics exposition format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MetricsFormat {
    /// OpenMetrics 1.0.0.
    #[default]
    OpenMetrics,
    /// The Prometheus text format 0.0.4.
    PrometheusText,
}

impl MetricsFormat {
    /// Selects the format from a request's `Accept` header. Returns OpenMetrics unless the request prefers the older
    /// format.
    pub fn negotiate(headers: &HeaderMap) -> Self {
        let values = headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
        let mut open_metrics_quality = 0.0;
        let mut plain_quality = 0.0;

        for range in values.flat_map(|value| value.split(',')) {
            let mut parts = range.split(';').map(str::trim);
            let media_type = parts.next().unwrap_or_default().to_ascii_lowercase();
            let parameters: Vec<(&str, &str)> = parts.filter_map(|part| part.split_once('=')).collect();
            let parameter =
                |name: &str| parameters.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| *value);

            let quality = parameter("q").map_or(1.0, |text| text.parse::<f64>().unwrap_or_default());
            let version = parameter("version").map(|version| version.trim_matches('"'));
            match media_type.as_str() {
                "application/openmetrics-text" if matches!(version, None | Some("1.0.0" | "0.0.1")) => {
                    open_metrics_quality = quality.max(open_metrics_quality);
                }
                "text/plain" if matches!(version, None | Some("0.0.4")) => plain_quality = quality.max(plain_quality),
                _ => {}
            }
        }

        if plain_quality > open_metrics_quality { Self::PrometheusText } else { Self::OpenMetrics }
    }

    /// Converts OpenMetrics text to this format, and returns the content type with the result.
    pub fn render(self, text: String) -> (&'static str, String) {
        match self {
            Self::OpenMetrics => (OPEN_METRICS, text),
            Self::PrometheusText => (PLAIN, plain(&text)),
        }
    }
}

/// Converts OpenMetrics text to the Prometheus text format 0.0.4. In that format, `HELP` and `TYPE` lines name a
/// counter with its `_total` suffix, and there are fewer metric types.
fn plain(text: &str) -> String {
    let mut output = String::with_capacity(text.len());
    let mut help = None;

    for line in text.lines() {
        let Some(comment) = line.strip_prefix("# ") else {
            output.push_str(line);
            output.push('\n');
            continue;
        };

        if let Some(help_line) = comment.strip_prefix("HELP ") {
            help = help_line.split_once(' ').map(|(_, text)| text);
        } else if let Some((name, kind)) = comment.strip_prefix("TYPE ").and_then(|rest| rest.split_once(' ')) {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                "stateset" => ("", "gauge"),
                "unknown" => ("", "untyped"),
                _ => ("", kind),
            };

            // Writing to a string cannot fail.
            let _ = help.take().map(|help| writeln!(output, "# HELP {name}{suffix} {help}"));
            let _ = writeln!(output, "# TYPE {name}{suffix} {kind}");
        }
    }

    output
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn prometheus_text_is_selected_only_if_the_client_prefers_it() {
        let negotiate = |accept: &'static str| {
            MetricsFormat::negotiate(&HeaderMap::from_iter([(header::ACCEPT, HeaderValue::from_static(accept))]))
        };
        let prometheus = "application/openmetrics-text;version=1.0.0;q=0.5,application/openmetrics-text;version=0.0.1;q=0.4,\
                          text/plain;version=0.0.4;q=0.3,*/*;q=0.2";

        for accept in ["", "*/*", "text/html, */*;q=0.8", "text/plain;version=9", "text/plain;q=0", prometheus] {
            assert_eq!(negotiate(accept), MetricsFormat::OpenMetrics, "{accept}");
        }

        for accept in [
            "text/plain;version=0.0.4",
            "text/plain",
            "Text/Plain; Version=\"0.0.4\"; q=1, */*;q=0.1",
            "application/openmetrics-text;version=2.0.0,text/plain;q=0.1",
        ] {
            assert_eq!(negotiate(accept), MetricsFormat::PrometheusText, "{accept}");
        }

        assert_eq!(MetricsFormat::negotiate(&HeaderMap::new()), MetricsFormat::OpenMetrics);
    }

    #[test]
    fn prometheus_text_adds_name_suffixes_and_maps_metric_types() {
        let text = "# HELP a_b Some help.\n# TYPE a_b counter\na_b_total{x=\"# 1\"} 3\n# HELP v The version.\n# TYPE v info\n\
                    v_info{version=\"1\"} 1\n# HELP s_seconds Time.\n# TYPE s_seconds histogram\n# UNIT s_seconds seconds\n\
                    s_seconds_sum 1.5\n# EOF\n";
        let expected = "# HELP a_b_total Some help.\n# TYPE a_b_total counter\na_b_total{x=\"# 1\"} 3\n# HELP v_info The version.\n\
                        # TYPE v_info gauge\nv_info{version=\"1\"} 1\n# HELP s_seconds Time.\n# TYPE s_seconds histogram\ns_seconds_sum 1.5\n";

        assert_eq!(MetricsFormat::PrometheusText.render(text.into()), (PLAIN, expected.to_owned()));
        assert_eq!(MetricsFormat::OpenMetrics.render(text.into()), (OPEN_METRICS, text.to_owned()));
    }
}
