//! The `date` of an answer (RFC 9110, section 5.6.7): what a server's clock shows, for whoever has no better one.

use carrack_authority::time::Timestamp;
use time::{OffsetDateTime, format_description::well_known::Rfc2822};

/// The header's name.
pub const HEADER: &str = "date";
/// How the date of an e-mail says that it is in UTC, where HTTP has `GMT`.
const UTC_OF_MAILS: &str = "+0000";

/// The text of a date; `None`: there is no such date.
pub fn write(time: Timestamp) -> Option<String> {
    let date = time.to_date_time()?.format(&Rfc2822).ok()?;
    Some(date.replace(UTC_OF_MAILS, "GMT"))
}

/// The date of a text.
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
