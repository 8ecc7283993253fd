//! Formats and parses the HTTP `date` response header (RFC 9110, section 5.6.7). It gives the server's time to clients
//! that have no better time source.

use carrack_authority::time::Timestamp;
use time::{OffsetDateTime, format_description::well_known::Rfc2822};

pub const HEADER: &str = "date";
/// The UTC offset in an RFC 2822 date. HTTP uses `GMT` instead.
const RFC2822_UTC_OFFSET: &str = "+0000";

/// Formats `time` as an HTTP date. Returns `None` if the time is out of range.
pub fn write(time: Timestamp) -> Option<String> {
    let date = time.to_date_time()?.format(&Rfc2822).ok()?;
    Some(date.replace(RFC2822_UTC_OFFSET, "GMT"))
}

/// Parses an HTTP date.
pub fn read(text: &str) -> Option<Timestamp> {
    let seconds = OffsetDateTime::parse(text, &Rfc2822).ok()?.unix_timestamp();
    Some(Timestamp::from_seconds(u64::try_from(seconds).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_is_written_as_in_http_and_read_again() {
        let (time, text) = (Timestamp::from_seconds(784_111_777), "Sun, 06 Nov 1994 08:49:37 GMT");
        assert_eq!((write(time).as_deref(), read(text)), (Some(text), Some(time)));
        assert_eq!(read("now"), None);
    }
}
