//! Parses rate settings such as `CSRMaxPerSecond`. Consul allows fractions, whereas carrack uses whole numbers.

/// Parses a non-negative number. Fractions are rounded up, so that a low rate does not become 0.
pub fn parse(text: &str) -> Option<u32> {
    let number: f64 = text.parse().ok()?;
    number.ceil().to_string().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_rounded_up() {
        for (text, rate) in [("0.5", 1), ("1.5", 2), ("50", 50), ("50.0", 50), ("0", 0), ("4294967295", u32::MAX)] {
            assert_eq!(parse(text), Some(rate), "{text}");
        }
        for text in ["-1", "-0.5", "4294967295.5", "1e30", "NaN", "inf", "", " 1", "many"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
