//! Encodes incarnations for gRPC metadata, as numbers separated by hyphens. The random ID is hexadecimal. Parsers
//! ignore trailing fields, so that later releases can append more.

use std::str::FromStr;

use carrack_proto::stored::v1::{Incarnation, KnownIncarnation};

/// The incarnation and log position that a server presents to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IncarnationClaim {
    /// The server's current incarnation.
    pub(crate) start: Incarnation,
    /// The server's last log index when its process started.
    pub(crate) start_index: u64,
    /// A committed index up to which the server's log is now durable.
    pub(crate) durable_index: u64,
}

impl IncarnationClaim {
    /// Returns `true` if the server that presents this claim has lost data, compared with the record `known`. That
    /// means it was started from a stale copy of its data directory, or is running twice.
    pub(super) fn is_stale(&self, known: &KnownIncarnation) -> bool {
        match self.start.number.cmp(&known.start.number) {
            std::cmp::Ordering::Less => true,
            std::cmp::Ordering::Equal => self.start.id != known.start.id,
            std::cmp::Ordering::Greater => self.start_index < known.durable_index,
        }
    }

    pub(crate) fn to_text(self) -> String {
        let Self { start, start_index, durable_index } = self;
        format!("{}-{:016x}-{start_index}-{durable_index}", start.number, start.id)
    }

    pub(crate) fn from_text(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        Some(Self {
            start: parse_incarnation(&mut parts)?,
            start_index: parse_number(&mut parts)?,
            durable_index: parse_number(&mut parts)?,
        })
    }
}

pub(crate) fn known_to_text(known: &KnownIncarnation) -> String {
    format!("{}-{:016x}-{}", known.start.number, known.start.id, known.durable_index)
}

pub(crate) fn known_from_text(text: &str) -> Option<KnownIncarnation> {
    let mut parts = text.split('-');
    Some(KnownIncarnation { start: parse_incarnation(&mut parts)?, durable_index: parse_number(&mut parts)? })
}

fn parse_incarnation<'a>(parts: &mut impl Iterator<Item = &'a str>) -> Option<Incarnation> {
    Some(Incarnation { number: parse_number(parts)?, id: u64::from_str_radix(parts.next()?, 16).ok()? })
}

fn parse_number<'a>(parts: &mut impl Iterator<Item = &'a str>) -> Option<u64> {
    u64::from_str(parts.next()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(number: u64, id: u64, start_index: u64) -> IncarnationClaim {
        IncarnationClaim { start: Incarnation { number, id }, start_index, durable_index: start_index }
    }

    #[test]
    fn claim_is_stale_with_a_lower_number_a_different_id_or_a_shorter_log() {
        let known = KnownIncarnation { start: Incarnation { number: 5, id: 7 }, durable_index: 100 };
        assert!(claim(4, 7, 200).is_stale(&known));
        assert!(claim(5, 8, 200).is_stale(&known));
        assert!(claim(6, 8, 99).is_stale(&known));
        assert!(!claim(6, 8, 100).is_stale(&known));
        // Within one incarnation, the log may have been shorter at startup than it is now.
        assert!(!claim(5, 7, 3).is_stale(&known));
    }

    #[test]
    fn parser_ignores_trailing_fields_and_rejects_malformed_text() {
        let original = claim(3, 0xabcd, 9);
        assert_eq!(original.to_text(), "3-000000000000abcd-9-9");
        assert_eq!(IncarnationClaim::from_text(&(original.to_text() + "-more")), Some(original));

        let known = KnownIncarnation { start: original.start, durable_index: 4 };
        assert_eq!(known_from_text(&(known_to_text(&known) + "-more")), Some(known));

        for bad in ["", "3", "3-x-9-9", "3-abcd-9", "-3-abcd-9-9", "99999999999999999999-1-1-1"] {
            assert_eq!(IncarnationClaim::from_text(bad), None, "{bad}");
        }
    }
}
