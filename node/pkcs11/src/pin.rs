//! Validates a PIN before it is sent to an HSM token. A token counts every failed login and locks after a few.

/// The reason why a PIN is malformed. No variant reveals the PIN or its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PinDefect {
    /// The PIN is empty.
    #[error("the PIN is empty")]
    Empty,
    /// The PIN contains a line break.
    #[error("the PIN has more than one line")]
    SeveralLines,
    /// The PIN contains a control character or a byte order mark.
    #[error("the PIN contains a control character or a byte order mark")]
    ControlCharacter,
    /// The PIN's length is outside the token's range of `ulMinPinLen` to `ulMaxPinLen`.
    #[error("the token accepts only PINs of {min} to {max} bytes")]
    Length {
        /// The HSM token's minimum PIN length in bytes (`ulMinPinLen`).
        min: usize,
        /// The HSM token's maximum PIN length in bytes (`ulMaxPinLen`).
        max: usize,
    },
}

pub(crate) fn check_characters(pin: &str) -> Result<(), PinDefect> {
    if pin.is_empty() {
        Err(PinDefect::Empty)
    } else if pin.contains(['\n', '\r', '\u{2028}', '\u{2029}']) {
        Err(PinDefect::SeveralLines)
    } else if pin.contains(|character: char| character.is_control() || character == '\u{feff}') {
        Err(PinDefect::ControlCharacter)
    } else {
        Ok(())
    }
}

pub(crate) fn check_length(pin: &str, min: usize, max: usize) -> Result<(), PinDefect> {
    // A module that does not know its limits reports zero or `CK_UNAVAILABLE_INFORMATION` (all bits set).
    let is_range_known = max != 0 && min <= max && min != usize::MAX;
    // Some HSMs take `user:password` as the PIN, and their range may describe only the password.
    let password = pin.split_once(':').map_or(pin, |(_, password)| password);

    if is_range_known && (pin.len() < min || password.len() > max) {
        Err(PinDefect::Length { min, max })
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_pins_are_detected_and_spaces_are_allowed() {
        assert_eq!(check_characters(""), Err(PinDefect::Empty));
        assert_eq!(check_characters("1234\n5678"), Err(PinDefect::SeveralLines));
        for pin in ["\u{feff}1234", "1234\0", "12\t34", "\u{1b}1234"] {
            assert_eq!(check_characters(pin), Err(PinDefect::ControlCharacter), "{pin:?}");
        }
        assert_eq!(check_characters(" user:p\u{e4}ss word "), Ok(()));
    }

    #[test]
    fn pin_length_is_checked_only_if_the_token_reports_plausible_limits() {
        let accepted = ["123", "1234", "123456", "1234567"].map(|pin| check_length(pin, 4, 6).is_ok());
        assert_eq!(accepted, [false, true, true, false]);
        assert_eq!(check_length("user:123456", 4, 6), Ok(()));

        for (min, max) in [(0, 0), (8, 0), (8, 6), (usize::MAX, usize::MAX)] {
            assert_eq!(check_length("1234", min, max), Ok(()));
        }
    }
}
