//! The precedence of intentions, following Consul's precedence table. A port ranks above all of that table.

use std::cmp::Reverse;

use super::{Intention, Party};

/// Computes an intention's precedence. A more specific destination ranks higher, followed by a more specific source.
const fn precedence(destination: &Party, source: &Party) -> u8 {
    3 * exactness(destination) + exactness(source) + 1
}

const fn exactness(party: &Party) -> u8 {
    match party {
        Party::Port(_) => 3,
        Party::Service(_) | Party::Account(_) | Party::Foreign(_) => 2,
        Party::Any | Party::AllOf(_) => 1,
        Party::Everywhere => 0,
    }
}

impl Intention {
    /// Returns the intention's precedence. Among the intentions that match a source and destination, the highest
    /// precedence wins.
    pub const fn precedence(&self) -> u8 {
        precedence(&self.destination, &self.source)
    }

    /// Returns the sort key for intentions: descending precedence, then source name, then destination name.
    pub fn sort_key(&self) -> (Reverse<u8>, &str, &str) {
        (Reverse(self.precedence()), self.source.as_str(), self.destination.as_str())
    }
}
