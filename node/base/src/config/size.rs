//! Amounts of bytes in the form that settings have: `512MiB`, `2GiB`.

/// Text that is no amount of bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is no whole number with KiB, MiB, GiB or TiB")]
pub(crate) struct BadSize;

/// The units, the largest first.
const UNITS: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

/// Reads a whole number with its unit.
pub(crate) fn parse(text: &str) -> Result<u64, BadSize> {
    let unit = UNITS.iter().find_map(|(unit, bytes)| Some((text.strip_suffix(unit)?, bytes)));
    let (number, bytes) = unit.filter(|(number, _)| number.bytes().all(|byte| byte.is_ascii_digit())).ok_or(BadSize)?;
    number.parse::<u64>().ok().and_then(|number| number.checked_mul(*bytes)).ok_or(BadSize)
}

/// Writes an amount in the form that `parse` reads, in the largest unit that shows all of it; parts of a KiB are dropped.
pub(crate) fn format(bytes: u64) -> String {
    let whole = UNITS.iter().find(|(_, unit)| bytes >= *unit && bytes.is_multiple_of(*unit));
    whole.map_or_else(|| format!("{}KiB", bytes >> 10), |(name, unit)| format!("{}{name}", bytes / unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_read_and_written_alike() {
        for (text, bytes) in
            [("512MiB", 512 << 20), ("2GiB", 2 << 30), ("1536MiB", 3 << 29), ("1TiB", 1 << 40), ("0KiB", 0)]
        {
            assert_eq!((parse(text), format(bytes)), (Ok(bytes), text.to_owned()));
        }
        assert_eq!(parse("0MiB"), Ok(0));
        assert_eq!(format(1500), "1KiB");
    }

    #[test]
    fn what_is_no_amount_is_refused() {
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
            assert_eq!(parse(text), Err(BadSize), "{text}");
        }
    }
}
