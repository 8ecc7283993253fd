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
        let Self { start, start_index: began_at, durable_index: has } = self;
        format!("{}-{:016x}-{began_at}-{has}", start.number, start.id)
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

    fn shown(number: u64, id: u64, began_at: u64) -> IncarnationClaim {
        IncarnationClaim { start: Incarnation { number, id }, start_index: began_at, durable_index: began_at }
    }

    #[test]
    fn an_older_start_another_one_of_the_same_number_and_a_shorter_log_have_forgotten_something() {
        let known = KnownIncarnation { start: Incarnation { number: 5, id: 7 }, durable_index: 100 };
        assert!(shown(4, 7, 200).is_stale(&known));
        assert!(shown(5, 8, 200).is_stale(&known));
        assert!(shown(6, 8, 99).is_stale(&known));
        assert!(!shown(6, 8, 100).is_stale(&known));
        // Within one incarnation, the log may have been shorter at startup than it is now.
        assert!(!shown(5, 7, 3).is_stale(&known));
    }

    #[test]
    fn what_is_said_is_understood_with_more_behind_it_and_nothing_else_is() {
        let one = shown(3, 0xabcd, 9);
        assert_eq!(one.to_text(), "3-000000000000abcd-9-9");
        assert_eq!(IncarnationClaim::from_text(&(one.to_text() + "-more")), Some(one));
        let known = KnownIncarnation { start: one.start, durable_index: 4 };
        assert_eq!(known_from_text(&(known_to_text(&known) + "-more")), Some(known));
        for bad in ["", "3", "3-x-9-9", "3-abcd-9", "-3-abcd-9-9", "99999999999999999999-1-1-1"] {
            assert_eq!(IncarnationClaim::from_text(bad), None, "{bad}");
        }
    }
}
