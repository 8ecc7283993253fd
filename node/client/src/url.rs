//! Encodes text for use in a URL.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Every character except the unreserved ones of RFC 3986, section 2.3.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Percent-encodes `text` as one URL path segment.
///
/// ```
/// use carrack_client::url::encode_path_segment;
///
/// assert_eq!(encode_path_segment("web-1.a_b"), "web-1.a_b");
/// assert_eq!(encode_path_segment("../a b?c#é"), "..%2Fa%20b%3Fc%23%C3%A9");
/// ```
pub fn encode_path_segment(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}
