//! Random bytes derived from the seed. Each incarnation of a process has its own stream, so a restarted server does not
//! repeat random values.

use std::{
    fmt,
    sync::{Mutex, PoisonError},
};

use carrack_ports::Entropy;
use rand::Rng as _;

use crate::random::{Seed, Stream};

/// One incarnation of a host's process, identified by the host name and an incarnation number.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProcessIncarnation {
    /// The host, such as `dc1/a`.
    pub host: String,
    /// The incarnation number, which increases each time the host's process starts.
    pub number: u64,
}

impl ProcessIncarnation {
    /// Identifies incarnation `number` of `host`.
    pub fn new(host: impl Into<String>, number: u64) -> Self {
        Self { host: host.into(), number }
    }
}

impl fmt::Display for ProcessIncarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, start {}", self.host, self.number)
    }
}

/// The seeded `Entropy` implementation for one process.
pub struct SeededEntropy(Mutex<Stream>);

impl SeededEntropy {
    /// Creates the general-purpose entropy source of `process`.
    pub fn new(seed: Seed, process: &ProcessIncarnation) -> Self {
        Self::for_purpose(seed, "entropy", process)
    }

    /// Creates a separate entropy source for `purpose`. Key generation and sealing each have their own, so that keys do
    /// not change when a server draws an additional random number.
    pub(super) fn for_purpose(seed: Seed, purpose: &str, process: &ProcessIncarnation) -> Self {
        Self(Mutex::new(seed.stream(&format!("{purpose} of {process}"))))
    }

    /// Returns the next `LENGTH` random bytes.
    pub(super) fn bytes<const LENGTH: usize>(&self) -> [u8; LENGTH] {
        let mut bytes = [0; LENGTH];
        self.fill(&mut bytes);
        bytes
    }
}

impl Entropy for SeededEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        // Ignoring poisoning is safe: the lock is held only while drawing bytes, so the stream is always consistent.
        self.0.lock().unwrap_or_else(PoisonError::into_inner).fill_bytes(bytes);
    }
}

impl fmt::Debug for SeededEntropy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SeededEntropy(...)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entropy_is_determined_by_seed_host_and_incarnation() {
        let first = |seed, host: &str, number| {
            let entropy = SeededEntropy::new(Seed(seed), &ProcessIncarnation::new(host, number));
            entropy.bytes::<16>()
        };

        assert_eq!(first(1, "a", 1), first(1, "a", 1));
        for other in [first(2, "a", 1), first(1, "b", 1), first(1, "a", 2)] {
            assert_ne!(first(1, "a", 1), other);
        }
    }

    #[test]
    fn a_stream_does_not_repeat_itself() {
        let entropy = SeededEntropy::new(Seed(1), &ProcessIncarnation::new("a", 1));
        assert_ne!(entropy.bytes::<16>(), entropy.bytes::<16>());
    }
}
