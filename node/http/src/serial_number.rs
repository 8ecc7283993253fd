//! Parses the serial number in a request.

use carrack_authority::id::Serial;
use carrack_base::identifiers::parse_decimal_serial;

use crate::error::HttpError;

/// The number of hexadecimal digits in the longest serial number (RFC 5280 section 4.1.2.2).
const SERIAL_DIGITS_MAX: usize = 40;

/// Parses a serial number: pairs of hexadecimal digits, with or without colons. Also accepts the `0x` prefix and the
/// decimal form that `step` and other Go programs print. A number is decimal only if it is too long to be hexadecimal.
pub fn serial(text: &str) -> Result<Serial, HttpError> {
    let invalid = || {
        HttpError::BadRequest(
            "a serial number must be 1 to 20 pairs of hexadecimal digits, with or without colons".into(),
        )
    };

    if text.len() > SERIAL_DIGITS_MAX && !text.starts_with('0') && !text.contains(':') {
        return parse_decimal_serial(text).ok_or_else(invalid);
    }

    let text = text.strip_prefix("0x").unwrap_or(text);
    let mut digits: String = text.chars().filter(|character| *character != ':').collect();
    // Tools that print the serial as a number omit the leading zero.
    if !text.contains(':') && !digits.len().is_multiple_of(2) {
        digits.insert(0, '0');
    }
    if digits.is_empty() || digits.len() > SERIAL_DIGITS_MAX {
        return Err(invalid());
    }

    let mut serial = [0; 20];
    let start = serial.len() - digits.len() / 2;
    hex::decode_to_slice(&digits, &mut serial[start..]).map_err(|_| invalid())?;
    Ok(Serial(serial))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_parser_accepts_the_forms_that_step_prints() {
        let expected = serial("6315984800fea1b5d5052a591366133aa1f8417d").unwrap();
        assert_eq!(serial("0x6315984800fea1b5d5052a591366133aa1f8417d"), Ok(expected));
        assert_eq!(serial("565671667529843425126351151103446817404075131261"), Ok(expected));
        assert_eq!(serial("0x39b"), serial("03:9b"));
        assert_eq!(serial(&"12".repeat(20)), Ok(Serial([0x12; 20])), "40 digits are still hexadecimal");

        assert_eq!(serial("1461501637330902918203684832716283019655932542975"), Ok(Serial([0xff; 20])));
        for malformed in ["1461501637330902918203684832716283019655932542976", "0x", &"01".repeat(21)] {
            assert!(serial(malformed).is_err(), "{malformed}");
        }
    }

    #[test]
    fn serial_parser_accepts_hex_with_or_without_colons_and_rejects_malformed_input() {
        let full_length = Serial([0x2f; 20]);
        assert_eq!(serial(&full_length.to_string()), Ok(full_length));
        assert_eq!(serial(&"2F".repeat(20)), Ok(full_length));

        let mut short = [0; 20];
        short[18..].copy_from_slice(&[0x33, 0x9b]);
        assert_eq!(serial("33:9b"), Ok(Serial(short)));
        short[18] = 0x03;
        assert_eq!(serial("39b"), Ok(Serial(short)));

        for malformed in ["", ":", "3:", "xx", &"2f".repeat(21), "\u{e9}"] {
            assert!(serial(malformed).is_err(), "{malformed}");
        }
    }
}
