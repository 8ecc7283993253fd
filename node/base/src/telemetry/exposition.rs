//! Parses the OpenMetrics text that a registry encodes. `prometheus-client` offers no other way to read metric values.

use std::collections::BTreeMap;

/// One sample line in OpenMetrics text.
#[derive(Clone, Debug, PartialEq)]
pub struct MetricSample<'a> {
    /// The name of the metric family.
    pub metric: &'a str,
    /// The metric type, such as `gauge`, `counter` or `histogram`.
    pub kind: &'a str,
    /// The suffix after the family name, such as `_total` or `_bucket`. May be empty.
    pub suffix: &'a str,
    pub labels: BTreeMap<String, String>,
    pub value: f64,
}

/// Parses all sample lines. On failure, returns the first line that cannot be parsed.
pub fn lines(text: &str) -> Result<Vec<MetricSample<'_>>, &str> {
    let mut samples = Vec::new();
    let mut metric = "";
    let mut kind = "";

    for line in text.lines() {
        let Some(comment) = line.strip_prefix("# ") else {
            samples.push(read(line, metric, kind).ok_or(line)?);
            continue;
        };
        if let Some(declaration) = comment.strip_prefix("TYPE ").and_then(|rest| rest.split_once(' ')) {
            (metric, kind) = declaration;
        }
    }

    Ok(samples)
}

fn read<'a>(line: &'a str, metric: &'a str, kind: &'a str) -> Option<MetricSample<'a>> {
    let rest = line.strip_prefix(metric)?;
    let end = rest.find(['{', ' '])?;
    let (suffix, rest) = rest.split_at(end);

    let (labels, value) = match rest.strip_prefix('{') {
        Some(rest) => labels(rest)?,
        None => (BTreeMap::new(), rest),
    };
    Some(MetricSample { metric, kind, suffix, labels, value: value.trim().parse().ok()? })
}

/// Parses the labels up to the closing brace. Returns them with the remaining text.
fn labels(mut rest: &str) -> Option<(BTreeMap<String, String>, &str)> {
    let mut labels = BTreeMap::new();
    loop {
        if let Some(rest) = rest.strip_prefix('}') {
            return Some((labels, rest));
        }

        let (name, quoted) = rest.trim_start_matches(',').split_once("=\"")?;
        let (value, after) = unquoted(quoted)?;
        labels.insert(name.to_owned(), value);
        rest = after;
    }
}

/// Parses a label value up to its closing quote. Returns it with the remaining text.
fn unquoted(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut characters = text.char_indices();
    while let Some((position, character)) = characters.next() {
        match character {
            '"' => return Some((value, &text[position + 1..])),
            '\\' => value.push(match characters.next()?.1 {
                'n' => '\n',
                other => other,
            }),
            other => value.push(other),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_parsed_and_a_malformed_line_is_reported() {
        let text = "# HELP a_b Some help.\n# TYPE a_b counter\na_b_total{x=\"1\",y=\"a\\\"b\\\\c\\nd, e}\"} 3\n\
                    # TYPE g gauge\ng -1.5\n# TYPE h histogram\nh_bucket{le=\"+Inf\"} 2\n# EOF\n";

        let samples = lines(text).unwrap();

        let labels = [("x", "1"), ("y", "a\"b\\c\nd, e}")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        let first =
            MetricSample { metric: "a_b", kind: "counter", suffix: "_total", labels: labels.into(), value: 3.0 };
        assert_eq!(samples[0], first);
        assert_eq!((samples[1].kind, samples[1].suffix, samples[1].value), ("gauge", "", -1.5));
        assert_eq!((samples[2].suffix, samples[2].labels["le"].as_str()), ("_bucket", "+Inf"));

        assert_eq!(lines("# TYPE g gauge\ng{x=\"1} 1"), Err("g{x=\"1} 1"));
        assert_eq!(lines("# TYPE g gauge\ng one"), Err("g one"));
    }
}
