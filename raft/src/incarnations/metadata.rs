//! What calls say of starts, in their metadata: numbers joined by hyphens, the drawn id in hexadecimal digits. A later release may put
//! more behind them.

use std::str::FromStr;

use carrack_proto::stored::v1::{KnownStart, ServerStart};

/// What a server says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shown {
    /// Its start.
    pub(crate) start: ServerStart,
    /// Where its log ended then.
    pub(crate) began_at: u64,
    /// A committed entry that is durable there now, with all before it.
    pub(crate) has: u64,
}

impl Shown {
    /// Whether whoever shows this has forgotten what was known of the server before: it was started from an older copy, or there are two
    /// of it.
    pub(super) fn forgets(&self, known: &KnownStart) -> bool {
        match self.start.number.cmp(&known.start.number) {
            std::cmp::Ordering::Less => true,
            std::cmp::Ordering::Equal => self.start.id != known.start.id,
            std::cmp::Ordering::Greater => self.began_at < known.has,
        }
    }

    pub(crate) fn to_text(self) -> String {
        let Self { start, began_at, has } = self;
        format!("{}-{:016x}-{began_at}-{has}", start.number, start.id)
    }

    pub(crate) fn from_text(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        Some(Self { start: start(&mut parts)?, began_at: number(&mut parts)?, has: number(&mut parts)? })
    }
}

pub(crate) fn known_to_text(known: &KnownStart) -> String {
    format!("{}-{:016x}-{}", known.start.number, known.start.id, known.has)
}

pub(crate) fn known_from_text(text: &str) -> Option<KnownStart> {
    let mut parts = text.split('-');
    Some(KnownStart { start: start(&mut parts)?, has: number(&mut parts)? })
}

fn start<'a>(parts: &mut impl Iterator<Item = &'a str>) -> Option<ServerStart> {
    Some(ServerStart { number: number(parts)?, id: u64::from_str_radix(parts.next()?, 16).ok()? })
}

fn number<'a>(parts: &mut impl Iterator<Item = &'a str>) -> Option<u64> {
    u64::from_str(parts.next()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(number: u64, id: u64, began_at: u64) -> Shown {
        Shown { start: ServerStart { number, id }, began_at, has: began_at }
    }

    #[test]
    fn an_older_start_another_one_of_the_same_number_and_a_shorter_log_have_forgotten_something() {
        let known = KnownStart { start: ServerStart { number: 5, id: 7 }, has: 100 };
        assert!(shown(4, 7, 200).forgets(&known));
        assert!(shown(5, 8, 200).forgets(&known));
        assert!(shown(6, 8, 99).forgets(&known));
        assert!(!shown(6, 8, 100).forgets(&known));
        // The same start has had a shorter log when it began.
        assert!(!shown(5, 7, 3).forgets(&known));
    }

    #[test]
    fn what_is_said_is_understood_with_more_behind_it_and_nothing_else_is() {
        let one = shown(3, 0xabcd, 9);
        assert_eq!(one.to_text(), "3-000000000000abcd-9-9");
        assert_eq!(Shown::from_text(&(one.to_text() + "-more")), Some(one));
        let known = KnownStart { start: one.start, has: 4 };
        assert_eq!(known_from_text(&(known_to_text(&known) + "-more")), Some(known));
        for bad in ["", "3", "3-x-9-9", "3-abcd-9", "-3-abcd-9-9", "99999999999999999999-1-1-1"] {
            assert_eq!(Shown::from_text(bad), None, "{bad}");
        }
    }
}
