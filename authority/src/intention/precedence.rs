//! Which of several intentions comes first: Consul's table.

use std::cmp::Reverse;

use super::{Intention, Party};

/// The precedence of an intention: the more exact its destination, then its source, the higher.
const fn precedence(destination: &Party, source: &Party) -> u8 {
    3 * exactness(destination) + exactness(source) + 1
}

const fn exactness(party: &Party) -> u8 {
    match party {
        Party::Service(_) | Party::Account(_) | Party::Foreign(_) => 2,
        Party::Any | Party::AllOf(_) => 1,
        Party::Everywhere => 0,
    }
}

impl Intention {
    /// Its precedence: the highest among those that are about source and destination decides.
    pub const fn precedence(&self) -> u8 {
        precedence(&self.destination, &self.source)
    }

    /// By this intentions are sorted: those of higher precedence first, then by the names of source and destination.
    pub fn order(&self) -> (Reverse<u8>, &str, &str) {
        (Reverse(self.precedence()), self.source.as_str(), self.destination.as_str())
    }
}
