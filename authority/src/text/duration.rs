//! Durations in Go's syntax (`72h`, `1h30m`, `1.5h`, `150ms`), as used by settings, flags and Consul's HTTP API.
//! Input may also have days (`7d`). Output never does, because Go cannot parse them.

use std::time::Duration;

use crate::text::redacted::Redacted;

/// The error for text that is not a valid duration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{}` is not a duration such as 72h, 1h30m or 150ms", Redacted::new(.0))]
pub struct ParseDurationError(pub String);

/// Maximum length of a duration string in a request, in bytes. Go itself writes at most 26.
const REQUEST_BYTES_MAX: usize = 64;
/// Go's units in nanoseconds. `ms` comes before `m`, which is its prefix.
const UNITS: [(&str, u128); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];
const DAY: (&str, u128) = ("d", 86_400_000_000_000);

/// Parses a non-negative duration of at most `u64::MAX` milliseconds.
pub fn parse(text: &str) -> Result<Duration, ParseDurationError> {
    let duration = nanoseconds(text.strip_prefix('+').unwrap_or(text)).and_then(|total| {
        let milliseconds = Duration::from_millis((total / 1_000_000).try_into().ok()?);
        Some(milliseconds + Duration::from_nanos((total % 1_000_000).try_into().ok()?))
    });
    duration.ok_or_else(|| ParseDurationError(text.into()))
}

/// Parses a duration in a request. As in Consul, it must fit Go's `time.Duration`, whose maximum is about 292 years.
pub fn parse_request(text: &str) -> Option<Duration> {
    if text.len() > REQUEST_BYTES_MAX {
        return None;
    }

    let duration = parse(text).ok()?;
    i64::try_from(duration.as_nanos()).is_ok().then_some(duration)
}

fn nanoseconds(text: &str) -> Option<u128> {
    if text == "0" {
        return Some(0);
    }

    let (mut total, mut rest) = parse_part(text)?;
    while !rest.is_empty() {
        let (part, after) = parse_part(rest)?;
        total = total.checked_add(part)?;
        rest = after;
    }
    Some(total)
}

/// Parses one number and its unit. Returns the nanoseconds and the remaining text.
fn parse_part(text: &str) -> Option<(u128, &str)> {
    let end = text.find(|character: char| !character.is_ascii_digit() && character != '.')?;
    let (number, rest) = text.split_at(end);
    let &(unit, mut scale) = UNITS.iter().chain(&[DAY]).find(|(unit, _)| rest.starts_with(unit))?;

    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }

    let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let mut total = u128::from(whole) * scale;
    for digit in fraction.bytes() {
        scale /= 10;
        total += u128::from(digit - b'0') * scale;
    }
    Some((total, &rest[unit.len()..]))
}

/// Formats whole milliseconds and omits zero parts: `1h30m`, `150ms`.
pub fn format(duration: Duration) -> String {
    let mut rest = duration.as_nanos();
    let mut text = String::new();
    for (unit, scale) in UNITS.iter().rev().take_while(|(_, scale)| *scale >= 1_000_000) {
        if rest >= *scale {
            text.push_str(&format!("{}{unit}", rest / scale));
        }
        rest %= scale;
    }

    if text.is_empty() { "0s".into() } else { text }
}

/// Formats whole seconds as Go does: `1h0m0s`.
pub fn format_like_go(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_and_requests_accept_go_syntax() {
        for (text, milliseconds) in [
            ("72h", 259_200_000),
            ("8760h0m0s", 31_536_000_000),
            ("1.5h", 5_400_000),
            ("1m500ms", 60_500),
            (".5s", 500),
            ("2000us", 2),
            ("2000\u{b5}s", 2),
            ("3000000ns", 3),
            ("7d", 604_800_000),
            ("1d12h", 129_600_000),
            ("0", 0),
            ("+5s", 5000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(milliseconds)), "{text}");
            assert_eq!(parse_request(text), parse(text).ok(), "{text}");
        }
    }

    #[test]
    fn invalid_durations_are_rejected() {
        let too_long = ["99999999999999999999h", "18446744073709551615h"];
        for text in ["", "+", "5", "h", "-1h", "1 h", "1h ", "1w", "1..5h", ".s"].into_iter().chain(too_long) {
            assert_eq!(parse(text), Err(ParseDurationError(text.into())), "{text}");
        }
    }

    #[test]
    fn go_limits_apply_only_to_requests() {
        for text in ["9999999h", &"1h".repeat(REQUEST_BYTES_MAX)] {
            assert!(parse(text).is_ok() && parse_request(text).is_none(), "{text}");
        }
    }

    #[test]
    fn durations_are_formatted_as_in_consul() {
        for text in ["72h", "1h30m", "150ms", "1m500ms", "0s"] {
            assert_eq!(format(parse(text).unwrap()), text);
        }
        for text in ["1h0m0s", "30m5s", "7s"] {
            assert_eq!(format_like_go(parse(text).unwrap()), text);
        }
    }
}
