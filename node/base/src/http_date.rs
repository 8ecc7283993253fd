//! Formats and parses the HTTP `date` response header (RFC 9110, section 5.6.7). It gives the server's time to clients
//! that have no better time source.

use std::time::{Duration, UNIX_EPOCH};

use carrack_authority::time::Timestamp;

pub const HEADER: &str = "date";
/// The start of the year 10000. `httpdate` panics from then on.
const SECONDS_MAX: u64 = 253_402_300_800;

/// Formats `time` as an HTTP date. Returns `None` if the time is out of range.
pub fn write(time: Timestamp) -> Option<String> {
    (time.seconds() < SECONDS_MAX).then(|| httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(time.seconds())))
}

/// Parses an HTTP date.
pub fn read(text: &str) -> Option<Timestamp> {
    let since_epoch = httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(Timestamp::from_seconds(since_epoch.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_date_round_trips() {
        let time = Timestamp::from_seconds(784_111_777);
        let text = "Sun, 06 Nov 1994 08:49:37 GMT";

        assert_eq!((write(time).as_deref(), read(text)), (Some(text), Some(time)));
        assert_eq!((read("now"), write(Timestamp::from_seconds(SECONDS_MAX))), (None, None));
    }
}
