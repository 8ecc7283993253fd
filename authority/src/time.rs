//! Timestamps in the replicated state, and duration formatting. A timestamp is in milliseconds since the Unix epoch. It
//! comes from the leader's stamp on a log entry, never from a local clock.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

/// A point in time, in milliseconds since 1970-01-01T00:00:00Z.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// The Unix epoch, which precedes every log entry's timestamp.
    pub const EPOCH: Self = Self(0);

    /// Returns the timestamp `seconds` after the epoch.
    pub const fn from_seconds(seconds: u64) -> Self {
        Self(seconds.saturating_mul(1000))
    }

    /// Returns whole seconds since the epoch, rounded down. X.509 dates have this resolution.
    pub const fn seconds(self) -> u64 {
        self.0 / 1000
    }

    /// Rounds down to a whole second.
    pub const fn floor_to_second(self) -> Self {
        Self(self.0 - self.0 % 1000)
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Adds a duration, saturating on overflow.
    pub fn plus(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(millis(duration)))
    }

    /// Subtracts a duration, saturating at the epoch.
    pub fn minus(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(millis(duration)))
    }

    /// Converts to a UTC date and time. Returns `None` after the year 9999.
    pub fn to_date_time(self) -> Option<time::OffsetDateTime> {
        let nanoseconds = i128::from(self.0).checked_mul(1_000_000)?;
        time::OffsetDateTime::from_unix_timestamp_nanos(nanoseconds).ok()
    }

    /// Converts from a date and time. Dates before the epoch become the epoch.
    pub fn from_date_time(date: time::OffsetDateTime) -> Self {
        Self(u64::try_from(date.unix_timestamp_nanos() / 1_000_000).unwrap_or(0))
    }
}

/// Formats as RFC 3339 in UTC, like Consul.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use time::format_description::well_known::Rfc3339;
        match self.to_date_time().and_then(|date| date.format(&Rfc3339).ok()) {
            Some(text) => f.write_str(&text),
            None => write!(f, "{} ms after the Unix epoch", self.0),
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a duration as in Consul's settings: `72h`, `1h30m`, `5m`. Fractions of a second are dropped.
pub fn format_go_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let parts = [(seconds / 3600, "h"), (seconds / 60 % 60, "m"), (seconds % 60, "s")];

    let text: String =
        parts.iter().filter(|(number, _)| *number > 0).map(|(number, unit)| format!("{number}{unit}")).collect();
    if text.is_empty() { "0s".into() } else { text }
}

/// Formats a duration for messages, truncated to its two largest units: `150ms`, `1m30s`, `2h`, `800d 2h`.
pub fn format_short_duration(duration: Duration) -> String {
    const HOUR: u64 = 3600;
    const DAY: u64 = 24 * HOUR;

    match duration.as_secs() {
        0 if !duration.is_zero() => format!("{}ms", duration.as_millis()),
        0..HOUR => format_go_duration(duration),
        seconds @ HOUR..DAY => format_go_duration(Duration::from_secs(seconds - seconds % 60)),
        seconds if seconds % DAY < HOUR => format!("{}d", seconds / DAY),
        seconds => format!("{}d {}h", seconds / DAY, seconds % DAY / HOUR),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_readable_duration_has_at_most_two_units() {
        assert_eq!(format_short_duration(Duration::from_millis(150)), "150ms");
        for (text, seconds) in [("0s", 0), ("1m30s", 90), ("2h1m", 7261), ("1d", 86_461), ("800d 2h", 69_127_201)] {
            assert_eq!(format_short_duration(Duration::from_secs(seconds)), text);
        }
    }

    #[test]
    fn go_duration_omits_zero_units() {
        for (text, seconds) in [("5m", 300), ("72h", 259_200), ("1h30m", 5400), ("1m1s", 61), ("0s", 0)] {
            assert_eq!(format_go_duration(Duration::from_secs(seconds)), text);
        }
    }

    #[test]
    fn timestamp_arithmetic_saturates() {
        assert_eq!(Timestamp(u64::MAX).plus(Duration::MAX), Timestamp(u64::MAX));
        assert_eq!(Timestamp(5).minus(Duration::MAX), Timestamp::EPOCH);
        assert_eq!(Timestamp(5).since(Timestamp(9)), Duration::ZERO);
        assert_eq!(Timestamp::from_seconds(u64::MAX), Timestamp(u64::MAX));
        assert_eq!(Timestamp(9).plus(Duration::from_millis(1)).since(Timestamp(9)), Duration::from_millis(1));
    }

    #[test]
    fn timestamp_formats_as_utc_and_round_trips_through_date_time() {
        let timestamp = Timestamp(1_767_225_600_250);

        assert_eq!(timestamp.to_string(), "2026-01-01T00:00:00.25Z");
        assert_eq!(timestamp.floor_to_second().to_string(), "2026-01-01T00:00:00Z");
        assert_eq!(timestamp.to_date_time().map(Timestamp::from_date_time), Some(timestamp));
        assert_eq!(
            (timestamp.seconds(), Timestamp::EPOCH.to_string().as_str()),
            (1_767_225_600, "1970-01-01T00:00:00Z")
        );
    }

    #[test]
    fn out_of_range_timestamp_formats_as_milliseconds() {
        assert_eq!(Timestamp(u64::MAX).to_date_time(), None);
        assert_eq!(Timestamp(u64::MAX).to_string(), "18446744073709551615 ms after the Unix epoch");

        let before = time::OffsetDateTime::UNIX_EPOCH - Duration::from_millis(1);
        assert_eq!(Timestamp::from_date_time(before), Timestamp::EPOCH);

        let last = Timestamp(253_402_300_799_999);
        assert_eq!(last.to_string(), "9999-12-31T23:59:59.999Z");
        assert_eq!(Timestamp(last.0 + 1).to_date_time(), None);
    }
}
