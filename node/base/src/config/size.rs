//! Parses and formats byte sizes in settings, such as `512MiB` and `2GiB`.

/// The error for text that is not a valid byte size.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a whole number followed by KiB, MiB, GiB or TiB")]
pub(crate) struct ParseSizeError;

/// The units, largest first.
const UNITS: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

/// Parses a whole number with a unit into bytes.
pub(crate) fn parse(text: &str) -> Result<u64, ParseSizeError> {
    let split = UNITS.iter().find_map(|(unit, bytes)| Some((text.strip_suffix(unit)?, bytes)));
    let (number, bytes) = split.ok_or(ParseSizeError)?;
    if !number.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(ParseSizeError);
    }

    number.parse::<u64>().ok().and_then(|number| number.checked_mul(*bytes)).ok_or(ParseSizeError)
}

/// Formats a size for `parse`, in the largest unit that represents it exactly. Fractions of a KiB are dropped.
pub(crate) fn format(bytes: u64) -> String {
    let exact_unit = UNITS.iter().find(|(_, unit)| bytes >= *unit && bytes.is_multiple_of(*unit));
    exact_unit.map_or_else(|| format!("{}KiB", bytes >> 10), |(name, unit)| format!("{}{name}", bytes / unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_round_trip() {
        for (text, bytes) in
            [("512MiB", 512 << 20), ("2GiB", 2 << 30), ("1536MiB", 3 << 29), ("1TiB", 1 << 40), ("0KiB", 0)]
        {
            assert_eq!((parse(text), format(bytes)), (Ok(bytes), text.to_owned()));
        }

        assert_eq!(parse("0MiB"), Ok(0));
        assert_eq!(format(1500), "1KiB");
    }

    #[test]
    fn invalid_sizes_are_rejected() {
        for text in [
            "",
            "5",
            "MiB",
            "1.5GiB",
            "-1MiB",
            "+1MiB",
            "1 MiB",
            "1MB",
            "1mib",
            "99999999999999999999KiB",
            "18446744073709551615KiB",
        ] {
            assert_eq!(parse(text), Err(ParseSizeError), "{text}");
        }
    }
}
