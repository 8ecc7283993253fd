//! Formats the figures of a pair. Rounding never turns some traffic into none, or some failures into none.

/// Formats a number of events per second, without its unit.
pub(super) fn rate(per_second: f64) -> String {
    if per_second > 0.0 && per_second < 0.01 {
        return "< 0.01".into();
    }
    with_two_digits(per_second)
}

/// Formats a share between 0 and 1.
pub(super) fn percentage(share: f64) -> String {
    let percent = (share * 1000.0).round() / 10.0;
    let percent = if share > 0.0 && share < 1.0 { percent.clamp(0.1, 99.9) } else { percent };
    format!("{percent} %")
}

pub(super) fn latency(milliseconds: f64) -> String {
    if milliseconds >= 1000.0 {
        return format!("{} s", with_two_digits(milliseconds / 1000.0));
    }
    format!("{} ms", with_two_digits(milliseconds))
}

/// Keeps only the decimals that two significant digits need, and at most two.
fn with_two_digits(value: f64) -> String {
    let scale = match value {
        ..1.0 => 100.0,
        ..10.0 => 10.0,
        _ => 1.0,
    };
    ((value * scale).round() / scale).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_hides_neither_rare_traffic_nor_rare_failures() {
        assert_eq!([0.0, 0.001, 0.0333, 4.26, 1234.5].map(rate), ["0", "< 0.01", "0.03", "4.3", "1235"]);
        assert_eq!([0.0, 0.0001, 0.5, 0.99999, 1.0].map(percentage), ["0 %", "0.1 %", "50 %", "99.9 %", "100 %"]);
        assert_eq!([0.25, 12.4, 2500.0].map(latency), ["0.25 ms", "12 ms", "2.5 s"]);
    }
}
